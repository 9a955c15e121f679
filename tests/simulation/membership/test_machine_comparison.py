"""Machines give the guarantees of single nodes, and a rule that counts nodes is caught."""

import pytest

from kvorum.backup.creation.older_writes import OlderWriteReports
from kvorum.model.binary import count_bits
from kvorum.protocol.requests.replica_set import ReplicaSet
from kvorum.simulator.simulation import checker_of
from tests.support.machine_comparison.plans import (
    CUT_OFF,
    NEW_DISK,
    ZONES,
    ComparisonPlan,
    Outage,
    draw_comparison,
)
from tests.support.machine_comparison.probes import Outcome
from tests.support.machine_comparison.run import compare, failures_of, run_both
from tests.support.seeds import first_seed

pytestmark = pytest.mark.long


@pytest.mark.parametrize("offset", range(10))
def test_machines_are_no_worse_than_single_nodes(offset):
    plan = draw_comparison(first_seed() + offset)
    assert compare(plan) == [], plan


@pytest.mark.parametrize(
    ("cores", "zones", "outage"),
    [
        ((4, 2, 3), (), Outage("kill", (1,), restarted=2)),
        ((4, 2, 2), (), Outage(NEW_DISK, (1,))),
        ((2,) * 6, ZONES, Outage(CUT_OFF, (4,))),
    ],
)
def test_outage_of_one_machine_gives_no_wrong_result_and_stops_no_backup(cores, zones, outage):
    nodes, machines = run_both(ComparisonPlan(1, cores, zones, (outage,)))
    assert failures_of(nodes, machines) == []
    assert [probe for probe, (one, _) in machines.outcomes.items() if one is Outcome.WRONG] == []
    for probe in ("backup", "restorable time"):
        assert machines.outcomes["during outage 1", probe][0] is Outcome.RIGHT


def backups_count_nodes(patch):
    patch.setattr(OlderWriteReports, "cleared", frozenset())


def reads_count_nodes(patch):
    patch.setattr(ReplicaSet, "missing_for_read", lambda _, nodes, r, __: r - count_bits(nodes))
    patch.setattr(ReplicaSet, "redundant_beside", lambda *_: 0)


@pytest.mark.pure
@pytest.mark.parametrize(
    ("mistake", "kind", "probes"),
    [
        (backups_count_nodes, "kill", {"backup", "restorable time"}),
        (reads_count_nodes, CUT_OFF, {"fallback read on the struck machine"}),
    ],
)
def test_comparison_catches_a_rule_that_counts_nodes(mistake, kind, probes, monkeypatch):
    mistake(monkeypatch)
    failures = compare(ComparisonPlan(1, (2, 2, 2), (), (Outage(kind, (3,)),)))
    assert set(map(checker_of, failures)) >= probes

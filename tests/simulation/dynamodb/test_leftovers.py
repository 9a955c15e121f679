"""Only an interrupted call may leave records behind."""

from dataclasses import replace

import pytest

from kvorum.dynamodb.operations.store.pending_write import PendingWrite
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.run import run_plan
from kvorum.simulator.workloads.dynamodb_calls import INDEXED
from tests.simulation.mistakes import dynamodb as mistakes

pytestmark = [pytest.mark.long, pytest.mark.pure]


def calls_after_a_fault(*kinds):
    """Return a plan whose calls begin when a node has long recovered from its crash."""
    plan = Plan(1, 3, 3, 2, (TablePlan("default", 2, 2, Durability.ONE),), dynamodb=True)
    work = tuple(
        PlannedWork(2 * SECOND + number * SECOND // 5, 1, kind, INDEXED, 0, number)
        for number, kind in enumerate(kinds)
    )
    crash = PlannedFault(0, "kill", 1, duration=SECOND // 10)
    return replace(plan, clients=1, keys=1, duration=3 * SECOND, work=work, faults=(crash,))


def test_earlier_fault_excuses_no_permanent_commit_record(monkeypatch):
    mistakes.keeps_commit_records_forever(monkeypatch)
    (failure,) = run_plan(calls_after_a_fault("transact")).failures
    assert failure.startswith("left behind: the commit record")


def test_earlier_fault_excuses_no_claim_that_a_later_cleanup_would_remove(monkeypatch):
    take_releases = PendingWrite.take_releases
    monkeypatch.setattr(PendingWrite, "take_releases", lambda self: take_releases(self)[:0])
    plan = calls_after_a_fault("update", "update")
    # This update is interrupted, but it concerns another item.
    plan.keys, plan.work = 2, (PlannedWork(0, 1, "update", INDEXED, 1), *plan.work)
    failures = run_plan(plan).failures
    assert f"2 claims for {INDEXED}/k0, of whose writes 0 were interrupted" in failures[0]

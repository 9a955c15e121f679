"""The simulator catches a node that believes its damaged disk, or distrusts an intact one."""

from dataclasses import replace
from itertools import pairwise

import pytest

from kvorum.features.atomic.raft.cross_checks import CrossChecks
from kvorum.features.atomic.raft.open_checks import OpenChecks
from kvorum.model.keyspace import SPACE_RECORDS
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import record_offset
from kvorum.simulator.faults import damage_faults
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan import SECOND, PlannedFault
from kvorum.simulator.run import run_plan
from kvorum.simulator.workloads.dynamodb_calls import INDEXED, STREAMED
from kvorum.storage import wal
from kvorum.storage.write_buffer import WriteBuffer
from tests.simulation.dynamodb.test_faults import calm_plan, on_table
from tests.support.stored_plans.files import MISTAKES, StoredPlan
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = pytest.mark.long


def damage(seed):
    kinds = ["hidden_rows", "old_rows"] * 10
    return tuple(
        PlannedFault(SECOND + number * SECOND // 10, kind, 1, dice=100 * seed + number)
        for number, kind in enumerate(kinds)
    )


def items_under_load(seed):
    """All updates go to the table without indexes, on which a stale read shows in the item."""
    plan = on_table(STREAMED, calm_plan(seed, ["update"] * 60, 4 * SECOND))
    limits = {"checked_rows_per_second": 0}
    return replace(
        plan, faults=damage(seed), freeze_bytes=2_000, thresholds=limits, checksummed=False
    )


def index_with_tombstones(seed):
    """Updates leave tombstones in two indexes. Then a disk hides rows, and queries pass them."""
    plan = on_table(INDEXED, calm_plan(seed, ["update"] * 40 + ["query"] * 10, SECOND))
    work = [
        replace(one, at=one.at + 3 * SECOND) if one.kind == "query" else replace(one, key=number)
        for number, one in enumerate(plan.work)
    ]
    limits = {"checked_rows_per_second": 0, "dead_range_records": 1}
    faults = (PlannedFault(3 * SECOND, "hidden_rows", 1 + seed % 3),)
    plan = replace(plan, keys=8, duration=4 * SECOND, work=tuple(work), faults=faults)
    return replace(plan, freeze_bytes=2_000, thresholds=limits, checksummed=False)


def records_before_tombstones(machine, keys, _):
    """Choose the rows to hide. Few of those that the fault would choose are among tombstones."""
    rows = {key: machine.stored(key) for key in keys if key.startswith(SPACE_RECORDS)}
    live = {key: is_live(row, record_offset(row), 0) for key, row in rows.items() if row}
    return [key for key, following in pairwise(live) if live[key] and not live[following]]


def keys(seed):
    plan = replace(draw_plan(25), seed=seed, checksummed=False)
    return replace(plan, faults=damage(seed), freeze_bytes=2_000, points=())


def power_losses(seed):
    faults = [PlannedFault(at * SECOND // 2, "power_loss", at, duration=1) for at in range(1, 5)]
    return replace(keys(seed), faults=tuple(faults))


def trusts_the_leaders_disk(patch):
    patch.setattr(CrossChecks, "of_key", lambda self, key: b"")


def skips_tombstones_before_their_confirmation(patch):
    attach = OpenChecks.attach

    def attach_and_confirm(checks, check, dead_runs):
        attach(checks, check, dead_runs)
        checks._resolve_runs(check, True)

    patch.setattr(OpenChecks, "attach", attach_and_confirm)


def ignores_damage(patch):
    patch.setattr(WriteBuffer, "report_damage", lambda self, reason: None)


def records_unsynced_position(patch):
    write = wal.write_synced_position
    patch.setattr(
        wal, "write_synced_position", lambda files, start, at: write(files, start, at + 1)
    )


@pytest.mark.parametrize(
    ("draw", "mistake", "checker"),
    [
        (items_under_load, trusts_the_leaders_disk, "item"),
        (keys, ignores_damage, "unnoticed damage"),
        (power_losses, records_unsynced_position, "false damage"),
    ],
)
def test_checker_catches_the_mistake(draw, mistake, checker, monkeypatch):
    mistake(monkeypatch)
    assert_checker_catches(mistake.__name__, draw, checker)


def test_range_from_an_unconfirmed_scan_is_caught(monkeypatch):
    monkeypatch.setattr(damage_faults, "_choose_rows", records_before_tombstones)
    name = "skips_tombstones_before_their_confirmation"
    with monkeypatch.context() as patch:
        skips_tombstones_before_their_confirmation(patch)
        assert_checker_catches(name, index_with_tombstones, "dead range")
    # The general test of the plan without its mistake would hide other rows.
    assert not run_plan(StoredPlan.read(MISTAKES / f"{name}.toml").plan).failures

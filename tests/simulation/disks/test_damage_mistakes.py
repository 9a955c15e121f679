"""The simulator catches a node that believes its damaged disk, or distrusts an intact one."""

from dataclasses import replace

import pytest

from kvorum.features.atomic.raft.cross_checks import CrossChecks
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan import SECOND, PlannedFault
from kvorum.simulator.run import run_plan
from kvorum.simulator.simulation import checker_of
from kvorum.simulator.workloads.dynamodb_calls import STREAMED
from kvorum.storage import wal
from kvorum.storage.write_buffer import WriteBuffer
from tests.simulation.dynamodb.test_faults import calm_plan, on_table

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
    return replace(plan, faults=damage(seed), freeze_bytes=2_000, thresholds=limits)


def keys(seed):
    return replace(draw_plan(25), seed=seed, faults=damage(seed), freeze_bytes=2_000, points=())


def power_losses(seed):
    faults = [PlannedFault(at * SECOND // 2, "power_loss", at, duration=1) for at in range(1, 5)]
    return replace(keys(seed), faults=tuple(faults))


def trusts_the_leaders_disk(patch):
    patch.setattr(CrossChecks, "of_key", lambda self, key: b"")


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
def test_mistake_fails_a_plan_that_passes_without_it(draw, mistake, checker):
    seen = set()
    for seed in range(1, 12):
        with pytest.MonkeyPatch.context() as patch:
            mistake(patch)
            seen.update(map(checker_of, run_plan(draw(seed), until=checker).failures))
        if checker in seen:
            assert not run_plan(draw(seed)).failures
            return
    pytest.fail(f"the only failures were {seen}")

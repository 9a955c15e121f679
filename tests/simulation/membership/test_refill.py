"""A node with an empty disk is refilled by two peers that have different records."""

from collections.abc import Callable
from typing import Final

import pytest

from kvorum.base.thresholds import BULK_RECORDS_MIN
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.quorum import Durability
from kvorum.model.records.record import supersedes
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.anti_entropy import merkle_diff, responder
from kvorum.protocol.anti_entropy.merkle_diff import MerkleDiff, Work
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedWork, TablePlan
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from tests.support.seeds import assert_seeds_pass

RECORDS: Final = 300
EMPTY: Final = 3
STEP_US: Final = 5_000


def shrink_queries(patch: pytest.MonkeyPatch) -> None:
    """Make a few records enough for everything that happens in a large refill."""
    patch.setattr(merkle_diff, "KEYS_MAX", 2)
    patch.setattr(BULK_RECORDS_MIN, "value", 1)
    patch.setattr(BULK_RECORDS_MIN, "value", 1)
    patch.setattr(responder, "BULK_RECORDS_MAX", 2)


def skips_filled_leaves_without_comparing(patch: pytest.MonkeyPatch) -> None:
    """A leaf that one peer has filled is assumed to equal the other peer's leaf too."""

    def skip(diff: MerkleDiff, leaves: list[int], compared: dict[int, int]) -> Work[None]:
        hashes = diff._reader.trees.leaves
        leaves[:] = [leaf for leaf in leaves if hashes[leaf] == compared[leaf]]
        yield 1

    patch.setattr(MerkleDiff, "_skip_filled_leaves", skip)


def missing_after_refill() -> int:
    """Return how many of its peers' records a node lacks at the moment when it has caught up."""
    table = TablePlan("default", 1, 1, Durability.ONE)
    plan = Plan(seed=1, members=3, n=3, partitions=1, keys=RECORDS, tables=(table,))
    world = World(plan, Trace())
    world.start()
    client, schedule = world.add_client(), world.schedule

    def write(keys: range, first_value: int) -> None:
        for key in keys:
            work = PlannedWork(0, 1, "blind", "default", key, first_value + key)
            schedule.after(key * 1_000, client.work, work)
        schedule.run_until(schedule.now + 2 * SECOND)
        assert not world.busy

    schedule.run_until(2 * SECOND)
    write(range(RECORDS), 0)
    world.machines[2].stop_clean()
    write(range(0, RECORDS, 4), RECORDS)
    world.machines[EMPTY].kill()
    world.machines[EMPTY].wipe()
    # Only member 1 has the second writes. It cannot reach member 2, and is slow to reach member 3.
    world.network.cut([(1, 2), (2, 1)])
    world.network.path(1, EMPTY).distance = world.network.path(EMPTY, 1).distance = 60_000
    expected = world.process(1).node.store.scan(SPACE_RECORDS, SPACE_HINTS, RECORDS)
    assert len(expected) == RECORDS
    world.machines[EMPTY].start()
    process, deadline = world.process(EMPTY), schedule.now + 60 * SECOND
    node = process.node

    def run_while(condition: Callable[[], bool]) -> None:
        while condition():
            assert schedule.now < deadline
            schedule.run_until(schedule.now + STEP_US)

    # Member 2 overtakes the transfer from member 1 soon after that transfer has begun.
    run_while(lambda: not process.env.counters.exchange_received)
    world.machines[2].start()
    run_while(lambda: node.catch_up.busy)
    assert world.failures == []
    return sum(
        not ((held := node.store.get(key)) and supersedes(record_of(held), record_of(stored)))
        for key, stored in expected
    )


@pytest.mark.long
@pytest.mark.parametrize("is_correct", [True, False])
def test_refilled_node_has_the_records_of_all_peers_when_it_has_caught_up(
    is_correct: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrink_queries(monkeypatch)
    if not is_correct:
        skips_filled_leaves_without_comparing(monkeypatch)
    assert (missing_after_refill() == 0) is is_correct


@pytest.mark.long
def test_guarantees_hold_under_faults_if_every_repair_is_a_bulk_transfer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shrink_queries(monkeypatch)
    assert_seeds_pass(draw_plan, 4)

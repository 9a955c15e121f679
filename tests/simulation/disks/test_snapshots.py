"""Snapshots are restored beside stalls and outages, and the writes that follow must survive."""

import pytest

from kvorum.features.atomic.raft.follower import RaftFollower
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.protocol.health.rollbacks import Rollbacks
from kvorum.simulator.plans.generate_snapshots import draw_snapshots
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import run_plan
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = pytest.mark.long


def never_waits_for_witnesses(patch):
    patch.setattr(Rollbacks, "is_waiting", property(lambda self: bool(self.awaited_by_copy)))


def ignores_the_term_in_record_indexes(patch):
    patch.setattr(RaftLog, "next_record_index", property(lambda log: log.last_index + 1))


def follows_in_a_forgotten_term(patch):
    original = RaftFollower.on_append_entries

    def on_append_entries(follower, partition, epoch, body):
        with patch.context() as inner:
            inner.setattr(RaftGroups, "outrank_forgotten_terms", lambda groups, log: None)
            return original(follower, partition, epoch, body)

    patch.setattr(RaftFollower, "on_append_entries", on_append_entries)


def draw(seed):
    return with_variations(draw_snapshots(seed))


@pytest.mark.parametrize("seed", range(1, 11))
def test_writes_after_a_restored_snapshot_survive(seed: int) -> None:
    assert run_plan(draw(seed)).failures == []


@pytest.mark.parametrize(
    ("mistake", "checker"),
    [
        (never_waits_for_witnesses, "not atomic"),
        (ignores_the_term_in_record_indexes, "undone write"),
        (follows_in_a_forgotten_term, "undone write"),
    ],
)
def test_mistake_is_caught(mistake, checker, monkeypatch) -> None:
    mistake(monkeypatch)
    assert_checker_catches(mistake.__name__, draw, checker)

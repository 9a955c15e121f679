"""Snapshots are restored beside stalls and outages, and the writes that follow must survive."""

import pytest

from kvorum.features.atomic.raft.follower import RaftFollower
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.protocol.health.rollbacks import Rollbacks
from kvorum.simulator.plans.generate_snapshots import draw_snapshots
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import Result, run_plan

pytestmark = pytest.mark.long
ON_APPEND_ENTRIES = RaftFollower.on_append_entries


def follow_in_a_forgotten_term(
    follower: RaftFollower, partition: int, epoch: int, body: bytes
) -> tuple[int, bytes]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RaftGroups, "outrank_forgotten_terms", lambda groups, log: None)
        return ON_APPEND_ENTRIES(follower, partition, epoch, body)


# For each mistake: the class, its attribute, the replacement, and the checker that must notice.
MISTAKES = {
    "no wait": (
        Rollbacks,
        "is_waiting",
        property(lambda self: bool(self.awaited_by_copy)),
        "not atomic",
    ),
    "indexes ignore the term": (
        RaftLog,
        "next_record_index",
        property(lambda log: log.last_index + 1),
        "undone write",
    ),
    "a follower keeps its term": (
        RaftFollower,
        "on_append_entries",
        follow_in_a_forgotten_term,
        "undone write",
    ),
}


def run(seed: int) -> Result:
    return run_plan(with_variations(draw_snapshots(seed)))


@pytest.mark.parametrize("seed", range(1, 11))
def test_writes_after_a_restored_snapshot_survive(seed: int) -> None:
    assert run(seed).failures == []


@pytest.mark.pure
@pytest.mark.parametrize("mistake", MISTAKES)
def test_mistake_is_caught(monkeypatch: pytest.MonkeyPatch, mistake: str) -> None:
    owner, name, replacement, checker = MISTAKES[mistake]
    monkeypatch.setattr(owner, name, replacement)
    # The search ends at the first catch. Only about one seed in 30 shows the follower's mistake.
    assert any(one.startswith(checker) for seed in range(1, 201) for one in run(seed).failures)

"""A busy leader sends new entries to a majority at once, and to the other followers in batches."""

import pytest

from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.groups import DEFERRED_US_MAX
from kvorum.features.atomic.raft.leader import DEFERRED_BYTES_MAX, RaftLeader
from kvorum.features.atomic.raft.log import RaftLog
from tests.simulation.atomic.test_raft_rules import begin
from tests.simulation.membership.test_rebalancing import Mover, planner_disabled
from tests.support.scripts import Stage

MAKE_BUSY = ("put a seats:m=recent", "quietly 12ms")  # An entry of another group that a leads.


@pytest.fixture
def stage():
    with planner_disabled():
        yield Stage()


def settled(stage: Stage, members: str = "a b c", *owners: int) -> Mover:
    """Return a cluster in which a is busy, leads the key's log, and has measured its followers."""
    mover = begin(stage, members, *owners, options="sync=500")
    stage.play("quietly 1s", "put a seats:k=0", "put a seats:m=0", "quietly 3s", *MAKE_BUSY)
    return mover


def logs(mover: Mover) -> list[RaftLog]:
    nodes = [process.node for process in mover.stage.world.running]
    found = [node.feature(AtomicTables).groups.loaded(mover.partition) for node in nodes]
    return [log for log in found if log is not None]


def lagging(mover: Mover) -> int:
    ends = [log.last_index for log in logs(mover)]
    return sum(end < max(ends) for end in ends)


@pytest.mark.parametrize(("members", "spare"), [("a b", 0), ("a b c", 1), ("a b c d e", 2)])
def test_followers_beyond_the_majority_get_an_entry_within_the_limit(stage, members, spare):
    mover = settled(stage, members, *range(1, len(members.split()) + 1))
    stage.play("put a seats:k=1", "pass 10ms")
    assert stage.world.counts["atomic put ok"] == 4
    assert lagging(mover) == spare
    stage.play(f"pass {DEFERRED_US_MAX // 1000 - 5}ms")
    assert lagging(mover) == 0


def test_entry_is_deferred_only_if_it_closely_follows_another(stage):
    mover = settled(stage)
    stage.play(f"pass {DEFERRED_US_MAX // 1000}ms", "put a seats:k=1", "pass 10ms")
    assert lagging(mover) == 0
    stage.play("put a seats:k=2", "pass 10ms")
    assert lagging(mover) == 1


def test_large_entry_is_not_deferred(stage):
    mover = settled(stage)
    stage.play(f"put a seats:k=x*{DEFERRED_BYTES_MAX}", "pass 3ms")
    assert lagging(mover) == 0


def test_entry_of_a_moving_partition_is_not_deferred(stage):
    mover = settled(stage, "a b c d")
    mover.decide(next_owners=(1, 2, 4))
    stage.play("put a seats:k=1", "pass 3s", *MAKE_BUSY, "put a seats:k=2", "pass 3ms")
    assert (len(logs(mover)), lagging(mover)) == (4, 0)


def test_stopping_leader_sends_its_deferred_entries(stage):
    mover = settled(stage)
    stage.play("put a seats:k=1", "pass 4ms")
    assert lagging(mover) == 1
    mover.process(1).stop()
    stage.play("pass 3ms")
    assert lagging(mover) == 0


@pytest.mark.parametrize(
    "fault",
    ["pause b", "kill b", "cut a > b", "cut b > a", "slow b 10000", "slow a 10000", "full b"],
)
def test_commit_does_not_wait_for_the_batch_if_a_chosen_replica_fails(stage, fault):
    settled(stage)
    stage.play(fault, "put a seats:k=1", "pass 12ms")
    assert stage.world.counts["atomic put ok"] == 4


@pytest.mark.parametrize("reveals_commit", [False, True])
def test_logs_become_equal_if_the_leader_dies_after_a_heartbeat(stage, monkeypatch, reveals_commit):
    """With the mistake, b applies the entry, and no replica sees a reason for an election."""
    if reveals_commit:
        monkeypatch.setattr(RaftLeader, "_has_committed_deferred", lambda self: False)
    mover = settled(stage)
    stage.play("put a seats:k=1", "pass 4ms", "get a seats:k", "pass 4ms", "kill a", "pass 5s")
    assert lagging(mover) == reveals_commit


@pytest.mark.parametrize("members", ["a b c", "a b c d e"])
@pytest.mark.parametrize("is_read", [False, True])
def test_every_follower_learns_that_it_may_compact_the_last_entry(stage, members, is_read):
    """Tombstones stay until their entries are compacted."""
    mover = settled(stage, members, *range(1, len(members.split()) + 1))
    stage.play("put a seats:k=1", "pass 4ms", *["get a seats:k"] * is_read, "pass 2s")
    assert all(log.min_match_index == log.last_index for log in logs(mover))

"""A follower gets over a missed commit, a leader's rollback, and a state that damage has hidden."""

from kvorum.features.atomic.raft.append_entries import IN_SYNC, encode_append_entries
from kvorum.features.atomic.raft.log import raft_state_key
from kvorum.protocol.replicas.reap_generations import make_generation as term_of
from kvorum.wire.messages.raft import RaftWakeUp
from tests.support.fakes.raft_owner import PARTITION, Owner


def test_follower_with_unapplied_entries_asks_its_idle_leader_for_the_commit_index():
    """Otherwise, the replication lag would stay unknown until the next write."""
    follower = Owner().with_entries()
    follower.raft.on_probe_interval()
    assert not follower.sent(RaftWakeUp)
    follower.log.leader_contact_at -= 3 * follower.config.probe_interval_ms * 1000
    follower.raft.on_probe_interval()
    assert (2, RaftWakeUp(PARTITION)) in follower.env.sent


def test_follower_removes_old_entries_beyond_the_end_of_its_leaders_log():
    """They can never be committed, and so would keep the replication lag unknown."""
    follower = Owner().with_entries()
    body = encode_append_entries(term_of(6, 3), 1, term_of(5, 2), 1, 0, IN_SYNC, [])
    follower.raft.follower.on_append_entries(PARTITION, follower.epoch, body)
    assert follower.log.last_index == 1
    assert follower.has_committed


def test_log_whose_state_damaged_files_hide_is_not_taken_for_a_new_one():
    """A new log would vote as if it had never acknowledged an entry."""
    follower = Owner().with_entries()
    follower.store.delete(raft_state_key(PARTITION))
    follower.restart()
    follower.store.buffer.report_damage("a row is missing")
    assert not follower.log.is_uninitialized
    assert not follower.log.is_voting

"""When a node may give up a partition that has moved, and what it then deletes."""

from unittest.mock import Mock

import pytest

from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.entry import log_key
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.rebalancing.progress_reporter import ProgressReporter
from kvorum.model.records.hint import Hint
from kvorum.protocol.replicas.partition_state import ReplicaRole, ReplicaState
from kvorum.storage.engine import EngineFailed
from kvorum.wire.client_frames import DEFAULT
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology, with_entry

OWNERS = (2, 3, 4)
NUMBER = OneNode().partition_of()


class FormerOwner(OneNode):
    """Member 1, which has finished anti-entropy with the new owners of a partition."""

    def __init__(self, has_record=True, is_writing=False):
        owned = with_entry(some_topology(4), NUMBER, owners=(1, 2, 3), fallbacks=())
        super().__init__(topology=owned)
        self.connect().advance(100_000)
        self.partition = self.node.partitions.get(NUMBER)
        self.node.partitions.set_state(self.partition, ReplicaState.SERVING)
        if has_record:
            self.hold()
        if is_writing:
            self.put(w=3)
        self.assign(owners=OWNERS, keepers=(1,))
        self.reporter = ProgressReporter(self.node, self.node.feature(Rebalancing).controller)

    def assign(self, **changes):
        self.learn(with_entry(self.node.ring.topology, NUMBER, **changes))
        self.node.reconfiguration.apply_newest()
        self.partition.unsynced_owners = self.partition.awaited = ()

    def is_ready(self):
        self.reporter.record_puts_in_flight()
        return self.reporter.unsynced_members(NUMBER) == []

    def confirm(self, owners=OWNERS):
        """Let owners sync what they have received, and return whether the node is then ready."""
        assert not self.is_ready()
        for owner in owners:
            if self.asked(owner):
                self.accepts(owner)
                self.marks(owner)
        return self.is_ready()


def test_partition_is_given_up_only_after_all_owners_have_synced():
    one = FormerOwner()
    assert not one.confirm([2, 3])
    assert one.confirm([4])


def test_empty_partition_needs_no_confirmation():
    assert FormerOwner(has_record=False).is_ready()


def test_unreadable_partition_is_not_mistaken_for_an_empty_one(monkeypatch):
    one = FormerOwner()
    with monkeypatch.context() as patch:
        patch.setattr(one.store, "scan", Mock(side_effect=EngineFailed("offline")))
        assert not one.is_ready()
    assert one.confirm()


def test_owner_that_was_unreachable_is_asked_again():
    one = FormerOwner()
    one.env.links[4].close()
    assert not one.is_ready()
    one.env.links[4].open(one.env.now)
    assert one.confirm()


def test_partition_is_kept_while_a_put_awaits_its_response():
    one = FormerOwner(is_writing=True)
    one.is_ready()
    assert not one.reporter._confirmations
    one.sync()
    one.confirm()
    one.client.stored()
    assert one.confirm()


def test_confirmations_are_repeated_after_a_new_assignment_or_new_differences():
    one = FormerOwner()
    assert one.confirm()
    one.assign(owners=OWNERS[::-1])
    assert one.confirm()
    one.partition.unsynced_owners = (2,)
    assert not one.reporter.is_drained(one.partition)
    one.partition.unsynced_owners = ()
    assert one.confirm()


@pytest.mark.parametrize(
    ("field", "value"),
    [("state", ReplicaState.STALE), ("role", ReplicaRole.OWNER), ("awaited", (2,))],
)
def test_only_a_draining_replica_that_is_in_sync_reports_progress(field, value):
    one = FormerOwner(has_record=False)
    setattr(one.partition, field, value)
    assert one.reporter.unsynced_members(NUMBER) is None


def test_one_feature_can_keep_the_partition(monkeypatch):
    monkeypatch.setattr(AtomicTables, "is_handed_over", lambda self, partition: False)
    assert not FormerOwner(has_record=False).is_ready()


def test_unassigned_partition_loses_its_records_and_hints_and_the_others_keep_theirs():
    one = FormerOwner(has_record=False)
    node, leaves = one.node, 8 << one.ring.shift
    names = [b"%d" % number for number in range(40)]
    others = sorted(one.hold(name) for name in names if one.partition_of(name) != NUMBER)
    used = node.records.trees.count_nonempty(0, leaves)
    stored = one.store.get(one.hold())
    node.hints._write(one.key(), (2,), 1, Hint(1, 0, 1, (2,), stored).encode())
    one.assign(keepers=())
    assert [key for key, _ in one.store.scan(b"\1", b"\3", 99)] == others
    assert node.records.trees.count_nonempty(0, leaves) == used
    assert one.env.counters.partitions_left == 1


def test_former_owner_that_skips_to_being_a_fallback_node_loses_its_records():
    one = FormerOwner()
    one.assign(keepers=(), fallbacks=(1,))
    assert one.store.get(one.key()) is None


@pytest.mark.parametrize("is_clean", [True, False])
def test_clean_start_deletes_the_records_of_a_fallback_node_but_not_its_hints(is_clean):
    one = FormerOwner(has_record=False)
    one.assign(keepers=(), fallbacks=(1,))
    stored = one.store.get(one.hold())
    one.node.hints._write(one.key(), (2,), 1, Hint(1, 0, 1, (2,), stored).encode())
    one.store.clean_start = is_clean
    one.node.reconfiguration.drop_leftover_records()
    assert (one.store.get(one.key()) is None) == is_clean
    assert one.node.hints.holds(one.key())


def test_dropped_raft_log_loses_its_entries_its_leadership_and_its_share_of_the_space():
    one = OneNode(count=1, n=1, durable=False)
    table = one.create("seats", resolution="atomic")
    one.client.take()
    one.put(table=table, sloppy=DEFAULT)
    one.advance(1_000_000)
    one.client.stored()
    groups = one.node.feature(AtomicTables).groups
    (log,) = [log for log in groups.logs.values() if log.index_by_put_id]
    log.compact(0, -1)
    groups.retention.enforce(log, one.env.wall, 1)
    assert groups.retention.size_bytes
    groups.drop(log.partition)
    assert not one.store.scan(log_key(log.partition, 0), log_key(log.partition + 1, 0), 1)
    assert (groups.find(log.partition), log.leadership) == (None, None)
    assert groups.retention.size_bytes == 0

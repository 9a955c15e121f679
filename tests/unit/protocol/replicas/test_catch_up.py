"""Tests that a restarted node counts toward ``r`` only after syncing with every other owner."""

import msgspec

from kvorum.model.keyspace import KEY_COMPLETE
from kvorum.protocol.replicas.catch_up import (
    MASK_BYTES,
    CatchUp,
    Checkpoint,
    decode_checkpoint,
    encode_checkpoint,
    mark_first_store,
)
from kvorum.protocol.replicas.partition_state import Partitions
from tests.support.fakes.recording import OneNode

PARTITIONS = 8
ALL = list(range(PARTITIONS))


class Story:
    """The catch-up state of member 1. By default, members 2 and 3 also own every partition."""

    def __init__(self, count: int = 3, n: int = 3, awaited: bytes = b"") -> None:
        self.one = OneNode(count=count, n=n)
        self.ring = self.one.ring
        self.catch_up = self.begin(awaited)

    def begin(self, awaited: bytes = b"") -> CatchUp:
        """Simulate a restart on the same store. ``awaited`` is the state saved by a
        clean shutdown.
        """
        node = self.one.node
        self.partitions = node.partitions = Partitions(node)
        self.catch_up = node.catch_up = CatchUp(node, self.partitions, awaited)
        return self.catch_up

    @property
    def complete(self) -> int:
        return sum(each.complete for each in self.partitions.held())

    @property
    def behind(self) -> list[int]:
        return [partition for partition in ALL if self.partitions.behind[partition]]

    @property
    def mine(self) -> list[int]:
        return [partition for partition in ALL if self.ring.is_owner(1, partition)]


# Waiting for the other owners.


def test_a_partition_has_caught_up_when_it_was_exchanged_with_each_of_the_other_owners() -> None:
    story = Story()
    before = story.one.env.counters.caught_up
    assert story.catch_up.on_synced(2, [0, 1]) == 0
    assert story.behind == ALL, "member 3 may hold the only copy that had reached a disk"
    assert story.catch_up.on_synced(3, [1, 2]) == 1
    assert story.behind == [0, 2, 3, 4, 5, 6, 7]
    assert story.catch_up.on_synced(3, [0]) == story.catch_up.on_synced(2, [2]) == 1
    assert story.behind == [3, 4, 5, 6, 7]
    assert story.catch_up.count == 5
    assert story.one.env.counters.caught_up - before == 3


# Saving the state across restarts.


def test_what_does_not_fit_this_ring_says_nothing() -> None:
    story = Story()
    for awaited in (b"", bytes(MASK_BYTES * PARTITIONS - 1), bytes(MASK_BYTES * PARTITIONS + 2)):
        assert story.begin(awaited).count == PARTITIONS


def test_what_is_owed_to_more_than_sixteen_owners_is_kept_as_well() -> None:
    story = Story(count=18, n=17)
    everybody = set(story.one.others)
    partition = story.mine[0]
    last = story.ring.owners(partition)[-1]
    for member in everybody - {last}:
        story.catch_up.on_synced(member, ALL)
    story.begin(story.catch_up.encoded())
    assert [m for m in story.one.others if story.catch_up.waits_for(m)] == [last]


def test_the_first_store_of_a_founder_owes_nothing_and_is_complete() -> None:
    story = Story()
    story.one.store.delete(KEY_COMPLETE)
    assert story.one.store.start_count == 1
    mark_first_store(story.one.store, story.ring)
    story.begin(decode_checkpoint(story.one.store.checkpoint).awaited)
    assert story.behind == []
    assert story.one.store.get(KEY_COMPLETE) == b"\xff"


class EarlierCheckpoint(msgspec.Struct, array_like=True):
    """The checkpoint as release 0.1.0.dev0 reads it. Without ``sizes``, it recounts the records."""

    leaves: bytes = b""
    awaited: bytes = b""
    noted: list[bytes] = []
    due: list[tuple[int, int]] = []
    sizes: list[tuple[bytes, int, int]] | None = None


def test_a_checkpoint_is_read_as_it_was_written_and_anything_else_as_none() -> None:
    checkpoint = Checkpoint(b"leaves", b"owed", [b"key"], [(3, 0), (4, 1 << 50)])
    assert decode_checkpoint(encode_checkpoint(checkpoint)) == checkpoint
    without_notes = msgspec.msgpack.encode([b"leaves", b"owed"])  # The oldest format.
    assert decode_checkpoint(without_notes) == Checkpoint(b"leaves", b"owed")
    without_due = msgspec.msgpack.encode([b"leaves", b"owed", [b"key"]])  # The second format.
    assert decode_checkpoint(without_due) == Checkpoint(b"leaves", b"owed", [b"key"])
    whole = Checkpoint(b"leaves", b"owed", inventory=[(b"table id", 1, 90, b"\0\0\0\1", b"")])
    assert decode_checkpoint(encode_checkpoint(whole)) == whole
    assert msgspec.msgpack.decode(encode_checkpoint(whole), type=EarlierCheckpoint).sizes is None
    later = [b"leaves", b"owed", [b"key"], [], None, None, [1, 2]]
    with_more = msgspec.msgpack.encode(later)
    assert decode_checkpoint(with_more).noted == [b"key"]
    for garbage in (b"", b"garbage", b"\x92\x01\x02", encode_checkpoint(checkpoint)[:-1]):
        assert decode_checkpoint(garbage) == Checkpoint()


# The flags that mark a replica as complete.


def test_whoever_has_met_all_owners_notes_that_it_is_complete() -> None:
    story = Story()
    story.one.store.delete(KEY_COMPLETE)
    story.begin()
    assert story.complete == 0
    story.catch_up.on_synced(2, ALL)
    assert story.one.store.get(KEY_COMPLETE) is None
    story.catch_up.on_synced(3, [0, 2])
    assert story.one.store.get(KEY_COMPLETE) == b"\x05"
    assert story.complete == 2
    story.begin()
    assert story.complete == 2, "the mark goes with the data"


def test_a_disk_that_has_lost_something_has_no_mark_any_more() -> None:
    story = Story()
    assert story.complete == PARTITIONS
    story.catch_up.clear_complete_flags()
    assert story.complete == 0
    assert story.behind == ALL
    story.begin()
    assert story.complete == 0, "nor has it after a crash"


# Waiting for former owners.


def test_whoever_waits_for_members_that_own_nothing_waits_for_all_after_a_clean_stop() -> None:
    """The saved mask can name only owners, but a former owner may have writes that all lack."""
    story = Story(count=4)
    partition = story.partitions.get(story.mine[0])
    former = next(each for each in story.one.others if each not in partition.owners)
    for each in story.mine:
        for owner in story.one.others:
            story.catch_up.on_synced(owner, [each])
    story.partitions.await_members(partition, (former,))
    again = story.begin(story.catch_up.encoded())
    assert story.behind == [partition.number]
    assert all(again.waits_for(owner) for owner in partition.owners if owner != 1)

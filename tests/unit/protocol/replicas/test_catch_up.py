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


class CatchUpScenario:
    """The catch-up state of member 1. By default, members 2 and 3 also own every partition."""

    def __init__(self, count: int = 3, n: int = 3, awaited: bytes = b"") -> None:
        self.harness = OneNode(count=count, n=n)
        self.ring = self.harness.ring
        self.catch_up = self.restart(awaited)

    def restart(self, awaited: bytes = b"") -> CatchUp:
        """Simulate a restart on the same store. ``awaited`` is the state saved by a
        clean shutdown.
        """
        node = self.harness.node
        self.partitions = node.partitions = Partitions(node)
        self.catch_up = node.catch_up = CatchUp(node, self.partitions, awaited)
        return self.catch_up

    @property
    def complete(self) -> int:
        return sum(partition.complete for partition in self.partitions.held())

    @property
    def catching_up(self) -> list[int]:
        return [partition for partition in ALL if self.partitions.behind[partition]]

    @property
    def owned(self) -> list[int]:
        return [partition for partition in ALL if self.ring.is_owner(1, partition)]


# Waiting for the other owners.


def test_partition_is_caught_up_after_anti_entropy_with_every_other_owner() -> None:
    scenario = CatchUpScenario()
    before = scenario.harness.env.counters.caught_up
    assert scenario.catch_up.on_synced(2, [0, 1]) == 0
    assert scenario.catching_up == ALL, "member 3 may have the only durable record"
    assert scenario.catch_up.on_synced(3, [1, 2]) == 1
    assert scenario.catching_up == [0, 2, 3, 4, 5, 6, 7]
    assert scenario.catch_up.on_synced(3, [0]) == scenario.catch_up.on_synced(2, [2]) == 1
    assert scenario.catching_up == [3, 4, 5, 6, 7]
    assert scenario.catch_up.count == 5
    assert scenario.harness.env.counters.caught_up - before == 3


# Saving the state across restarts.


def test_saved_catch_up_state_of_wrong_size_is_ignored() -> None:
    scenario = CatchUpScenario()
    for awaited in (b"", bytes(MASK_BYTES * PARTITIONS - 1), bytes(MASK_BYTES * PARTITIONS + 2)):
        assert scenario.restart(awaited).count == PARTITIONS


def test_catch_up_state_survives_restart_with_more_than_sixteen_owners() -> None:
    scenario = CatchUpScenario(count=18, n=17)
    everybody = set(scenario.harness.others)
    partition = scenario.owned[0]
    last = scenario.ring.owners(partition)[-1]
    for member in everybody - {last}:
        scenario.catch_up.on_synced(member, ALL)
    scenario.restart(scenario.catch_up.encoded())
    assert [m for m in scenario.harness.others if scenario.catch_up.waits_for(m)] == [last]


def test_founding_member_does_not_need_to_catch_up_on_its_first_start() -> None:
    scenario = CatchUpScenario()
    scenario.harness.store.delete(KEY_COMPLETE)
    assert scenario.harness.store.start_count == 1
    mark_first_store(scenario.harness.store, scenario.ring)
    scenario.restart(decode_checkpoint(scenario.harness.store.checkpoint).awaited)
    assert scenario.catching_up == []
    assert scenario.harness.store.get(KEY_COMPLETE) == b"\xff"


class EarlierCheckpoint(msgspec.Struct, array_like=True):
    """The checkpoint as release 0.1.0.dev0 reads it. Without ``sizes``, it recounts the records."""

    leaves: bytes = b""
    awaited: bytes = b""
    noted: list[bytes] = []
    due: list[tuple[int, int]] = []
    sizes: list[tuple[bytes, int, int]] | None = None


def test_checkpoint_decoder_reads_all_formats_and_treats_garbage_as_empty() -> None:
    checkpoint = Checkpoint(b"leaves", b"owed", [b"key"], [(3, 0), (4, 1 << 50)])
    assert decode_checkpoint(encode_checkpoint(checkpoint)) == checkpoint
    without_notes = msgspec.msgpack.encode([b"leaves", b"owed"])  # The oldest format.
    assert decode_checkpoint(without_notes) == Checkpoint(b"leaves", b"owed")
    without_due = msgspec.msgpack.encode([b"leaves", b"owed", [b"key"]])  # The second format.
    assert decode_checkpoint(without_due) == Checkpoint(b"leaves", b"owed", [b"key"])
    with_stats = Checkpoint(
        b"leaves", b"owed", table_stats=[(b"table id", 1, 90, b"\0\0\0\1", b"")]
    )
    assert decode_checkpoint(encode_checkpoint(with_stats)) == with_stats
    assert (
        msgspec.msgpack.decode(encode_checkpoint(with_stats), type=EarlierCheckpoint).sizes is None
    )
    later = [b"leaves", b"owed", [b"key"], [], None, None, None, [1, 2]]
    with_more = msgspec.msgpack.encode(later)
    assert decode_checkpoint(with_more).noted == [b"key"]
    for garbage in (b"", b"garbage", b"\x92\x01\x02", encode_checkpoint(checkpoint)[:-1]):
        assert decode_checkpoint(garbage) == Checkpoint()


# The flags that mark a replica as complete.


def test_replica_is_durably_marked_complete_after_syncing_with_all_owners() -> None:
    scenario = CatchUpScenario()
    scenario.harness.store.delete(KEY_COMPLETE)
    scenario.restart()
    assert scenario.complete == 0
    scenario.catch_up.on_synced(2, ALL)
    assert scenario.harness.store.get(KEY_COMPLETE) is None
    scenario.catch_up.on_synced(3, [0, 2])
    assert scenario.harness.store.get(KEY_COMPLETE) == b"\x05"
    assert scenario.complete == 2
    scenario.restart()
    assert scenario.complete == 2, "the flag is stored with the data"


def test_replica_marked_incomplete_stays_incomplete_after_a_crash() -> None:
    scenario = CatchUpScenario()
    assert scenario.complete == PARTITIONS
    scenario.catch_up.clear_complete_flags()
    assert scenario.complete == 0
    assert scenario.catching_up == ALL
    scenario.restart()
    assert scenario.complete == 0, "the flags stay cleared after a crash"


# Waiting for former owners.


def test_restart_during_catch_up_from_a_former_owner_resyncs_with_all_owners() -> None:
    """The saved mask can name only owners, but a former owner may have writes that all lack."""
    scenario = CatchUpScenario(count=4)
    partition = scenario.partitions.get(scenario.owned[0])
    former = next(number for number in scenario.harness.others if number not in partition.owners)
    for number in scenario.owned:
        for owner in scenario.harness.others:
            scenario.catch_up.on_synced(owner, [number])
    scenario.partitions.await_members(partition, (former,))
    again = scenario.restart(scenario.catch_up.encoded())
    assert scenario.catching_up == [partition.number]
    assert all(again.waits_for(owner) for owner in partition.owners if owner != 1)

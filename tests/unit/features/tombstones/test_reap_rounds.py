"""Reap rounds, which remove tombstones: when a round starts, what aborts it, and what it drops."""

import pytest

from kvorum.base.durations import REAP_RANK_DELAY, REAP_ROUND_TIMEOUT
from kvorum.features.tombstones.feature import TombstoneReaper
from kvorum.features.tombstones.reap_rounds import BYTES_MAX, COMMITTING, ReapRound
from kvorum.model.records.causal_context import context_of_record
from kvorum.model.records.record import Value, head_of, highest_clock, record_digest, split_values
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    encode_stored_record,
    record_of,
    with_local_dot,
)
from kvorum.protocol.replicas.due_index import REAP
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.storage.engine import EngineFull
from kvorum.storage.engines.memory import MemoryEngine
from kvorum.storage.flush import drain
from kvorum.wire.client_frames import TOMBSTONE
from kvorum.wire.messages import Message
from kvorum.wire.messages.reaping import (
    GenerationState,
    GenerationStates,
    KeyReport,
    ReapCommit,
    ReapCommitted,
    ReapDrop,
    ReapedKey,
    ReapPrepare,
)
from tests.support.due_rows import queued_keys
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.records import dot, record_of_dots

SECOND = 1_000_000


def context(harness: OneNode, name: bytes = b"alice") -> bytes:
    stored = harness.store.get(harness.key(name))
    assert stored
    record = record_of(stored)
    return context_of_record(harness.key(name), record, highest_clock(record))


def stored_records(cluster: Cluster, name: bytes = b"alice") -> list[bytes | None]:
    return [harness.store.get(harness.key(name)) for harness in cluster.nodes.values()]


def counter_total(cluster: Cluster, name: str) -> int:
    return sum(getattr(harness.env.counters, name) for harness in cluster.nodes.values())


def candidate_counts(cluster: Cluster) -> list[int]:
    return [len(queued_keys(harness.node.records)) for harness in cluster.nodes.values()]


def write_with_many_actors(cluster: Cluster, harness: OneNode) -> bytes:
    """Write one key under six actors, of which five never write again. Return the record."""
    for _ in range(5):
        harness.put(
            value=b"book",
            context=context(harness) if harness.store.get(harness.key()) else b"",
            w=2,
        )
        cluster.settle()
        harness.node.version_writer.renew_store_id("for the test")
    harness.put(value=b"last", context=context(harness), w=2)
    cluster.settle()
    cluster.sync()
    record = record_of(harness.store.get(harness.key()) or b"")
    assert head_of(record)[2] == 6
    return record


def test_aborted_tombstone_removal_leaves_the_tombstones_queued_for_a_retry() -> None:
    cluster = Cluster()
    harness = cluster[1]
    write_with_many_actors(cluster, harness)
    partition = harness.partition_of()
    harness.node.feature(TombstoneReaper).reaping._begin(partition)
    while harness.node.feature(TombstoneReaper).reaping._rounds[partition].phase != COMMITTING:
        cluster.sync()
        cluster.settle()
    harness.node.on_control(2, GenerationStates([]))  # Member 2 has reconnected.
    assert harness.env.counters.reap_rounds_void == 1
    assert candidate_counts(cluster)[0] == 1
    while counter_total(cluster, "retired_actors") < 15:
        cluster.live(0.25)
    assert candidate_counts(cluster) == [0, 0, 0]


# How a participant responds.


def node_with_tombstone() -> tuple[OneNode, int]:
    """Return one of three nodes with a tombstone on its disk, and the tombstone's partition."""
    harness = OneNode().connect()
    harness.put(w=1, durability=0, flags=TOMBSTONE, value=b"")
    harness.sync()
    harness.env.sent.clear()
    return harness, harness.partition_of()


def send_prepare(
    harness: OneNode, generation: int, dropped: int = 0, epoch: int = 1
) -> Message | None:
    partition = harness.partition_of()
    return harness.node.on_control(
        2, ReapPrepare(partition, generation, dropped, epoch, [harness.key()])
    )


FIRST_GENERATION_OF_MEMBER_2 = make_generation(1, 2)


def test_later_phases_of_tombstone_removal_must_match_the_prepare_phase() -> None:
    harness, partition = node_with_tombstone()
    record = record_of(harness.store.get(harness.key()) or b"")
    send_prepare(harness, FIRST_GENERATION_OF_MEMBER_2)
    harness.sync()
    harness.env.sent.clear()
    reaped = [ReapedKey(harness.key(), record_digest(record))]
    drop = ReapDrop(partition, FIRST_GENERATION_OF_MEMBER_2, 1, reaped)
    harness.node.on_control(2, drop)  # The round has not been committed yet.
    harness.node.on_control(3, ReapCommit(partition, FIRST_GENERATION_OF_MEMBER_2))
    harness.node.on_control(2, ReapCommit(partition, make_generation(2, 2)))
    harness.sync()
    assert harness.env.sent == []
    harness.node.on_control(2, ReapCommit(partition, FIRST_GENERATION_OF_MEMBER_2))
    assert harness.env.sent == []
    harness.sync()
    assert harness.env.sent == [(2, ReapCommitted(partition, FIRST_GENERATION_OF_MEMBER_2))]
    harness.node.on_control(3, drop)
    harness.node.on_control(2, ReapDrop(partition, FIRST_GENERATION_OF_MEMBER_2, 2, reaped))
    assert harness.store.get(harness.key()) is not None
    harness.node.on_control(2, drop)
    assert harness.store.get(harness.key()) is None


def test_record_written_during_tombstone_removal_is_not_removed() -> None:
    harness, partition = node_with_tombstone()
    record = record_of(harness.store.get(harness.key()) or b"")
    send_prepare(harness, FIRST_GENERATION_OF_MEMBER_2)
    harness.put(value=b"later", context=context(harness), w=1, durability=0)
    harness.sync()
    harness.node.on_control(2, ReapCommit(partition, FIRST_GENERATION_OF_MEMBER_2))
    harness.sync()
    reaped = [ReapedKey(harness.key(), record_digest(record))]
    harness.node.on_control(2, ReapDrop(partition, FIRST_GENERATION_OF_MEMBER_2, 1, reaped))
    (value,) = split_values(record_of(harness.store.get(harness.key()) or b""))
    assert Value(value).data == b"later"


def test_list_of_removable_tombstones_survives_a_clean_restart() -> None:
    """Otherwise a tombstone that one owner failed to drop would stay until the next scrub."""
    harness, _ = node_with_tombstone()
    assert queued_keys(harness.node.records, REAP) == [harness.key()]
    harness.restart()
    assert queued_keys(harness.node.records, REAP) == [harness.key()]
    assert harness.node.scrub.trees.stale_count == 0, "no scan is needed"


# When a node starts no round, and which records it drops.


def test_corrupted_tombstone_is_not_removed_until_it_is_repaired() -> None:
    """The record cannot be read. Anti-entropy restores it, and it then becomes a
    candidate again.
    """
    harness, _ = node_with_tombstone()
    tombstone = with_local_dot(harness.store.get(harness.key()) or b"", NO_LOCAL_DOT)
    harness.damage(harness.key())
    harness.advance(20 * SECOND)
    assert harness.env.counters.reap_rounds == 0
    assert harness.node.status(1).deletes_noted == 0
    harness.node.merger.merge_received(harness.key(), tombstone)
    assert harness.node.status(1).deletes_noted == 1


def test_tombstone_stays_queued_for_removal_while_the_engine_is_unavailable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness, partition = node_with_tombstone()
    assert drain(harness.store.buffer)

    def fail(key: bytes) -> bytes | None:
        raise EngineFull("the database server is away")

    with monkeypatch.context() as patch:
        patch.setattr(harness.store.buffer, "_engine_get", fail)
        harness.node.feature(TombstoneReaper).reaping._begin(partition)
    assert queued_keys(harness.node.records, REAP) == [harness.key()]
    assert harness.env.counters.reap_rounds == 0
    harness.node.feature(TombstoneReaper).reaping._begin(partition)
    assert harness.env.counters.reap_rounds == 1


def test_tombstone_stays_queued_if_storage_was_unavailable_at_startup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness, _ = node_with_tombstone()
    original_get = type(harness.engine).get

    def fail(engine: MemoryEngine, key: bytes) -> bytes | None:
        if key == harness.key():
            raise EngineFull("the database server is away")
        return original_get(engine, key)

    with monkeypatch.context() as patch:
        patch.setattr(type(harness.engine), "get", fail)
        harness.restart()
    assert queued_keys(harness.node.records, REAP) == [harness.key()]


def test_tombstone_removal_round_reads_a_limited_number_of_bytes() -> None:
    """The tombstones have large live siblings, so none of these records can be reaped."""
    harness = OneNode().connect()
    partition = harness.partition_of()
    names = [b"%d" % number for number in range(2_000)]
    in_partition = [
        candidate for candidate in names if harness.partition_of(candidate) == partition
    ]
    for name in in_partition[:5]:
        harness.put(name, w=1, durability=0, flags=TOMBSTONE, value=b"")
        harness.put(name, w=1, durability=0, value=bytes(BYTES_MAX // 2))
    assert harness.node.status(1).deletes_noted == 5
    assert harness.node.feature(TombstoneReaper).reaping._begin(partition) == 2
    assert harness.node.status(1).deletes_noted == 3


def test_tombstone_removal_ignores_missing_keys_and_keys_of_other_partitions() -> None:
    harness, partition = node_with_tombstone()
    names = [b"%d" % number for number in range(1000)]
    in_partition = [
        candidate for candidate in names if harness.partition_of(candidate) == partition
    ]
    elsewhere = next(candidate for candidate in names if candidate not in in_partition)
    harness.put(elsewhere, w=1, durability=0, flags=TOMBSTONE, value=b"")
    harness.node.on_control(
        2, ReapPrepare(partition, FIRST_GENERATION_OF_MEMBER_2, 0, 1, [harness.key()])
    )
    harness.node.on_control(2, ReapCommit(partition, FIRST_GENERATION_OF_MEMBER_2))
    tombstone = harness.store.get(harness.key()) or b""
    reaped = [
        ReapedKey(
            harness.key(name),
            record_digest(record_of(harness.store.get(harness.key(name)) or tombstone)),
        )
        for name in (elsewhere, in_partition[0], b"alice")
    ]
    harness.node.on_control(2, ReapDrop(partition, FIRST_GENERATION_OF_MEMBER_2, 1, reaped))
    assert harness.store.get(harness.key(elsewhere)) is not None
    assert harness.store.get(harness.key()) is None
    assert harness.env.counters.reaped_records == 1


@pytest.mark.parametrize("refuses", [False, True])
def test_tombstone_removal_is_aborted_if_a_participant_refuses_or_times_out(
    refuses: bool,
) -> None:
    harness, partition = node_with_tombstone()
    harness.node.feature(TombstoneReaper).reaping._begin(partition)
    harness.node.on_control(2, GenerationState(partition, 0, 0))
    if refuses:
        harness.node.on_control(3, GenerationState(partition, 0, 0, adopted=False))
    else:
        harness.advance(REAP_ROUND_TIMEOUT.us + 2 * SECOND)
    assert harness.env.counters.reap_rounds_void == 1
    assert harness.node.feature(TombstoneReaper).reaping.blockers == {3: 1}


def test_pruning_a_version_vector_entry_also_clears_the_matching_local_dot() -> None:
    harness, partition = node_with_tombstone()
    retired, alive = dot(1, 5), dot(2, 1)
    record = record_of_dots([retired, alive], [alive])
    harness.store.put(harness.key(), encode_stored_record(retired, b"alice", record))
    harness.node.on_control(
        2, ReapPrepare(partition, FIRST_GENERATION_OF_MEMBER_2, 0, 1, [harness.key()])
    )
    harness.node.on_control(2, ReapCommit(partition, FIRST_GENERATION_OF_MEMBER_2))
    reaped = [ReapedKey(harness.key(), record_digest(record), [retired[:12]])]
    harness.node.on_control(2, ReapDrop(partition, FIRST_GENERATION_OF_MEMBER_2, 1, reaped))
    assert harness.store.get(harness.key()) == encode_stored_record(
        NO_LOCAL_DOT, b"alice", record_of_dots([alive], [alive])
    )


def test_replicas_do_not_run_competing_tombstone_removal_rounds() -> None:
    """Otherwise each owner would raise the generation before the other's drop reached all nodes."""
    first, *_, last = OneNode().ring.owners_of_engine_key(OneNode().key())
    harness = OneNode(last).connect()
    harness.put(w=1, durability=0, flags=TOMBSTONE, value=b"")
    harness.sync()
    partition = harness.partition_of()
    waits = 2 * REAP_RANK_DELAY.us  # One delay for each of the two owners that precede this one.
    for number in range(1, 4):
        harness.advance(waits * 3 // 4)
        harness.node.on_control(
            first, ReapPrepare(partition, make_generation(number, first), 0, 1, [harness.key()])
        )
    assert harness.env.counters.reap_rounds == 0
    harness.advance(waits * 3 // 2)
    assert harness.env.counters.reap_rounds > 0


# What a round may conclude from the participants' reports.


def test_version_vector_entry_is_not_pruned_if_the_record_changed_concurrently() -> None:
    """The actor to be retired may still have a live value in the reported version."""
    reported = record_of_dots([dot(1, 1), dot(2, 1)], [dot(2, 1)])
    later = record_of_dots([dot(1, 2), dot(2, 1)], [dot(1, 2)])
    for record, retired in ((reported, [[dot(1, 1)[:12]]]), (later, [])):
        round_ = ReapRound(0, 1, [b"key"], (1, 2), [2], 0)
        for owner in (1, 2):
            round_.statements[owner] = [KeyReport(record_digest(reported), False, b"", False)]
        round_.decide([record])
        assert [key.retired for key in round_.reaped] == retired

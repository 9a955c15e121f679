"""Reap rounds, which remove tombstones: when a round starts, what aborts it, and what it drops."""

import pytest

from kvorum.features.tombstones.feature import TombstoneReaper
from kvorum.features.tombstones.reap_rounds import (
    BYTES_MAX,
    COMMITTING,
    OWNER_RANK_DELAY_US,
    ROUND_TIMEOUT_US,
    ReapRound,
)
from kvorum.model.records.causal_context import context_of_record
from kvorum.model.records.record import Value, head_of, highest_clock, record_digest, split_values
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    encode_stored_record,
    record_of,
    with_local_dot,
)
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.protocol.replicas.record_store import CHECKPOINT_CANDIDATES_MAX, NOW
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
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.records import dot, record_of_dots

SECOND = 1_000_000


def written(cluster: Cluster, at: int = 1, name: bytes = b"alice", ttl: int = 0) -> None:
    cluster[at].put(name, b"book", w=2, ttl=ttl)
    cluster.settle()
    cluster.sync()


def context(one: OneNode, name: bytes = b"alice") -> bytes:
    held = one.store.get(one.key(name))
    assert held
    record = record_of(held)
    return context_of_record(one.key(name), record, highest_clock(record))


def held(cluster: Cluster, name: bytes = b"alice") -> list[bytes | None]:
    return [one.store.get(one.key(name)) for one in cluster.nodes.values()]


def counted(cluster: Cluster, name: str) -> int:
    return sum(getattr(one.env.counters, name) for one in cluster.nodes.values())


def noted(cluster: Cluster) -> list[int]:
    return [one.node.status(1).deletes_noted for one in cluster.nodes.values()]


def crowded(cluster: Cluster, one: OneNode) -> bytes:
    """Write one key under six actors, of which five never write again. Return the record."""
    for _ in range(5):
        one.put(value=b"book", context=context(one) if one.store.get(one.key()) else b"", w=2)
        cluster.settle()
        one.node.version_writer.renew_store_id("for the test")
    one.put(value=b"last", context=context(one), w=2)
    cluster.settle()
    cluster.sync()
    record = record_of(one.store.get(one.key()) or b"")
    assert head_of(record)[2] == 6
    return record


def test_a_round_that_dies_before_it_drops_leaves_the_next_one_its_keys() -> None:
    cluster = Cluster()
    one = cluster[1]
    crowded(cluster, one)
    partition = one.partition_of()
    one.node.feature(TombstoneReaper).reaping._begin(partition)
    while one.node.feature(TombstoneReaper).reaping._rounds[partition].phase != COMMITTING:
        cluster.sync()
        cluster.settle()
    one.node.on_control(2, GenerationStates([]))  # Member 2 has reconnected.
    assert one.env.counters.reap_rounds_void == 1
    assert noted(cluster)[0] == 1
    while counted(cluster, "retired_actors") < 15:
        cluster.live(0.25)
    assert noted(cluster) == [0, 0, 0]


# How a participant responds.


def with_a_delete() -> tuple[OneNode, int]:
    """Return one of three nodes with a tombstone on its disk, and the tombstone's partition."""
    one = OneNode().connect()
    one.put(w=1, durability=0, flags=TOMBSTONE, value=b"")
    one.sync()
    one.env.sent.clear()
    return one, one.partition_of()


def asked(one: OneNode, generation: int, dropped: int = 0, epoch: int = 1) -> Message | None:
    partition = one.partition_of()
    return one.node.on_control(2, ReapPrepare(partition, generation, dropped, epoch, [one.key()]))


FIRST_OF_2 = make_generation(1, 2)


def test_only_the_raiser_may_commit_or_drop_and_only_in_the_generation_entered() -> None:
    one, partition = with_a_delete()
    record = record_of(one.store.get(one.key()) or b"")
    asked(one, FIRST_OF_2)
    one.sync()
    one.env.sent.clear()
    reaped = [ReapedKey(one.key(), record_digest(record))]
    drop = ReapDrop(partition, FIRST_OF_2, 1, reaped)
    one.node.on_control(2, drop)  # The round has not been committed yet.
    one.node.on_control(3, ReapCommit(partition, FIRST_OF_2))
    one.node.on_control(2, ReapCommit(partition, make_generation(2, 2)))
    one.sync()
    assert one.env.sent == []
    one.node.on_control(2, ReapCommit(partition, FIRST_OF_2))
    assert one.env.sent == []
    one.sync()
    assert one.env.sent == [(2, ReapCommitted(partition, FIRST_OF_2))]
    one.node.on_control(3, drop)
    one.node.on_control(2, ReapDrop(partition, FIRST_OF_2, 2, reaped))
    assert one.store.get(one.key()) is not None
    one.node.on_control(2, drop)
    assert one.store.get(one.key()) is None


def test_a_version_that_has_changed_since_is_not_dropped() -> None:
    one, partition = with_a_delete()
    record = record_of(one.store.get(one.key()) or b"")
    asked(one, FIRST_OF_2)
    one.put(value=b"later", context=context(one), w=1, durability=0)
    one.sync()
    one.node.on_control(2, ReapCommit(partition, FIRST_OF_2))
    one.sync()
    reaped = [ReapedKey(one.key(), record_digest(record))]
    one.node.on_control(2, ReapDrop(partition, FIRST_OF_2, 1, reaped))
    (value,) = split_values(record_of(one.store.get(one.key()) or b""))
    assert Value(value).data == b"later"


def test_what_waits_to_be_reaped_is_known_after_a_clean_stop() -> None:
    """Otherwise a tombstone that one owner failed to drop would stay until the next scrub."""
    one, partition = with_a_delete()
    assert list(one.node.records.unreaped) == [partition]
    one.restart()
    assert one.node.records.unreaped == {partition: {one.key(): None}}
    assert one.node.scrub.trees.stale_count == 0, "nothing is read for it"


def test_only_so_many_notes_are_kept_from_one_run_to_the_next() -> None:
    one = OneNode()
    keys = [number.to_bytes(33, "big") for number in range(CHECKPOINT_CANDIDATES_MAX + 5)]
    for place, key in enumerate(keys):
        one.node.records.unreaped.setdefault(place % 40, {})[key] = None
    kept, due = one.node.records.checkpoint_candidates()
    assert len(set(kept)) == CHECKPOINT_CANDIDATES_MAX
    cut = {one.ring.partition_of_engine_key(key) for key in keys} - {
        one.ring.partition_of_engine_key(key) for key in kept
    }
    assert cut <= {partition for partition, _ in due}
    assert due


# When a node starts no round, and which records it drops.


def test_a_tombstone_that_is_damaged_here_is_no_matter_for_a_round() -> None:
    """The record cannot be read. Anti-entropy restores it, and it then becomes a
    candidate again.
    """
    one, _ = with_a_delete()
    tombstone = with_local_dot(one.store.get(one.key()) or b"", NO_LOCAL_DOT)
    one.damage(one.key())
    one.advance(20 * SECOND)
    assert one.env.counters.reap_rounds == 0
    assert one.node.records.candidate_count == 0
    one.node.merger.merge_received(one.key(), tombstone)
    assert one.node.records.candidate_count == 1


def test_a_delete_stays_noted_while_the_engine_is_away(monkeypatch: pytest.MonkeyPatch) -> None:
    one, partition = with_a_delete()
    assert drain(one.store.buffer)

    def fail(key: bytes) -> bytes | None:
        raise EngineFull("the database server is away")

    with monkeypatch.context() as away:
        away.setattr(one.store.buffer, "_engine_get", fail)
        one.node.feature(TombstoneReaper).reaping._begin(partition)
    assert one.node.records.unreaped == {partition: {one.key(): None}}
    assert one.env.counters.reap_rounds == 0
    one.node.feature(TombstoneReaper).reaping._begin(partition)
    assert one.env.counters.reap_rounds == 1


def test_a_delete_is_looked_for_if_the_engine_was_away_at_the_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    one, partition = with_a_delete()
    usual = type(one.engine).get

    def fail(engine: MemoryEngine, key: bytes) -> bytes | None:
        if key == one.key():
            raise EngineFull("the database server is away")
        return usual(engine, key)

    with monkeypatch.context() as away:
        away.setattr(type(one.engine), "get", fail)
        one.restart()
    assert one.node.records.due == {partition: NOW}


def test_no_more_is_read_for_one_round_than_one_step_may_take() -> None:
    """The tombstones have large live siblings, so none of these records can be reaped."""
    one = OneNode().connect()
    partition = one.partition_of()
    names = [b"%d" % number for number in range(2_000)]
    here = [each for each in names if one.partition_of(each) == partition]
    for name in here[:5]:
        one.put(name, w=1, durability=0, value=bytes(BYTES_MAX // 2))
        one.put(name, w=1, durability=0, flags=TOMBSTONE, value=b"")
    assert one.node.records.candidate_count == 5
    assert one.node.feature(TombstoneReaper).reaping._begin(partition) == 2
    assert one.node.records.candidate_count == 3


def test_a_drop_touches_nothing_of_another_partition_and_nothing_that_is_not_held() -> None:
    one, partition = with_a_delete()
    names = [b"%d" % number for number in range(1000)]
    here = [each for each in names if one.partition_of(each) == partition]
    elsewhere = next(each for each in names if each not in here)
    one.put(elsewhere, w=1, durability=0, flags=TOMBSTONE, value=b"")
    one.node.on_control(2, ReapPrepare(partition, FIRST_OF_2, 0, 1, [one.key()]))
    one.node.on_control(2, ReapCommit(partition, FIRST_OF_2))
    tombstone = one.store.get(one.key()) or b""
    reaped = [
        ReapedKey(
            one.key(name), record_digest(record_of(one.store.get(one.key(name)) or tombstone))
        )
        for name in (elsewhere, here[0], b"alice")
    ]
    one.node.on_control(2, ReapDrop(partition, FIRST_OF_2, 1, reaped))
    assert one.store.get(one.key(elsewhere)) is not None
    assert one.store.get(one.key()) is None
    assert one.env.counters.reaped_records == 1


@pytest.mark.parametrize("refuses", [False, True])
def test_a_holder_that_takes_no_part_ends_the_round_and_is_named(refuses: bool) -> None:
    one, partition = with_a_delete()
    one.node.feature(TombstoneReaper).reaping._begin(partition)
    one.node.on_control(2, GenerationState(partition, 0, 0))
    if refuses:
        one.node.on_control(3, GenerationState(partition, 0, 0, adopted=False))
    else:
        one.advance(ROUND_TIMEOUT_US + 2 * SECOND)
    assert one.env.counters.reap_rounds_void == 1
    assert one.node.feature(TombstoneReaper).reaping.blockers == {3: 1}


def test_a_retired_actor_of_an_earlier_store_id_is_continued_no_more() -> None:
    one, partition = with_a_delete()
    retired, alive = dot(1, 5), dot(2, 1)
    record = record_of_dots([retired, alive], [alive])
    one.store.put(one.key(), encode_stored_record(retired, b"alice", record))
    one.node.on_control(2, ReapPrepare(partition, FIRST_OF_2, 0, 1, [one.key()]))
    one.node.on_control(2, ReapCommit(partition, FIRST_OF_2))
    reaped = [ReapedKey(one.key(), record_digest(record), [retired[:12]])]
    one.node.on_control(2, ReapDrop(partition, FIRST_OF_2, 1, reaped))
    assert one.store.get(one.key()) == encode_stored_record(
        NO_LOCAL_DOT, b"alice", record_of_dots([alive], [alive])
    )


def test_rounds_of_an_owner_that_stands_before_this_one_put_off_its_own() -> None:
    """Otherwise each owner would raise the generation before the other's drop reached all nodes."""
    first, *_, last = OneNode().ring.owners_of_engine_key(OneNode().key())
    one = OneNode(last).connect()
    one.put(w=1, durability=0, flags=TOMBSTONE, value=b"")
    one.sync()
    partition = one.partition_of()
    waits = 2 * OWNER_RANK_DELAY_US  # One delay for each of the two owners that precede this one.
    for number in range(1, 4):
        one.advance(waits * 3 // 4)
        one.node.on_control(
            first, ReapPrepare(partition, make_generation(number, first), 0, 1, [one.key()])
        )
    assert one.env.counters.reap_rounds == 0
    one.advance(waits * 3 // 2)
    assert one.env.counters.reap_rounds > 0


# What a round may conclude from the participants' reports.


def test_nothing_is_retired_by_a_record_that_has_gone_on_since_it_was_stated() -> None:
    """The actor to be retired may still have a live value in the reported version."""
    stated = record_of_dots([dot(1, 1), dot(2, 1)], [dot(2, 1)])
    later = record_of_dots([dot(1, 2), dot(2, 1)], [dot(1, 2)])
    for record, retired in ((stated, [[dot(1, 1)[:12]]]), (later, [])):
        round_ = ReapRound(0, 1, [b"key"], (1, 2), [2], 0)
        for owner in (1, 2):
            round_.statements[owner] = [KeyReport(record_digest(stated), False, b"", False)]
        round_.decide([record])
        assert [each.retired for each in round_.reaped] == retired

"""Tests how a replica handles the puts and gets that coordinators send."""

import struct

import pytest

from kvorum.base.config import NodeConfig
from kvorum.errors import OVERLOADED
from kvorum.model.records.merge import encode
from kvorum.model.records.record import first_record, record_digest
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    encode_stored_record,
    record_of,
    with_local_dot,
)
from kvorum.protocol.replicas.due_index import RETIRE
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.storage.engine import EngineFailed
from kvorum.storage.flush import drain
from kvorum.wire.batch_client import (
    MALFORMED,
    NO_RECORD_CATCHING_UP,
    NOT_ASSIGNED,
    OK,
    OP_HEADER_BYTES,
    RECORD,
    RECORD_CATCHING_UP,
    RECORD_DAMAGED,
    RECORD_EQUAL,
    RECORD_INCOMPLETE,
    UNWRITABLE,
    USE_LARGE_CONNECTION,
    digest_for_get,
)
from kvorum.wire.framing import FrameInvalid
from kvorum.wire.messages import TableDrop
from kvorum.wire.record_runs import pack_run
from tests.support.due_rows import queued_keys
from tests.support.fakes.recording import OneNode, RecordingEnvironment, Refusal
from tests.support.members import with_entry
from tests.support.records import dot, seen_of_dots, value

ALICE = b"alice"
OLD = encode(seen_of_dots([dot(1, 1)]), {dot(1, 1): value(dot(1, 1))})
NEW = encode(seen_of_dots([dot(1, 1), dot(1, 2)]), {dot(1, 2): value(dot(1, 2))})
CONCURRENT = encode(seen_of_dots([dot(1, 1), dot(2, 1)]), {dot(2, 1): value(dot(2, 1))})


def as_stored_record(record: bytes, partition_key: bytes = ALICE) -> bytes:
    return encode_stored_record(NO_LOCAL_DOT, partition_key, record)


def receive_put(harness: OneNode, copy: bytes, key: bytes | None = None) -> int:
    harness.node.replica_handler.begin()
    return harness.node.replica_handler.on_put(key or harness.key(), copy, 1, 0)


def read(harness: OneNode, large: bool = False) -> int:
    return harness.node.replica_handler.on_get(harness.key(), 1, 0, large)


def local_record(harness: OneNode) -> bytes:
    return record_of(harness.store.get(harness.key()) or b"")


def test_record_is_queued_for_cleanup_again_when_a_peer_sends_an_uncleaned_version() -> None:
    """The next reap round then reaches the replica that missed the previous round's result."""
    harness = OneNode()
    pruned = encode(seen_of_dots([dot(2, 1)]), {dot(2, 1): value(dot(2, 1))})
    receive_put(harness, as_stored_record(pruned))
    harness.node.reap_generations.remember_reaped(harness.key(), record_digest(CONCURRENT))
    assert not queued_keys(harness.node.records)

    assert receive_put(harness, as_stored_record(CONCURRENT)) == OK

    assert local_record(harness) == pruned
    assert queued_keys(harness.node.records, RETIRE) == [harness.key()]


REFUSED = [
    (MALFORMED, "truncated", b"short"),
    (MALFORMED, "unknown here", b"\2" + as_stored_record(OLD)[1:]),
    (MALFORMED, "local actor", with_local_dot(as_stored_record(OLD), dot(3, 1))),
    (MALFORMED, "", as_stored_record(OLD)[:-1]),
]


@pytest.mark.parametrize(("status", "text", "copy"), REFUSED, ids=range(len(REFUSED)))
def test_replica_rejects_malformed_record(status: int, text: str, copy: bytes) -> None:
    harness = OneNode()
    assert receive_put(harness, copy) == status
    assert text in harness.node.replica_handler.payload.decode()
    assert harness.store.get(harness.key()) is None
    assert harness.env.counters.replica_refusals == 1


def test_replica_rejects_unowned_keys_and_keys_outside_the_record_space() -> None:
    harness = OneNode(count=4)
    key = next(
        key
        for key in (harness.key(b"%d" % number) for number in range(1000))
        if 1 not in harness.ring.owners_of_engine_key(key)
    )
    assert receive_put(harness, as_stored_record(OLD), key) == NOT_ASSIGNED
    assert b"does not own" in harness.node.replica_handler.payload
    assert receive_put(harness, as_stored_record(OLD), b"\0" + key[1:]) == NOT_ASSIGNED
    assert b"not that of a record" in harness.node.replica_handler.payload
    assert harness.node.replica_handler.on_get(b"\0" + key[1:], 1, 0, False) == NOT_ASSIGNED


def names_of_one_partition(harness: OneNode, count: int) -> list[bytes]:
    """Return partition keys that share a partition, in the order of their engine keys."""
    partition_of = harness.ring.partition_of_engine_key
    names = [b"%d" % number for number in range(5_000)]
    same = [
        name for name in names if partition_of(harness.key(name)) == partition_of(harness.key())
    ]
    return sorted(same, key=harness.key)[:count]


def run_of(harness: OneNode, names: list[bytes], record: bytes) -> bytes:
    """Return the body of a run (many records in one entry), as a peer would send it."""
    rows = [(harness.key(name), as_stored_record(record, name)) for name in names]
    return pack_run(rows, 1, 0)[OP_HEADER_BYTES + len(rows[0][0]) :]


def test_bulk_transfer_of_a_moving_partition_pauses_right_after_the_run_that_uses_the_margin(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = OneNode(count=5, config=NodeConfig(disk_reserve_bytes=100_000)).connect()
    node, partition = harness.node, harness.ring.partition_of_engine_key(harness.key())
    moving = {"owners": (2, 3, 4), "next_owners": (1, 2, 3), "fallbacks": (5,)}
    harness.learn(with_entry(node.ring.topology, partition, **moving))
    monkeypatch.setattr(node.space.meter, "_free_space", lambda: 119_000)
    node.space.on_probe_interval()
    record = first_record(value(dot(2, 1), bytes(10_000)))
    statuses = []
    for name in names_of_one_partition(harness, 3):
        node.replica_handler.begin()
        run = run_of(harness, [name], record)
        statuses.append(node.replica_handler.on_run(run, node.ring.epoch, 0))
    assert statuses == [OK, UNWRITABLE, UNWRITABLE]


def test_malformed_bulk_transfer_is_rejected_entirely() -> None:
    harness = OneNode()
    names = names_of_one_partition(harness, 3)
    other = next(
        name
        for name in (b"%d" % number for number in range(5_000))
        if harness.key(name) > harness.key(names[2]) and name not in names
        if harness.ring.partition_of_engine_key(harness.key(name))
        != harness.ring.partition_of_engine_key(harness.key())
    )
    replica = harness.node.replica_handler
    replica.begin()
    for wrong in ([*names[1:], names[0]], [names[0], other]):
        assert replica.on_run(run_of(harness, wrong, OLD), 1, 0) == MALFORMED
    assert replica.on_run(b"", 1, 0) == MALFORMED
    assert replica.on_run(struct.pack("<HI", 1, 0) + b"\1", 1, 0) == MALFORMED
    with pytest.raises(FrameInvalid):
        replica.on_run(run_of(harness, names, OLD)[:-1], 1, 0)
    assert harness.store.scan(b"\1", b"\2", 9) == []


def test_replica_that_has_merely_crashed_is_catching_up_but_not_incomplete() -> None:
    harness = OneNode().connect()
    harness.node.catch_up.await_all()
    assert read(harness) == NO_RECORD_CATCHING_UP
    receive_put(harness, as_stored_record(OLD))
    assert read(harness) == RECORD_CATCHING_UP


def test_replica_that_has_lost_records_says_so_when_it_has_no_record() -> None:
    """The owner may have lost the record, so the coordinator must query other owners."""
    harness = OneNode()
    partition = harness.ring.partition_of_engine_key(harness.key())
    harness.node.catch_up.on_record_lost(partition)
    assert read(harness) == RECORD_INCOMPLETE
    assert (harness.node.replica_handler.payload, harness.node.replica_handler.generation) == (
        b"",
        0,
    )
    for owner in (2, 3):
        harness.node.catch_up.on_synced(owner, [partition])
    assert read(harness) == OK


def test_large_record_is_returned_only_on_the_connection_for_large_records() -> None:
    harness = OneNode()
    record = encode(
        seen_of_dots([dot(1, 1)]), {dot(1, 1): value(dot(1, 1), b"x" * harness.config.large_bytes)}
    )
    receive_put(harness, as_stored_record(record))
    assert read(harness) == USE_LARGE_CONNECTION
    assert harness.node.replica_handler.payload == b""
    assert read(harness, large=True) == RECORD


@pytest.mark.parametrize("way", ["put", "mended"])
def test_overwriting_a_corrupt_record_makes_the_replica_catch_up(way: str) -> None:
    """The corrupt record may have held an acknowledged write that only one other owner has."""
    harness = OneNode()
    for owner in (2, 3):
        harness.node.catch_up.on_synced(owner, list(range(harness.ring.partitions)))
    receive_put(harness, as_stored_record(OLD))
    assert read(harness) == RECORD
    harness.damage(harness.key())
    if way == "put":
        harness.connect().put(ALICE, durability=0)
    else:
        harness.node.merger.merge_received(harness.key(), as_stored_record(NEW))
    partition = harness.ring.partition_of_engine_key(harness.key())
    assert harness.node.partitions.behind[partition]
    assert read(harness) == RECORD_INCOMPLETE
    for owner in (2, 3):
        harness.node.catch_up.on_synced(owner, [partition])
    assert read(harness) == RECORD


def test_record_is_not_overwritten_while_the_engine_is_unavailable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The engine's server fails in the middle of an event loop iteration, and later recovers."""
    harness = OneNode().connect()
    receive_put(harness, as_stored_record(OLD))
    drain(harness.store.buffer)

    def go_away(_: bytes) -> bytes | None:
        harness.engine.away = "the server is gone"
        raise EngineFailed(harness.engine.away)

    def run() -> int:
        harness.node.replica_handler.begin()
        return harness.node.replica_handler.on_run(run_of(harness, [ALICE], CONCURRENT), 1, 0)

    def put() -> object:
        harness.put(ALICE, w=1, durability=0)
        return harness.client.outcome()

    def adopt() -> bool:
        with pytest.raises(NotWritten) as refusal:
            harness.node.version_writer.restore_record(harness.key(), ALICE, CONCURRENT)
        return refusal.value.code == OVERLOADED

    for write in (
        lambda: receive_put(harness, as_stored_record(CONCURRENT)) == UNWRITABLE,
        lambda: run() == UNWRITABLE,
        lambda: not harness.node.merger.merge_received(harness.key(), as_stored_record(CONCURRENT)),
        adopt,
        lambda: put() == Refusal(OVERLOADED, "the server is gone"),
    ):
        harness.store.put(b"\x09", b"another")
        drain(harness.store.buffer)  # Flushing clears the results of earlier reads.
        with monkeypatch.context() as patch:
            patch.setattr(harness.store.buffer, "_engine_get", go_away)
            assert write()
            assert str(harness.store.refusal) == "the server is gone"
            assert read(harness) == RECORD_DAMAGED
        harness.engine.away = ""
        assert harness.store.writable
        assert local_record(harness) == OLD
    assert harness.store.buffer.quarantine_count == 0


def test_records_with_colliding_key_hashes_are_not_merged() -> None:
    harness = OneNode()
    receive_put(harness, as_stored_record(OLD))
    for other in (b"bobby", b"bob"):
        receive_put(harness, as_stored_record(NEW, other))
        assert local_record(harness) == OLD
    assert harness.env.events == ["key_mismatch", "key_mismatch"]
    assert harness.node.replica_handler.read(harness.key(), b"bobby") == b""


def test_bulk_transfer_skips_records_of_dropped_tables() -> None:
    harness = OneNode()
    table = harness.create("carts")
    harness.question_as_only_voter(TableDrop(2, "carts"))
    harness.node.replica_handler.begin()
    rows = [(harness.key(table=table), as_stored_record(OLD))]
    assert (
        harness.node.replica_handler.on_run(
            pack_run(rows, 1, 0)[OP_HEADER_BYTES + len(rows[0][0]) :], 1, 0
        )
        == OK
    )
    assert harness.store.get(rows[0][0]) is None


def test_replica_refuses_a_record_that_it_could_not_flush_but_accepts_a_smaller_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(RecordingEnvironment, "free_disk_space", lambda _: 4 << 20)
    harness = OneNode()
    assert harness.node.space.meter.level.name == "AMPLE"
    large = encode(seen_of_dots([dot(1, 1)]), {dot(1, 1): value(dot(1, 1), bytes(2 << 20))})
    assert receive_put(harness, as_stored_record(large)) == UNWRITABLE
    assert receive_put(harness, as_stored_record(OLD)) == OK


def test_replica_returns_its_record_only_if_it_differs_from_the_digest() -> None:
    harness = OneNode().connect()
    handler = harness.node.replica_handler
    harness.put(value=bytes(harness.config.large_bytes + 1), w=1)
    digest = digest_for_get(local_record(harness))
    assert handler.on_get_unless_equal(harness.key(), digest, 1, 0, False) == RECORD_EQUAL
    assert handler.payload == b""
    other = digest_for_get(b"another record")
    assert handler.on_get_unless_equal(harness.key(), other, 1, 0, False) == USE_LARGE_CONNECTION
    assert handler.on_get_unless_equal(harness.key(), other, 1, 0, True) == RECORD
    assert handler.payload == local_record(harness)

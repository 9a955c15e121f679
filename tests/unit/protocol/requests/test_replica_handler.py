"""Tests how a replica handles the puts and gets that coordinators send."""

import struct

import pytest

from kvorum.errors import OVERLOADED
from kvorum.model.records.merge import encode
from kvorum.model.records.record import record_digest
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    encode_stored_record,
    record_of,
    with_local_dot,
)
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
    UNWRITABLE,
    USE_LARGE_CONNECTION,
)
from kvorum.wire.framing import FrameInvalid
from kvorum.wire.messages import TableDrop
from kvorum.wire.record_runs import pack_run
from tests.support.fakes.recording import OneNode, Refusal
from tests.support.records import dot, seen_of_dots, value

ALICE = b"alice"
OLD = encode(seen_of_dots([dot(1, 1)]), {dot(1, 1): value(dot(1, 1))})
NEW = encode(seen_of_dots([dot(1, 1), dot(1, 2)]), {dot(1, 2): value(dot(1, 2))})
CONCURRENT = encode(seen_of_dots([dot(1, 1), dot(2, 1)]), {dot(2, 1): value(dot(2, 1))})


def as_stored_record(record: bytes, partition_key: bytes = ALICE) -> bytes:
    return encode_stored_record(NO_LOCAL_DOT, partition_key, record)


def receive_put(one: OneNode, copy: bytes, key: bytes | None = None) -> int:
    one.node.replica.begin()
    return one.node.replica.on_put(key or one.key(), copy, 1, 0)


def read(one: OneNode, large: bool = False) -> int:
    return one.node.replica.on_get(one.key(), 1, 0, large)


def local_record(one: OneNode) -> bytes:
    return record_of(one.store.get(one.key()) or b"")


def test_receiving_a_record_from_before_its_reap_makes_it_a_reap_candidate_again() -> None:
    """The next reap round then reaches the replica that missed the previous round's result."""
    one = OneNode()
    pruned = encode(seen_of_dots([dot(2, 1)]), {dot(2, 1): value(dot(2, 1))})
    receive_put(one, as_stored_record(pruned))
    one.node.generations.remember_reaped(one.key(), record_digest(CONCURRENT))
    assert not one.node.records.candidate_count

    assert receive_put(one, as_stored_record(CONCURRENT)) == OK

    assert local_record(one) == pruned
    partition = one.ring.partition_of_engine_key(one.key())
    assert one.node.records.many_actors == {partition: {one.key(): None}}


REFUSED = [
    (MALFORMED, "truncated", b"short"),
    (MALFORMED, "unknown here", b"\2" + as_stored_record(OLD)[1:]),
    (MALFORMED, "local actor", with_local_dot(as_stored_record(OLD), dot(3, 1))),
    (MALFORMED, "", as_stored_record(OLD)[:-1]),
]


@pytest.mark.parametrize(("status", "text", "copy"), REFUSED, ids=range(len(REFUSED)))
def test_replica_rejects_malformed_record(status: int, text: str, copy: bytes) -> None:
    one = OneNode()
    assert receive_put(one, copy) == status
    assert text in one.node.replica.payload.decode()
    assert one.store.get(one.key()) is None
    assert one.env.counters.replica_refusals == 1


def test_replica_rejects_unowned_keys_and_keys_outside_the_record_space() -> None:
    one = OneNode(count=4)
    key = next(
        key
        for key in (one.key(b"%d" % number) for number in range(1000))
        if 1 not in one.ring.owners_of_engine_key(key)
    )
    assert receive_put(one, as_stored_record(OLD), key) == NOT_ASSIGNED
    assert b"does not own" in one.node.replica.payload
    assert receive_put(one, as_stored_record(OLD), b"\0" + key[1:]) == NOT_ASSIGNED
    assert b"not that of a record" in one.node.replica.payload
    assert one.node.replica.on_get(b"\0" + key[1:], 1, 0, False) == NOT_ASSIGNED


def names_of_one_partition(one: OneNode, count: int) -> list[bytes]:
    """Return partition keys that share a partition, in the order of their engine keys."""
    partition_of = one.ring.partition_of_engine_key
    names = [b"%d" % number for number in range(5_000)]
    same = [name for name in names if partition_of(one.key(name)) == partition_of(one.key())]
    return sorted(same, key=one.key)[:count]


def run_of(one: OneNode, names: list[bytes], record: bytes) -> bytes:
    """Return the body of a run (many records in one entry), as a peer would send it."""
    rows = [(one.key(name), as_stored_record(record, name)) for name in names]
    return pack_run(rows, 1, 0)[OP_HEADER_BYTES + len(rows[0][0]) :]


def test_malformed_bulk_transfer_is_rejected_entirely() -> None:
    one = OneNode()
    names = names_of_one_partition(one, 3)
    other = next(
        name
        for name in (b"%d" % number for number in range(5_000))
        if one.key(name) > one.key(names[2]) and name not in names
        if one.ring.partition_of_engine_key(one.key(name))
        != one.ring.partition_of_engine_key(one.key())
    )
    replica = one.node.replica
    replica.begin()
    for wrong in ([*names[1:], names[0]], [names[0], other]):
        assert replica.on_run(run_of(one, wrong, OLD), 1, 0) == MALFORMED
    assert replica.on_run(b"", 1, 0) == MALFORMED
    assert replica.on_run(struct.pack("<HI", 1, 0) + b"\1", 1, 0) == MALFORMED
    with pytest.raises(FrameInvalid):
        replica.on_run(run_of(one, names, OLD)[:-1], 1, 0)
    assert one.store.scan(b"\1", b"\2", 9) == []


def test_replica_that_is_catching_up_says_so_when_it_has_no_record() -> None:
    """The owner may have lost the record, so the coordinator must query other owners."""
    one = OneNode()
    partition = one.ring.partition_of_engine_key(one.key())
    one.node.catch_up.on_record_lost(partition)
    assert read(one) == NO_RECORD_CATCHING_UP
    assert (one.node.replica.payload, one.node.replica.generation) == (b"", 0)
    for owner in (2, 3):
        one.node.catch_up.on_synced(owner, [partition])
    assert read(one) == OK


def test_large_record_is_returned_only_on_the_large_connection() -> None:
    one = OneNode()
    record = encode(
        seen_of_dots([dot(1, 1)]), {dot(1, 1): value(dot(1, 1), b"x" * one.config.large_bytes)}
    )
    receive_put(one, as_stored_record(record))
    assert read(one) == USE_LARGE_CONNECTION
    assert one.node.replica.payload == b""
    assert read(one, large=True) == RECORD


@pytest.mark.parametrize("way", ["put", "mended"])
def test_overwriting_a_corrupt_record_makes_the_replica_catch_up(way: str) -> None:
    """The corrupt record may have held an acknowledged write that only one other owner has."""
    one = OneNode()
    for owner in (2, 3):
        one.node.catch_up.on_synced(owner, list(range(one.ring.partitions)))
    receive_put(one, as_stored_record(OLD))
    assert read(one) == RECORD
    one.damage(one.key())
    if way == "put":
        one.connect().put(ALICE, durability=0)
    else:
        one.node.merger.merge_received(one.key(), as_stored_record(NEW))
    partition = one.ring.partition_of_engine_key(one.key())
    assert one.node.partitions.behind[partition]
    assert read(one) == RECORD_CATCHING_UP
    for owner in (2, 3):
        one.node.catch_up.on_synced(owner, [partition])
    assert read(one) == RECORD


def test_record_is_not_overwritten_while_the_engine_is_unavailable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The engine's server fails in the middle of an event loop iteration, and later recovers."""
    one = OneNode().connect()
    receive_put(one, as_stored_record(OLD))
    drain(one.store.buffer)

    def go_away(_: bytes) -> bytes | None:
        one.engine.away = "the server is gone"
        raise EngineFailed(one.engine.away)

    def run() -> int:
        one.node.replica.begin()
        return one.node.replica.on_run(run_of(one, [ALICE], CONCURRENT), 1, 0)

    def put() -> object:
        one.put(ALICE, w=1, durability=0)
        return one.client.outcome()

    def adopt() -> bool:
        with pytest.raises(NotWritten) as refusal:
            one.node.version_writer.restore_record(one.key(), ALICE, CONCURRENT)
        return refusal.value.code == OVERLOADED

    for write in (
        lambda: receive_put(one, as_stored_record(CONCURRENT)) == UNWRITABLE,
        lambda: run() == UNWRITABLE,
        lambda: not one.node.merger.merge_received(one.key(), as_stored_record(CONCURRENT)),
        adopt,
        lambda: put() == Refusal(OVERLOADED, "the server is gone"),
    ):
        one.store.put(b"\x09", b"another")
        drain(one.store.buffer)  # Flushing clears the results of earlier reads.
        with monkeypatch.context() as patch:
            patch.setattr(one.store.buffer, "_engine_get", go_away)
            assert write()
            assert one.store.refusal == "the server is gone"
            assert read(one) == RECORD_DAMAGED
        one.engine.away = ""
        assert one.store.writable
        assert local_record(one) == OLD
    assert one.store.buffer.quarantine_count == 0


def test_records_with_colliding_key_hashes_are_not_merged() -> None:
    one = OneNode()
    receive_put(one, as_stored_record(OLD))
    for other in (b"bobby", b"bob"):
        receive_put(one, as_stored_record(NEW, other))
        assert local_record(one) == OLD
    assert one.env.events == ["key_mismatch", "key_mismatch"]
    assert one.node.replica.read(one.key(), b"bobby") == b""


def test_bulk_transfer_skips_records_of_dropped_tables() -> None:
    one = OneNode()
    table = one.create("carts")
    one.question(TableDrop(2, "carts"))
    one.node.replica.begin()
    rows = [(one.key(table=table), as_stored_record(OLD))]
    assert (
        one.node.replica.on_run(pack_run(rows, 1, 0)[OP_HEADER_BYTES + len(rows[0][0]) :], 1, 0)
        == OK
    )
    assert one.store.get(rows[0][0]) is None

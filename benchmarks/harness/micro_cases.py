"""Microbenchmark cases for single components of the model, the wire protocol and the storage.

The data resembles that of the macro benchmark: keys of 16 bytes, values of 100 bytes, and version
vectors from three nodes that have each written the key.
"""

import os
import tempfile
from collections.abc import Iterator
from typing import Final

from benchmarks.harness.micro_case import Repeat, case, repeated
from kvorum.model.key_hashing import engine_key
from kvorum.model.merkle import LEAVES, MerkleTrees
from kvorum.model.records.causal_context import check_context, context_of_record, has_same_dots
from kvorum.model.records.merge import dot_set_of, merge, update
from kvorum.model.records.record import first_record, pack_value, supersedes
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record, record_of
from kvorum.model.records.version_vector import make_actor, make_dot
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.filesystem import LogFile
from kvorum.storage.store import open_store
from kvorum.storage.wal_replay import segment_number
from kvorum.wire.batch_client import OK, RECORD, Link, ReplyHandler
from kvorum.wire.batch_server import BatchHandler, BatchServer
from kvorum.wire.client_frames import DEFAULT, get_frame
from kvorum.wire.framing import FrameReader

HASH_KEY: Final = bytes(16)
PARTITION_KEY: Final = b"k000000000000042"
KEY: Final = engine_key(HASH_KEY, DEFAULT_TABLE_ID, PARTITION_KEY, b"")
VALUE: Final = PARTITION_KEY + b"v" * 84
CLOCK: Final = 1_700_000_000_000_000
BATCH: Final = 64  # roughly the operations per peer and loop iteration with 256 connections


def encoded_value(node: int, counter: int) -> bytes:
    dot = make_dot(make_actor(bytes((node,)) * 8, 42), counter)
    return pack_value(dot, CLOCK + counter, 0, bytes(16), False, b"", VALUE)


def written_by_three() -> bytes:
    """Return a record that three nodes have written, one after the other."""
    record = first_record(encoded_value(1, 1))
    for node in (2, 3):
        record = update(record, dot_set_of(record), encoded_value(node, 1))
    return record


WRITTEN: Final = written_by_three()
NEWER: Final = update(WRITTEN, dot_set_of(WRITTEN), encoded_value(1, 2))
CONTEXT: Final = context_of_record(KEY, WRITTEN, CLOCK)
COPY: Final = encode_stored_record(NO_LOCAL_DOT, PARTITION_KEY, WRITTEN)


@case("model", "engine key")
def engine_keys() -> Iterator[Repeat]:
    yield repeated(engine_key, HASH_KEY, DEFAULT_TABLE_ID, PARTITION_KEY, b"")


@case("model", "encode a value")
def values() -> Iterator[Repeat]:
    dot = make_dot(make_actor(bytes(8), 1), 1)
    yield repeated(pack_value, dot, CLOCK, 0, bytes(16), False, b"", VALUE)


@case("model", "update a record, general path")
def updates() -> Iterator[Repeat]:
    yield repeated(update, WRITTEN, dot_set_of(WRITTEN), encoded_value(1, 2))


@case("model", "supersedes, one actor")
def supersedes_one() -> Iterator[Repeat]:
    older = first_record(encoded_value(1, 1))
    yield repeated(supersedes, update(older, dot_set_of(older), encoded_value(1, 2)), older)


@case("model", "supersedes, three actors")
def supersedes_three() -> Iterator[Repeat]:
    yield repeated(supersedes, NEWER, WRITTEN)


@case("model", "merge into two siblings")
def merges() -> Iterator[Repeat]:
    other = update(WRITTEN, dot_set_of(WRITTEN), encoded_value(2, 2))
    yield repeated(merge, NEWER, other)


@case("model", "build a context")
def contexts() -> Iterator[Repeat]:
    yield repeated(context_of_record, KEY, WRITTEN, CLOCK)


@case("model", "validate and compare a context")
def context_checks() -> Iterator[Repeat]:
    def repeat(calls: int) -> None:
        for _ in range(calls):
            check_context(KEY, CONTEXT)
            has_same_dots(CONTEXT, WRITTEN)

    yield repeat


@case("model", "encode a stored record")
def records() -> Iterator[Repeat]:
    yield repeated(encode_stored_record, NO_LOCAL_DOT, PARTITION_KEY, WRITTEN)


@case("model", "decode a stored record")
def records_of_copies() -> Iterator[Repeat]:
    yield repeated(record_of, COPY)


@case("model", "Merkle tree, update one record")
def tree_changes() -> Iterator[Repeat]:
    newer = encode_stored_record(NO_LOCAL_DOT, PARTITION_KEY, NEWER)
    yield repeated(MerkleTrees().change, KEY, COPY, newer)


@case("model", "Merkle tree, digest of all leaves")
def tree_digests() -> Iterator[Repeat]:
    yield repeated(MerkleTrees().digest, [(0, LEAVES)])


@case("wire", "read a frame, 64 per buffer", BATCH)
def frames() -> Iterator[Repeat]:
    data = get_frame(7, 0, DEFAULT_TABLE_ID, PARTITION_KEY, b"", 0, DEFAULT) * BATCH
    reader = FrameReader()
    yield repeated(reader.feed, data)


class _FakeReplica(BatchHandler):
    """A fake replica that accepts every put and returns the same record for every get."""

    def position(self) -> int:
        return 0

    def on_put(self, key: bytes, copy: bytes, epoch: int, generation: int) -> int:
        return OK

    def on_hint(self, key: bytes, body: bytes, epoch: int, generation: int) -> int:
        return OK

    def on_get(self, key: bytes, epoch: int, generation: int, large: bool) -> int:
        self.payload = WRITTEN
        return RECORD


class _IgnoringHandler(ReplyHandler):
    """A reply handler that ignores successful responses."""

    def on_ok(self, peer: int) -> None:
        pass

    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        pass

    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        raise AssertionError(f"refused with status {status}")


def _link() -> Link:
    link = Link(2, [], {}, 1 << 20, 64 << 20)
    link.open(0)
    return link


@case("wire", "put in a batch of 64, sent", BATCH)
def batches_sent() -> Iterator[Repeat]:
    handler = _IgnoringHandler()

    def repeat(calls: int) -> None:
        for _ in range(calls):
            link = _link()
            for _ in range(BATCH):
                link.put(KEY, COPY, 1, 0, handler)
            link.take_frames(0)

    yield repeat


@case("wire", "put in a batch of 64, full round trip", BATCH)
def puts_answered() -> Iterator[Repeat]:
    handler = _IgnoringHandler()
    server = BatchServer(_FakeReplica(), False)
    link = _link()

    def repeat(calls: int) -> None:
        for _ in range(calls):
            for _ in range(BATCH):
                link.put(KEY, COPY, 1, 0, handler)
            link.on_responses(server.on_batch(link.take_frames(0)[0][4:])[4:], 0)

    yield repeat


@case("wire", "get in a batch of 64, full round trip", BATCH)
def gets_answered() -> Iterator[Repeat]:
    handler = _IgnoringHandler()
    server = BatchServer(_FakeReplica(), False)
    link = _link()

    def repeat(calls: int) -> None:
        for _ in range(calls):
            for _ in range(BATCH):
                link.get(KEY, 1, 0, handler)
            link.on_responses(server.on_batch(link.take_frames(0)[0][4:])[4:], 0)

    yield repeat


class _DiscardingFile(LogFile):
    """A write-ahead log segment that discards its data, so that disk time is not measured."""

    def append(self, data: bytes) -> None:
        pass

    def truncate(self, size: int) -> None:
        pass

    def size(self) -> int:
        return 0

    def sync(self) -> None:
        pass

    def close(self) -> None:
        pass


class _DiscardingFolder(DiskFolder):
    """A data directory whose write-ahead log segments discard their data."""

    def create(self, name: str) -> LogFile:
        return _DiscardingFile() if segment_number(name) >= 0 else super().create(name)


@case("storage", "put into memtable and write-ahead log, 64 per iteration", BATCH)
def log_appends() -> Iterator[Repeat]:
    with tempfile.TemporaryDirectory() as folder:
        files = _DiscardingFolder(folder)
        store = open_store(
            files,
            DurableMemoryEngine(),
            cluster_id=bytes(8),
            member_id=1,
            member_name="a",
            draw=os.urandom,
        )
        keys = [KEY + bytes((index,)) for index in range(BATCH)]

        def repeat(calls: int) -> None:
            for _ in range(calls):
                for key in keys:
                    store.put(key, COPY)
                store.end_turn()

        yield repeat
        files.close()

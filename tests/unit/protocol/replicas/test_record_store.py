"""Tests that every write of a record updates the Merkle tree and the reap candidates."""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.ring import Ring
from kvorum.model.merkle import entry_hash, leaf_of
from kvorum.model.records.merge import dot_set_of, update
from kvorum.model.records.record import pack_value
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.replicas.due_index import REAP, RETIRE
from kvorum.protocol.replicas.record_store import RecordStore
from tests.support.due_rows import queued_keys
from tests.support.fakes.recording import core_on, record_store_on
from tests.support.fakes.replicas import KEY, PARTITION_KEY
from tests.support.members import some_topology
from tests.support.records import dot

SKEW = 1_000


def record(*actors: int, tombstone: bool = False) -> bytes:
    """Return a record that ``actors`` wrote in order, so that only the last value remains."""
    result = None
    for actor in actors:
        is_last = actor == actors[-1]
        put_id = bytes(15) + bytes((actor,))
        new = pack_value(dot(actor, 1), 9, 0, put_id, tombstone and is_last, b"", b"")
        result = update(result, dot_set_of(result) if result else None, new)
    return result


def stored_record(*actors: int, tombstone: bool = False) -> bytes:
    return encode_stored_record(NO_LOCAL_DOT, PARTITION_KEY, record(*actors, tombstone=tombstone))


@pytest.fixture
def records() -> RecordStore:
    ring = Ring(some_topology())
    assert ring.n == 3
    config = NodeConfig(max_clock_skew_ms=SKEW // 1000)
    return record_store_on(core_on(config=config, ring=ring))


def test_tombstones_and_oversized_version_vectors_are_queued_for_cleanup(
    records: RecordStore,
):
    records.write(KEY, None, stored_record(1, 2, 3))
    assert not queued_keys(records)
    records.write(KEY, stored_record(1, 2, 3), stored_record(1, 2, 3, 4))
    assert queued_keys(records, RETIRE) == [KEY]
    assert not queued_keys(records, REAP)

    records.write(KEY, stored_record(1, 2, 3, 4), stored_record(1, 2, 3, 4, 5, tombstone=True))

    assert queued_keys(records, REAP) == [KEY]
    records.forget(KEY, records.get(KEY))
    assert not queued_keys(records)
    assert records.get(KEY) is None
    assert records.trees.leaves[leaf_of(KEY)] == 0


@pytest.mark.parametrize("actors", [(1, 2), (1, 2, 3), (1, 2, 3, 4)])
def test_overwrite_updates_the_merkle_tree_and_the_cleanup_queue(
    records: RecordStore, actors: tuple[int, ...]
):
    before, after = stored_record(*actors[:-1]), stored_record(*actors)
    records.write(KEY, None, before)

    records.write(KEY, before, after)

    assert records.get(KEY) == after
    assert records.trees.leaves[leaf_of(KEY)] == entry_hash(KEY, after)
    assert queued_keys(records, RETIRE) == ([KEY] if len(actors) > 3 else [])

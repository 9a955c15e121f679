"""A node lists exactly the keys that an unavailable peer has missed, also across restarts."""

import pytest

from kvorum.model.key_hashing import engine_key
from kvorum.model.keyspace import BEYOND_MISSED, SPACE_MISSED
from kvorum.model.merkle import LEAVES, leaf_of
from kvorum.model.records.merge import merge
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.anti_entropy.merkle_diff import BLOCK_SHIFT
from kvorum.protocol.anti_entropy.missed_writes import (
    LIST_KEYS_MAX,
    LISTS_READ_TOGETHER,
    SINGLE_DELETES_MAX,
)
from kvorum.storage.flush import drain
from kvorum.storage.space import SpaceLevel
from tests.support.fakes.recording import OneNode
from tests.support.records import BOOK, PEN

BLOCKS = range(LEAVES >> BLOCK_SHIFT)
ABSENT, PRESENT = 2, 3


def write(harness: OneNode, prefix: bytes, count: int, record: bytes = BOOK) -> set[bytes]:
    names = [b"%s %d" % (prefix, number) for number in range(count)]
    for name in names:
        harness.hold(name, record)
    return set(map(harness.key, names))


def node_without_a_peer() -> OneNode:
    """Return a node whose memtable has records that both peers have received."""
    harness = OneNode().connect()
    write(harness, b"old", 20)
    harness.disconnect(ABSENT)
    return harness


def flush(harness: OneNode) -> None:
    assert drain(harness.store.buffer)


def stored_rows(harness: OneNode) -> list[tuple[bytes, bytes]]:
    return harness.engine.scan(SPACE_MISSED, BEYOND_MISSED, 10_000)


def take_keys(harness: OneNode, member: int = ABSENT) -> list[bytes]:
    """Return the keys that a diff would compare if all blocks kept differing."""
    missed, taken = harness.node.anti_entropy.missed, []
    while keys := missed.next_keys(member, BLOCKS):
        taken += keys
        missed.forget_keys(member, keys)
    assert missed.count(member) == 0
    return sorted(taken)


def test_healthy_node_stores_no_keys() -> None:
    harness = OneNode().connect()
    before = harness.store.position
    write(harness, b"key", 20)
    assert harness.store.position == before + 20
    flush(harness)
    assert stored_rows(harness) == []


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("flushes", [0, 1, 2])
def test_restart_keeps_exactly_the_missed_keys(clean: bool, flushes: int) -> None:
    harness = node_without_a_peer()
    expected = write(harness, b"old", 3, merge(BOOK, PEN))
    for number in range(flushes):
        flush(harness)
        expected |= write(harness, b"new %d" % number, 5)
    for _ in range(2):
        harness.end_turn().restart(clean)
        assert harness.node.anti_entropy.missed.count(ABSENT) == len(expected)
    assert take_keys(harness, PRESENT) == []
    assert take_keys(harness) == sorted(expected)
    flush(harness)
    assert stored_rows(harness) == []


def test_each_peer_gets_the_keys_of_its_own_outage() -> None:
    harness = node_without_a_peer()
    early = write(harness, b"early", 5)
    harness.disconnect(PRESENT)
    late = write(harness, b"late", 5)
    harness.end_turn().restart(clean=False)
    assert take_keys(harness, PRESENT) == sorted(late)
    assert take_keys(harness) == sorted(early | late)


def test_key_in_several_lists_is_compared_once() -> None:
    harness = node_without_a_peer()
    for record in (BOOK, merge(BOOK, PEN)):
        expected = write(harness, b"hot", 5, record)
        flush(harness)
    assert take_keys(harness) == sorted(expected)


def test_flushes_during_a_diff_do_not_repeat_the_keys_of_a_long_series() -> None:
    harness = node_without_a_peer()
    missed, stored = (
        harness.node.anti_entropy.missed,
        encode_stored_record(NO_LOCAL_DOT, b"s", BOOK),
    )
    expected = [
        engine_key(harness.ring.hash_key, DEFAULT_TABLE_ID, b"s", b"%06d" % number)
        for number in range(LIST_KEYS_MAX * (LISTS_READ_TOGETHER + 1))
    ]
    for key in expected:
        harness.node.records.write(key, None, stored)
    flush(harness)
    taken: list[bytes] = []
    while len(taken) <= len(expected) and (keys := missed.next_keys(ABSENT, BLOCKS)):
        flush(harness)
        missed.forget_keys(ABSENT, keys)
        taken += keys
    assert sorted(taken) == expected


def test_lists_of_an_equal_block_are_deleted() -> None:
    harness = node_without_a_peer()
    first, *others = sorted(write(harness, b"new", 5))
    flush(harness)
    harness.node.anti_entropy.missed.forget_blocks(ABSENT, [leaf_of(first) >> BLOCK_SHIFT])
    assert take_keys(harness.end_turn().restart()) == others


def test_many_lists_of_a_block_are_deleted_with_one_log_entry() -> None:
    harness = node_without_a_peer()
    others = write(harness, b"other", 5)
    stored = encode_stored_record(NO_LOCAL_DOT, b"s", BOOK)
    series = [
        engine_key(harness.ring.hash_key, DEFAULT_TABLE_ID, b"s", b"%06d" % number)
        for number in range(SINGLE_DELETES_MAX + 2)
    ]
    for key in series[:-1]:
        harness.node.records.write(key, None, stored)
        flush(harness)
    before = harness.store.position
    harness.node.anti_entropy.missed.forget_blocks(ABSENT, [leaf_of(series[0]) >> BLOCK_SHIFT])
    assert harness.store.position == before + 1
    harness.node.records.write(series[-1], None, stored)
    flush(harness)
    assert take_keys(harness.restart()) == sorted([*others, series[-1]])


def test_lists_of_partitions_that_are_no_longer_shared_are_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = node_without_a_peer()
    write(harness, b"flushed", 5)
    flush(harness)
    write(harness, b"logged", 5)
    monkeypatch.setattr(type(harness.node.anti_entropy), "_find_sync_peers", lambda *_: (PRESENT,))
    flush(harness.end_turn().restart())
    assert stored_rows(harness) == []


def test_keys_of_a_dropped_table_are_not_compared() -> None:
    harness = node_without_a_peer()
    write(harness, b"new", 5)
    flush(harness)
    harness.node.registry.dropped_ids[DEFAULT_TABLE_ID] = None
    assert take_keys(harness) == []


@pytest.mark.parametrize("restarts", [False, True])
def test_corrupt_list_is_skipped_and_deleted(restarts: bool) -> None:
    harness = node_without_a_peer()
    _, *others = sorted(write(harness, b"new", 5))
    flush(harness)
    _, (row, value), *_ = stored_rows(harness)
    harness.engine.commit([], [], [(row, value[:-1] + bytes([value[-1] ^ 1]))])
    if restarts:
        harness.restart()
    assert take_keys(harness) == others
    flush(harness)
    assert stored_rows(harness) == []
    assert not harness.store.buffer.damage
    assert not harness.store.buffer.quarantined()


def test_full_disk_keeps_no_lists() -> None:
    harness = node_without_a_peer()
    write(harness, b"flushed", 5)
    flush(harness)
    harness.node.space.meter.level = SpaceLevel.FULL
    write(harness, b"logged", 5)
    flush(harness)
    assert harness.node.anti_entropy.missed.count(ABSENT) == 5
    harness.node.anti_entropy.on_probe_interval()
    flush(harness)
    assert stored_rows(harness) == []

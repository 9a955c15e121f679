"""Tests per-table statistics, and that the cost of scanning a table depends on its own size."""

import pytest

from kvorum.config import NodeConfig
from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.merkle import LEAVES
from kvorum.model.records.merge import encode
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.replicas.scrub import SCRUB_LEAVES
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.wire.client_frames import TOMBSTONE
from kvorum.wire.messages import TableDrop
from kvorum.wire.messages.listing import KeysAnswer, KeysQuery
from tests.support.fakes.recording import OneNode
from tests.support.records import dot, seen_of_dots, value

OTHERS = 3000
SMALL = 30


@pytest.fixture
def small() -> tuple[OneNode, bytes]:
    """Return a node that has a small table and a large one, and the id of the small table."""
    one = OneNode(count=1, n=1, durable=False)
    table = one.create("small")
    for number in range(OTHERS):
        one.put(b"key-%d" % number, durability=0)
    for number in range(SMALL):
        one.put(b"key-%d" % number, durability=0, table=table)
    one.client.take()
    return one, table


def spent(one: OneNode) -> int:
    """Return the total cost of background work so far, in budget units."""
    return one.node.background.spent


def test_cost_of_listing_or_dropping_a_table_depends_on_its_own_size(
    small: tuple[OneNode, bytes],
) -> None:
    one, table = small
    costs = []
    for table_id, count in ((DEFAULT_TABLE_ID, 1000), (table, SMALL)):
        before = spent(one)
        one.question(KeysQuery(1, table_id, b"", b"", 1000))
        one.advance(1_000_000)
        assert len(one.client.message(KeysAnswer).keys) == count
        costs.append(spent(one) - before)
    assert costs[1] < costs[0] // 10
    before = spent(one)
    one.question(TableDrop(2, "small"))
    one.advance(2_000_000)
    assert one.env.counters.dropped_records == SMALL
    assert spent(one) - before < costs[0] // 5


def test_record_count_excludes_deleted_keys_until_they_are_rewritten() -> None:
    one = OneNode(count=1, n=1, durable=False)
    counts = []
    for data, flags in ((b"", 0), (b"", TOMBSTONE), (b"", 0), (b"", TOMBSTONE)):
        one.client.take()
        one.get(b"alice")
        context = one.client.found().context if one.client.payloads else b""
        one.put(b"alice", data, context, durability=0, flags=flags)
        counts.append(one.node.records.table_stats.of(DEFAULT_TABLE_ID)[0])
    assert counts == [1, 0, 1, 0]


def test_scrub_restores_lost_ring_positions_of_a_table(small: tuple[OneNode, bytes]) -> None:
    one, table = small
    one.node.records.table_stats.forget(table)
    for _ in range(LEAVES // SCRUB_LEAVES):
        one.node.scrub.on_timer()
        while one.node.scrub.work_for(1000):
            pass
    assert one.env.counters.leaves_mended
    one.question(KeysQuery(1, table, b"", b"", 1000))
    one.advance(1_000_000)
    assert len(one.client.message(KeysAnswer).keys) == SMALL


def test_corrupt_record_is_eventually_removed_from_the_record_count() -> None:
    one = OneNode(count=1, n=1, config=NodeConfig(scrub_interval_s=1))
    for name in (b"alice", b"bob"):
        one.put(name, durability=0)
    stats = one.node.records.table_stats
    assert stats.of(DEFAULT_TABLE_ID)[0] == 2
    one.damage(one.key(b"alice"))
    one.client.take()
    one.get(b"alice")  # This read detects the corruption.
    one.advance(5_000_000)
    assert stats.of(DEFAULT_TABLE_ID)[0] == 1
    assert not stats.is_estimate


def test_table_can_be_scanned_after_an_uncounted_corrupt_record_is_removed() -> None:
    one = OneNode(count=1, n=1)
    one.put(b"alice", durability=0)
    key, stats = one.key(b"alice"), TableStatsIndex()
    stats.on_damaged(key)
    stats.change(key, b"", None)
    assert stats.runs(DEFAULT_TABLE_ID, key[:1], SPACE_HINTS, 10)


def test_record_count_drops_on_delete_even_if_record_length_is_unchanged() -> None:
    one = OneNode(count=1, n=1)
    first, second, third = dot(1, 1), dot(2, 1), dot(3, 1)
    tombstones = {version: value(version, b"", tombstone=True) for version in (first, third)}
    live = encode(
        seen_of_dots([first, second]), {first: tombstones[first], second: value(second, bytes(16))}
    )
    deleted = encode(seen_of_dots([first, second, third]), tombstones)
    assert len(live) == len(deleted)
    for record, count in ((live, 1), (deleted, 0)):
        one.hold(b"alice", record)
        assert one.node.records.table_stats.of(DEFAULT_TABLE_ID)[0] == count

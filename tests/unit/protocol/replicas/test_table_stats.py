"""Tests per-table statistics, and that the cost of scanning a table depends on its own size."""

import pytest

from kvorum.base.config import NodeConfig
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
    harness = OneNode(count=1, n=1, durable=False)
    table = harness.create("small")
    for number in range(OTHERS):
        harness.put(b"key-%d" % number, durability=0)
    for number in range(SMALL):
        harness.put(b"key-%d" % number, durability=0, table=table)
    harness.client.take()
    return harness, table


def spent(harness: OneNode) -> int:
    """Return the total cost of background work so far, in budget units."""
    return harness.node.background.spent


def test_cost_of_listing_or_dropping_a_table_depends_on_its_own_size(
    small: tuple[OneNode, bytes],
) -> None:
    harness, table = small
    costs = []
    for table_id, count in ((DEFAULT_TABLE_ID, 1000), (table, SMALL)):
        before = spent(harness)
        harness.question(KeysQuery(1, table_id, b"", b"", 1000))
        harness.advance(1_000_000)
        assert len(harness.client.message(KeysAnswer).keys) == count
        costs.append(spent(harness) - before)
    assert costs[1] < costs[0] // 10
    before = spent(harness)
    harness.question(TableDrop(2, "small"))
    harness.advance(2_000_000)
    assert harness.env.counters.dropped_records == SMALL
    assert spent(harness) - before < costs[0] // 5


def test_record_count_excludes_deleted_keys_until_they_are_rewritten() -> None:
    harness = OneNode(count=1, n=1, durable=False)
    counts = []
    for data, flags in ((b"", 0), (b"", TOMBSTONE), (b"", 0), (b"", TOMBSTONE)):
        harness.client.take()
        harness.get(b"alice")
        context = harness.client.found().context if harness.client.payloads else b""
        harness.put(b"alice", data, context, durability=0, flags=flags)
        counts.append(harness.node.records.table_stats.of(DEFAULT_TABLE_ID)[0])
    assert counts == [1, 0, 1, 0]


def test_scrub_makes_a_tables_keys_listable_again_after_their_positions_were_lost(
    small: tuple[OneNode, bytes],
) -> None:
    harness, table = small
    harness.node.records.table_stats.forget(table)
    for _ in range(LEAVES // SCRUB_LEAVES):
        harness.node.scrub.on_timer()
        while harness.node.scrub.work_for(1000):
            pass
    assert harness.env.counters.leaves_mended
    harness.question(KeysQuery(1, table, b"", b"", 1000))
    harness.advance(1_000_000)
    assert len(harness.client.message(KeysAnswer).keys) == SMALL


def test_corrupt_record_is_eventually_removed_from_the_record_count() -> None:
    harness = OneNode(count=1, n=1, config=NodeConfig(scrub_interval_s=1))
    for name in (b"alice", b"bob"):
        harness.put(name, durability=0)
    stats = harness.node.records.table_stats
    assert stats.of(DEFAULT_TABLE_ID)[0] == 2
    harness.damage(harness.key(b"alice"))
    harness.client.take()
    harness.get(b"alice")  # This read detects the corruption.
    harness.advance(5_000_000)
    assert stats.of(DEFAULT_TABLE_ID)[0] == 1
    assert not stats.is_estimate


def test_table_stays_scannable_after_an_uncounted_corrupt_record_is_removed() -> None:
    harness = OneNode(count=1, n=1)
    harness.put(b"alice", durability=0)
    key, stats = harness.key(b"alice"), TableStatsIndex()
    stats.on_damaged(key)
    stats.change(key, b"", None)
    assert stats.runs(DEFAULT_TABLE_ID, key[:1], SPACE_HINTS, 10)


def test_delete_lowers_the_record_count_even_if_the_record_length_is_unchanged() -> None:
    harness = OneNode(count=1, n=1)
    first, second, third = dot(1, 1), dot(2, 1), dot(3, 1)
    tombstones = {version: value(version, b"", tombstone=True) for version in (first, third)}
    live = encode(
        seen_of_dots([first, second]), {first: tombstones[first], second: value(second, bytes(16))}
    )
    deleted = encode(seen_of_dots([first, second, third]), tombstones)
    assert len(live) == len(deleted)
    for record, count in ((live, 1), (deleted, 0)):
        harness.hold(b"alice", record)
        assert harness.node.records.table_stats.of(DEFAULT_TABLE_ID)[0] == count

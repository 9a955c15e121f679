"""The ring positions of tables stay exact for as long as they fit into the node's limit."""

from random import Random

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import POSITIONS_MAX
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.replicas import table_stats
from kvorum.protocol.replicas.table_positions import TablePositions, prefix_of, prefix_of_bound
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from tests.support.fakes.recording import OneNode
from tests.support.job_costs import UNRELATED


def keys_of(table_id: bytes, count: int) -> list[bytes]:
    random = Random(table_id)
    return [SPACE_RECORDS + random.randbytes(16) + table_id + bytes(8) for _ in range(count)]


def test_only_the_largest_table_loses_its_exact_positions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(POSITIONS_MAX, "value", 30_000)
    monkeypatch.setattr(table_stats, "SEEK_ROWS", 0)
    small, large = keys_of(b"small id", 10_000), keys_of(b"large id", 25_000)
    before, restarted = TableStatsIndex(), TableStatsIndex()
    for key in small + large:
        before.change(key, None, UNRELATED)
    encoded = before.encoded(sort=False)
    assert encoded is not None
    assert [bool(bitmap) for *_, bitmap in encoded] == [False, True]
    restarted.load(encoded)
    runs = restarted.runs(b"small id", SPACE_RECORDS, SPACE_HINTS, 20_000)
    scanned = [at for run in runs for at in range(*map(prefix_of_bound, run))]
    assert scanned == sorted({prefix_of(key) for key in small})
    assert all(map(restarted.finds, large))


def test_scrub_replaces_a_needless_bitmap_while_records_are_written() -> None:
    harness = OneNode(count=1, n=1, config=NodeConfig(scrub_interval_s=10))
    records, keys = harness.node.records, keys_of(DEFAULT_TABLE_ID, 600)
    for key in keys[:500]:
        records.write(key, None, UNRELATED)
    stats = records.table_stats._tables[DEFAULT_TABLE_ID]
    stats.positions.switch_to_bitmap()
    for key in keys[500:]:
        records.write(key, None, UNRELATED)
        harness.advance(1_000)
    assert not stats.positions.is_bitmap
    assert all(map(records.table_stats.finds, keys))
    assert stats.records == len(keys)


def test_new_sort_keys_do_not_make_the_stored_positions_grow_without_bound() -> None:
    positions = TablePositions()
    for key in keys_of(b"table id", 10) * 1_000:
        positions.add(key)
    assert len(positions.encoded(sort=False)[0]) < 2_000

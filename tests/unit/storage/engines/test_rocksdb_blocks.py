"""Reads of small rows do not load the large values that RocksDB stores next to them."""

import re
from contextlib import closing
from random import Random

import pytest

from kvorum.model.keyspace import BEYOND_HINTS, SPACE_BY_TABLE, SPACE_HINTS
from kvorum.storage.engines import rocksdb, rocksdb_blocks, rocksdb_tuning
from kvorum.storage.engines.rocksdb import RocksdbEngine
from tests.support.compacting_store import finish_compaction

LARGE = Random(0).randbytes(200_000)
CACHE_BYTES = 4 << 20  # RocksDB would divide this into shards of 512 KiB.
RUNS = 6


def rows_of(table, count, value=b"small" * 10, seed=0):
    random = Random(seed)
    return sorted((SPACE_BY_TABLE + table * 8 + random.randbytes(24), value) for _ in range(count))


def without_merges(*arguments):
    options = rocksdb_tuning.family_options(*arguments)
    options.set_disable_auto_compactions(True)
    return options


class Store:
    """An engine that keeps each sorted run, and counts the bytes that enter its block cache."""

    def __init__(self, folder, monkeypatch):
        self._counting = rocksdb_tuning.database_options()
        self._counting.enable_statistics()
        monkeypatch.setattr(rocksdb_tuning, "ROCKSDB_CACHE_BYTES", CACHE_BYTES)
        monkeypatch.setattr(rocksdb, "BUFFERED_BYTES_MAX", 0)
        monkeypatch.setattr(rocksdb, "database_options", lambda: self._counting)
        monkeypatch.setattr(rocksdb, "family_options", without_merges)
        self._folder = str(folder)
        self.engine = RocksdbEngine(self._folder)

    def add_run(self, rows):
        self.engine.commit([], [], rows)
        self.engine.trim()

    def reopen(self):
        self.engine.close()
        self.engine = RocksdbEngine(self._folder)

    def close(self):
        self.engine.close()

    @property
    def loaded_bytes(self):
        statistics = self._counting.get_statistics()
        return int(re.search(r"block\.cache\.data\.bytes\.insert COUNT : (\d+)", statistics)[1])


@pytest.fixture
def store(tmp_path, monkeypatch):
    with closing(Store(tmp_path, monkeypatch)) as store:
        yield store


def list_in_pages(engine, rows, reverse=False):
    for first in range(0, len(rows), 10):
        page = rows[first : first + 10]
        lo, hi = page[0][0], page[-1][0] + b"\0"
        assert engine.scan(lo, hi, 99, reverse) == sorted(page, reverse=reverse)
        assert engine.scan_in_thread([(lo, hi)], 99, reverse, 9999) == sorted(page, reverse=reverse)


@pytest.mark.parametrize("is_merged", [False, True])
def test_scans_do_not_load_the_large_values_of_another_table(store, is_merged):
    small = rows_of(b"b", 200)
    store.add_run(small)
    for run in range(RUNS):
        store.add_run(rows_of(b"a", 1, LARGE, run) + rows_of(b"c", 1, LARGE, run))
    if is_merged:
        finish_compaction(store.engine)
    store.reopen()
    list_in_pages(store.engine, small)
    assert store.engine.scan(SPACE_HINTS, BEYOND_HINTS, 99) == []
    assert 0 < store.loaded_bytes < len(LARGE)


@pytest.fixture
def mixed_rows():
    """A table in which every other row is large."""
    rows = rows_of(b"a", 20)
    rows[1::2] = [(key, LARGE) for key, _ in rows[1::2]]
    return rows


def test_range_between_two_large_values_loads_neither(store, mixed_rows):
    store.add_run(mixed_rows)
    for at in range(2, len(mixed_rows), 2):
        lo, hi = mixed_rows[at - 1][0] + b"\0", mixed_rows[at + 1][0]
        assert store.engine.scan(lo, hi, 99) == [mixed_rows[at]]
    assert 0 < store.loaded_bytes < len(LARGE)


@pytest.mark.parametrize("index_bytes_max", [-1, rocksdb_blocks.EXACT_INDEX_BYTES_MAX])
def test_get_does_not_load_the_next_large_value(store, mixed_rows, monkeypatch, index_bytes_max):
    monkeypatch.setattr(rocksdb_blocks, "EXACT_INDEX_BYTES_MAX", index_bytes_max)
    store.add_run(mixed_rows)
    for key, value in mixed_rows[::2]:
        assert store.engine.get(key) == store.engine.get_in_thread(key) == value
    assert 0 < store.loaded_bytes < len(LARGE)


@pytest.mark.parametrize("reverse", [False, True])
def test_scans_without_an_exact_index_load_a_large_neighbor_once(store, monkeypatch, reverse):
    monkeypatch.setattr(rocksdb_blocks, "EXACT_INDEX_BYTES_MAX", -1)
    small, neighbor = rows_of(b"b", 200), LARGE * 5
    store.add_run(small)
    store.add_run(rows_of(b"c", 1, neighbor))
    list_in_pages(store.engine, small, reverse)
    assert store.loaded_bytes // len(neighbor) == 1

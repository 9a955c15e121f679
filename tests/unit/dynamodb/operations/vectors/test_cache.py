"""The memory for vectors stays within its limit, and results do not depend on what is cached."""

import struct
import tracemalloc

import msgspec
import pytest

from kvorum.dynamodb.operations.vectors import cache, vector_set
from kvorum.dynamodb.operations.vectors.feature import VectorSearch
from kvorum.dynamodb.operations.vectors.vector_set import VectorSet
from tests.support.fakes.vectors import NAME, VectorTable, item, vector_index

SET_BYTES = vector_set.SET_OVERHEAD_BYTES + 10 * (vector_set.ROW_OVERHEAD_BYTES + 40)


class Tenants(VectorTable):
    """Two tenants with ten vectors each."""

    def __init__(self, limit):
        super().__init__(vector_index(key="tenant"), others="tenant")
        node = self.node.one.node
        node.config = msgspec.structs.replace(node.config, vector_cache_bytes_max=limit)
        self.cache = node.feature(VectorSearch).owner.cache
        for tenant in "tu":
            for number in range(10):
                self.put(f"{tenant}{number}", (number, 0), tenant=tenant)

    def nearest(self, tenant):
        return self.ids((4.1, 0), 3, "tenant = :t", t=tenant)


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(vector_set, "BLOCK_ROWS_MAX", 3)


@pytest.mark.parametrize("limit", [1, SET_BYTES - 2000, SET_BYTES, 1 << 20])
def test_search_sees_each_write_with_any_limit(limit):
    docs = Tenants(limit)
    assert [docs.nearest(tenant) for tenant in "tu"] == [["t4", "t5", "t3"], ["u4", "u5", "u3"]]
    docs.client.delete_item(TableName=NAME, Key=item("t4"))
    docs.put("t9", (4, 0), tenant="t")
    docs.put("u5", (5.05, 0), tenant="t")
    assert [docs.nearest(tenant) for tenant in "tu"] == [["t9", "t5", "u5"], ["u4", "u3", "u6"]]
    assert docs.cache.size_bytes <= limit


def test_only_a_set_that_has_been_idle_is_evicted():
    docs = Tenants(SET_BYTES)
    docs.nearest("t")
    cached = list(docs.cache._sets)
    docs.nearest("u")
    assert list(docs.cache._sets) == cached
    docs.node.pass_time(cache.EVICTABLE_AFTER_US)
    docs.nearest("u")
    assert len(docs.cache._sets) == 1
    assert list(docs.cache._sets) != cached


def test_memory_is_freed_by_many_writes_and_by_deleting_the_table():
    docs = Tenants(1 << 20)
    docs.nearest("t")
    for number in range(20):
        docs.put("t0", (20, number), tenant="t")
    assert docs.cache.size_bytes == 0
    assert docs.nearest("t") == ["t4", "t5", "t3"]
    assert docs.cache.size_bytes > 0
    docs.client.delete_table(TableName=NAME)
    assert docs.cache.size_bytes == 0


@pytest.mark.parametrize("dimensions", [2, 768])
def test_counted_size_is_not_below_the_allocated_memory(dimensions, monkeypatch):
    monkeypatch.undo()
    vector = struct.pack("<f", 1) * dimensions
    tracemalloc.start()
    try:
        cached = cache.CachedSet(dimensions)
        for number in range(1400):
            row = (b"%32d" % number, b'{"id":{"S":"%d"}}' % number, b'{"n":{"N":"%d"}}' % number)
            cached.vectors.add(row, vector)
            cached.changed[b"%65d" % number] = None
        allocated = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert allocated <= cached.vectors.size_bytes


def test_removal_keeps_each_vector_with_its_row():
    vectors, expected = VectorSet(1), set(range(10))
    for number in (*expected, 0):
        vectors.add((bytes([number]), b"", b""), bytes([number]) * 4)
    for number in (9, 0, 4, 4, 8, 1, 7, 2, 3, 5, 6):
        vectors.discard(bytes([number]))
        expected.discard(number)
        keys = [row[0] for block in vectors.blocks for row in block.rows]
        assert sorted(keys) == [bytes([one]) for one in sorted(expected)]
        assert b"".join(b.vectors for b in vectors.blocks) == b"".join(key * 4 for key in keys)
    assert vectors.size_bytes == vector_set.SET_OVERHEAD_BYTES

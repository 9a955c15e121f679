"""Tests that a scan reads all keys of a range, in chunks of bounded size."""

import pytest

from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.protocol.replicas.scanner import READ_BYTES, ROWS_MAX, Scanner
from kvorum.storage.store import Store
from tests.support.fakes.recording import OneNode


def filled(count: int, size: int) -> tuple[Store, list[bytes]]:
    store = OneNode().store
    keys = [SPACE_RECORDS + b"%03d" % number for number in range(count)]
    for key in keys:
        store.put(key, b"x" * size)
    return store, keys


def test_a_walk_backwards_reads_the_same_from_the_end() -> None:
    store, keys = filled(30, 512)
    walk = Scanner(store, SPACE_RECORDS, SPACE_HINTS, reverse=True)
    assert [key for key, _ in walk.read(10)] == keys[:-11:-1]
    assert (walk.at, walk.end, walk.done) == (SPACE_RECORDS, keys[20], False)
    assert [key for key, _ in walk.read(64)] == keys[19::-1]
    assert walk.done


@pytest.mark.parametrize(("count", "size"), [(200, READ_BYTES // 4), (20, 4 * READ_BYTES)])
def test_large_records_make_small_slices_of_at_least_one(count: int, size: int) -> None:
    store, keys = filled(count, size)
    walk = Scanner(store, SPACE_RECORDS, SPACE_HINTS)
    slices = []
    while not walk.done:
        slices.append([key for key, _ in walk.read(ROWS_MAX)])
    assert [key for each in slices for key in each] == keys
    assert {len(each) for each in slices[:-1]} == {READ_BYTES // size + 1}

"""Tests that a scan reads all keys of a range, in chunks of bounded size."""

import pytest

from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.protocol.replicas.scanner import (
    ENGINE_READS_MAX,
    READ_BYTES,
    ROWS_MAX,
    BoundedScanner,
    Scanner,
)
from kvorum.storage.flush import drain
from kvorum.storage.store import Store
from tests.support.fakes.recording import OneNode


def store_with_records(count: int, size: int) -> tuple[Store, list[bytes]]:
    store = OneNode().store
    keys = [SPACE_RECORDS + b"%03d" % number for number in range(count)]
    for key in keys:
        store.put(key, b"x" * size)
    return store, keys


def test_reverse_scan_reads_all_keys_in_descending_order() -> None:
    store, keys = store_with_records(30, 512)
    scanner = Scanner(store, SPACE_RECORDS, SPACE_HINTS, reverse=True)
    assert [key for key, _ in scanner.read(10)] == keys[:-11:-1]
    assert (scanner.at, scanner.end, scanner.done) == (SPACE_RECORDS, keys[20], False)
    assert [key for key, _ in scanner.read(64)] == keys[19::-1]
    assert scanner.done


@pytest.mark.parametrize("kind", [Scanner, BoundedScanner])
@pytest.mark.parametrize(("count", "size"), [(200, READ_BYTES // 4), (20, 4 * READ_BYTES)])
def test_scan_chunks_are_limited_in_bytes_but_hold_at_least_one_record(
    count: int, size: int, kind: type[Scanner]
) -> None:
    store, keys = store_with_records(count, size)
    scanner = kind(store, SPACE_RECORDS, SPACE_HINTS)
    chunks = []
    while not scanner.done:
        chunks.append([key for key, _ in scanner.read(ROWS_MAX)])
    assert [key for chunk in chunks for key in chunk] == keys
    assert {len(chunk) for chunk in chunks[:-1]} == {READ_BYTES // size + 1}


def test_bounded_scan_passes_removed_records_in_short_chunks() -> None:
    store, keys = store_with_records(1000, 100)
    assert drain(store.buffer)
    kept = [keys[0], keys[500], keys[998]]
    for key in sorted({*keys} - {*kept}):
        store.delete(key)
    scanner, found = BoundedScanner(store, SPACE_RECORDS, SPACE_HINTS), []
    while not scanner.done:
        start = scanner.at
        found += [key for key, _ in scanner.read(10)]
        assert 0 < sum(start <= key < scanner.at for key in keys) <= 10 * ENGINE_READS_MAX
    assert found == kept

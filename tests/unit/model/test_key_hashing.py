"""Ring positions and engine keys. They must never change, because records are stored under them."""

import runpy
import sys
from hashlib import blake2b
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

import kvorum
from kvorum.model import key_hashing as hashing

HASH_KEY = bytes(range(16))
TABLE = b"default\0"
GOLDEN = "016df082890695eba6122ca88823dc13e164656661756c7400aa08ad8a915de4fb323032342d30312d3031"


def test_location_is_a_keyed_blake2b_hash_of_the_partition_key() -> None:
    expected = blake2b(b"alice", digest_size=24, key=HASH_KEY, person=TABLE + bytes(8)).digest()
    assert hashing.locate(HASH_KEY, TABLE, b"alice") == expected
    assert len(expected) == hashing.LOCATION_BYTES


def test_engine_key_matches_the_golden_sample() -> None:
    key = hashing.engine_key(HASH_KEY, TABLE, b"alice", b"2024-01-01")
    assert key.hex() == GOLDEN


def test_engine_key_fields_are_at_their_declared_offsets() -> None:
    location = hashing.locate(HASH_KEY, TABLE, b"alice")
    key = hashing.engine_key(HASH_KEY, TABLE, b"alice", b"sort")
    assert key[:1] == hashing.SPACE_RECORDS
    assert key[hashing.POSITION_OFFSET : hashing.TABLE_ID_OFFSET] == location[:16]
    assert key[hashing.TABLE_ID_OFFSET : hashing.SECOND_HASH_OFFSET] == TABLE
    assert key[hashing.SECOND_HASH_OFFSET : hashing.SORT_KEY_OFFSET] == location[16:]
    assert key[hashing.SORT_KEY_OFFSET :] == b"sort"


def test_key_hash_cache_returns_correct_keys_despite_evictions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(hashing, "SLOTS", 2)
    locator = hashing.Locator(HASH_KEY)
    for name in (b"", b"alice", b"bob" * 1000, b"alice") * 2:
        for key in ((TABLE, name, b"s"), (b"carts\0\0\0", name, b"")):
            assert locator.engine_key(*key) == hashing.engine_key(HASH_KEY, *key)


def test_key_hash_cache_does_not_store_a_failed_lookup() -> None:
    locator = hashing.Locator(HASH_KEY)
    with pytest.raises(ValueError, match="person"):
        locator.engine_key(TABLE + b"not of an id", b"", b"")
    assert locator.engine_key(TABLE, b"not of an id", b"") == hashing.engine_key(
        HASH_KEY, TABLE, b"not of an id", b""
    )


def test_location_depends_on_table_id_and_cluster_hash_key() -> None:
    locations = {
        hashing.locate(HASH_KEY, TABLE, b"alice"),
        hashing.locate(HASH_KEY, b"carts\0\0\0", b"alice"),
        hashing.locate(bytes(16), TABLE, b"alice"),
    }
    assert len(locations) == 3


@pytest.mark.parametrize("partitions", [1, 2, 256, 1024, 65_536])
def test_a_partition_is_one_range_of_engine_keys(partitions: int) -> None:
    shift = hashing.partition_shift(partitions)
    for number in range(200):
        key = hashing.engine_key(HASH_KEY, TABLE, number.to_bytes(4, "big"), b"")
        partition = hashing.partition_of(key[1:17], shift)
        assert partition == int.from_bytes(key[1:17], "big") * partitions >> 128
        low, end = hashing.partition_range(partition, shift)
        assert low <= key < end


def test_partition_ranges_cover_the_record_key_space_without_gaps() -> None:
    shift = hashing.partition_shift(8)
    ranges = [hashing.partition_range(partition, shift) for partition in range(8)]
    assert ranges[0][0] == b"\x01\x00\x00"
    assert ranges[-1][1] == hashing.SPACE_HINTS
    for (_, end), (low, _) in pairwise(ranges):
        assert end == low


def test_hashes_are_unchanged_without_the_blake2_extension_module(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "_blake2", None)
    source = Path(kvorum.__file__).with_name("model") / "key_hashing.py"
    fallback_blake2b: Any = runpy.run_path(str(source))["blake2b"]
    assert fallback_blake2b(b"alice").digest() == blake2b(b"alice").digest()

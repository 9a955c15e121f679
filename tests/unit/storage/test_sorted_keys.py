"""``SortedKeys`` keeps a dict's keys in order, and small operations stay cheap in a large dict."""

from random import Random

import pytest

from kvorum.storage.sorted_keys import PART_KEYS, UNSORTED_KEYS_MAX, SortedKeys


class CountingKey(bytes):
    """A key that counts how often it is compared."""

    comparisons = 0

    def __lt__(self, other: bytes) -> bool:
        CountingKey.comparisons += 1
        return bytes(self) < bytes(other)


@pytest.mark.long
def test_keeping_keys_sorted_after_a_few_writes_does_not_visit_every_key() -> None:
    """Visiting all keys after each write would take half a second with a million keys."""
    random = Random(1)
    records: dict[bytes, bytes] = {}
    order = SortedKeys(records)

    def add(count: int) -> None:
        records.update((CountingKey(b"\1" + random.randbytes(8)), b"") for _ in range(count))

    add(50_000)
    assert order.between(b"\1\x80", b"\1\x81", 1_000) != []
    add(100)
    CountingKey.comparisons = 0
    assert order.between(b"\1\x80", b"\1\x80\1", 10) == sorted(
        key for key in records if b"\1\x80" <= bytes(key) < b"\1\x80\1"
    )
    order.remove([next(iter(records))])
    assert CountingKey.comparisons < 5_000


def test_scan_does_not_sort_all_keys_with_a_common_prefix() -> None:
    """The keys model the records of one partition key. Sorting them all would take about 0.1 s."""
    random = Random(2)
    records: dict[bytes, bytes] = {}
    order = SortedKeys(records)
    for _ in range(30):
        for _ in range(UNSORTED_KEYS_MAX):
            records[CountingKey(b"\1\1" + random.randbytes(8))] = b""
        CountingKey.comparisons = 0
        keys = order.between(b"\1\1\x80", b"\2", 64)
        assert CountingKey.comparisons < 20 * UNSORTED_KEYS_MAX
    assert keys == sorted(key for key in map(bytes, records) if key >= b"\1\1\x80")[:64]


@pytest.mark.parametrize("letters", [b"ab", bytes(range(256))], ids=["dense", "sparse"])
def test_sorted_keys_match_a_full_sort_after_random_operations(letters: bytes) -> None:
    random = Random(letters)
    records: dict[bytes, bytes] = {}
    order = SortedKeys(records)

    def a_key() -> bytes:
        return bytes(random.choices(letters, k=random.randrange(1, 12)))

    for _ in range(300):
        records.update((a_key(), b"") for _ in range(random.choice((0, 1, 5, 200))))
        assert random.random() < 0.5 or list(order) == sorted(records)
        lo, hi = a_key(), a_key()
        expected = sorted(key for key in records if lo <= key < hi)
        limit = random.choice((0, 1, 3, 10_000))
        assert order.between(lo, hi, limit) == expected[:limit]
        assert order.between(lo, hi, limit, reverse=True) == expected[::-1][:limit]
        if random.random() < 0.3:
            before = len(records)
            assert order.remove_between(lo, hi) == len(expected)
            assert len(records) == before - len(expected)
        elif random.random() < 0.5:
            removed = random.sample(
                sorted(records), min(len(records), random.choice((1, PART_KEYS)))
            )
            order.remove([*removed, b"nobody"])
            assert not any(key in records for key in removed)
    assert order.between(b"", b"\xff" * 13, 1 << 30) == sorted(records)

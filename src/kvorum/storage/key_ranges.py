"""Operations on lists of sorted, disjoint key ranges, and on the rows that scans return."""

from bisect import bisect_left

from kvorum.storage.engine import Ranges, Rows


def has_key(ranges: Ranges, key: bytes) -> bool:
    """Return whether the key is in one of the ranges."""
    # The range just before this index is the last range that starts at or before ``key``.
    at = bisect_left(ranges, (key + b"\0", b""))
    return at > 0 and key < ranges[at - 1][1]


def has_range(ranges: Ranges, lo: bytes, hi: bytes) -> bool:
    """Return whether a single range contains all keys with ``lo <= key < hi``."""
    at = bisect_left(ranges, (lo + b"\0", b""))
    return at > 0 and hi <= ranges[at - 1][1]


def overlaps(ranges: Ranges, lo: bytes, hi: bytes) -> bool:
    """Return whether one of the ranges contains a key with ``lo <= key < hi``."""
    at = bisect_left(ranges, (hi, b""))
    return at > 0 and lo < ranges[at - 1][1]


def add_range(ranges: Ranges, lo: bytes, hi: bytes) -> None:
    """Add a range, keeping the list sorted and disjoint so that reads can bisect it.

    The list can be long, because a store that was restored from a backup drops each stale partition
    as a separate range.
    """
    if lo >= hi:
        return
    first = bisect_left(ranges, (lo, b""))
    if first and ranges[first - 1][1] >= lo:
        first -= 1
        lo = ranges[first][0]
    end = first
    while end < len(ranges) and ranges[end][0] <= hi:
        hi = max(hi, ranges[end][1])
        end += 1
    ranges[first:end] = [(lo, hi)]


def parts_outside(ranges: Ranges, lo: bytes, hi: bytes) -> Ranges:
    """Return the parts of the range from ``lo`` to ``hi`` that are in none of the ranges."""
    parts: Ranges = []
    for low, high in ranges:
        if lo < min(low, hi):
            parts.append((lo, min(low, hi)))
        lo = max(lo, high)
    return [*parts, (lo, hi)] if lo < hi else parts


def are_within(rows: Rows, ranges: Ranges) -> bool:
    """Return whether each of some ascending rows is in one of the ranges."""
    at = 0
    for key, _ in rows:
        while at < len(ranges) and key >= ranges[at][1]:
            at += 1
        if at == len(ranges) or key < ranges[at][0]:
            return False
    return True


def size_of(rows: Rows) -> int:
    """Return the total size of the values."""
    size = 0
    for _, value in rows:
        size += len(value)
    return size


def limited(rows: Rows, limit: int, most_bytes: int) -> Rows:
    """Return the first rows, as far as a scan with these limits would return them."""
    for count, row in enumerate(rows, 1):
        most_bytes -= len(row[1])
        if count >= limit or most_bytes < 0:
            return rows[:count]
    return rows


def is_cut_short(rows: Rows, limit: int, most_bytes: int) -> bool:
    """Return whether a scan has stopped at one of its limits, so that more rows may follow."""
    return len(rows) >= limit or size_of(rows) > most_bytes

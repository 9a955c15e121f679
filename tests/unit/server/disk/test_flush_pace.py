"""A flush leaves room for requests, unless nobody needs the room or the flush is falling behind."""

from collections.abc import Callable
from itertools import count

import pytest

from kvorum.server.disk.flush_pace import FlushPace

RECORDS = 100_000
SLOW, FAST = 1 / 4000, 1 / 400_000  # The disk's time for one record, in seconds.


def flush(
    record_seconds: float, count_requests: Callable[[], int], fill_seconds: float
) -> tuple[float, int]:
    """Return the duration and the largest chunk, if the next memtable fills in the given time."""
    pace, now, flushed, largest = FlushPace(count_requests), 0.0, 0, 0
    while flushed < RECORDS:
        largest, flushed = max(largest, pace.chunk_records), flushed + pace.chunk_records
        waited = pace.chunk_records * record_seconds
        now += waited
        now += pace.on_chunk(now, waited, flushed / RECORDS, now / fill_seconds)
    return now, largest


def test_slow_disk_gets_short_commits_for_half_of_the_time() -> None:
    assert flush(SLOW, count().__next__, 600) == pytest.approx((50, 40), rel=0.03)


def test_fast_disk_gets_full_chunks() -> None:
    assert flush(FAST, count().__next__, 600)[1] == 1024


def test_flush_without_requests_runs_at_full_speed() -> None:
    assert flush(SLOW, int, 600) == pytest.approx((25, 1024), rel=0.02)


@pytest.mark.parametrize("fill_seconds", [28, 35, 45])
def test_flush_ends_before_the_next_memtable_is_full(fill_seconds: float) -> None:
    assert flush(SLOW, count().__next__, fill_seconds)[0] < fill_seconds

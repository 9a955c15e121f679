"""Keeps an hour of request statistics in ten-second intervals, for the admin page's charts.

Intervals begin at multiples of ten seconds of wall time, so that the samples of several nodes can
be added up.
"""

from collections import deque
from typing import Final

from kvorum.base.counters import DURATION_BOUNDS, Counters, TableCounts
from kvorum.wire.messages import Sample

SAMPLE_SECONDS: Final = 10
SAMPLES_KEPT: Final = 360
_BUCKETS: Final = len(DURATION_BOUNDS) + 1


class RequestHistory:
    """The samples of the requests that one node has coordinated, oldest first."""

    def __init__(self, counters: Counters, wall: int) -> None:
        self._counters = counters
        self._interval = wall // (SAMPLE_SECONDS * 1_000_000)
        self._previous_totals = self._totals()
        self._samples: deque[Sample] = deque(maxlen=SAMPLES_KEPT)

    def sample_if_due(self, wall: int) -> None:
        """Add a sample if an interval has ended. Called about once a second."""
        interval = wall // (SAMPLE_SECONDS * 1_000_000)
        if interval == self._interval:
            return
        totals = self._totals()
        new = [now - before for now, before in zip(totals, self._previous_totals, strict=True)]
        gets, puts, deletes = (new[at : at + _BUCKETS] for at in range(1, len(new), _BUCKETS))
        durations = [sum(bucket) for bucket in zip(gets, puts, deletes, strict=True)]
        while durations and not durations[-1]:
            durations.pop()
        self._samples.append(
            Sample(self._interval, sum(gets), sum(puts), sum(deletes), new[0], durations)
        )
        self._interval = interval
        self._previous_totals = totals

    def after(self, interval: int) -> list[Sample]:
        """Return the samples of the intervals after ``interval``."""
        return [sample for sample in self._samples if sample.interval > interval]

    def _totals(self) -> list[int]:
        """Return the number of failed requests, then the latency buckets of gets,
        puts and deletes.
        """
        rows = [_counts_of(table) for table in self._counters.tables.values()]
        return [sum(column) for column in zip([0] * (1 + 3 * _BUCKETS), *rows, strict=True)]


def _counts_of(table: TableCounts) -> list[int]:
    operations = (table.get, table.put, table.delete, table.range)
    failed = sum(counts.refused + counts.unknown for counts in operations)
    reads = map(sum, zip(table.get.durations, table.range.durations, strict=True))
    return [failed, *reads, *table.put.durations, *table.delete.durations]

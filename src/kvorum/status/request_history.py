"""The cluster's request history for the last hour, summed over the samples of all nodes."""

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec

from kvorum.base.counters import DURATION_BOUNDS
from kvorum.client.inspection_results import Statuses
from kvorum.protocol.inspection.request_history import SAMPLE_SECONDS
from kvorum.wire.messages import Sample, StatusAnswer

INTERVAL: Final = SAMPLE_SECONDS * 1_000_000
# How long after the end of an interval every node has recorded its request statistics for that
# interval.
SAMPLE_DELAY_US: Final = 2_000_000


class Interval(msgspec.Struct, forbid_unknown_fields=True):
    """The requests of one interval."""

    at_us: int  # The start of the interval.
    # The number of successful gets. Failed requests are not counted in ``gets``, ``puts`` or
    # ``deletes``.
    gets: int
    puts: int
    deletes: int
    failed: int
    median_us: int
    p99_us: int


class History(msgspec.Struct, forbid_unknown_fields=True):
    """The requests of the whole cluster, interval by interval."""

    seconds: int  # The length of an interval.
    without: list[str]  # Nodes that returned no samples.
    samples: list[Interval]


async def history_document(statuses: Statuses, wall: int) -> History:
    """Sum the samples of each finished interval. ``wall`` is the Unix time in microseconds."""
    first_unfinished = (wall - SAMPLE_DELAY_US) // INTERVAL
    sums: dict[int, Sample] = {}
    without = []
    for name, answer in statuses.items():
        samples = answer.samples if isinstance(answer, StatusAnswer) else []
        if not samples:
            without.append(name)
        for sample in samples:
            if sample.interval < first_unfinished:
                total = sums.get(sample.interval)
                sums[sample.interval] = sample if total is None else _sum(total, sample)
        # Yield, so that summing the samples of many nodes does not block the event loop.
        await asyncio.sleep(0)
    return History(
        SAMPLE_SECONDS, without, [_interval_document(sums[interval]) for interval in sorted(sums)]
    )


def _sum(first: Sample, second: Sample) -> Sample:
    short, long = sorted((first.durations, second.durations), key=len)
    return Sample(
        first.interval,
        first.gets + second.gets,
        first.puts + second.puts,
        first.deletes + second.deletes,
        first.failed + second.failed,
        [a + b for a, b in zip(short, long, strict=False)] + long[len(short) :],
    )


def _interval_document(sample: Sample) -> Interval:
    return Interval(
        at_us=sample.interval * INTERVAL,
        gets=sample.gets,
        puts=sample.puts,
        deletes=sample.deletes,
        failed=sample.failed,
        median_us=percentile(sample.durations, 50),
        p99_us=percentile(sample.durations, 99),
    )


def percentile(durations: Sequence[int], percent: int) -> int:
    """Estimate a percentile from histogram buckets. Return 0 if the histogram is empty."""
    remaining = sum(durations) * percent / 100
    low = 0
    for count, high in zip(durations, (*DURATION_BOUNDS, DURATION_BOUNDS[-1]), strict=False):
        if count and remaining <= count:
            return round(low + (high - low) * remaining / count)
        remaining -= count
        low = high
    return 0

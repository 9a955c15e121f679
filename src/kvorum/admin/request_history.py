"""What the whole cluster has done in the last hour: the samples of all nodes, added up."""

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec

from kvorum.client.inspection_results import Statuses
from kvorum.counters import DURATION_BOUNDS
from kvorum.protocol.inspection.request_history import SAMPLE_SECONDS
from kvorum.wire.messages import Sample, StatusAnswer

INTERVAL: Final = SAMPLE_SECONDS * 1_000_000
LATE: Final = 2_000_000  # microseconds after an interval until all nodes have its sample


class Interval(msgspec.Struct, forbid_unknown_fields=True):
    """The requests of one interval."""

    at_us: int  # when it began
    gets: int  # answered ok, as the next two
    puts: int
    deletes: int
    failed: int
    median_us: int
    p99_us: int


class History(msgspec.Struct, forbid_unknown_fields=True):
    """The requests of the whole cluster, interval by interval."""

    seconds: int  # that an interval has
    without: list[str]  # nodes that tell no samples
    samples: list[Interval]


async def history_document(statuses: Statuses, wall: int) -> History:
    """Return the sums of each interval. ``wall``: when, in microseconds."""
    whole_before = (wall - LATE) // INTERVAL
    sums: dict[int, Sample] = {}
    without = []
    for name, answer in statuses.items():
        samples = answer.samples if isinstance(answer, StatusAnswer) else []
        if not samples:
            without.append(name)
        for sample in samples:
            if sample.interval < whole_before:
                known = sums.get(sample.interval)
                sums[sample.interval] = sample if known is None else _sum(known, sample)
        await asyncio.sleep(0)  # The samples of a hundred nodes must not hold up the node's turns.
    return History(SAMPLE_SECONDS, without, [_shown(sums[interval]) for interval in sorted(sums)])


def _sum(one: Sample, other: Sample) -> Sample:
    short, long = sorted((one.durations, other.durations), key=len)
    return Sample(
        one.interval,
        one.gets + other.gets,
        one.puts + other.puts,
        one.deletes + other.deletes,
        one.failed + other.failed,
        [a + b for a, b in zip(short, long, strict=False)] + long[len(short) :],
    )


def _shown(sample: Sample) -> Interval:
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
    """Return the duration that ``percent`` of all do not exceed, about; 0 if there are none."""
    left = sum(durations) * percent / 100
    low = 0
    for count, high in zip(durations, (*DURATION_BOUNDS, DURATION_BOUNDS[-1]), strict=False):
        if count and left <= count:
            return round(low + (high - low) * left / count)
        left -= count
        low = high
    return 0

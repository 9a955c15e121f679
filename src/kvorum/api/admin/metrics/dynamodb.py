"""The samples of the metrics about the DynamoDB API, which ``catalog.py`` exports."""

from collections.abc import Iterator
from typing import Final

from kvorum.base.counters import Counters

# These time series are exported, even with the value 0, as soon as an operation has had one
# request. Prometheus needs two samples to compute a rate, so it would miss the first error if the
# series only appeared with that error.
ALWAYS_EXPORTED: Final = (
    ("ok", ""),
    ("server_error", "InternalServerError"),
    ("server_error", "ServiceUnavailable"),
)


def request_samples(counters: Counters) -> Iterator[tuple[tuple[str, ...], int]]:
    """Yield the number of requests by operation, outcome and error name."""
    for operation, counts in sorted(counters.dynamodb.items()):
        results = dict.fromkeys(ALWAYS_EXPORTED, 0) | counts.results
        for (outcome, error), count in sorted(results.items()):
            yield (operation, outcome, error), count


def duration_samples(counters: Counters) -> Iterator[tuple[tuple[str, ...], list[int]]]:
    """Yield the histogram of response times for each operation."""
    for operation, counts in sorted(counters.dynamodb.items()):
        yield (operation,), counts.durations

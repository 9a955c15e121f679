"""Every counter has a description, starts at zero, and is incremented somewhere."""

import re
from collections import Counter
from itertools import pairwise
from pathlib import Path

from kvorum.base.counters import (
    BUCKETS,
    BUCKETS_END,
    DURATION_BOUNDS,
    MEANINGS,
    Counters,
    OperationCounts,
    bucket_of,
)
from kvorum.testing import Cluster
from kvorum.testing.clients import SimulatedClient
from kvorum.wire.messages import StatusAnswer

SOURCE = Path(__file__).parents[3] / "src" / "kvorum"


def test_counters_start_at_zero_and_are_separate_for_each_node() -> None:
    first, second = Counters(), Counters()
    first.puts += 3
    assert first.snapshot()["puts"] == 3
    assert second.snapshot() == dict.fromkeys(MEANINGS, 0)


def test_every_counter_has_a_description() -> None:
    assert list(Counters.__annotations__) == list(MEANINGS)
    assert all(meaning[0].islower() and not meaning.endswith(".") for meaning in MEANINGS.values())


def test_every_counter_is_incremented_somewhere_in_the_source() -> None:
    """A counter that is never incremented would stay at zero, and wrongly suggest
    that all is well.
    """
    counted: set[str] = set()
    for path in SOURCE.rglob("*.py"):
        counted.update(re.findall(r"\b_?counters\.(\w+) (?:\+=|=) ", path.read_text()))
    missing = [name for name in MEANINGS if name not in counted]
    assert not missing, f"nothing counts {', '.join(missing)}: count it, or take it out"


def test_duration_falls_within_the_bounds_of_its_histogram_bucket() -> None:
    around = [bound + step for bound in DURATION_BOUNDS for step in (-1, 0, 1)]
    for duration in [0, 1, 63, *around]:
        bucket = bucket_of(duration)
        assert bucket == len(DURATION_BOUNDS) or duration < DURATION_BOUNDS[bucket]
        assert bucket == 0 or duration >= DURATION_BOUNDS[bucket - 1]


def test_bucket_lookup_table_agrees_with_the_computed_buckets() -> None:
    assert all(
        BUCKETS[duration_us >> 6] == bucket_of(duration_us)
        for duration_us in range(0, BUCKETS_END, 61)
    )
    last = bucket_of(1 << 60)
    assert last == len(DURATION_BOUNDS)
    assert len(OperationCounts().durations) == last + 1


def test_histogram_buckets_are_narrow_enough_for_accurate_percentiles() -> None:
    assert all(high <= low * 5 // 4 for low, high in pairwise(DURATION_BOUNDS[4:]))
    assert DURATION_BOUNDS[-1] == 1 << 25, "half a minute"


def test_requests_are_counted_per_table() -> None:
    counters = Counters()
    counters.tables[b"table  1"].put.refused += 1
    counters.tables[b"table  2"].get.unknown += 1
    assert counters.tables[b"table  1"].put.refused == 1
    assert counters.tables[b"table  2"].put.refused == 0
    assert list(counters.tables) == [b"table  1", b"table  2"]


def test_forwarded_request_is_counted_only_once() -> None:
    operations, counts = Counter[str](), Counter[str]()
    with Cluster(5) as cluster:
        table = SimulatedClient(cluster, cluster.address("a"), only_given=True).table("default")
        for number in range(60):
            found = table.get(f"{number}")
            table.put(f"{number}", b"book", context=found.context)
            if number % 3 == 0:
                table.delete(f"{number}")
        for status in cluster.client().statuses().values():
            assert isinstance(status, StatusAnswer)
            counts.update(status.counters)
            for operation_counts in status.operations:
                operations[operation_counts.operation] += sum(operation_counts.durations)
    assert operations == {"get": 60, "put": 60, "delete": 20}
    assert counts["forwarded"] > 0
    assert counts["gets"] + counts["puts"] - counts["forwarded"] == 140
    assert (counts["gets_ok"], counts["puts_ok"], counts["puts_unknown"]) == (60, 80, 0)

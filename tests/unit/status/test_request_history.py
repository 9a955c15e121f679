"""The request history, which sums the samples of all nodes."""

import asyncio

import msgspec

from kvorum.base.counters import DURATION_BOUNDS
from kvorum.errors import NoNodeReachable
from kvorum.status.request_history import INTERVAL, history_document, percentile
from kvorum.wire.messages import Sample
from tests.support.fakes.recording import WALL, OneNode

NOW = WALL // INTERVAL


def test_history_sums_the_samples_and_lists_nodes_that_have_none() -> None:
    status = OneNode().node.status(0)
    sample_of_a, sample_of_b = (
        Sample(NOW - 3, 1, 2, 3, 4, [6]),
        Sample(NOW - 3, 10, 20, 30, 40, [0, 60]),
    )
    unfinished = Sample(NOW, 1, 1, 1, 1, [3])
    document = asyncio.run(
        history_document(
            {
                "a": msgspec.structs.replace(status, samples=[sample_of_a, unfinished]),
                "b": msgspec.structs.replace(status, samples=[sample_of_b]),
                "old": status,
                "c": NoNodeReachable("Connection refused"),
            },
            WALL,
        )
    )
    assert document.without == ["old", "c"]
    (sample,) = document.samples
    assert sample.at_us == (NOW - 3) * INTERVAL
    assert (sample.gets, sample.puts, sample.deletes, sample.failed) == (11, 22, 33, 44)
    assert DURATION_BOUNDS[0] < sample.median_us < sample.p99_us < DURATION_BOUNDS[1]


def test_percentile_falls_within_its_histogram_bucket() -> None:
    assert percentile([], 50) == 0
    assert percentile([0, 10], 100) == DURATION_BOUNDS[1]
    slowest = [0] * len(DURATION_BOUNDS) + [1]
    assert percentile(slowest, 50) == DURATION_BOUNDS[-1]

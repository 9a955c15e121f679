"""Tests the request statistics that a node samples every ten seconds for the admin page."""

from kvorum.protocol.inspection.request_history import SAMPLE_SECONDS, SAMPLES_KEPT, RequestHistory
from kvorum.wire.messages import Sample, StatusAnswer, StatusQuery
from tests.support.fakes.recording import WALL, OneNode

STEP = SAMPLE_SECONDS * 1_000_000
START = WALL // STEP


def test_history_counts_requests_per_interval_and_keeps_one_hour() -> None:
    harness = OneNode()
    samples = RequestHistory(harness.env.counters, WALL)
    table = harness.env.counters.tables[b"table id"]
    table.get.durations[3] += 2
    table.put.durations[5] += 1
    table.put.refused += 4
    samples.sample_if_due(WALL + 1)
    assert samples.after(0) == []
    samples.sample_if_due(WALL + STEP)
    table.delete.durations[0] += 7
    samples.sample_if_due(WALL + 2 * STEP)
    first = Sample(START, 2, 1, 0, 4, [0, 0, 0, 2, 0, 1])
    second = Sample(START + 1, 0, 0, 7, 0, [7])
    assert samples.after(0) == [first, second]
    assert samples.after(START) == [second]
    for number in range(3, SAMPLES_KEPT + 9):
        samples.sample_if_due(WALL + number * STEP)
    assert len(samples.after(0)) == SAMPLES_KEPT == 3600 // SAMPLE_SECONDS


def test_status_includes_samples_only_on_request() -> None:
    harness = OneNode()
    harness.node.request_history.sample_if_due(WALL + STEP)
    for query, count in ((StatusQuery(1), 0), (StatusQuery(2, 0), 1)):
        response = harness.answer_to(query, StatusAnswer)
        assert len(response.samples) == count

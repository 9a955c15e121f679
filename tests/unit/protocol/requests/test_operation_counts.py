"""Tests the per-table request metrics: durations, refusals and unknown outcomes."""

from kvorum.base.config import NodeConfig
from kvorum.base.counters import bucket_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.batch_client import OK
from kvorum.wire.client_frames import READ_FIRST, TOMBSTONE
from kvorum.wire.messages import OperationStatus, StatusAnswer, StatusQuery, TableCreate, TableDrop
from tests.support.fakes.recording import OneNode

NONE = 0
DEADLINE_US = NodeConfig().request_timeout_ms * 1000


def operations(harness: OneNode) -> list[OperationStatus]:
    harness.client.take()
    status = harness.answer_to(StatusQuery(9), StatusAnswer)
    return status.operations


def histogram_of(duration: int) -> list[int]:
    """Return the histogram of a single request that took ``duration`` microseconds."""
    return [0] * bucket_of(duration) + [1]


def test_duration_is_measured_from_reading_the_request_to_sending_the_response() -> None:
    harness = OneNode().connect()
    harness.put(durability=NONE)
    harness.env.now += 3_000
    harness.answers(2, OK)
    harness.get(r=1)
    assert operations(harness) == [
        OperationStatus("default", "get", 0, 0, histogram_of(0)),
        OperationStatus("default", "put", 0, 0, histogram_of(3_000)),
    ]


def test_refusals_and_unknown_outcomes_are_counted_by_operation() -> None:
    harness = OneNode().connect()
    harness.put(w=9)
    harness.put(value=b"", flags=TOMBSTONE, w=9)
    harness.get(r=9)
    harness.put(w=2, durability=NONE)
    harness.advance(DEADLINE_US + 1_000)
    harness.disconnect(2)
    harness.disconnect(3)
    harness.put(value=b"", flags=TOMBSTONE | READ_FIRST)
    harness.get(r=2)
    harness.advance(DEADLINE_US + 1_000)
    assert operations(harness) == [
        OperationStatus("default", "get", 2, 0, []),
        OperationStatus("default", "put", 1, 1, []),
        OperationStatus("default", "delete", 2, 0, []),
    ]


def test_unknown_and_dropped_tables_have_no_request_metrics() -> None:
    harness = OneNode().connect()
    harness.put(table=b"no table")
    harness.get(table=b"no table")
    assert list(harness.env.counters.tables) == []
    harness.question_as_only_voter(TableCreate(1, "carts", r=1, w=1, durability="none"))
    table_id = harness.node.registry.tables()[0].id
    assert table_id != DEFAULT_TABLE_ID
    harness.get(table=table_id, r=1)
    assert operations(harness) == [OperationStatus("carts", "get", 0, 0, histogram_of(0))]
    harness.question(TableDrop(2, "carts"))
    assert operations(harness) == []

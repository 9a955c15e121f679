"""A traced request runs like any other request, and reports each step with its time."""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.errors import BAD_REQUEST, OVERLOADED
from kvorum.features.request_tracing import TRACES_MAX, Tracer
from kvorum.model.records.stored_record import record_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.node import SWEEP_INTERVAL_US
from kvorum.wire.batch_client import LATER, NOT_ASSIGNED, OK, RECORD_CATCHING_UP
from kvorum.wire.client_frames import (
    DEFAULT,
    FOUND,
    MAY_MISS,
    READ_FIRST,
    TOMBSTONE,
    get_ok_frame,
    put_frame,
    unpack_request_number,
)
from kvorum.wire.framing import GET_OK, LENGTH_BYTES, PUT_OK, REFUSED, UNKNOWN
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.tracing import TraceAnswer, TraceQuery
from tests.support.fakes.recording import OneNode, RecordingPort, a_record

NAMES = {1: "a", 2: "b", 3: "c"}
DEADLINE = NodeConfig().request_timeout_ms * 1000


def put(harness: OneNode, w: int = 2, value: bytes = b"book") -> None:
    harness.question(
        TraceQuery(7, DEFAULT_TABLE_ID, b"alice", b"", True, value, b"", w, b"client 8")
    )


def get(harness: OneNode, r: int = 2) -> None:
    harness.question(TraceQuery(8, DEFAULT_TABLE_ID, b"alice", quorum=r))


def finished_trace(harness: OneNode) -> TraceAnswer:
    trace = harness.client.message(TraceAnswer)
    assert len(harness.node.feature(Tracer).requests) == 0
    return trace


def steps(trace: TraceAnswer) -> list[str]:
    """Format the events as milliseconds, node and event, for example ``1.5 b ok``."""
    return [f"{event.at / 1000:g} {NAMES[event.member]} {event.what}" for event in trace.events]


def test_put_trace_covers_every_owner_and_disk_sync() -> None:
    harness = OneNode().connect()
    put(harness)
    harness.env.now += 2_000
    harness.answers(2, OK)
    harness.sync()
    harness.env.now += 1_000
    harness.answers(3, OK)
    harness.marks(3)
    assert harness.client.take() == [], "one sync acknowledgment is still pending"
    harness.env.now += 4_000
    harness.marks(2)
    trace = finished_trace(harness)
    assert trace.answer[0] == PUT_OK
    assert (trace.request, trace.coordinator) == (7, 1)
    assert steps(trace) == [
        "0 a taken",
        "0 a written",
        "0 b asked",
        "0 c asked",
        "2 b ok",
        "2 a answered",
        "2 a on disk",
        "3 c ok",
        "3 c on disk",
        "7 b on disk",
    ]
    assert harness.env.counters.puts_ok == 1


def test_trace_of_a_put_shows_each_delayed_or_rejected_attempt() -> None:
    harness = OneNode().connect()
    put(harness)
    harness.env.now += 1_000
    harness.answers(2, LATER)
    harness.answers(3, NOT_ASSIGNED)
    harness.advance(SWEEP_INTERVAL_US)
    harness.answers(2, OK)
    harness.sync()
    harness.marks(2)
    assert steps(finished_trace(harness)) == [
        "0 a taken",
        "0 a written",
        "0 b asked",
        "0 c asked",
        "1 c refused",
        "5 b later",
        "5 b asked again",
        "6 b ok",
        "6 a answered",
        "6 a on disk",
        "6 b on disk",
    ]


def test_trace_of_a_delete_that_reads_first_covers_the_read_and_the_write() -> None:
    harness = OneNode().connect()
    put(harness)
    harness.answers(2, OK)
    harness.answers(3, OK)
    harness.sync()
    harness.marks(2)
    harness.marks(3)
    finished_trace(harness)
    record = record_of(harness.store.get(harness.key()) or b"")
    frame = put_frame(
        9,
        TOMBSTONE | READ_FIRST,
        DEFAULT_TABLE_ID,
        b"alice",
        b"",
        b"",
        b"",
        b"",
        b"client 9",
        1,
        harness.node.handshakes.steady,
        1,
        2,
        0,
        DEFAULT,
        0,
    )
    harness.node.feature(Tracer).on_request(harness.client, 9, frame[LENGTH_BYTES:])
    (contacted,) = [member for member in (2, 3) if harness.env.links[member]._handlers]
    harness.env.now += 1_000
    harness.answers(contacted, a_record(record))
    for member in (2, 3):
        harness.answers(member, OK)
    harness.sync()
    harness.marks(2)
    harness.marks(3)
    trace = finished_trace(harness)
    assert (trace.request, trace.answer[0]) == (9, PUT_OK)
    assert steps(trace) == [
        "0 a taken",
        "0 a read",
        f"0 {NAMES[contacted]} asked",
        f"1 {NAMES[contacted]} record",
        "1 a written",
        "1 b asked",
        "1 c asked",
        "1 b ok",
        "1 a answered",
        "1 c ok",
        "1 a on disk",
    ]


def test_trace_of_a_get_shows_hedged_requests_and_late_responses() -> None:
    harness = OneNode().connect()
    get(harness)
    (contacted,) = [member for member in (2, 3) if harness.env.links[member]._handlers]
    other = 5 - contacted
    harness.end_turn()
    harness.advance(200_000)
    harness.answers(other, OK)
    assert harness.client.take() == [], "the trace waits for the slow replica"
    harness.advance(QUERY_TIMEOUT.us + 1_000)
    trace = finished_trace(harness)
    assert trace.answer[0] == GET_OK
    events = [(NAMES[event.member], event.what) for event in trace.events]
    assert events[:3] == [("a", "taken"), ("a", "read"), (NAMES[contacted], "asked")]
    assert (NAMES[contacted], "slow") in events
    assert (NAMES[other], "hedged") in events
    assert events[-1] == (NAMES[contacted], "late")
    assert harness.env.counters.hedged_gets == 1


def test_trace_shows_a_lost_connection_and_the_request_continues() -> None:
    harness = OneNode().connect()
    put(harness)
    harness.end_turn()
    harness.disconnect(3)
    harness.answers(2, OK)
    harness.sync()
    harness.marks(2)
    assert "0 c lost" in steps(finished_trace(harness))


def test_trace_of_rejected_request_contains_the_rejection() -> None:
    harness = OneNode().connect()
    put(harness, w=9)
    trace = finished_trace(harness)
    assert trace.answer[0] == REFUSED
    assert steps(trace) == ["0 a taken", "0 a answered"]


def test_put_without_responses_is_traced_as_unknown_after_its_deadline() -> None:
    harness = OneNode().connect()
    put(harness)
    harness.end_turn()
    harness.advance(DEADLINE + 10_000)
    harness.advance(QUERY_TIMEOUT.us + 1_000)
    trace = finished_trace(harness)
    assert trace.answer[0] == UNKNOWN
    assert [step.split(" ", 1)[1] for step in steps(trace)][-2:] == ["b late", "c late"]


def test_trace_of_forwarded_request_ends_with_the_response_of_the_owner() -> None:
    harness = OneNode(count=4).connect()
    port = RecordingPort()
    key = harness.owned_key(owned=False)
    for owner in harness.owners_of(key):
        harness.env.forward_ports[owner] = port
    harness.question(TraceQuery(8, DEFAULT_TABLE_ID, key, quorum=1))
    (payload,) = port.take()
    assert harness.client.take() == []
    harness.env.now += 3_000
    (number,) = unpack_request_number(payload, 4)
    owner = harness.owners_of(key)[0]
    frame = get_ok_frame(number, 0, owner, b"", b"", 0, b"")
    assert harness.node.forwarder.on_response(frame[LENGTH_BYTES:])
    trace = finished_trace(harness)
    assert trace.answer[0] == GET_OK
    assert steps(trace) == ["0 a taken", "0 a passed on", "3 a answered"]


def test_concurrent_traces_are_limited() -> None:
    harness = OneNode().connect()
    for _ in range(TRACES_MAX):
        get(harness)
    assert harness.client.take() == []
    get(harness)
    refused = harness.client.message(ControlRefused)
    assert refused.code == OVERLOADED
    harness.advance(DEADLINE + 10_000)
    harness.advance(QUERY_TIMEOUT.us + 1_000)
    assert len(harness.node.feature(Tracer).requests) == 0
    assert len(harness.client.take()) == TRACES_MAX


@pytest.mark.parametrize(
    ("query", "text"),
    [
        (TraceQuery(1, b"short", b"alice"), "a table id must have 8 bytes"),
        (TraceQuery(1, DEFAULT_TABLE_ID, b"a", b"", True, b"v", b"", 0, b"x"), "a client id of 8"),
        (TraceQuery(1, DEFAULT_TABLE_ID, b"a", quorum=256), "the quorum must be between"),
        (TraceQuery(1, DEFAULT_TABLE_ID, b"a" * 70_000), "longer than 65,535 bytes"),
    ],
)
def test_invalid_trace_query_is_rejected(query: TraceQuery, text: str) -> None:
    harness = OneNode().connect()
    refused = harness.answer_to(query, ControlRefused)
    assert refused.code == BAD_REQUEST
    assert text in refused.text
    assert len(harness.node.feature(Tracer).requests) == 0


def test_traced_get_still_warns_that_a_lagging_replica_may_miss_writes() -> None:
    other = OneNode().connect(2)
    other.put(w=1, durability=0)
    record = record_of(other.store.get(other.key()) or b"")
    harness = OneNode().connect(2)
    get(harness)
    harness.answers(2, (RECORD_CATCHING_UP, record))
    trace = finished_trace(harness)
    assert trace.answer[0] == GET_OK
    assert trace.answer[1] & (FOUND | MAY_MISS) == FOUND | MAY_MISS
    assert "0 b behind" in steps(trace)

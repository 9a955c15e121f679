"""A traced request runs like any other request, and reports each step with its time."""

import pytest

from kvorum.config import NodeConfig
from kvorum.errors import BAD_REQUEST, OVERLOADED
from kvorum.features.request_tracing import LATE_REPLICA_TIMEOUT_US, TRACES_MAX, Tracer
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


def put(one: OneNode, w: int = 2, value: bytes = b"book") -> None:
    one.question(TraceQuery(7, DEFAULT_TABLE_ID, b"alice", b"", True, value, b"", w, b"client 8"))


def get(one: OneNode, r: int = 2) -> None:
    one.question(TraceQuery(8, DEFAULT_TABLE_ID, b"alice", quorum=r))


def told(one: OneNode) -> TraceAnswer:
    answer = one.client.message(TraceAnswer)
    assert one.node.feature(Tracer).open == {}
    return answer


def steps(answer: TraceAnswer) -> list[str]:
    """Format the events as milliseconds, node and event, for example ``1.5 b ok``."""
    return [f"{event.at / 1000:g} {NAMES[event.member]} {event.what}" for event in answer.events]


def test_a_put_is_followed_to_every_owner_and_disk() -> None:
    one = OneNode().connect()
    put(one)
    one.env.now += 2_000
    one.answers(2, OK)
    one.sync()
    one.env.now += 1_000
    one.answers(3, OK)
    one.marks(3)
    assert one.client.take() == [], "one disk is still to come"
    one.env.now += 4_000
    one.marks(2)
    answer = told(one)
    assert answer.answer[0] == PUT_OK
    assert (answer.request, answer.coordinator) == (7, 1)
    assert steps(answer) == [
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
    assert one.env.counters.puts_ok == 1


def test_a_put_that_owners_put_off_or_refuse_is_followed_too() -> None:
    one = OneNode().connect()
    put(one)
    one.env.now += 1_000
    one.answers(2, LATER)
    one.answers(3, NOT_ASSIGNED)
    one.advance(SWEEP_INTERVAL_US)
    one.answers(2, OK)
    one.sync()
    one.marks(2)
    assert steps(told(one)) == [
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


def test_a_delete_that_reads_first_is_followed_through_both_halves() -> None:
    one = OneNode().connect()
    put(one)
    one.answers(2, OK)
    one.answers(3, OK)
    one.sync()
    one.marks(2)
    one.marks(3)
    told(one)
    record = record_of(one.store.get(one.key()) or b"")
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
        one.node.handshakes.steady,
        1,
        2,
        0,
        DEFAULT,
        0,
    )
    one.node.feature(Tracer).on_request(one.client, 9, frame[LENGTH_BYTES:])
    (asked,) = [member for member in (2, 3) if one.env.links[member]._handlers]
    one.env.now += 1_000
    one.answers(asked, a_record(record))
    for member in (2, 3):
        one.answers(member, OK)
    one.sync()
    one.marks(2)
    one.marks(3)
    answer = told(one)
    assert (answer.request, answer.answer[0]) == (9, PUT_OK)
    assert steps(answer) == [
        "0 a taken",
        "0 a read",
        f"0 {NAMES[asked]} asked",
        f"1 {NAMES[asked]} record",
        "1 a written",
        "1 b asked",
        "1 c asked",
        "1 b ok",
        "1 a answered",
        "1 c ok",
        "1 a on disk",
    ]


def test_a_get_tells_who_was_hedged_and_who_was_late() -> None:
    one = OneNode().connect()
    get(one)
    (asked,) = [member for member in (2, 3) if one.env.links[member]._handlers]
    other = 5 - asked
    one.end_turn()
    one.advance(200_000)
    one.answers(other, OK)
    assert one.client.take() == [], "the slow one has a moment still"
    one.advance(LATE_REPLICA_TIMEOUT_US + 1_000)
    answer = told(one)
    assert answer.answer[0] == GET_OK
    what = [(NAMES[event.member], event.what) for event in answer.events]
    assert what[:3] == [("a", "taken"), ("a", "read"), (NAMES[asked], "asked")]
    assert (NAMES[asked], "slow") in what
    assert (NAMES[other], "hedged") in what
    assert what[-1] == (NAMES[asked], "late")
    assert one.env.counters.hedged_gets == 1


def test_a_lost_connection_is_told_and_the_request_goes_on() -> None:
    one = OneNode().connect()
    put(one)
    one.end_turn()
    one.disconnect(3)
    one.answers(2, OK)
    one.sync()
    one.marks(2)
    assert "0 c lost" in steps(told(one))


def test_what_is_refused_at_once_is_told_with_its_refusal() -> None:
    one = OneNode().connect()
    put(one, w=9)
    answer = told(one)
    assert answer.answer[0] == REFUSED
    assert steps(answer) == ["0 a taken", "0 a answered"]


def test_a_put_that_nobody_answers_is_unknown_and_told_after_its_deadline() -> None:
    one = OneNode().connect()
    put(one)
    one.end_turn()
    one.advance(DEADLINE + 10_000)
    one.advance(LATE_REPLICA_TIMEOUT_US + 1_000)
    answer = told(one)
    assert answer.answer[0] == UNKNOWN
    assert [step.split(" ", 1)[1] for step in steps(answer)][-2:] == ["b late", "c late"]


def test_a_request_that_is_passed_on_says_so_and_ends_with_the_answer_of_an_owner() -> None:
    one = OneNode(count=4).connect()
    port = RecordingPort()
    key = one.owned_key(owned=False)
    for owner in one.owners_of(key):
        one.env.forward_ports[owner] = port
    one.question(TraceQuery(8, DEFAULT_TABLE_ID, key, quorum=1))
    (payload,) = port.take()
    assert one.client.take() == []
    one.env.now += 3_000
    (number,) = unpack_request_number(payload, 4)
    owner = one.owners_of(key)[0]
    frame = get_ok_frame(number, 0, owner, b"", b"", 0, b"")
    assert one.node.forwarder.on_response(frame[LENGTH_BYTES:])
    answer = told(one)
    assert answer.answer[0] == GET_OK
    assert steps(answer) == ["0 a taken", "0 a passed on", "3 a answered"]


def test_only_so_many_are_traced_at_a_time() -> None:
    one = OneNode().connect()
    for _ in range(TRACES_MAX):
        get(one)
    assert one.client.take() == []
    get(one)
    refused = one.client.message(ControlRefused)
    assert refused.code == OVERLOADED
    one.advance(DEADLINE + 10_000)
    one.advance(LATE_REPLICA_TIMEOUT_US + 1_000)
    assert one.node.feature(Tracer).open == {}
    assert len(one.client.take()) == TRACES_MAX


@pytest.mark.parametrize(
    ("query", "text"),
    [
        (TraceQuery(1, b"short", b"alice"), "a table id must have 8 bytes"),
        (TraceQuery(1, DEFAULT_TABLE_ID, b"a", b"", True, b"v", b"", 0, b"x"), "a client id of 8"),
        (TraceQuery(1, DEFAULT_TABLE_ID, b"a", quorum=256), "the quorum must be between"),
        (TraceQuery(1, DEFAULT_TABLE_ID, b"a" * 70_000), "longer than 65,535 bytes"),
    ],
)
def test_a_question_that_cannot_be_is_refused(query: TraceQuery, text: str) -> None:
    one = OneNode().connect()
    refused = one.answer_to(query, ControlRefused)
    assert refused.code == BAD_REQUEST
    assert text in refused.text
    assert one.node.feature(Tracer).open == {}


def test_a_traced_get_counts_an_owner_that_is_behind_as_any_get_does() -> None:
    other = OneNode().connect(2)
    other.put(w=1, durability=0)
    record = record_of(other.store.get(other.key()) or b"")
    one = OneNode().connect(2)
    get(one)
    one.answers(2, (RECORD_CATCHING_UP, record))
    answer = told(one)
    assert answer.answer[0] == GET_OK
    assert answer.answer[1] & (FOUND | MAY_MISS) == FOUND | MAY_MISS
    assert "0 b behind" in steps(answer)

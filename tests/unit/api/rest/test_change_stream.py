"""Tests for the change feed of an atomic table, served as server-sent events."""

import json
import re
from typing import Any

import pytest

from kvorum.api.rest.event_ids import EventId
from kvorum.features.atomic.change_reader import READ_BYTES
from kvorum.features.table_activity import WAKE_INTERVAL_US
from kvorum.model.quorum import Resolution
from kvorum.model.rate_limits import REQUESTS
from kvorum.model.tables import TableSettings
from kvorum.model.users import OWNER, AccessLevel
from kvorum.protocol.connections.inbound import CleanShutdown, InboundSessions
from tests.support.fakes.http_node import Client, HttpNode, parse_replies, problem, request
from tests.support.fakes.recording import OneNode
from tests.support.fakes.secure_node import SecureNode, basic
from tests.support.processes.http import HttpResponse

CHANGES = "/tables/seats/changes"
RESTARTING = f"{CHANGES}?on_gap=anew"
SECOND_US = 1_000_000
LAST_CHUNK = b"0\r\n\r\n"
SEATS = b'{"resolution": "atomic"}'


def node_with_atomic_table() -> tuple[HttpNode, Client]:
    """Return a new single-node cluster with an atomic table ``seats``, and a client for it."""
    http = HttpNode()
    client = http.client()
    assert client.ask("PUT", "/tables/seats", SEATS, Content_Type="application/json").status == 201
    return http, client


def put(http: HttpNode, client: Client, key: str, value: bytes, table: str = "seats") -> None:
    client.send(request("PUT", f"/tables/{table}/keys/{key}", value))
    http.one.advance(WAKE_INTERVAL_US)
    (reply,) = client.take_now()
    assert reply.status == 204


def events_of(reply: HttpResponse) -> tuple[list[Any], str]:
    """Return the changes in a response, and the id of the last event."""
    assert (reply.status, reply.headers["content-type"]) == (200, "text/event-stream")
    lines = reply.body.decode().splitlines()
    data = [json.loads(line.removeprefix("data: ")) for line in lines if line.startswith("data: ")]
    return data, lines[-2].removeprefix("id: ")


def test_change_feed_resumes_from_last_event_id() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "12A", b"ann")
    changes, last = events_of(client.ask("GET", CHANGES))
    assert changes == [], "a new feed starts at the current position"
    for value in (b"ben", b"cleo"):
        put(http, client, "12A", value)
    changes, later = events_of(client.ask("GET", CHANGES, Last_Event_ID=last))
    assert [change["value"]["text"] for change in changes] == ["ben", "cleo"]
    assert changes[0]["index"] < changes[1]["index"]
    assert events_of(client.ask("GET", CHANGES, Last_Event_ID=later)) == ([], later)


def test_batch_is_not_empty_while_other_tables_entries_hide_a_change() -> None:
    http, client = node_with_atomic_table()
    client.ask("PUT", "/tables/busy", SEATS, Content_Type="application/json")
    put(http, client, "first", b"", "busy")  # Otherwise the request waits for an election.
    _, last = events_of(client.ask("GET", CHANGES))
    for key in ("a", "b", "c"):
        put(http, client, key, bytes(READ_BYTES), "busy")
    put(http, client, "12A", b"ann")
    client.send(request("GET", CHANGES, Last_Event_ID=last))
    pause_count = 0
    while not (replies := client.take_now()):
        end_pause(http)
        pause_count += 1
        assert pause_count < 10
    assert [change["key"]["text"] for change in events_of(replies[0])[0]] == ["12A"]
    assert pause_count >= 2, "each read of the logs is bounded"


def test_waiting_request_returns_as_soon_as_change_arrives() -> None:
    http, client = node_with_atomic_table()
    waiting = http.client()
    waiting.send(request("GET", f"{CHANGES}?wait=30", None))
    http.one.advance(12 * SECOND_US)
    assert not waiting.take_now()
    put(http, client, "12A", b"ann")
    http.one.advance(WAKE_INTERVAL_US)
    (reply,) = waiting.take_now()
    assert events_of(reply)[0][0]["key"] == {"text": "12A"}


@pytest.mark.parametrize("path", [CHANGES, "/tables/default/keys/alice"])
def test_wait_that_is_renewed_between_two_milliseconds_ends(path: str) -> None:
    http, client = node_with_atomic_table()
    client.send(request("GET", f"{path}?wait=7", None))
    http.one.advance(5 * SECOND_US - 1)
    assert not client.take_now()
    http.one.env.now += 400  # The timer that ends the first wait fires late.
    http.one.advance(2 * SECOND_US - 400)
    assert not client.take_now()
    http.one.advance(1_000)
    assert len(client.take_now()) == 1


def test_change_feed_rejects_invalid_table_or_last_event_id() -> None:
    _, client = node_with_atomic_table()
    assert problem(client.ask("GET", "/tables/default/changes"))["code"] == "bad_request"
    assert problem(client.ask("GET", "/tables/none/changes"))["code"] == "unknown_table"
    assert problem(client.ask("GET", f"{CHANGES}?on_gap=skip"))["code"] == "bad_query"
    for wrong in ("x", "====", "eJwzBAAAMgA"):
        reply = client.ask("GET", CHANGES, Last_Event_ID=wrong)
        assert problem(reply)["code"] in ("bad_header", "bad_request")
    for row in (-1, 1 << 64):
        reply = client.ask("GET", CHANGES, Last_Event_ID=EventId([row]).encode().decode())
        assert problem(reply)["code"] == "bad_header"


def test_position_from_another_cluster_is_an_error_unless_the_reader_asks_for_a_restart() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "12A", b"ann")
    partitions = http.one.ring.partitions
    # A position in the future, as from a cluster whose clock is ahead.
    later = http.one.env.wall + 3600 * SECOND_US
    for other in ([1] * partitions, [later] * partitions, [1] * (partitions + 1)):
        given = {"Last_Event_ID": EventId(other).encode().decode()}
        for headers in ({}, EVENT_READER, EVENT_SOURCE):
            reply = client.ask("GET", CHANGES, **given, **headers)
            assert (reply.status, problem(reply)["code"]) == (410, "changes_lost")
        reply = client.ask("GET", RESTARTING, **given)
        (reset_event, change), last = events_of(reply)
        assert b"event: anew\ndata: " in reply.body
        assert "another cluster" in reset_event["detail"]
        assert change["value"]["text"] == "ann"
        assert events_of(client.ask("GET", CHANGES, Last_Event_ID=last)) == ([], last)


def test_event_stream_stays_empty_while_its_table_is_missing_and_announces_the_new_one() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "12A", b"ann")
    _, last = events_of(client.ask("GET", CHANGES))
    reconnect_headers = {"Last_Event_ID": last, "Accept": "text/event-stream"}
    assert client.ask("DELETE", "/tables/seats").status == 204
    assert client.ask("GET", CHANGES, Last_Event_ID=last).status == 404, (
        "other clients get an error"
    )
    assert events_of(client.ask("GET", CHANGES, **reconnect_headers)) == ([], last)
    client.ask("PUT", "/tables/seats", SEATS, Content_Type="application/json")
    put(http, client, "12A", b"ben")
    assert client.ask("GET", CHANGES, **reconnect_headers).status == 410
    reply = client.ask("GET", RESTARTING, **reconnect_headers)
    (announcement, change), last = events_of(reply)
    assert b"event: anew\ndata: " in reply.body
    assert "dropped" in announcement["detail"]
    assert change["value"]["text"] == "ben"
    assert events_of(client.ask("GET", CHANGES, Last_Event_ID=last)) == ([], last)


def test_waiting_request_ends_with_its_position_when_the_node_stops() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "12A", b"ann")
    _, position = events_of(client.ask("GET", CHANGES))
    assert client.send(request("GET", f"{CHANGES}?wait=30")).take() == []
    http.api.refuse()
    CleanShutdown(InboundSessions(http.one.node, http.one.config), SECOND_US).advance_stop()
    (reply,) = client.take_now()
    assert events_of(reply) == ([], position)


EVENT_READER = {"Accept": "text/event-stream"}
EVENT_SOURCE = EVENT_READER | {"Cache_Control": "no-cache"}


def received_events(http: HttpNode, reader: Client) -> list[dict[str, str]]:
    """Return the events with data that a reader has received, in an open or ended response."""
    http.driver.end()
    written = reader.transport.written
    (reply,), _ = parse_replies(written if has_ended(reader) else written + LAST_CHUNK)
    blocks = [block.splitlines() for block in reply.body.decode().split("\n\n")]
    events = [
        {name: value.strip() for name, _, value in (line.partition(":") for line in block)}
        for block in blocks
    ]
    return [event for event in events if event.get("data")]


def keys_in(events: list[dict[str, str]]) -> list[str]:
    return [json.loads(event["data"])["key"]["text"] for event in events if "event" not in event]


def has_ended(reader: Client) -> bool:
    return reader.transport.written.endswith(b"\r\n" + LAST_CHUNK)


def end_pause(http: HttpNode) -> None:
    """Let a stream ask for the next batch."""
    for seconds in (0.001, WAKE_INTERVAL_US / SECOND_US):
        http.driver.loop.ring(seconds)
    http.one.advance(WAKE_INTERVAL_US)
    http.driver.end()


def test_event_source_stays_open_and_can_resume_from_each_id_without_a_gap() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "earlier", b"")
    reader = http.client().send(request("GET", CHANGES, **EVENT_SOURCE))
    keys = ["12A", "12B", "12C"]
    for key in keys:
        put(http, client, key, b"ann")
        end_pause(http)
    events = received_events(http, reader)
    assert (events[0]["event"], keys_in(events)) == ("position", keys)
    assert not has_ended(reader)
    for count, event in enumerate(events, 1):
        changes, _ = events_of(client.ask("GET", CHANGES, Last_Event_ID=event["id"]))
        missing = set(keys) - set(keys_in(events[:count]))
        assert {change["key"]["text"] for change in changes} == missing


def test_idle_event_source_gets_heartbeats_until_its_wait_is_over() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "12A", b"ann")
    readers = [
        http.client().send(request("GET", CHANGES + query, **EVENT_SOURCE))
        for query in ("", "?wait=70")
    ]
    for _ in range(3):
        sizes = [len(reader.transport.written) for reader in readers]
        http.one.advance(21 * SECOND_US)
        http.driver.end()
        for reader, size in zip(readers, sizes, strict=True):
            assert len(reader.transport.written) > size
            assert not has_ended(reader)
    http.one.advance(21 * SECOND_US)
    http.driver.end()
    assert list(map(has_ended, readers)) == [False, True]


@pytest.mark.parametrize("headers", [{}, EVENT_READER])
def test_response_to_other_readers_ends_after_one_batch(headers: dict[str, str]) -> None:
    http, client = node_with_atomic_table()
    put(http, client, "earlier", b"")
    changes, last = events_of(client.ask("GET", CHANGES, **headers))
    assert changes == []
    assert events_of(client.ask("GET", CHANGES, Last_Event_ID=last, **headers)) == ([], last)
    reader = http.client().send(request("GET", f"{CHANGES}?wait=30", Last_Event_ID=last, **headers))
    put(http, client, "12A", b"ann")
    http.one.advance(WAKE_INTERVAL_US)
    (change,), later = events_of(*reader.take_now())
    assert change["key"] == {"text": "12A"}
    assert events_of(client.ask("GET", CHANGES, Last_Event_ID=later, **headers)) == ([], later)


def test_event_source_that_stops_reading_gets_no_further_batch_until_it_continues() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "earlier", b"")
    _, last = events_of(client.ask("GET", CHANGES))
    keys = [f"key{number}" for number in range(6)]
    for key in keys:
        put(http, client, key, b"x" * READ_BYTES)
    reader = http.client().send(request("GET", CHANGES, Last_Event_ID=last, **EVENT_SOURCE))
    reader.connection.pause_writing()
    first = keys_in(received_events(http, reader))
    assert 0 < len(first) < 3
    for _ in keys:
        end_pause(http)
    assert keys_in(received_events(http, reader)) == first
    reader.connection.resume_writing()
    for _ in keys:
        end_pause(http)
    assert sorted(keys_in(received_events(http, reader))) == keys


def test_open_stream_restarts_after_a_position_from_another_cluster() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "12A", b"ann")
    other = EventId([1] * http.one.ring.partitions).encode().decode()
    reader = http.client().send(request("GET", RESTARTING, Last_Event_ID=other, **EVENT_SOURCE))
    end_pause(http)
    put(http, client, "12B", b"ben")
    end_pause(http)
    events = received_events(http, reader)
    assert [event.get("event") for event in events] == ["anew", None, None]
    assert keys_in(events) == ["12A", "12B"]


@pytest.mark.parametrize("cause", ["drop", "stop"])
def test_open_stream_ends_when_its_table_is_dropped_or_the_node_stops(cause: str) -> None:
    http, client = node_with_atomic_table()
    put(http, client, "12A", b"ann")
    reader = http.client().send(request("GET", CHANGES, **EVENT_SOURCE))
    (start,) = received_events(http, reader)
    if cause == "drop":
        client.ask("DELETE", "/tables/seats")
        http.one.advance(21 * SECOND_US)
    else:
        http.api.refuse()
        CleanShutdown(InboundSessions(http.one.node, http.one.config), SECOND_US).advance_stop()
    assert events_of(*reader.take_now()) == ([], start["id"])
    assert reader.ended == (cause == "stop")


def test_event_source_gets_the_status_of_a_permanent_error() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "12A", b"ann")
    _, last = events_of(client.ask("GET", CHANGES))
    for headers in (EVENT_SOURCE, EVENT_SOURCE | {"Last_Event_ID": last}):
        assert client.ask("GET", "/tables/default/changes", **headers).status == 400
    assert client.ask("GET", "/tables/none/changes", **EVENT_SOURCE).status == 404


def test_id_in_the_url_resumes_the_feed_unless_the_header_has_one() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "earlier", b"")
    _, first = events_of(client.ask("GET", CHANGES))
    put(http, client, "12A", b"ann")
    url = f"{CHANGES}?last_event_id={first}"
    (change,), second = events_of(client.ask("GET", url))
    assert change["key"] == {"text": "12A"}
    assert events_of(client.ask("GET", url, Last_Event_ID=second)) == ([], second)
    assert events_of(client.ask("GET", f"{CHANGES}?last_event_id=")) == ([], second)
    assert problem(client.ask("GET", f"{CHANGES}?last_event_id=x%0Ay"))["code"] == "bad_query"
    written = http.client().send(request("GET", url, **EVENT_SOURCE)).transport.written
    assert written.index(f"id: {first}\n\n".encode()) < written.index(b"data: ")


def test_id_that_a_polyfill_adds_to_the_url_overrides_the_original_one() -> None:
    http, client = node_with_atomic_table()
    put(http, client, "earlier", b"")
    _, first = events_of(client.ask("GET", CHANGES))
    put(http, client, "12A", b"ann")
    (_,), second = events_of(client.ask("GET", f"{CHANGES}?lastEventId={first}"))
    both = f"{CHANGES}?last_event_id={first}&lastEventId={second}"
    assert events_of(client.ask("GET", both)) == ([], second)
    assert "lastEventId" in problem(client.ask("GET", f"{CHANGES}?lastEventId=x%0Ay"))["detail"]


PAGE_FETCH = EVENT_READER | {"User_Agent": "Mozilla/5.0 (X11)", "Accept_Language": "en"}


@pytest.mark.parametrize("cause", ["drop", "stop"])
def test_stream_of_a_page_has_no_empty_event_and_breaks_off_at_its_end(cause: str) -> None:
    http, client = node_with_atomic_table()
    put(http, client, "earlier", b"")
    _, last = events_of(client.ask("GET", CHANGES))
    reader = http.client().send(request("GET", f"{CHANGES}?last_event_id={last}", **PAGE_FETCH))
    for key in ("12A", "12B"):
        put(http, client, key, b"ann")
        end_pause(http)
    assert not reader.ended
    if cause == "drop":
        client.ask("DELETE", "/tables/seats")
        http.one.advance(21 * SECOND_US)
    else:
        http.api.refuse()
        CleanShutdown(InboundSessions(http.one.node, http.one.config), SECOND_US).advance_stop()
    events = received_events(http, reader)
    assert keys_in(events) == ["12A", "12B"]
    assert reader.transport.written.count(b"\n\n") == len(events)
    assert b"Cache-Control: no-store" in reader.transport.written
    assert (reader.ended, has_ended(reader)) == (True, False)


@pytest.mark.parametrize(
    ("query", "headers"),
    [
        ("?wait=0", PAGE_FETCH),
        ("?wait=30", PAGE_FETCH),
        ("", PAGE_FETCH | {"Accept": "*/*"}),
        ("", PAGE_FETCH | {"User_Agent": "node"}),
        ("", EVENT_READER | {"User_Agent": "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4"}),
    ],
)
def test_polling_pages_and_programs_get_one_batch(query: str, headers: dict[str, str]) -> None:
    http, client = node_with_atomic_table()
    put(http, client, "earlier", b"")
    _, last = events_of(client.ask("GET", CHANGES))
    put(http, client, "12A", b"ann")
    (change,), _ = events_of(client.ask("GET", CHANGES + query, Last_Event_ID=last, **headers))
    assert change["key"] == {"text": "12A"}


def assert_told_to_retry(reply: HttpResponse, cause: str) -> None:
    assert events_of(reply)[0] == []
    assert int(re.findall(rb"retry: (\d+)", reply.body)[-1]) >= 1000
    assert cause.encode() in reply.body


def test_new_event_source_is_told_to_retry_while_the_other_replicas_are_down() -> None:
    http = HttpNode(OneNode(count=3, n=3, durable=False))
    seats = TableSettings("seats", b"seats...", 2, 2, Resolution.ATOMIC, sloppy=False)
    http.one.node.registry.merge(seats)
    browser = http.client().send(request("GET", CHANGES, **EVENT_SOURCE))
    program = http.client().send(request("GET", CHANGES, **EVENT_READER))
    http.one.advance(30 * SECOND_US)
    assert_told_to_retry(*browser.take_now(), "unavailable")
    assert problem(*program.take_now())["code"] == "quorum_not_met"


def test_event_source_is_told_to_retry_by_a_node_that_is_stopping() -> None:
    http, _ = node_with_atomic_table()
    http.api.refuse()
    assert_told_to_retry(http.client().ask("GET", CHANGES, **EVENT_SOURCE), "stopping")
    assert http.client().ask("GET", CHANGES, **EVENT_READER).status == 503
    assert http.client().ask("GET", "/tables", **EVENT_SOURCE).status == 503


def test_event_source_is_told_to_retry_over_its_rate_limit_but_not_without_the_right() -> None:
    node = SecureNode()
    node.client().ask("PUT", "/tables/seats", SEATS, authorization=basic(OWNER))
    node.change_user("shop", {"seats": AccessLevel.READ})
    node.change_user("other", {"default": AccessLevel.READ})
    node.change_user("shop", {REQUESTS: 1}, "set")
    shop = {"authorization": basic("shop")}
    assert [node.client().ask("GET", "/tables", **shop).status for _ in "12"] == [200, 429]
    assert_told_to_retry(node.client().ask("GET", CHANGES, **shop, **EVENT_SOURCE), "limit")
    reply = node.client().ask("GET", CHANGES, authorization=basic("other"), **EVENT_SOURCE)
    assert reply.status == 403

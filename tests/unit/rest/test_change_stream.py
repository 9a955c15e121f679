"""Tests for the change feed of an atomic table, served as server-sent events."""

import json
from typing import Any

from kvorum.features.atomic.change_feed import POLL_INTERVAL_US, READ_BYTES
from kvorum.rest.change_stream import encode_position
from tests.support.fakes.http_node import Client, HttpNode, problem, request
from tests.support.processes.http import HttpResponse

CHANGES = "/tables/seats/changes"
SECOND = 1_000_000
SEATS = b'{"resolution": "atomic"}'


def seats() -> tuple[HttpNode, Client]:
    """Return a new single-node cluster with an atomic table ``seats``, and a client for it."""
    http = HttpNode()
    client = http.client()
    assert client.ask("PUT", "/tables/seats", SEATS, Content_Type="application/json").status == 201
    return http, client


def put(http: HttpNode, client: Client, key: str, value: bytes, table: str = "seats") -> None:
    client.send(request("PUT", f"/tables/{table}/keys/{key}", value))
    http.one.advance(POLL_INTERVAL_US)
    (reply,) = client.take_now()
    assert reply.status == 204


def events_of(reply: HttpResponse) -> tuple[list[Any], str]:
    """Return the changes in a response, and the id of the last event."""
    assert (reply.status, reply.headers["content-type"]) == (200, "text/event-stream")
    lines = reply.body.decode().splitlines()
    data = [json.loads(line.removeprefix("data: ")) for line in lines if line.startswith("data: ")]
    return data, lines[-2].removeprefix("id: ")


def test_an_event_source_goes_on_where_it_was() -> None:
    http, client = seats()
    put(http, client, "12A", b"ann")
    changes, last = events_of(client.ask("GET", CHANGES))
    assert changes == [], "it begins now"
    for value in (b"ben", b"cleo"):
        put(http, client, "12A", value)
    changes, later = events_of(client.ask("GET", CHANGES, Last_Event_ID=last))
    assert [change["value"]["text"] for change in changes] == ["ben", "cleo"]
    assert changes[0]["index"] < changes[1]["index"]
    assert events_of(client.ask("GET", CHANGES, Last_Event_ID=later)) == ([], later)


def test_one_answer_reads_a_part_of_a_log_that_other_tables_have_filled() -> None:
    http, client = seats()
    client.ask("PUT", "/tables/busy", SEATS, Content_Type="application/json")
    _, last = events_of(client.ask("GET", CHANGES))
    for key in ("a", "b", "c"):
        put(http, client, key, bytes(READ_BYTES), "busy")
    put(http, client, "12A", b"ann")
    told, answers = [], -1
    while True:
        changes, later = events_of(client.ask("GET", CHANGES, Last_Event_ID=last))
        told += changes
        answers += 1
        if later == last:
            break
        last = later
    assert [change["key"]["text"] for change in told] == ["12A"]
    assert answers >= 3


def test_a_change_is_told_as_soon_as_it_is_there() -> None:
    http, client = seats()
    waiting = http.client()
    waiting.send(request("GET", f"{CHANGES}?wait=30", None))
    http.one.advance(12 * SECOND)
    assert not waiting.take_now()
    put(http, client, "12A", b"ann")
    http.one.advance(POLL_INTERVAL_US)
    (reply,) = waiting.take_now()
    assert events_of(reply)[0][0]["key"] == {"text": "12A"}


def test_bad_questions_are_refused() -> None:
    _, client = seats()
    assert problem(client.ask("GET", "/tables/default/changes"))["code"] == "bad_request"
    assert problem(client.ask("GET", "/tables/none/changes"))["code"] == "unknown_table"
    for wrong in ("x", "====", "eJwzBAAAMgA"):
        reply = client.ask("GET", CHANGES, Last_Event_ID=wrong)
        assert problem(reply)["code"] in ("bad_header", "bad_request")
    for row in (-1, 1 << 64):
        reply = client.ask("GET", CHANGES, Last_Event_ID=encode_position([row]).decode())
        assert problem(reply)["code"] == "bad_header"


def test_an_event_source_of_another_cluster_is_told_so_and_gets_all_changes() -> None:
    """An HTTP error would close a browser's EventSource permanently, without
    exposing the reason.
    """
    http, client = seats()
    put(http, client, "12A", b"ann")
    partitions = http.one.ring.partitions
    # A position in the future, as from a cluster whose clock is ahead.
    later = http.one.env.wall + 3600 * SECOND
    for other in ([1] * partitions, [later] * partitions, [1] * (partitions + 1)):
        reply = client.ask("GET", CHANGES, Last_Event_ID=encode_position(other).decode())
        (why, change), last = events_of(reply)
        assert b"event: anew\ndata: " in reply.body
        assert "another cluster" in why["detail"]
        assert change["value"]["text"] == "ann"
        assert events_of(client.ask("GET", CHANGES, Last_Event_ID=last)) == ([], last)


def test_an_event_source_asks_again_until_a_new_cluster_has_its_table() -> None:
    http, client = seats()
    put(http, client, "12A", b"ann")
    _, last = events_of(client.ask("GET", CHANGES))
    again = {"Last_Event_ID": last, "Accept": "text/event-stream"}
    assert client.ask("DELETE", "/tables/seats").status == 204
    assert client.ask("GET", CHANGES, Last_Event_ID=last).status == 404, "a program wants to know"
    assert events_of(client.ask("GET", CHANGES, **again)) == ([], last)
    client.ask("PUT", "/tables/seats", SEATS, Content_Type="application/json")
    put(http, client, "12A", b"ben")
    changes, _ = events_of(client.ask("GET", CHANGES, **again))
    assert [change["value"]["text"] for change in changes] == ["ben"]

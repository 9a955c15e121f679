"""Tests for long polling: GET requests that wait until a key changes."""

import pytest

from kvorum.features.ranges.watch import POLL_INTERVAL_US, WATCH_MAX_US
from kvorum.protocol.connections.inbound import CleanShutdown, InboundSessions
from tests.support.fakes.http_node import Client, HttpNode, problem, request
from tests.support.processes.http import HttpResponse

KEY = "/tables/default/keys/alice"
SECOND = 1_000_000


def wait(client: Client, etag: str = "", seconds: int = 30) -> None:
    headers = {"If_None_Match": etag} if etag else {}
    client.send(request("GET", f"{KEY}?wait={seconds}", None, **headers))


def later(client: Client, microseconds: int = POLL_INTERVAL_US) -> list[HttpResponse]:
    client.http.one.advance(microseconds)
    return client.take_now()


def test_a_value_is_told_as_soon_as_it_is_there() -> None:
    http = HttpNode()
    waiting = http.client()
    wait(waiting)
    assert not later(waiting, 12 * SECOND)
    for value in (b"10 %", b"20 %"):
        http.client().ask("PUT", f"{KEY}?durability=none&replace=true", value)
        (reply,) = later(waiting)
        assert (reply.status, reply.body) == (200, value)
        wait(waiting, reply.headers["etag"])
        assert not later(waiting, 12 * SECOND)
    http.client().ask("DELETE", f"{KEY}?durability=none")
    (reply,) = later(waiting)
    assert problem(reply)["code"] == "deleted"


def test_what_is_known_is_answered_when_the_time_is_over(client: Client) -> None:
    wait(client, seconds=7)
    assert not later(client, 7 * SECOND - POLL_INTERVAL_US)
    (reply,) = later(client, 2 * POLL_INTERVAL_US)
    assert reply.status == 404
    for value in (b"book", b"pen"):
        client.ask("PUT", f"{KEY}?durability=none", value)
    siblings = client.ask("GET", KEY)
    wait(client, siblings.headers["etag"], 1)
    assert not later(client, SECOND // 2)
    (reply,) = later(client, SECOND)
    assert (reply.status, reply.headers["etag"]) == (300, siblings.headers["etag"])


def test_waiting_costs_a_read_only_now_and_then(client: Client) -> None:
    http = client.http
    wait(client, seconds=300)
    before = http.one.env.counters.gets_ok
    later(client, 10 * WATCH_MAX_US)
    assert http.one.env.counters.gets_ok - before <= 10


@pytest.mark.parametrize("how", ["eof", "stop"])
def test_who_has_gone_and_a_node_that_stops_are_not_waited_for(client: Client, how: str) -> None:
    http = client.http
    wait(client)
    later(client)
    if how == "eof":
        client.end()
    else:
        http.api.closing = True
        CleanShutdown(InboundSessions(http.one.node, http.one.node.config), SECOND).advance_stop()
    (reply,) = client.take_now()
    assert reply.status == 404
    assert client.ended


def test_what_cannot_be_waited_for(client: Client) -> None:
    assert client.ask("GET", f"{KEY}?wait=0").status == 404
    for seconds in ("-1", "301", "1.5"):
        assert problem(client.ask("GET", f"{KEY}?wait={seconds}"))["code"] == "bad_query"
    traced = client.ask("GET", f"{KEY}?wait=1", X_Kvorum_Trace="1")
    assert problem(traced)["code"] == "bad_header"
    unknown = client.ask("GET", "/tables/none/keys/alice?wait=1")
    assert problem(unknown)["code"] == "unknown_table"

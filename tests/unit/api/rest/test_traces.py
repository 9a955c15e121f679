"""Tests for request tracing with the ``X-Kvorum-Trace`` header."""

import pytest

from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.features.request_tracing import TRACES_MAX, Tracer
from tests.support.fakes.http_node import Client, HttpNode, problem, request
from tests.support.fakes.recording import OneNode

KEY = "/tables/default/keys/alice"
NONE = "?durability=none"


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "DELETE"])
def test_traced_request_returns_normal_response_with_trace_header(
    client: Client, method: str
) -> None:
    assert client.ask("PUT", KEY + NONE, b"book").status == 204
    body = b"pen" if method == "PUT" else None
    path = KEY + (NONE if method in ("PUT", "DELETE") else "")
    client.send(request(method, path, body, X_Kvorum_Trace="1"))
    (reply,) = client.take_for(method)
    steps = reply.headers["x-kvorum-trace"].split(", ")
    taken, *own, answered = steps
    assert (taken, answered) == ('a;at_us=0;what="taken"', 'a;at_us=0;what="answered"')
    read = 'a;at_us=0;what="read";detail="from its local replica"'
    written = 'a;at_us=0;what="written";detail="to memory"'
    assert own == {"GET": [read], "HEAD": [read], "PUT": [written]}.get(method, [written])
    assert reply.status == {"GET": 200, "HEAD": 200}.get(method, 204)
    assert reply.body == (b"book" if method == "GET" else b"")
    assert reply.headers["x-kvorum-context"]
    assert len(client.http.one.node.feature(Tracer).requests) == 0
    untraced = client.ask("GET", KEY, X_Kvorum_Trace="0")
    assert "x-kvorum-trace" not in untraced.headers


def test_error_response_also_includes_trace_header(client: Client) -> None:
    client.send(request("GET", KEY, X_Kvorum_Trace="1"))
    (reply,) = client.take()
    assert reply.headers["x-kvorum-trace"].count("a;at_us=0") == 3
    assert problem(reply)["code"] == "not_found"
    reply = client.ask("GET", KEY, X_Kvorum_Trace="yes")
    assert problem(reply)["code"] == "bad_header"


def test_concurrent_traces_are_limited_and_released_after_disconnect() -> None:
    one = OneNode().connect()
    http = HttpNode(one)
    clients = [http.client() for _ in range(TRACES_MAX)]
    for client in clients:
        client.send(request("GET", KEY, X_Kvorum_Trace="1"))
    late = http.client().ask("GET", KEY, X_Kvorum_Trace="1")
    assert problem(late)["code"] == "overloaded"
    assert late.status == 503
    for client in clients:
        client.connection.connection_lost(None)
    one.accepts(2)
    one.accepts(3)
    one.advance(QUERY_TIMEOUT.us)
    assert len(one.node.feature(Tracer).requests) == 0


def test_put_refused_for_too_many_traces_does_not_leak_its_put_id() -> None:
    """If the rejected put's id stayed open, the node could not forget any later put id either."""
    one = OneNode().connect()
    http = HttpNode(one)
    for _ in range(TRACES_MAX):
        http.client().send(request("GET", KEY, X_Kvorum_Trace="1"))
    client = http.client()
    refused = client.ask("PUT", KEY, b"book", X_Kvorum_Trace="1")
    assert problem(refused)["code"] == "overloaded"
    for _ in range(3):
        assert client.ask("PUT", f"{KEY}{NONE}&w=1&replace=false", b"book").status == 204
    assert one.node.requests.put_ids.count == 1


def test_traced_request_obeys_its_timeout_parameter() -> None:
    one = OneNode().connect()
    client = HttpNode(one).client()
    client.send(request("GET", KEY + "?timeout_ms=50", X_Kvorum_Trace="1"))
    client.http.driver.loop.ring(0.05)
    (reply,) = client.take_now()
    assert problem(reply)["code"] == "timed_out"
    one.accepts(2)
    one.accepts(3)
    one.advance(QUERY_TIMEOUT.us)
    assert client.take_now() == []

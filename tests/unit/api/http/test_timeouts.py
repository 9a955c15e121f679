"""Tests for HTTP connection timeouts, and for evicting connections at the connection limit."""

import pytest

from kvorum.api.http.connection import DROPPED_BYTES_MAX, LINGER_MICROSECONDS
from kvorum.api.http.server import IDLE_AFTER_US
from kvorum.base.config import NodeConfig
from tests.support.fakes.http_node import Client, HttpNode, code_of, request
from tests.support.fakes.recording import OneNode

PUT = "/tables/default/keys/a?durability=none"
GET = "/tables/default/keys/a"


def test_slowly_sent_request_times_out() -> None:
    http = HttpNode(config=NodeConfig(http_request_timeout_ms=5_000))
    slow = http.client().send(b"GET / HTTP/1.1\r\nX: ")
    silent = http.client()
    for _ in range(4):
        http.pass_time(1_000_000)
        slow.send(b"T")
    assert not slow.ended
    http.pass_time(2_000_000)
    assert code_of(slow.take()[0]) == "request_timeout"
    assert slow.ended
    assert not silent.ended


def test_large_body_extends_request_timeout() -> None:
    http = HttpNode(config=NodeConfig(http_request_timeout_ms=1_000))
    data = request("PUT", PUT, b"x" * 100_000)
    slow = http.client().send(data[:70_000])
    http.pass_time(4_000_000)
    assert not slow.ended
    http.pass_time(2_000_000)
    assert code_of(slow.take()[0]) == "request_timeout"


def test_idle_connection_is_closed_after_idle_timeout() -> None:
    http = HttpNode(config=NodeConfig(http_idle_timeout_ms=10_000))
    client = http.client()
    for _ in range(3):
        assert client.ask("GET", "/").status == 200
        http.pass_time(9_000_000)
        assert not client.ended
    http.pass_time(2_000_000)
    assert client.transport.closed
    assert client.transport.written == b""


def test_client_that_stops_reading_is_disconnected(client: Client) -> None:
    http = client.http
    client.ask("GET", "/")
    client.transport.unread = 1000
    client.connection.pause_writing()
    assert not client.transport.reading
    http.pass_time(9_000_000)
    client.transport.unread = 900
    http.pass_time(9_000_000)
    assert not client.transport.closed
    http.pass_time(11_000_000)
    assert client.transport.closed


def test_client_that_never_reads_a_large_response_is_disconnected(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    http = client.http

    def write(data: bytes) -> None:
        client.transport.unread += len(data)
        client.connection.pause_writing()

    monkeypatch.setattr(client.transport, "write", write)
    client.send(request("GET", "/openapi.json"))
    http.pass_time(10_000_001)
    assert client.transport.closed


def test_reading_client_stays_connected_while_write_buffer_grows(client: Client) -> None:
    http = client.http
    client.transport.unread = 1000
    client.connection.pause_writing()
    http.pass_time(9_000_000)

    def write(data: bytes) -> None:
        client.transport.unread += 5_000

    client.transport.write = write
    client.transport.unread = 900
    client.send(request("GET", "/"))
    client.transport.unread -= 1
    http.pass_time(9_000_000)
    assert not client.transport.closed


def test_connection_lingers_so_client_can_read_final_response() -> None:
    http = HttpNode()
    client = http.client().send(b"nonsense\r\n\r\n")
    assert client.transport.eof
    assert not client.transport.closed
    client.send(b"x" * 1000)
    assert not client.transport.closed
    http.pass_time(LINGER_MICROSECONDS + 1)
    assert client.transport.closed
    client = http.client().send(b"nonsense\r\n\r\n").end()
    assert client.transport.closed


@pytest.mark.parametrize("half_closes", [False, True])
def test_slow_reader_receives_complete_final_response(client: Client, half_closes: bool) -> None:
    http = client.http
    client.transport.unread = 100
    client.send(request("GET", "/", Connection="close"))
    if half_closes:
        client.end()
    while client.transport.unread:
        http.pass_time(9_000_000)
        assert not client.transport.closed
        client.transport.unread -= 10
    http.pass_time(1_000_000)
    assert not client.transport.closed, "the peer needs time to read the last bytes"
    http.pass_time(LINGER_MICROSECONDS + 1)
    assert client.transport.closed


def test_half_closed_connection_stays_open_while_response_is_unread() -> None:
    http = HttpNode()
    client = http.client().send(request("GET", "/"))
    client.transport.unread = 100
    client.end()
    assert client.transport.eof
    assert not client.transport.closed


@pytest.mark.parametrize("data", [b"nonsense\r\n\r\n", request("GET", GET, Connection="close")])
def test_connection_closes_if_too_much_data_follows_the_final_request(data: bytes) -> None:
    client = HttpNode(OneNode(durable=False).connect()).client().send(data)
    client.send(*[b"x" * (DROPPED_BYTES_MAX // 4)] * 4)
    assert not client.transport.closed
    client.send(b"x")
    assert client.transport.closed


def test_client_that_does_not_read_final_response_is_disconnected(client: Client) -> None:
    http = client.http
    client.transport.unread = 100
    client.send(request("GET", "/", Connection="close"))
    http.pass_time(9_000_000)
    assert not client.transport.closed
    http.pass_time(2_000_000)
    assert client.transport.closed


def test_half_closed_client_still_receives_response(one: OneNode) -> None:
    client = HttpNode(one).client().send(request("GET", GET)).end()
    assert not client.transport.closed
    one.accepts(2)
    (reply,) = client.take_now()
    assert reply.status == 404
    assert reply.headers["connection"] == "close"
    assert client.transport.eof


def test_connection_limit_evicts_longest_idle_connection() -> None:
    http = HttpNode(config=NodeConfig(clients_max=2))
    first, second = http.client(), http.client()
    http.one.env.now += 10
    first.ask("GET", "/")
    third = http.client()
    assert second.transport.closed
    assert first.ask("GET", "/").status == third.ask("GET", "/").status == 200


def test_connection_limit_does_not_evict_new_connection() -> None:
    """Connections with a slow, incomplete request are evicted first, even if they
    still send data.
    """
    http = HttpNode(config=NodeConfig(clients_max=2))
    first = http.client().send(b"GET / HT")
    second = http.client()
    http.pass_time(IDLE_AFTER_US)
    second.send(b"GET / HT")
    third = http.client()
    assert first.transport.closed
    fourth = http.client()
    assert second.transport.closed
    assert third.ask("GET", "/").status == fourth.ask("GET", "/").status == 200


@pytest.mark.parametrize("other", ["dawdles", "does not read"])
def test_connection_limit_evicts_connections_with_pending_requests_last(other: str) -> None:
    one = OneNode(durable=False, config=NodeConfig(clients_max=2)).connect()
    http = HttpNode(one)
    waiting = http.client().send(request("GET", GET))
    if other == "dawdles":
        second = http.client().send(b"GET / HT")
        http.pass_time(IDLE_AFTER_US)
    else:
        second = http.client().send(request("GET", GET))
        second.connection.pause_writing()
    http.client()
    assert second.transport.closed
    one.accepts(2)
    (reply,) = waiting.take_now()
    assert reply.status == 404

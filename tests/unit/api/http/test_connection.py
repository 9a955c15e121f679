"""Tests for request parsing, response ordering and closing of an HTTP connection."""

from typing import NoReturn

import pytest

from kvorum.api.http.connection import LARGE_READ_BYTES, QUEUED_REQUESTS_MAX
from kvorum.api.http.exchange import HttpExchange
from kvorum.api.http.request_parser import HEADERS_MAX
from kvorum.api.http.server import IDLE_AFTER_US
from kvorum.base.config import NodeConfig
from kvorum.wire.batch_client import OK
from kvorum.wire.client_frames import refused_frame
from kvorum.wire.codec import encode
from kvorum.wire.messages import TableAnswer
from tests.support.fakes.http_node import Client, HttpNode, code_of, refused, request
from tests.support.fakes.recording import OneNode

PUT = "/tables/default/keys/a?durability=none"
GET = "/tables/default/keys/a"
CHUNKED = request("PUT", PUT, Transfer_Encoding="chunked")


def test_request_is_parsed_when_it_arrives_byte_by_byte(client: Client) -> None:
    data = request("PUT", PUT, b"value", Content_Type="text/plain") + request("GET", GET)
    client.send(*[data[at : at + 1] for at in range(len(data))])
    stored, fetched = client.take()
    assert stored.status == 204
    assert (fetched.status, fetched.body) == (200, b"value")
    assert fetched.headers["content-type"] == "text/plain"
    assert ("connection" in fetched.headers, client.ended) == (False, False)


def test_pipelined_requests_run_in_order_and_reads_see_earlier_writes(client: Client) -> None:
    data = b"".join(
        request("PUT", f"{PUT}&w=1&replace=false", b"%d" % number) + request("GET", GET)
        for number in range(20)
    )
    client.send(data)
    replies = client.take()
    assert [reply.status for reply in replies[::2]] == [204] * 20
    # Each read sees the preceding write, although all requests arrived at once.
    assert [reply.status for reply in replies[1::2]] == [200] + [409] * 19


def test_host_in_absolute_target_overrides_host_header(client: Client) -> None:
    template = b"GET http://%b" + GET.encode() + b" HTTP/1.1\r\nHost: %b\r\n\r\n"
    client.send(
        template % (b"127.0.0.1:7480", b"example.org"), template % (b"example.org", b"127.0.0.1")
    )
    assert [reply.status for reply in client.take()] == [404, 421]


def test_dynamodb_request_on_the_rest_port_is_told_about_the_dynamodb_flag(client: Client) -> None:
    client.send(request("POST", "/", b"{}", X_Amz_Target="DynamoDB_20120810.ListTables"))
    (reply,) = client.take()
    assert (reply.status, "--dynamodb" in reply.json()["message"]) == (400, True)


def test_empty_chunked_body_counts_as_no_body(client: Client) -> None:
    chunked = request("GET", GET, Transfer_Encoding="chunked")
    client.send(chunked + b"0\r\n\r\n", request("GET", GET))
    assert [reply.status for reply in client.take()] == [404, 404]
    client.send(chunked + b"1\r\nx\r\n0\r\n\r\n")
    (reply,) = client.take()
    assert (reply.status, reply.json()["detail"]) == (400, "this request must not have a body")


def test_pipelined_request_starts_after_previous_response(one: OneNode) -> None:
    client = HttpNode(one).client()
    client.send(request("GET", GET) * 3)
    for _ in range(3):
        assert len(one.asked(2)) == 1
        assert client.take() == []
        one.answers(2, OK)
        assert len(client.take_now()) == 1


def test_reading_pauses_while_too_many_requests_are_queued(one: OneNode) -> None:
    client = HttpNode(one).client()
    client.send(request("GET", GET) * (QUEUED_REQUESTS_MAX + 2))
    assert not client.transport.reading
    for _ in range(QUEUED_REQUESTS_MAX + 2):
        one.accepts(2)
        client.http.driver.end()
    assert client.transport.reading
    assert len(client.take_now()) == QUEUED_REQUESTS_MAX + 2


def test_connection_yields_to_event_loop_after_large_read(client: Client) -> None:
    head, body = request("PUT", PUT, b"x" * (2 * LARGE_READ_BYTES)).split(b"\r\n\r\n")
    client.connection.data_received(head + b"\r\n\r\n" + body[: LARGE_READ_BYTES + 1])
    assert not client.transport.reading
    client.http.driver.end()
    assert client.transport.reading
    client.send(body[LARGE_READ_BYTES + 1 :], request("GET", GET))
    assert [(reply.status, len(reply.body)) for reply in client.take()] == [
        (204, 0),
        (200, 2 * LARGE_READ_BYTES),
    ]


def test_no_request_starts_while_writing_is_paused(one: OneNode) -> None:
    client = HttpNode(one).client()
    client.connection.pause_writing()
    client.send(request("GET", GET))
    assert one.asked(2) == []
    client.connection.resume_writing()
    client.http.driver.end()
    one.accepts(2)
    assert len(client.take_now()) == 1


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"GET / HTTP/1.1\nHost: localhost\n\n", "malformed"),
        (b"GET / HTTP/1.1\r\nHost: localhost\nX: y\r\n\r\n", "malformed"),
        (b"GET / HTTP/1.1\r\nHost: localhost\r\nX: a\r\n b\r\n\r\n", "malformed"),
        (b"GET / HTTP/1.1\r\nHost: localhost\r\nX : a\r\n\r\n", "malformed"),
        (b"GET / HTTP/1.1\r\nHost: localhost\r\nX: a\0b\r\n\r\n", "malformed"),
        (b"GET / HTTP/1.1\r\n Host: localhost\r\n\r\n", "malformed"),
        (b"GET /\xff HTTP/1.1\r\nHost: localhost\r\n\r\n", "malformed"),
        (b"FROB / HTTP/1.1\r\nHost: localhost\r\n\r\n", "unsupported"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", "malformed"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "malformed"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n"
         b"Content-Length: 1\r\n\r\nx", "malformed"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1, 1\r\n\r\nx", "malformed"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nContent-Length: -1\r\n\r\nx", "malformed"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0x1\r\n\r\nx", "malformed"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999999999999999\r\n\r\n",
         "malformed"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n"
         b"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "malformed"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n"
         b"Content-Length: 5\r\n\r\n0\r\n\r\n", "malformed"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n"
         b"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "malformed"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked, gzip\r\n\r\n"
         b"0\r\n\r\n", "malformed"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: gzip, chunked\r\n\r\n"
         b"0\r\n\r\n", "unsupported"),
        (b"PUT /%b HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: xchunked\r\n\r\n"
         b"0\r\n\r\n", "unsupported"),
        (b"PUT /%b HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "unsupported"),
        (b"CONNECT localhost:80 HTTP/1.1\r\nHost: localhost\r\n\r\n", "unsupported"),
        (b"GET / HTTP/2.0\r\nHost: localhost\r\n\r\n", "http_version"),
        (b"GET /\r\n\r\n", "http_version"),
        (b"GET / HTTP/1.1\r\nHost: localhost\r\nHost: localhost\r\n\r\n", "bad_header"),
        (b"GET /%b HTTP/1.1\r\nHost: localhost\r\nX-Kvorum-Context: a\r\n"
         b"x-kvorum-context: b\r\n\r\n", "bad_header"),
    ],
)  # fmt: skip
def test_ambiguous_request_closes_connection_to_prevent_smuggling(
    client: Client, data: bytes, code: str
) -> None:
    data = data.replace(b"/%b", PUT.encode())
    refused(client, data + request("PUT", "/tables/default/keys/smuggled", b"x"), code)
    assert Client(client.http).ask("GET", "/tables/default/keys/smuggled").status == 404
    assert Client(client.http).ask("GET", GET).status == 404


def test_invalid_request_with_intact_framing_keeps_the_connection_open(client: Client) -> None:
    refused(client, request("GET", "/nowhere"), "no_route", ends=False)
    refused(client, b"GET / HTTP/1.1\r\n\r\n", "bad_header", ends=False)
    refused(client, request("PUT", PUT + "&x=1", b"value"), "bad_query", ends=False)
    assert client.ask("GET", "/").status == 200
    refused(client, request("PUT", PUT + "&x=1", b"x" * 65_537), "bad_query")
    assert client.http.api._body_bytes == 0


def test_http_1_0_connection_closes_unless_keep_alive_is_requested() -> None:
    client = HttpNode().client().send(b"GET / HTTP/1.0\r\n\r\n")
    (reply,) = client.take()
    assert reply.headers["connection"] == "close"
    assert client.ended
    client = HttpNode().client().send(b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
    (reply,) = client.take()
    assert reply.headers["connection"] == "keep-alive"
    assert not client.ended


def test_data_is_ignored_after_a_request_that_asks_to_close_the_connection(client: Client) -> None:
    client.send(request("GET", "/", Connection="close") + request("PUT", PUT, b"x"))
    client.send(b"nonsense")
    (reply,) = client.take()
    assert reply.headers["connection"] == "close"
    assert Client(client.http).ask("GET", GET).status == 404


@pytest.mark.parametrize("size", [1, 7, 1 << 16])
def test_protocol_upgrade_offer_is_ignored(size: int) -> None:
    """Java's HttpClient and curl can offer an h2c upgrade on any request, even one with a body."""
    offer = {"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c", "HTTP2-Settings": "AA"}
    chunked = request("PUT", f"{PUT}&w=1", Transfer_Encoding="chunked", **offer)
    client = HttpNode().client()
    data = (
        request("GET", "/", **offer)
        + request("PUT", PUT, b"GET / HTTP/1.1\r\n\r\n", **offer)
        + request("GET", GET, **offer)
        + request("DELETE", PUT)
        + chunked
        + b"3\r\nabc\r\n3\r\ndef\r\n0\r\n\r\n"
        + request("GET", GET)
    )
    client.send(*[data[at : at + size] for at in range(0, len(data), size)])
    replies = client.take()
    assert [reply.status for reply in replies] == [200, 204, 200, 204, 204, 200]
    assert [replies[2].body, replies[5].body] == [b"GET / HTTP/1.1\r\n\r\n", b"abcdef"]
    assert not client.ended


def test_upgrade_request_still_obeys_the_close_header_and_the_body_limit() -> None:
    offer = {"Connection": "Upgrade, close", "Upgrade": "h2c"}
    client = HttpNode().client().send(request("PUT", PUT, b"x", **offer) + request("GET", GET))
    (reply,) = client.take()
    assert (reply.status, reply.headers["connection"]) == (204, "close")
    assert client.ended
    del offer["Connection"]
    head = request("PUT", PUT, Connection="Upgrade", Content_Length="99999999", **offer)
    refused(HttpNode().client(), head, "too_large")


def test_oversized_body_is_rejected_before_it_is_buffered() -> None:
    config = NodeConfig(value_bytes_max=1000, peer_queue_bytes_max=2000)
    client = HttpNode(config=config).client()
    head = f"PUT {PUT} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1001\r\n\r\n".encode()
    refused(client, head, "too_large")
    client = Client(client.http)
    client.send(CHUNKED, b"200\r\n" + b"x" * 512 + b"\r\n")
    assert client.take() == []
    refused(client, b"200\r\n" + b"x" * 512 + b"\r\n", "too_large")
    assert client.http.api._body_bytes == 0


def test_get_and_delete_reject_request_body() -> None:
    refused(HttpNode().client(), request("GET", GET, b"x"), "bad_body", ends=False)
    refused(HttpNode().client(), request("DELETE", PUT, b"x"), "bad_body", ends=False)
    assert HttpNode().client().ask("GET", GET, b"").status == 404


def test_total_size_of_buffered_bodies_is_limited() -> None:
    http = HttpNode(config=NodeConfig(http_body_bytes_max=1500))
    slow = http.client()
    slow.send(request("PUT", PUT, b"x" * 1000)[:-1])
    refused(http.client(), request("PUT", PUT, b"x" * 1000), "overloaded")
    slow.send(b"x")
    assert [reply.status for reply in slow.take()] == [204]
    assert http.client().ask("PUT", PUT, b"x" * 1000).status == 204
    assert http.api._body_bytes == 0


def test_partial_body_is_released_when_connection_is_lost() -> None:
    http = HttpNode()
    slow = http.client()
    slow.send(request("PUT", PUT, b"x" * 1000)[:-1])
    assert http.api._body_bytes == 999
    slow.connection.connection_lost(None)
    assert http.api._body_bytes == 0


@pytest.mark.parametrize("size", [1, 10_000])
def test_endless_header_is_rejected(size: int) -> None:
    client = HttpNode(config=NodeConfig(http_head_bytes_max=65_536)).client()
    client.send(b"GET / HTTP/1.1\r\nHost: localhost\r\nX: ")
    for _ in range(200_000 // size):
        client.send(b"x" * size)
        if client.ended:
            break
    (reply,) = client.take()
    assert code_of(reply) == "head_too_large"


def test_too_many_or_too_large_headers_are_rejected() -> None:
    headers = {f"X-{number}": "1" for number in range(HEADERS_MAX)}
    refused(HttpNode().client(), request("GET", "/", **headers), "head_too_large")
    large = {f"X-{number}": "1" * 9000 for number in range(8)}
    refused(HttpNode().client(), request("GET", "/", **large), "head_too_large")
    many = "".join("Accept: x\r\n" for _ in range(8000))
    head = f"GET / HTTP/1.1\r\nHost: localhost\r\n{many}\r\n".encode()
    refused(HttpNode().client(), head, "head_too_large")


def test_overlong_uri_is_rejected() -> None:
    path = "/tables/default/keys/" + "x" * 16_400
    refused(HttpNode().client(), request("GET", path), "uri_too_long", ends=False)


def test_chunked_body_is_reassembled(client: Client) -> None:
    client.send(
        f"PUT {PUT} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: Chunked\r\n\r\n".encode(),
        b"3;extension=1\r\nabc\r\n",
        b"1\r\nd\r\n2\r\nef\r\n",
        b"0\r\nX-Kvorum-Context: trailer\r\n\r\n",
    )
    assert [reply.status for reply in client.take()] == [204]
    assert client.ask("GET", GET).body == b"abcdef"


@pytest.mark.parametrize(
    ("begun", "filler"),
    [(b"3;extension=", b"x"), (b"3;extension=", b"0"), (b"1\r\nx\r\n0\r\nTrailer: ", b"x")],
)
def test_oversized_chunk_extension_or_trailer_is_rejected(
    client: Client, begun: bytes, filler: bytes
) -> None:
    client.send(CHUNKED, begun, *[filler * 60_000] * 3)
    (reply,) = client.take()
    assert code_of(reply) == "malformed"
    assert client.ended


def test_expect_header_gets_100_continue_before_body(client: Client) -> None:
    data = request("PUT", PUT, b"value", Expect="100-continue")
    client.send(data[:-5])
    assert [reply.status for reply in client.take()] == [100]
    client.send(data[-5:])
    assert [reply.status for reply in client.take()] == [204]
    client.send(data)
    # No 100 Continue is sent, because the body has already arrived.
    assert [reply.status for reply in client.take()] == [204]


def test_expect_header_with_oversized_body_or_unknown_value_is_rejected() -> None:
    head = f"PUT {PUT} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999\r\n"
    refused(HttpNode().client(), f"{head}Expect: 100-continue\r\n\r\n".encode(), "too_large")
    refused(HttpNode().client(), f"{head}Expect: 200-ok\r\n\r\n".encode(), "expectation_failed")


def test_continue_response_is_sent_after_earlier_pipelined_responses(one: OneNode) -> None:
    client = HttpNode(one).client()
    client.send(request("GET", GET) + request("PUT", PUT, b"v", Expect="100-continue")[:-1])
    assert client.take() == []
    one.accepts(2)
    assert [reply.status for reply in client.take_now()] == [404, 100]


def test_stopping_node_finishes_running_requests_and_rejects_new_ones(one: OneNode) -> None:
    http = HttpNode(one)
    busy, idle = http.client(), http.client()
    busy.send(request("GET", GET))
    http.api.refuse()
    one.accepts(2)
    (reply,) = busy.take_now()
    assert (reply.status, reply.headers["connection"]) == (404, "close")
    refused(idle, request("GET", "/"), "stopping")
    (reply,) = http.client().send(request("GET", "/")).take()
    assert reply.headers["retry-after"] == "1"
    http.api.end_all()


def test_draining_node_serves_a_last_request_on_each_connection() -> None:
    http = HttpNode()
    used, idle = http.client(), http.client()
    http.api.closing = True
    reply = used.ask("PUT", PUT, b"v")
    assert (reply.status, reply.headers["connection"], used.ended) == (204, "close", True)
    http.api.close_idle()
    assert not idle.ended, "a request may be in transit"
    http.pass_time(IDLE_AFTER_US)
    http.api.close_idle()
    assert idle.ended


@pytest.mark.parametrize("event", ["timeout check", "half-close"])
def test_last_response_survives_an_event_before_its_flush(event: str) -> None:
    http = HttpNode()
    client = http.client()
    client.connection.process_input(request("GET", "/", Connection="close"))
    client.connection.run_deferred()
    if event == "half-close":
        client.connection.process_input(b"")
    else:
        client.connection.check_timeouts(http.one.env.now + 60_000_000)
    assert [reply.status for reply in client.take_now()] == [200]


def test_stopping_node_waits_briefly_for_requests_in_transit() -> None:
    """Without a response, a client could not know whether its request had been applied.

    This holds for both new and keep-alive connections.
    """
    http = HttpNode()
    new, keep_alive, idle = http.client(), http.client(), http.client()
    assert keep_alive.ask("PUT", PUT, b"v").status == 204
    http.api.refuse()
    for client in (new, keep_alive):
        assert http.api.busy
        refused(client, request("PUT", PUT, b"w"), "stopping")
    assert http.api.busy
    http.pass_time(IDLE_AFTER_US)
    assert not http.api.busy
    assert not idle.ended
    http.api.end_all()


def test_unexpected_exception_closes_only_its_connection() -> None:
    http = HttpNode()
    client, other = http.client(), http.client()

    def broken(*_: object, **__: object) -> NoReturn:
        raise RuntimeError("found by a test")

    http.api.exchange = broken
    logged = http.one.env.internal_errors = []
    client.send(request("GET", "/"))
    del http.api.exchange
    assert client.transport.closed
    assert "unexpected_input" in http.one.env.events
    assert [repr(error) for error in logged] == ["RuntimeError('found by a test')"]
    assert other.ask("GET", "/").status == 200


class IdleExchange(HttpExchange):
    """An exchange that sends no request to the node, and so expects no response."""

    def begin(self) -> None:
        pass


@pytest.mark.parametrize(
    ("response", "message"),
    [
        (refused_frame(1, 0, ""), "unexpected response to a get or put"),
        (encode(TableAnswer(1, [], [])), "unexpected TableAnswer"),
    ],
)
def test_unexpected_response_from_node_closes_only_its_connection(
    response: bytes, message: str
) -> None:
    http = HttpNode()
    client, other = http.client(), http.client()
    assert client.connection.number_request(IdleExchange(client.connection)) == 1
    logged = http.one.env.internal_errors = []
    client.connection.send(response)
    http.driver.end()
    assert client.transport.closed
    assert message in repr(logged[0])
    assert other.ask("GET", "/").status == 200


def test_assertion_error_propagates_to_the_node(client: Client) -> None:
    http = client.http

    def broken(*_: object, **__: object) -> NoReturn:
        raise AssertionError("found by a test")

    http.api.exchange = broken
    with pytest.raises(AssertionError, match="found by a test"):
        client.send(request("GET", "/"))

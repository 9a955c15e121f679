"""Tests that ``HttpServer`` can serve an API that is unrelated to kvorum's own."""

from typing import Any, cast

from kvorum.api.http.connection import HttpConnection
from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import FixedExchange, HttpExchange, HttpResponse
from kvorum.api.http.headers import Headers
from kvorum.api.http.server import HttpServer
from kvorum.errors import FAILURES
from kvorum.server.node_driver import NodeDriver
from tests.support.fakes.http_node import Client, HttpNode


class Echo(HttpServer):
    """An API that echoes the request path, and whose error responses contain only
    the error code.
    """

    single_headers = (b"x-echo",)

    def exchange(
        self, connection: HttpConnection, method: bytes, url: bytes, headers: Headers
    ) -> HttpExchange:
        if method == b"DELETE":
            raise HttpProblem("nothing_goes", "an echo cannot be deleted")
        return FixedExchange(connection, HttpResponse(200, b"X-Echo: 1\r\n", url))

    def answer_problem(self, problem: HttpProblem) -> HttpResponse:
        status = FAILURES[problem.code].status if problem.code in FAILURES else 400
        return HttpResponse(status, b"", problem.code.encode())


def echo() -> Client:
    http = HttpNode()
    http.api = cast(Any, Echo(cast(NodeDriver, http.driver), http.one.config, loopback=True))
    return http.client()


def test_http_server_subclass_can_define_its_own_responses_and_error_format() -> None:
    client = echo()
    reply = client.ask("GET", "/any/path")
    assert (reply.status, reply.headers["x-echo"], reply.body) == (200, "1", b"/any/path")
    reply = client.ask("DELETE", "/")
    assert (reply.status, reply.body) == (400, b"nothing_goes")
    (reply,) = client.send(b"GET / HTTP/1.1\r\n\r\n").take()
    assert (reply.status, reply.body) == (400, b"bad_header")


def test_duplicate_header_is_rejected_only_if_it_must_be_unique() -> None:
    client = echo()
    for name, status in ((b"X-Other", 200), (b"X-Echo", 400)):
        twice = b"GET / HTTP/1.1\r\nHost: localhost\r\n%b: a\r\n%b: b\r\n\r\n" % (name, name)
        (reply,) = client.send(twice).take()
        assert reply.status == status

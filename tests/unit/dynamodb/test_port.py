"""Tests for HTTP behavior on the DynamoDB port: CORS, the Host header and invalid requests."""

import gzip

import msgspec
import pytest

from kvorum.dynamodb import api_call
from tests.support.fakes.dynamodb import DynamoNode
from tests.support.fakes.http_node import request
from tests.support.processes.http import HttpResponse

PAGE = "http://localhost:3000"
CORS = "access-control-allow-origin"
ZIPPED = {"Content_Encoding": "gzip"}


def ask(node: DynamoNode, method: str, host: str = "localhost", **headers: str) -> HttpResponse:
    client = node.client()
    sent = request(method, "/", b"", **headers)
    client.send(sent.replace(b"Host: localhost", f"Host: {host}".encode()))
    return node.answer_to(client)


@pytest.mark.parametrize(
    ("origin", "is_allowed"), [("", False), ("http://other", False), (PAGE, True), ("*", True)]
)
def test_a_web_page_may_call_only_if_a_setting_allows_it(origin: str, is_allowed: bool) -> None:
    node = DynamoNode()
    node.one.config = msgspec.structs.replace(node.one.config, dynamodb_cors_origin=origin)
    node.open_port()
    asked = {"Access_Control_Request_Method": "POST", "Access_Control_Request_Headers": "x-a,x-b"}
    may = ask(node, "OPTIONS", Origin=PAGE, **asked)
    assert may.status == (200 if is_allowed else 403)
    assert may.headers.get(CORS) == (origin if is_allowed else None)
    if is_allowed:
        assert may.headers["access-control-allow-methods"] == "POST"
        assert may.headers["access-control-allow-headers"] == "x-a,x-b"
    else:
        assert b"dynamodb_cors_origin" in may.body
    for operation, status in (("ListTables", 200), ("None", 400)):
        assert node.call(operation, b"{}", Origin=PAGE).status == status
        assert node.call(operation, b"{}", Origin=PAGE).headers.get(CORS) == (origin or None)


def test_a_request_for_nothing_is_told_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    node = DynamoNode()
    monkeypatch.setattr(api_call, "BODY_BYTES_MAX", 50)
    for reply, status, text in (
        (
            node.call("ExportTableToPointInTime", b"{}"),
            400,
            "does not support the operation ExportTableToPointInTi",
        ),
        (ask(node, "POST"), 400, "does not name an operation"),
        (node.call("ListTables", b" " * 51), 413, "Too large"),
        (
            node.call("ListTables", gzip.compress(b" " * 51), **ZIPPED),
            413,
            "Too large: the decompressed body",
        ),
        (node.call("ListTables", gzip.compress(b"{}")[:-1], **ZIPPED), 400, "is truncated"),
        (
            ask(node, "POST", "host.docker.internal:8000"),
            400,
            "Host is host.docker.internal:8000. Use localhost or an IP address in the URL",
        ),
    ):
        assert reply.status == status
        (told,) = [each for name, each in reply.json().items() if name.lower() == "message"]
        assert text in told

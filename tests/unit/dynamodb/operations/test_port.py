"""Tests for HTTP behavior on the DynamoDB port: CORS, the Host header and invalid requests."""

import gzip

import msgspec
import pytest

from kvorum.dynamodb.operations.errors import condition_failed
from kvorum.dynamodb.server import exchange
from tests.support.fakes.dynamodb import DynamoNode
from tests.support.fakes.http_node import request
from tests.support.mentions import assert_mentions
from tests.support.processes.http import HttpResponse

ORIGIN = "http://localhost:3000"
CORS = "access-control-allow-origin"
ZIPPED = {"Content_Encoding": "gzip"}


def send_request(
    node: DynamoNode, method: str, host: str = "localhost", **headers: str
) -> HttpResponse:
    client = node.client()
    sent = request(method, "/", b"", **headers)
    client.send(sent.replace(b"Host: localhost", f"Host: {host}".encode()))
    return node.answer_to(client)


@pytest.mark.parametrize(
    ("origin", "is_allowed"), [("", False), ("http://other", False), (ORIGIN, True), ("*", True)]
)
def test_cors_is_allowed_only_for_configured_origin(origin: str, is_allowed: bool) -> None:
    node = DynamoNode()
    node.one.config = msgspec.structs.replace(node.one.config, dynamodb_cors_origin=origin)
    node.open_port()
    preflight_headers = {
        "Access_Control_Request_Method": "POST",
        "Access_Control_Request_Headers": "x-a,x-b",
    }
    preflight = send_request(node, "OPTIONS", Origin=ORIGIN, **preflight_headers)
    assert preflight.status == (200 if is_allowed else 403)
    assert preflight.headers.get(CORS) == (origin if is_allowed else None)
    if is_allowed:
        assert preflight.headers["access-control-allow-methods"] == "POST"
        assert preflight.headers["access-control-allow-headers"] == "x-a,x-b"
    else:
        assert b"dynamodb_cors_origin" in preflight.body
    for operation, status in (("ListTables", 200), ("None", 400)):
        assert node.call(operation, b"{}", Origin=ORIGIN).status == status
        assert node.call(operation, b"{}", Origin=ORIGIN).headers.get(CORS) == (origin or None)


def test_invalid_request_gets_an_explanatory_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = DynamoNode()
    monkeypatch.setattr(exchange, "BODY_BYTES_MAX", 50)
    for reply, status, *terms in (
        (
            node.call("ExportTableToPointInTime", b"{}"),
            400,
            "ExportTableToPointInTime is not supported",
        ),
        (send_request(node, "POST"), 400, "does not name an operation"),
        (node.call("ListTables", b" " * 51), 413, "Too large"),
        (
            node.call("ListTables", gzip.compress(b" " * 51), **ZIPPED),
            413,
            "Too large: the decompressed body",
        ),
        (node.call("ListTables", gzip.compress(b"{}")[:-1], **ZIPPED), 400, "is truncated"),
        (
            send_request(node, "POST", "host.docker.internal:8000"),
            400,
            "host.docker.internal:8000",
            "http_hosts",
            "IP address",
        ),
    ):
        assert reply.status == status
        (message,) = [value for name, value in reply.json().items() if name.lower() == "message"]
        assert_mentions(message, *terms)


def test_failed_condition_with_its_item_has_a_lowercase_message_key() -> None:
    assert condition_failed({"id": {"S": "a"}}).document().keys() == {"__type", "message", "Item"}

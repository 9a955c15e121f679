"""Tests for listing, creating, updating and dropping tables through the REST API."""

import json
from typing import Any

import pytest

from kvorum.api.rest.routes import openapi
from tests.support.fakes.http_node import Client, HttpNode, code_of
from tests.support.fakes.recording import OneNode
from tests.support.processes.http import HttpResponse


def send_json(client: Client, method: str, path: str, document: Any = None) -> HttpResponse:
    if document is None:
        return client.ask(method, path)
    return client.ask(method, path, json.dumps(document).encode(), Content_Type="application/json")


def test_table_endpoints_manage_the_whole_life_cycle_of_a_table(client: Client) -> None:
    settings = {"resolution": "lww", "durability": "none", "ttl_seconds": 60, "sloppy": False}
    created = send_json(client, "PUT", "/tables/carts", settings)
    assert created.status == 201
    table = created.json()
    assert table["name"] == "carts"
    assert {name: table[name] for name in settings} == settings
    assert (table["r"], table["w"], table["conflict"], table["unreached"]) == (1, 1, False, [])
    assert send_json(client, "PUT", "/tables/carts", settings).status == 200
    assert send_json(client, "GET", "/tables/carts").json() == table
    listed = send_json(client, "GET", "/tables").json()["tables"]
    assert [entry["name"] for entry in listed] == ["carts", "default"]
    changed = send_json(client, "PATCH", "/tables/carts", {"max_siblings": 7, "ttl_seconds": 0})
    assert changed.status == 200
    assert changed.json() == table | {"max_siblings": 7, "ttl_seconds": 0}
    assert client.ask("PUT", "/tables/carts/keys/k", b"v").status == 204
    assert send_json(client, "DELETE", "/tables/carts").status == 204
    assert code_of(send_json(client, "GET", "/tables/carts")) == "unknown_table"
    assert code_of(client.ask("GET", "/tables/carts/keys/k")) == "unknown_table"


def test_rate_limited_request_returns_429_with_retry_after(client: Client) -> None:
    settings = {"durability": "none", "limits": {"requests": 1, "bytes": 10**6}}
    assert (
        send_json(client, "PUT", "/tables/carts", settings).json()["limits"] == settings["limits"]
    )
    assert client.ask("PUT", "/tables/carts/keys/k", b"v").status == 204
    for path, trace in (("keys/k", "0"), ("keys/k", "1"), ("keys", "0")):
        reply = client.ask("GET", f"/tables/carts/{path}", X_Kvorum_Trace=trace)
        assert (reply.status, code_of(reply)) == (429, "throttled")
        # The delay is rounded up to whole seconds, so that the client never retries too early.
        assert reply.headers["retry-after"] == "2"
    batch = {"requests": [{"op": "get", "key": "k"}]}
    [result] = send_json(client, "POST", "/tables/carts/batch", batch).json()["results"]
    assert (result["status"], result["problem"]["code"]) == (429, "throttled")
    changed = send_json(client, "PATCH", "/tables/carts", {"limits": {"requests": 0}})
    assert changed.json()["limits"] == {"bytes": 10**6}
    assert client.ask("GET", "/tables/carts/keys/k").body == b"v"


@pytest.mark.parametrize("name", [".", "..", "%2E%2e"])
def test_relative_path_segments_are_rejected_as_table_names(client: Client, name: str) -> None:
    reply = client.ask("PUT", f"/tables/{name}")
    assert (reply.status, code_of(reply)) == (400, "bad_request")
    assert "special meaning in URL paths" in reply.json()["detail"]
    assert client.ask("PUT", "/tables/...").status == 201


def test_table_created_without_settings_matches_default_table(client: Client) -> None:
    reply = client.ask("PUT", "/tables/plain")
    assert reply.status == 201
    default = client.ask("GET", "/tables/default").json()
    assert reply.json() | {"name": "", "id": ""} == default | {"name": "", "id": ""}


def test_drop_with_id_parameter_requires_matching_table_id(client: Client) -> None:
    table = client.ask("PUT", "/tables/t").json()
    assert code_of(client.ask("DELETE", "/tables/t?id=0000000000000000")) == "unknown_table"
    assert client.ask("DELETE", f"/tables/t?id={table['id']}").status == 204


@pytest.mark.parametrize(
    ("method", "path", "document", "status", "code"),
    [
        ("PUT", "/tables/default", {"w": 1, "max_siblings": 5}, 409, "table_exists"),
        ("PUT", "/tables/t", {"w": 4}, 400, "bad_request"),
        ("PUT", "/tables/t", {"w": 0}, 400, "bad_body"),
        ("PUT", "/tables/t", {"W": 1}, 400, "bad_body"),
        ("PUT", "/tables/t", {"w": "1"}, 400, "bad_body"),
        ("PUT", "/tables/t", {"ttl_seconds": -1}, 400, "bad_body"),
        ("PUT", "/tables/t", {"resolution": "magic"}, 400, "bad_body"),
        ("PUT", "/tables/t", {"limits": {"gets": 1}}, 400, "bad_body"),
        ("PATCH", "/tables/default", {"limits": {"bytes": -1}}, 400, "bad_body"),
        ("PUT", "/tables/t", [], 400, "bad_body"),
        ("PUT", "/tables/" + "x" * 129, {}, 400, "bad_request"),
        ("PUT", "/tables/a%2Fb", {}, 400, "bad_request"),
        ("PUT", "/tables/%ff", {}, 400, "bad_request"),
        ("PUT", "/tables/t?w=1", {}, 400, "bad_query"),
        ("PATCH", "/tables/none", {}, 404, "unknown_table"),
        ("PATCH", "/tables/default", {"resolution": "lww"}, 400, "bad_body"),
        ("DELETE", "/tables/default", None, 400, "bad_request"),
        ("DELETE", "/tables/none", None, 404, "unknown_table"),
        ("DELETE", "/tables/t?id=xyz", None, 400, "bad_query"),
        ("DELETE", "/tables/t?id=00", None, 400, "bad_query"),
        ("DELETE", "/tables/t?id=", None, 400, "bad_query"),
        ("GET", "/tables?limit=1", None, 400, "bad_query"),
    ],
)
def test_invalid_table_request_returns_matching_status_and_error_code(
    method: str, path: str, document: Any, status: int, code: str
) -> None:
    reply = send_json(HttpNode().client(), method, path, document)
    assert (reply.status, code_of(reply)) == (status, code)


def test_json_body_may_use_other_unicode_encodings_but_must_be_well_formed(client: Client) -> None:
    settings = '{"max_siblings": 7}'
    for encoding in ("utf-8-sig", "utf-16"):
        reply = client.ask("PUT", "/tables/t", settings.encode(encoding))
        assert reply.json()["max_siblings"] == 7
    assert code_of(client.ask("PUT", "/tables/t", settings.encode("utf-16")[:-1])) == "bad_body"
    deep = b"[" * 100_000
    reply = client.ask("PUT", "/tables/t", deep[:60_000], Content_Type="application/json")
    assert code_of(reply) == "bad_body"


def test_table_change_response_lists_unreached_nodes() -> None:
    one = OneNode(durable=False).connect(2)
    http = HttpNode(one)
    client = http.client()
    client.send(b"PUT /tables/t HTTP/1.1\r\nHost: localhost\r\n\r\n")
    one.confirm_tables(2)  # The claim of the name.
    one.confirm_tables(2)
    one.advance(1_100_000)
    (reply,) = client.take_now()
    assert reply.json()["unreached"] == ["c"]


@pytest.mark.parametrize("is_connected", [False, True], ids=["refused", "unconfirmed"])
def test_creation_without_a_majority_of_the_voters_is_a_temporary_error(is_connected) -> None:
    one = OneNode(durable=False).connect(2) if is_connected else OneNode(durable=False)
    client = HttpNode(one).client()
    client.send(b"PUT /tables/t HTTP/1.1\r\nHost: localhost\r\n\r\n")
    for _ in range(6):
        one.advance(1_000_000)
    (reply,) = client.take_now()
    assert code_of(reply) == ("outcome_unknown" if is_connected else "quorum_not_met")


def test_index_and_openapi_document_are_served(client: Client) -> None:
    http = client.http
    index = client.ask("GET", "/").json()
    assert (index["node"], index["api"]) == ("a", "/openapi.json")
    reply = client.ask("GET", "/openapi.json")
    assert reply.json() == json.loads(json.dumps(openapi(http.one.config)))
    assert client.ask("HEAD", "/openapi.json").headers == reply.headers

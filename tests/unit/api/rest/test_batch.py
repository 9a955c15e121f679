"""Tests for the batch endpoint, which runs many requests and returns a result for each."""

import json
from typing import Any

import pytest

from kvorum.api.rest import batch as batch_module
from kvorum.api.rest.batch import GET_WINDOW, WINDOW
from kvorum.api.rest.headers import PutId
from kvorum.base.config import NodeConfig
from kvorum.features.table_activity import WAKE_INTERVAL_US
from kvorum.wire.batch_client import OK
from tests.support.fakes.http_node import Client, HttpNode, request
from tests.support.fakes.recording import OneNode
from tests.support.mentions import assert_mentions

PATH = "/tables/default/batch"


def body_of(*requests: dict[str, Any]) -> bytes:
    return json.dumps({"requests": requests}).encode()


def batch(client: Client, *requests: dict[str, Any], path: str = PATH) -> list[dict[str, Any]]:
    reply = client.ask("POST", path, body_of(*requests), Content_Type="application/json")
    assert reply.status == 200, reply
    results: list[dict[str, Any]] = reply.json()["results"]
    assert len(results) == len(requests)
    return results


def put(key: Any, value: Any, **more: Any) -> dict[str, Any]:
    return {"op": "put", "key": key, "value": value, "durability": "none", **more}


def get(key: Any, **more: Any) -> dict[str, Any]:
    return {"op": "get", "key": key, **more}


def test_batch_returns_one_result_per_request(client: Client) -> None:
    stored, refused, missing = batch(
        client, put("a", "book", content_type="text/plain"), put("b", "v", w=3), get("c")
    )
    assert stored["status"] == 204
    assert stored["acks"] == [{"node": "a", "level": "memory", "fallback": False}]
    assert (refused["status"], refused["problem"]["code"]) == (400, "bad_request")
    assert (missing["status"], missing["problem"]["code"]) == (404, "not_found")
    # The title must also fit a deleted key whose tombstone has been removed.
    assert missing["problem"]["title"] == "The key has no value"
    (fetched,) = batch(client, get("a", content_type="text/plain"))
    assert fetched["value"] == {"text": "book"}
    assert fetched["content_type"] == "text/plain"
    assert client.ask("GET", "/tables/default/keys/a").headers["etag"] == fetched["etag"]


def test_batch_accepts_binary_keys_and_values(client: Client) -> None:
    key = {"base64": "/wA="}
    batch(client, put(key, {"base64": "AP8="}, sort_key={"text": "é"}))
    (fetched,) = batch(client, get(key, sort_key="é"))
    assert fetched["value"] == {"base64": "AP8="}
    assert client.ask("GET", "/tables/default/keys/%FF%00/%c3%a9").body == b"\x00\xff"


def test_batch_returns_and_accepts_causal_contexts(client: Client) -> None:
    (first,) = batch(client, put("a", "1"))
    batch(client, put("a", "2", context=first["context"]))
    (fetched,) = batch(client, get("a"))
    assert fetched["value"] == {"text": "2"}
    batch(client, put("a", "3", replace=False))
    (fetched,) = batch(client, get("a"))
    assert (fetched["status"], len(fetched["siblings"])) == (300, 2)
    (deleted,) = batch(client, {"op": "delete", "key": "a", "durability": "none"})
    assert deleted["status"] == 204
    (fetched,) = batch(client, get("a"))
    assert (fetched["status"], fetched["problem"]["code"]) == (404, "deleted")
    assert fetched["context"]


def test_batch_put_with_replace_overwrites_existing_value(client: Client) -> None:
    for _ in range(2):
        (stored,) = batch(client, put("a", "1", replace=True))
        assert "sibling_count" not in stored
    (sibling_put,) = batch(client, put("a", "2", replace=False))
    assert sibling_put["sibling_count"] == 1
    refused = batch(
        client,
        put("a", "3", replace=True, context=sibling_put["context"]),
        get("a", replace=True),
        {"op": "delete", "key": "a", "replace": True},
    )
    assert [result["status"] for result in refused] == [400, 400, 400]
    (fetched,) = batch(client, get("a"))
    assert fetched["status"] == 300


@pytest.mark.parametrize(
    ("options", "status"), [({}, 200), ({"replace": False}, 300), ({"replace": True}, 200)]
)
@pytest.mark.parametrize("is_batch", [False, True])
def test_put_replaces_by_default(
    client: Client, is_batch: bool, options: dict[str, bool], status: int
) -> None:
    query = "".join(f"&{name}={json.dumps(given)}" for name, given in options.items())
    for value in ("book", "pen"):
        if is_batch:
            assert batch(client, put("a", value, **options))[0]["status"] == 204
        else:
            path = f"/tables/default/keys/a?durability=none{query}"
            assert client.ask("PUT", path, value.encode()).status == 204
    assert batch(client, get("a", replace=False))[0]["status"] == status


@pytest.mark.parametrize("is_batch", [False, True])
def test_writers_that_have_read_a_missing_key_create_siblings(
    client: Client, is_batch: bool
) -> None:
    path = "/tables/default/keys/a"
    if is_batch:
        contexts = [result["context"] for result in batch(client, get("a"), get("a"))]
    else:
        contexts = [client.ask("GET", path).headers["x-kvorum-context"] for _ in range(2)]
    for value, context in zip(("book", "pen"), contexts, strict=True):
        if is_batch:
            batch(client, put("a", value, context=context))
        else:
            client.ask("PUT", f"{path}?durability=none", value.encode(), X_Kvorum_Context=context)
    (found,) = batch(client, get("a"))
    assert [sibling["value"]["text"] for sibling in found["siblings"]] == ["book", "pen"]


def test_batch_touch_sets_ttl_of_existing_key(client: Client) -> None:
    touch = {"op": "touch", "key": "a", "ttl_seconds": 60, "durability": "none"}
    assert batch(client, touch)[0]["problem"]["code"] == "not_found"
    batch(client, put("a", "1"))
    assert batch(client, touch)[0]["status"] == 204
    (fetched,) = batch(client, get("a"))
    assert fetched["value"] == {"text": "1"}
    assert fetched["expires"] == "2023-11-14T22:14:20.000000Z"
    assert [result["status"] for result in batch(client, touch | {"value": "2"})] == [400]
    assert batch(client, {"op": "touch", "key": "a"})[0]["problem"]["code"] == "bad_request"
    assert batch(client, get("a"))[0]["expires"] == fetched["expires"]
    assert batch(client, touch | {"ttl_seconds": "forever"})[0]["status"] == 204
    assert "expires" not in batch(client, get("a"))[0]


def test_batch_put_with_same_put_id_is_idempotent() -> None:
    http = HttpNode()
    put_id = str(PutId(b"client 1", 7, http.one.node.handshakes.steady // 1000 * 1000))
    client = http.client()
    (first,) = batch(client, put("a", "1", put_id=put_id))
    assert first["put_id"] == put_id
    (retry,) = batch(client, put("a", "1", put_id=put_id))
    assert retry["context"] == first["context"]


def test_batch_limits_the_number_of_concurrent_requests(one: OneNode) -> None:
    client = HttpNode(one).client()
    count = WINDOW * 2 + 5
    requests = [put(f"k{number}", "v", replace=False) for number in range(count)]
    client.send(request("POST", PATH, body_of(*requests), Content_Type="application/json"))
    assert len(one.asked(2)) == WINDOW
    for _ in range(3):
        one.accepts(2)
        client.http.driver.end()
    (reply,) = client.take_now()
    assert [result["status"] for result in reply.json()["results"]] == [204] * count
    assert one.env.counters.puts == count


def test_batch_reduces_concurrency_after_large_get_responses(one: OneNode) -> None:
    client = HttpNode(one).client()
    one.put(b"a", b"x" * 70_000, durability=0, w=1)
    one.accepts(2, large=True)
    requests = [get("a", r=1) for _ in range(GET_WINDOW)] + [get("b") for _ in range(20)]
    client.send(request("POST", PATH, body_of(*requests), Content_Type="application/json"))
    assert len(one.asked(2)) + len(one.asked(3)) == 2
    for _ in range(10):
        one.accepts(2)
        one.accepts(3)
        client.http.driver.end()
    (reply,) = client.take_now()
    statuses = [result["status"] for result in reply.json()["results"]]
    assert statuses == [200] * GET_WINDOW + [404] * 20


def test_batch_timeout_reports_error_for_each_unfinished_request(one: OneNode) -> None:
    http = HttpNode(one)
    client = http.client()
    requests = [put("a", "v"), get("b"), *[put(f"k{number}", "v") for number in range(WINDOW)]]
    requests.append(put("retry", "v") | {"put_id": f"1-{'ab' * 16}"})
    body = body_of(*requests)
    client.send(request("POST", f"{PATH}?timeout_ms=20", body, Content_Type="application/json"))
    http.driver.loop.ring(0.02)
    (reply,) = client.take_now()
    results = reply.json()["results"]
    codes = [result["problem"]["code"] for result in results]
    assert codes[:3] == ["outcome_unknown", "timed_out", "outcome_unknown"]
    assert codes[-3:] == ["overloaded", "overloaded", "outcome_unknown"]
    assert results[0]["problem"]["put_id"]
    one.accepts(2)
    assert client.take_now() == []


def test_batch_sends_no_response_after_its_connection_is_lost(one: OneNode) -> None:
    client = HttpNode(one).client()
    client.send(request("POST", PATH, body_of(put("a", "v")), Content_Type="application/json"))
    client.connection.connection_lost(None)
    one.accepts(2)
    assert client.transport.written == b""


def test_batch_returns_413_for_reads_that_exceed_the_response_size_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(batch_module, "RESPONSE_BYTES_MAX", 1500)
    monkeypatch.setattr(batch_module, "GET_WINDOW", 1)
    client = HttpNode().client()
    batch(client, put("a", "x" * 1000))
    results = batch(client, *[get("a") for _ in range(5)])
    assert [result["status"] for result in results] == [200, 200, 200, 413, 413]


@pytest.mark.parametrize(
    "wrong",
    [
        {"op": "get", "key": ""},
        {"op": "get", "key": {}},
        {"op": "get", "key": {"text": "a", "base64": ""}},
        {"op": "get", "key": "a", "w": 1},
        {"op": "get", "key": "a", "value": "v"},
        {"op": "get", "key": "a", "r": 0},
        {"op": "get", "key": "x" * 65_536},
        {"op": "put", "key": "a"},
        {"op": "put", "key": "a", "value": "v", "r": 1},
        {"op": "put", "key": "a", "value": "v", "context": "!"},
        {"op": "put", "key": "a", "value": "v", "context": "é"},
        {"op": "put", "key": "a", "value": "v", "put_id": "1"},
        {"op": "put", "key": "a", "value": "v", "ttl_seconds": 0},
        {"op": "put", "key": "a", "value": "v", "content_type": "a\r\nb"},
        {"op": "put", "key": "a", "value": "v", "content_type": "x" * 256},
        {"op": "delete", "key": "a", "value": "v"},
        {"op": "delete", "key": "a", "ttl_seconds": 5},
    ],
)
def test_invalid_request_does_not_fail_rest_of_batch(client: Client, wrong: dict[str, Any]) -> None:
    first, second = batch(client, wrong, put("fine", "v"))
    assert first["status"] in (400, 413)
    assert first["problem"]["detail"]
    assert second["status"] == 204


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{",
        b"null",
        b'{"requests":[]}',
        b'{"requests":[{"op":"frob","key":"a"}]}',
        b'{"requests":[{"op":"get"}]}',
        b'{"requests":[{"op":"get","key":1}]}',
        b'{"requests":[{"op":"get","key":"a","more":1}]}',
        b'{"requests":[{"op":"get","key":{"base64":"!"}}]}',
        b'{"requests":[{"op":"get","key":"\xff"}]}',
        b'{"requests":[{"op":"get","key":"\\ud800"}]}',
        b"[" * 10_000,
        body_of(*[{"op": "get", "key": "a"}] * 1001),
    ],
)
def test_malformed_batch_body_is_rejected_entirely(body: bytes) -> None:
    reply = HttpNode().client().ask("POST", PATH, body, Content_Type="application/json")
    assert (reply.status, reply.json()["code"]) == (400, "bad_body")


def test_batch_rejects_an_invalid_table_or_header_or_query_parameter() -> None:
    client = HttpNode(config=NodeConfig()).client()
    body = body_of(get("a"))
    reply = client.ask("POST", "/tables/none/batch", body, Content_Type="application/json")
    assert reply.status == 404
    assert client.ask("POST", PATH, body, Content_Type="text/csv").status == 415
    assert client.ask("POST", f"{PATH}?r=1", body, Content_Type="application/json").status == 400


def test_error_for_an_invalid_context_identifies_the_json_field(client: Client) -> None:
    for context, message in (("", "context is empty"), ("!", "context is not base64url")):
        (result,) = batch(client, {"op": "put", "key": "a", "value": "v", "context": context})
        assert result["problem"]["detail"].startswith(message)


def test_batch_result_says_when_a_fallback_node_served_the_read() -> None:
    one = OneNode(count=5, durable=False)
    key = one.owned_key()
    fallback = one.fallbacks_of(key)[0]
    client = HttpNode(one.connect(fallback)).client()
    body = body_of(get(key.decode(), r=2, sloppy=True))
    client.send(request("POST", PATH, body, Content_Type="application/json"))
    one.answers(fallback, OK)
    (reply,) = client.take_now()
    (result,) = reply.json()["results"]
    assert (result["status"], result["fallback_read"]) == (404, True)
    assert_mentions(result["problem"]["detail"], "too few", "owners")
    assert result["context"]


def test_etag_of_an_atomic_key_is_the_same_on_every_endpoint(
    client: Client,
) -> None:
    http = client.http
    settings = b'{"resolution": "atomic"}'
    client.ask("PUT", "/tables/seats", settings, Content_Type="application/json")
    key = "/tables/seats/keys/12A"
    client.send(request("PUT", key, b"ann"))
    http.one.advance(WAKE_INTERVAL_US)
    assert client.take_now()[0].status == 204
    (fetched,) = batch(client, get("12A"), path="/tables/seats/batch")
    headers = client.ask("GET", key).headers
    client.send(request("GET", "/tables/seats/keys?key=12A&values=true"))
    http.one.advance(1)
    row = client.take_now()[0].json()["keys"][0]
    for result in (fetched, row):
        assert (result["etag"], result.get("time")) == (
            headers["etag"],
            headers.get("x-kvorum-time"),
        )
    # A proxy that compresses a response marks its ETag as weak, or appends the encoding to it.
    for begin, end in (('W/"', '"'), ('"', '-gzip"')):
        etag = begin + client.ask("GET", key).headers["etag"].strip('"') + end
        for body, status in ((b"ben", 204), (b"ben", 412), (None, 412)):
            method = "PUT" if body else "PATCH"
            client.send(request(method, f"{key}?ttl_seconds=60", body, If_Match=etag))
            http.one.advance(WAKE_INTERVAL_US)
            assert client.take_now()[0].status == status


def test_context_of_a_missing_atomic_key_makes_a_write_conditional() -> None:
    http = HttpNode()
    client, key = http.client(), "/tables/seats/keys/12A"
    client.ask("PUT", "/tables/seats", b'{"resolution": "atomic"}', Content_Type="application/json")

    def ask(*arguments: Any, **headers: str) -> Any:
        client.send(request(*arguments, **headers))
        http.one.advance(1_000_000)
        return client.take_now()[0]

    context = ask("GET", key).headers["x-kvorum-context"]
    get = b'{"requests": [{"op": "get", "key": "12A"}]}'
    batch = ask("POST", "/tables/seats/batch", get, Content_Type="application/json")
    assert batch.json()["results"][0]["context"] == context
    assert [ask("PUT", key, b"ann", X_Kvorum_Context=context).status for _ in range(2)] == [
        204,
        412,
    ]

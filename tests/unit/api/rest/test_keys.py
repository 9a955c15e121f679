"""Tests for reading, writing and deleting keys through the REST API."""

import gzip
import json
from email import message_from_bytes

import pytest
from isal import igzip

from kvorum.api.http.exchange import GZIP_INLINE_BYTES_MAX
from kvorum.api.http.liveness_check import POLL_SECONDS
from kvorum.api.rest.headers import PutId
from kvorum.base.config import NodeConfig
from kvorum.base.durations import PEER_WAIT
from kvorum.features.table_activity import WAKE_INTERVAL_US
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.tables import TableSettings
from kvorum.wire.batch_client import OK
from tests.support.fakes.http_node import Client, HttpNode, problem, request
from tests.support.fakes.recording import OneNode
from tests.support.mentions import assert_mentions
from tests.support.processes.http import HttpResponse

KEY = "/tables/default/keys/alice"
NONE = "?durability=none"
BLIND = f"{NONE}&replace=false"
SET, MAP, COUNTER = (f"/tables/{table}/keys/alice" for table in ("tags", "carts", "views"))
JSON = {"Content_Type": "application/json"}
METHODS = "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS"


def add_tables(one: OneNode) -> None:
    """Create a set table, a map table and a counter table."""
    for name, resolution in (
        ("tags", Resolution.SET),
        ("carts", Resolution.MAP),
        ("views", Resolution.COUNTER),
    ):
        settings = TableSettings(name, name.encode().ljust(8), 1, 1, resolution, Durability.NONE)
        one.node.tables.learn([settings])


def put(client: Client, value: bytes, **headers: str) -> HttpResponse:
    """Write a value. Without a context, the write is blind."""
    reply = client.ask("PUT", KEY + BLIND, value, **headers)
    assert reply.status == 204, reply
    return reply


def test_get_returns_value_with_content_type_and_metadata_headers(client: Client) -> None:
    stored = put(client, b"\x00book\xff", Content_Type="text/plain; charset=utf-8")
    assert stored.headers["x-kvorum-acks"] == "a;level=memory"
    assert stored.headers["x-kvorum-w"] == "1"
    assert stored.headers["x-kvorum-coordinator"] == "a"
    reply = client.ask("GET", KEY)
    assert (reply.status, reply.body) == (200, b"\x00book\xff")
    assert reply.headers["content-type"] == "text/plain; charset=utf-8"
    assert reply.headers["x-kvorum-time"] == "2023-11-14T22:13:20.000000Z"
    assert reply.headers["x-kvorum-replicas"] == "a"
    assert reply.headers["x-content-type-options"] == "nosniff"
    assert reply.headers["etag"].startswith('W/"')
    assert reply.headers["date"] == "Tue, 14 Nov 2023 22:13:20 GMT"
    head = client.ask("HEAD", KEY)
    assert head == HttpResponse(200, reply.headers, b"")
    never = client.ask("GET", f"{KEY}/sorted")
    assert (problem(never)["code"], "x-kvorum-context" in never.headers) == ("not_found", True)


def test_value_without_content_type_is_served_as_octet_stream(client: Client) -> None:
    put(client, b"")
    reply = client.ask("GET", KEY)
    assert (reply.body, reply.headers["content-type"]) == (b"", "application/octet-stream")


def test_stored_content_type_cannot_inject_response_headers() -> None:
    http = HttpNode()
    http.one.put(durability=0, content_type=b"text/html\r\nSet-Cookie: a=b")
    reply = http.client().ask("GET", KEY)
    assert reply.headers["content-type"] == "application/octet-stream"
    assert "set-cookie" not in reply.headers


def test_put_replaces_the_value_only_if_its_context_is_current(
    client: Client,
) -> None:
    put(client, b"book")
    context = client.ask("GET", KEY).headers["x-kvorum-context"]
    put(client, b"book, pen", X_Kvorum_Context=context)
    assert client.ask("GET", KEY).body == b"book, pen"
    put(client, b"book, lamp", X_Kvorum_Context=context)
    reply = client.ask("GET", KEY)
    assert reply.status == 409
    put(client, b"all", X_Kvorum_Context=reply.headers["x-kvorum-context"])
    assert client.ask("GET", KEY).body == b"all"
    put(client, b"blind")
    assert client.ask("GET", KEY).status == 409


def test_read_your_writes_header_accepts_only_a_valid_context_of_the_same_key(
    client: Client,
) -> None:
    context = put(client, b"book").headers["x-kvorum-context"]
    reply = client.ask("GET", KEY, X_Kvorum_After=context)
    assert (reply.status, reply.body) == (200, b"book")
    assert client.ask("GET", f"{KEY}?wait=1", X_Kvorum_After=context).body == b"book"
    for path, header, text in (
        (f"{KEY}/sorted", context, "'alice/sorted' of table default"),
        (KEY, "+", "X-Kvorum-After is not base64url"),
        (KEY, context[:-4], "the context is damaged"),
        (KEY, "", "X-Kvorum-After is empty"),
    ):
        refused = client.ask("GET", path, X_Kvorum_After=header)
        assert (refused.status, problem(refused)["code"]) == (400, "bad_context")
        assert text in problem(refused)["detail"]
    traced = client.ask("GET", KEY, X_Kvorum_After=context, X_Kvorum_Trace="1")
    assert (traced.status, problem(traced)["code"]) == (400, "bad_header")


@pytest.mark.parametrize("query", ["", "&replace=true"])
def test_repeated_put_creates_no_siblings(client: Client, query: str) -> None:
    for number in range(3):
        reply = client.ask("PUT", f"{KEY}{NONE}{query}", b"%d" % number)
        assert reply.status == 204
        assert "x-kvorum-sibling-count" not in reply.headers
    assert client.ask("GET", KEY).body == b"2"


def test_put_at_the_sibling_limit_must_replace_the_siblings(
    client: Client,
) -> None:
    settings = b'{"max_siblings": 3}'
    client.ask("PATCH", "/tables/default", settings, Content_Type="application/json")
    counts = [put(client, value).headers.get("x-kvorum-sibling-count") for value in (b"1", b"2")]
    assert counts == [None, "1"]
    put(client, b"3")
    full = client.ask("PUT", KEY + BLIND, b"4")
    assert full.status == 409
    assert "without a context" in problem(full)["action"]
    fetched = client.ask("GET", KEY)
    assert fetched.status == 409
    assert b"without a context" in fetched.body.partition(b"\r\n--")[0]
    document = client.ask("GET", KEY, Accept="application/json").json()
    assert "without a context" in document["action"]
    assert client.ask("PUT", KEY + NONE, b"all").status == 204
    assert client.ask("GET", KEY).body == b"all"


def test_sibling_count_excludes_deleted_and_expired_values(client: Client) -> None:
    http = client.http
    context = put(client, b"book").headers["x-kvorum-context"]
    assert client.ask("PUT", f"{KEY}{BLIND}&ttl_seconds=5", b"short").status == 204
    client.ask("DELETE", KEY + NONE, X_Kvorum_Context=context)
    assert put(client, b"pen").headers["x-kvorum-sibling-count"] == "1"
    http.pass_time(5_000_000)
    assert "x-kvorum-sibling-count" not in put(client, b"pen").headers


def test_replace_cannot_be_combined_with_context(client: Client) -> None:
    context = put(client, b"book").headers["x-kvorum-context"]
    reply = client.ask("PUT", f"{KEY}?replace=true", b"pen", X_Kvorum_Context=context)
    assert problem(reply)["code"] == "bad_request"
    assert client.ask("PUT", f"{KEY}?replace=true", b"pen", If_Match='"x"').status == 501
    assert put(client, b"pen", X_Kvorum_Context=context).status == 204
    assert client.ask("GET", f"{KEY}?replace=true").status == 400


def test_patch_changes_ttl_of_existing_value(client: Client) -> None:
    assert problem(client.ask("PATCH", f"{KEY}{NONE}&ttl_seconds=60"))["code"] == "not_found"
    put(client, b"book", Content_Type="text/plain")
    assert "x-kvorum-expires" not in client.ask("GET", KEY).headers
    assert client.ask("PATCH", f"{KEY}{NONE}&ttl_seconds=60").status == 204
    reply = client.ask("GET", KEY)
    assert (reply.body, reply.headers["content-type"]) == (b"book", "text/plain")
    assert reply.headers["x-kvorum-expires"] == "2023-11-14T22:14:20.000000Z"
    context = reply.headers["x-kvorum-context"]
    refused = client.ask("PATCH", KEY + NONE, X_Kvorum_Context=context)
    assert problem(refused)["code"] == "bad_header"
    assert client.ask("PATCH", KEY + NONE, b"pen").status == 400
    put(client, b"pen")
    assert client.ask("PATCH", f"{KEY}{NONE}&ttl_seconds=600").status == 409
    assert b"X-Kvorum-Expires: 2023-11-14T22:14:20" in client.ask("GET", KEY).body


def test_patch_makes_a_value_permanent_only_with_forever(client: Client) -> None:
    client.ask("PUT", f"{KEY}{NONE}&ttl_seconds=60", b"book")
    refusal = problem(client.ask("PATCH", KEY + NONE))
    assert (refusal["code"], "forever" in refusal["detail"]) == ("bad_request", True)
    assert "x-kvorum-expires" in client.ask("GET", KEY).headers
    assert client.ask("PATCH", f"{KEY}{NONE}&ttl_seconds=forever").status == 204
    assert "x-kvorum-expires" not in client.ask("GET", KEY).headers


def test_identical_retried_write_creates_no_extra_sibling(client: Client) -> None:
    """urllib3 and nginx retry a write automatically when its response does not arrive."""
    for value in (b"book", b"pen"):
        put(client, value)
        retry = put(client, value)
    assert client.ask("GET", KEY).status == 409
    context = client.ask("GET", KEY).headers["x-kvorum-context"]
    for _ in range(2):
        retry = put(client, b"ink", X_Kvorum_Context=context)
    reply = client.ask("GET", KEY)
    assert (reply.status, reply.body) == (200, b"ink")
    for _ in range(2):
        context = retry.headers["x-kvorum-context"]
        deleted = client.ask("DELETE", KEY + NONE, X_Kvorum_Context=context)
        assert deleted.status == 204
    assert client.ask("GET", KEY).status == 404


def test_siblings_are_returned_as_standard_mime_multipart(client: Client) -> None:
    put(client, b"book\r\n--x", Content_Type="text/plain")
    put(client, b"\xffpen", Content_Type="image/x")
    reply = client.ask("GET", KEY)
    assert reply.status == 409
    message = message_from_bytes(
        f"Content-Type: {reply.headers['content-type']}\r\n\r\n".encode() + reply.body
    )
    parts = message.get_payload()
    assert isinstance(parts, list)
    assert [part.get_content_type() for part in parts] == ["text/plain", "image/x"]
    assert [part.get_payload(decode=True) for part in parts] == [b"book\r\n--x", b"\xffpen"]
    assert len({part["X-Kvorum-Dot"] for part in parts}) == 2
    assert all(part["X-Kvorum-Time"] for part in parts)
    assert client.ask("HEAD", KEY).headers == reply.headers


def test_siblings_are_returned_as_json_if_client_accepts_it(client: Client) -> None:
    put(client, b"book", Content_Type="text/plain")
    put(client, b"\xffpen")
    reply = client.ask("GET", KEY, Accept="application/json")
    assert (reply.status, reply.headers["content-type"]) == (300, "application/json")
    document = reply.json()
    assert document["context"] == reply.headers["x-kvorum-context"]
    assert document["etag"] == reply.headers["etag"]
    first, second = document["siblings"]
    assert first["value"] == {"text": "book"}
    assert first["content_type"] == "text/plain"
    assert second["value"] == {"base64": "/3Blbg=="}
    assert first["dot"] < second["dot"]
    assert reply.headers["vary"] == "Accept"


@pytest.mark.parametrize(
    ("accept", "status", "kind"),
    [
        (None, 409, "multipart/mixed"),
        ("*/*", 409, "multipart/mixed"),
        ("text/plain", 409, "multipart/mixed"),
        ("text/html, application/xml;q=0.9, */*;q=0.8", 409, "multipart/mixed"),
        ("application/*", 409, "application/json"),
        ("application/json-seq", 409, "multipart/mixed"),
        ("application/json;q=0", 409, "multipart/mixed"),
        ("multipart/mixed; q=0.0, */*", 409, "application/json"),
        ("multipart/mixed", 300, "multipart/mixed"),
        ("multipart/*", 300, "multipart/mixed"),
        ("application/json;q=0, multipart/mixed", 300, "multipart/mixed"),
        ("Application/JSON; charset=utf-8", 300, "application/json"),
        ("text/plain, application/json;q=0.1", 300, "application/json"),
    ],
)
def test_siblings_are_an_error_unless_the_client_names_their_format(
    client: Client, accept: str | None, status: int, kind: str
) -> None:
    headers = {} if accept is None else {"Accept": accept}
    put(client, b"book")
    assert client.ask("GET", KEY, **headers).status == 200
    put(client, b"pen")
    expected = client.ask("GET", KEY, Accept=kind)
    assert expected.headers["content-type"].startswith(kind)
    assert expected.headers["vary"] == "Accept"
    for condition in ({}, {"If_None_Match": expected.headers["etag"]}):
        for method, body in (("GET", expected.body), ("HEAD", b"")):
            reply = client.ask(method, KEY, **headers, **condition)
            assert (reply.status, reply.body) == (status, body)
            assert reply.headers | {"date": ""} == expected.headers | {"date": ""}


def test_delete_without_context_removes_all_siblings(client: Client) -> None:
    assert client.ask("DELETE", KEY + NONE).status == 204
    put(client, b"book")
    put(client, b"pen")
    assert client.ask("DELETE", KEY + NONE).status == 204
    reply = client.ask("GET", KEY)
    assert (reply.status, problem(reply)["code"]) == (404, "deleted")
    context = reply.headers["x-kvorum-context"]
    put(client, b"again", X_Kvorum_Context=context)
    assert client.ask("GET", KEY).body == b"again"


def test_delete_with_context_keeps_concurrent_values(client: Client) -> None:
    context = put(client, b"book").headers["x-kvorum-context"]
    put(client, b"pen")
    reply = client.ask("DELETE", KEY + NONE, X_Kvorum_Context=context)
    assert reply.status == 204
    reply = client.ask("GET", KEY)
    assert (reply.status, reply.body) == (200, b"pen")
    assert reply.headers["x-kvorum-concurrent-delete"] == "true"
    put(client, b"lamp")
    listed = client.ask("GET", KEY, Accept="application/json").json()["siblings"]
    assert [sibling.get("deleted", False) for sibling in listed].count(True) == 1
    assert b"X-Kvorum-Deleted: true" in client.ask("GET", KEY).body


@pytest.mark.parametrize(("puts", "status"), [(0, 404), (1, 200), (2, 409)])
def test_response_header_says_when_a_fallback_node_served_the_read(puts: int, status: int) -> None:
    one = OneNode(count=5, durable=False)
    key = one.owned_key()
    fallback = one.fallbacks_of(key)[0]
    path = f"/tables/default/keys/{key.decode()}"
    client = HttpNode(one.connect(fallback)).client()
    for number in range(puts):
        client.send(request("PUT", f"{path}{BLIND}&w=1&sloppy=false", b"%d" % number))
        assert client.take_now()[0].status == 204
    client.send(request("GET", f"{path}?r=2&sloppy=true"))
    one.answers(fallback, OK)
    (reply,) = client.take_now()
    assert (reply.status, reply.headers["x-kvorum-fallback-read"]) == (status, "true")
    assert "x-kvorum-may-miss-acknowledged" not in reply.headers
    if status == 404:
        assert_mentions(problem(reply)["detail"], "too few", "owners")


def test_response_404_warns_of_missed_writes_if_the_owner_is_catching_up(
    one: OneNode,
) -> None:
    one.node.catch_up.await_all()
    client = HttpNode(one).client()
    client.send(request("GET", f"{KEY}?r=3&sloppy=true"))
    for member in (2, 3):
        one.answers(member, OK)
    (reply,) = client.take_now()
    assert (reply.status, problem(reply)["code"]) == (404, "not_found")
    assert reply.headers["x-kvorum-may-miss-acknowledged"] == "true"


def test_conditional_get_returns_304_while_the_record_is_unchanged(client: Client) -> None:
    put(client, b"book")
    etag = client.ask("GET", KEY).headers["etag"]
    for condition in (etag, etag.removeprefix("W/"), "*", f'"x", {etag}'):
        for method in ("GET", "HEAD"):
            reply = client.ask(method, KEY, If_None_Match=condition)
            assert (reply.status, reply.body, reply.headers["etag"]) == (304, b"", etag)
    assert client.ask("GET", KEY, If_None_Match='"other"').status == 200
    put(client, b"pen")
    for condition in (etag, "*"):
        reply = client.ask("GET", KEY, If_None_Match=condition)
        assert reply.status == 409, "If-None-Match applies only to successful responses"


def test_etag_does_not_depend_on_encoding_or_read_quorum(client: Client) -> None:
    put(client, b"x" * 5000, Content_Type="text/plain")
    plain = client.ask("GET", KEY)
    packed = client.ask("GET", KEY, Accept_Encoding="gzip")
    assert plain.headers["etag"] == packed.headers["etag"]
    assert client.ask("GET", f"{KEY}?r=1").headers["etag"] == plain.headers["etag"]


def test_responses_304_and_200_have_the_same_cache_headers(client: Client) -> None:
    put(client, b"x" * 5000, Content_Type="text/plain")
    full_response = client.ask("GET", KEY)
    unchanged = client.ask("GET", KEY, If_None_Match=full_response.headers["etag"])
    assert unchanged.status == 304
    for name in ("cache-control", "etag", "vary"):
        assert unchanged.headers[name] == full_response.headers[name]


def test_put_ignores_conditional_headers_that_apply_only_to_reads(client: Client) -> None:
    since = "Tue, 14 Nov 2023 22:13:20 GMT"
    put(client, b"book", If_Modified_Since=since, If_Range=since)
    assert client.ask("GET", KEY).body == b"book"


def test_put_with_content_range_is_rejected(client: Client) -> None:
    reply = client.ask("PUT", KEY + NONE, b"ok", Content_Range="bytes 2-3/4")
    assert (reply.status, problem(reply)["code"]) == (400, "bad_header")


@pytest.mark.parametrize("name", ["If_Match", "If_None_Match", "If_Unmodified_Since"])
def test_conditional_write_to_non_atomic_table_is_rejected_with_advice(
    client: Client, name: str
) -> None:
    for reply in (
        client.ask("PUT", KEY + NONE, b"v", **{name: "*"}),
        client.ask("DELETE", KEY + NONE, **{name: "*"}),
    ):
        assert reply.status == 501
        document = problem(reply)
        assert document["code"] == "conditional_write"
        assert "X-Kvorum-Context" in document["action"]
    assert client.ask("GET", KEY).status == 404


def test_put_with_same_put_id_is_applied_once(client: Client) -> None:
    http = client.http
    put_id = str(PutId(b"client 1", 7, http.one.node.handshakes.steady // 1000 * 1000))
    first = put(client, b"v", X_Kvorum_Put_Id=put_id)
    assert first.headers["x-kvorum-put-id"] == put_id
    retry = put(http.client(), b"v", X_Kvorum_Put_Id=put_id.upper().replace("CLIENT", "client"))
    assert retry.headers["x-kvorum-context"] == first.headers["x-kvorum-context"]
    assert client.ask("GET", KEY).status == 200
    assert http.one.env.counters.retries_known == 1


def test_each_put_gets_a_unique_put_id_that_is_released_afterwards(client: Client) -> None:
    http = client.http
    ids = {put(client, b"v").headers["x-kvorum-put-id"] for _ in range(5)}
    assert len(ids) == 5
    client.ask("DELETE", KEY + NONE)
    # Only the last put id has not yet been reported as settled.
    assert http.one.node.requests.put_ids.count == 1


def test_unknown_outcome_returns_put_id_for_safe_retry(one: OneNode) -> None:
    http = HttpNode(one)
    client = http.client()
    client.send(b"".join(_puts(1)))
    one.asked(2)
    one.advance(6_000_000)
    (reply,) = client.take_now()
    assert reply.status == 504
    document = problem(reply)
    assert document["code"] == "outcome_unknown"
    assert document["put_id"] == reply.headers["x-kvorum-put-id"]
    # A retry with that id is the same write. A new write uses a different client id.
    client.send(_puts(1, document["put_id"])[0])
    one.accepts(2)
    (reply,) = client.take_now()
    assert (reply.status, reply.headers["x-kvorum-put-id"]) == (204, document["put_id"])
    assert one.env.counters.retries_known == 1
    client.send(_puts(1)[0])
    one.accepts(2)
    (other,) = client.take_now()
    assert other.headers["x-kvorum-put-id"][-32:-16] != document["put_id"][-32:-16]


def _puts(count: int, put_id: str = "") -> list[bytes]:
    header = f"X-Kvorum-Put-Id: {put_id}\r\n" if put_id else ""
    text = f"PUT {KEY}{BLIND} HTTP/1.1\r\nHost: localhost\r\n{header}Content-Length: 1\r\n\r\nv"
    return [text.encode()] * count


def test_timeout_parameter_limits_the_request_duration(one: OneNode) -> None:
    http = HttpNode(one)
    client = http.client()
    client.send(f"GET {KEY}?timeout_ms=50 HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    client.send(_puts(1)[0].replace(b"?", b"?timeout_ms=60&"))
    http.driver.loop.ring(0.05)
    http.driver.loop.ring(0.06)
    late_get, late_put = client.take_now()
    assert (late_get.status, problem(late_get)["code"]) == (504, "timed_out")
    assert (late_put.status, problem(late_put)["code"]) == (504, "outcome_unknown")
    one.accepts(2)
    # Late results are dropped, because both requests have already timed out.
    assert client.take_now() == []
    client.send(f"GET {KEY}?timeout_ms=50 HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    one.accepts(2)
    assert client.take_now()[0].status == 200
    http.driver.loop.ring(0.05)
    assert client.take_now() == []


def test_missing_quorum_returns_503_with_retry_after() -> None:
    one = OneNode(durable=False)
    client = HttpNode(one).client()
    client.send(request("PUT", KEY + NONE, b"v"))
    one.advance(PEER_WAIT.us)
    (reply,) = client.take_now()
    assert (reply.status, reply.headers["retry-after"]) == (503, "1")
    assert problem(reply)["code"] == "quorum_not_met"
    client.send(f"GET {KEY} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    one.advance(6_000_000)
    (reply,) = client.take_now()
    assert (reply.status, problem(reply)["code"]) == (503, "quorum_not_met")


@pytest.mark.parametrize(
    ("query", "partial"), [("&w=1&replace=false", None), ("&w=1&replace=true", "true")]
)
def test_write_with_w_1_needs_one_node_and_reports_a_partial_read(query, partial) -> None:
    one = OneNode(durable=False)
    http = HttpNode(one)
    client = http.client()
    client.send(request("PUT", KEY + NONE + query, b"v"))
    for _ in range(3):  # A read that has waited for peers misses its deadline, and is repeated.
        one.advance(PEER_WAIT.us)
        http.driver.end()
        http.driver.loop.ring(POLL_SECONDS)
    (reply,) = client.take_now()
    assert (reply.status, reply.headers["x-kvorum-w"]) == (204, "1")
    assert reply.headers.get("x-kvorum-partial-read") == partial


def test_put_that_may_be_a_retry_reports_an_unknown_outcome_without_a_quorum() -> None:
    """An earlier attempt with the same id may have been applied by another node."""
    one = OneNode(durable=False)
    client = HttpNode(one).client()
    put_id = f"{one.node.handshakes.steady // 1000}-{'ab' * 16}"
    client.send(request("PUT", KEY + NONE, b"v", X_Kvorum_Put_Id=put_id))
    one.advance(PEER_WAIT.us)
    (reply,) = client.take_now()
    assert (reply.status, problem(reply)["code"]) == (504, "outcome_unknown")
    assert b"nothing was written" not in reply.body.lower()


def test_overloaded_node_returns_503_with_retry_after() -> None:
    http = HttpNode(config=NodeConfig(remembered_puts_max=1))
    client = http.client()
    put_id = str(PutId(b"client 1", 7, http.one.node.handshakes.steady))
    put(client, b"v", X_Kvorum_Put_Id=put_id)
    reply = client.ask("PUT", KEY + NONE, b"v")
    assert (reply.status, reply.headers["retry-after"]) == (503, "1")
    assert problem(reply)["code"] == "overloaded"


@pytest.mark.parametrize(
    ("method", "path", "body", "headers", "status", "code"),
    [
        ("PUT", "/tables/none/keys/k", b"v", {}, 404, "unknown_table"),
        ("GET", "/tables/%ff/keys/k", None, {}, 404, "unknown_table"),
        ("GET", "/tables/default/keys/k?r=4", None, {}, 400, "bad_request"),
        ("PUT", "/tables/default/keys/k?w=2", b"v", {}, 400, "bad_request"),
        ("PUT", "/tables/default/keys/k?r=1", b"v", {}, 400, "bad_query"),
        ("DELETE", "/tables/default/keys/k?ttl_seconds=1", None, {}, 400, "bad_query"),
        ("PUT", "/tables/default/keys/k", None, {}, 411, "length_required"),
        ("PUT", KEY, b"v", {"X_Kvorum_Context": "!"}, 400, "bad_context"),
        ("PUT", KEY + NONE, b"v", {"X_Kvorum_Context": "AAAA"}, 400, "bad_context"),
        ("PUT", KEY, b"v", {"X_Kvorum_Put_Id": "1"}, 400, "bad_header"),
        ("PUT", KEY, b"v", {"Content_Encoding": "gzip"}, 415, "unsupported_media_type"),
        ("GET", KEY, None, {"If_Match": "*"}, 501, "conditional_write"),
        ("POST", KEY, b'{"add": [1]}', JSON, 400, "bad_request"),
        ("POST", SET, b"<add>1</add>", {"Content_Type": "text/xml"}, 415, "unsupported_media_type"),
        ("POST", SET, b'{"set": {"a": 1}}', JSON, 400, "bad_body"),
        ("POST", SET, b'{"add": []}', JSON, 400, "bad_body"),
        ("POST", SET, b'{"add": [NaN]}', JSON, 400, "bad_body"),
        ("POST", MAP, b'{"add": [1]}', JSON, 400, "bad_body"),
        ("POST", MAP, b'{"remove": [1]}', JSON, 400, "bad_body"),
        ("POST", MAP, b'{"remove": ["a"]}', JSON | {"X_Kvorum_Context": "AAAA"}, 400, "bad_header"),
        ("PUT", MAP, b"v", {}, 400, "bad_request"),
        ("POST", COUNTER, b'{"add": "5"}', JSON, 400, "bad_body"),
        ("POST", COUNTER, b'{"remove": [5]}', JSON, 400, "bad_body"),
        ("POST", COUNTER, b'{"add": 0.5}', JSON, 400, "bad_body"),
        ("POST", COUNTER, b'{"add": -1, "at_least": 0}', JSON, 400, "bad_body"),
        ("POST", SET, b'{"add": 0.5}', JSON, 400, "bad_body"),
        ("POST", SET, b'{"add": 5}', JSON, 400, "bad_body"),
        ("POST", "/tables/default/keys", None, {}, 405, "method_not_allowed"),
        ("TRACE", "/", None, {}, 405, "method_not_allowed"),
        ("GET", "/tables/default/keys/" + "x" * 2049, None, {}, 413, "too_large"),
        ("GET", "/tables/default/keys/x/" + "x" * 1025, None, {}, 413, "too_large"),
    ],
)
def test_invalid_key_request_returns_matching_status_and_error_code(
    method: str, path: str, body: bytes | None, headers: dict[str, str], status: int, code: str
) -> None:
    http = HttpNode()
    add_tables(http.one)
    reply = http.client().ask(method, path, body, **headers)
    assert reply.status == status
    if method != "HEAD":
        assert problem(reply)["code"] == code
    if status == 405:
        assert "GET" in reply.headers["allow"]


def test_post_updates_a_crdt_and_get_returns_the_merged_value() -> None:
    http = HttpNode()
    add_tables(http.one)
    client = http.client()
    for path, change, expected in (
        (SET, b'{"add": ["vip", 5, [1, {"a": null}]]}', ["vip", 5, [1, {"a": None}]]),
        (SET, b'{"add": ["new"], "remove": [5, 5.0]}', ["vip", [1, {"a": None}], "new"]),
        (COUNTER, b'{"add": 5}', 5),
        (COUNTER, b'{"add": -7}', -2),
        (MAP, b'{"set": {"book": 2, "": 1e3}}', {"book": 2, "": 1000.0}),
        (MAP, b'{"set": {"book": "3"}, "remove": ["", "none"]}', {"book": "3"}),
    ):
        reply = client.ask("POST", path + NONE, change, **JSON)
        assert reply.status == 204, reply
        reply = client.ask("GET", path, X_Kvorum_After=reply.headers["x-kvorum-context"])
        assert (reply.status, reply.headers["content-type"]) == (200, "application/json")
        assert reply.json() == expected
    assert client.ask("GET", path, If_None_Match=reply.headers["etag"]).status == 304
    gets = json.dumps({"requests": [{"op": "get", "key": "alice"}]}).encode()
    results = client.ask("POST", "/tables/carts/batch", gets, **JSON).json()["results"]
    assert results[0]["elements"] == {"book": "3"}
    assert client.ask("DELETE", MAP + NONE).status == 204
    assert problem(client.ask("GET", MAP))["code"] == "deleted"


def test_post_adds_to_an_atomic_number_within_its_bounds() -> None:
    http = HttpNode()
    client, path = http.client(), "/tables/stock/keys/lamp"
    client.ask("PUT", "/tables/stock", b'{"resolution": "atomic"}', **JSON)

    def ask(
        method: str, body: bytes | None = None, query: str = "", **headers: str
    ) -> HttpResponse:
        client.send(request(method, path + query, body, **JSON, **headers))
        http.one.advance(WAKE_INTERVAL_US)
        (reply,) = client.take_now()
        return reply

    first = ask("POST", b'{"add": 5}', "?ttl_seconds=60")
    assert (first.status, first.json()) == (200, 5)
    read = ask("GET")
    for name in ("content-type", "etag", "x-kvorum-expires"):
        assert first.headers[name] == read.headers[name]
    for body in (b'{"add": -6, "at_least": 0}', b'{"add": 1, "at_most": 5.5}'):
        assert problem(ask("POST", body))["code"] == "conflict"
    for body in (b"{}", b'{"add": [1]}', b'{"add": "1"}', b'{"add": 1, "set": {"a": 1}}'):
        assert problem(ask("POST", body))["code"] == "bad_body"
    put_id = f"{http.one.env.wall // 1000}-{'ab' * 16}"
    for _ in range(2):
        assert ask("POST", b'{"add": -5e0, "at_least": 0}', X_Kvorum_Put_Id=put_id).body == b"0"
    assert ask("POST", b'{ "add" : 0.10000000000000000001 }').body == b"0.10000000000000000001"
    assert ask("POST", b'{"add": 1}', If_Match=first.headers["etag"]).status == 412
    put_id = ask("DELETE").headers["x-kvorum-put-id"]
    assert ask("POST", b'{"add": 1}', X_Kvorum_Put_Id=put_id).status == 400


def test_post_and_patch_replace_the_lifetime_of_a_set() -> None:
    http = HttpNode()
    add_tables(http.one)
    client = http.client()
    assert client.ask("PATCH", SET + NONE + "&ttl_seconds=5").status == 404
    assert client.ask("POST", SET + NONE, b'{"add": [1, 2]}', **JSON).status == 204
    for method, body, seconds in (("POST", b'{"remove": [2]}', 30), ("PATCH", None, 10)):
        assert client.ask(method, f"{SET}{NONE}&ttl_seconds={seconds}", body, **JSON).status == 204
        expires = client.ask("GET", SET).headers["x-kvorum-expires"]
        assert expires.startswith(f"2023-11-14T22:13:{20 + seconds}")


def test_options_request_lists_allowed_methods() -> None:
    reply = HttpNode().client().ask("OPTIONS", KEY)
    assert (reply.status, reply.headers["allow"]) == (204, METHODS)
    reply = HttpNode().client().ask("OPTIONS", "*")
    assert (reply.status, "PATCH" in reply.headers["allow"]) == (204, True)
    assert problem(HttpNode().client().ask("GET", "*"))["code"] == "bad_path"


def test_quorum_and_durability_parameters_are_passed_to_node(one: OneNode) -> None:
    http = HttpNode(one)
    client = http.client()
    client.send(f"GET {KEY}?r=1 HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    assert client.take_now()[0].status == 404
    reply = client.ask("PUT", f"{KEY}?w=3&durability=all&replace=false", b"v")
    # No node in this cluster has durable storage.
    assert problem(reply)["code"] == "quorum_not_met"
    client.ask("PUT", f"{KEY}{BLIND}&w=1&ttl_seconds=1", b"v")
    assert one.node.store.get(one.key()) is not None
    one.accepts(2)


def test_only_large_compressible_values_are_gzipped(client: Client) -> None:
    for size, packed in ((1023, False), (1024, True), (30_000, True)):
        context = client.ask("GET", KEY).headers.get("x-kvorum-context")
        headers = {"X_Kvorum_Context": context} if context else {}
        put(client, b"x" * size, Content_Type="text/plain", **headers)
        reply = client.ask("GET", KEY, Accept_Encoding="gzip")
        assert (reply.headers.get("content-encoding") == "gzip") == packed
        body = gzip.decompress(reply.body) if packed else reply.body
        assert body == b"x" * size
        plain = client.ask("GET", KEY)
        assert plain.body == b"x" * size
        # Both encodings need a Vary header, because a cache may store either of them.
        for response in (plain, reply):
            assert response.headers.get("vary") == ("Accept-Encoding" if packed else None)
    context = client.ask("GET", KEY).headers["x-kvorum-context"]
    put(client, b"x" * 5000, Content_Type="image/png", X_Kvorum_Context=context)
    image = client.ask("GET", KEY, Accept_Encoding="gzip").headers
    assert "content-encoding" not in image
    assert "vary" not in image


def test_large_value_is_compressed_in_worker_thread(client: Client) -> None:
    http = client.http
    put(client, b"x" * (GZIP_INLINE_BYTES_MAX + 1), Content_Type="text/plain")
    client.send(f"GET {KEY} HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n\r\n".encode())
    assert client.take() == []
    assert http.api._threads is not None
    http.api._threads.shutdown()
    for call in http.driver.loop.handed_over:
        call()
    (reply,) = client.take_now()
    assert gzip.decompress(reply.body) == b"x" * (GZIP_INLINE_BYTES_MAX + 1)


def test_compression_failure_closes_only_its_connection(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    http = client.http
    put(client, b"x" * (GZIP_INLINE_BYTES_MAX + 1), Content_Type="text/plain")
    http.one.env.internal_errors = []
    monkeypatch.setattr(igzip, "compress", lambda *_, **__: 1 // 0)
    client.send(f"GET {KEY} HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n\r\n".encode())
    assert http.api._threads is not None
    http.api._threads.shutdown()
    for call in http.driver.loop.handed_over:
        call()
    assert client.ended
    assert http.client().ask("GET", KEY).status == 200


@pytest.mark.parametrize("body", [b"book", b'{"add": ["book"]}'])
def test_post_to_a_table_of_plain_values_is_rejected_with_advice_to_use_put(
    client: Client, body: bytes
) -> None:
    reply = client.ask("POST", "/tables/default/keys/k", body, Content_Type="application/json")
    assert reply.status == 400
    assert problem(reply)["code"] == "bad_request"
    assert_mentions(problem(reply)["detail"], "plain values", "put")
    assert client.ask("GET", "/tables/default/keys/k").status == 404

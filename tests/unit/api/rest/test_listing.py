"""Tests for listing keys over HTTP, with streamed responses and cursors for pagination."""

import gzip
import json
from typing import Any

import pytest

from kvorum.features.listing import key_scans
from kvorum.features.listing.list_keys import KeyListing
from tests.support.fakes.http_node import Client, HttpNode
from tests.support.processes.http import HttpResponse

KEYS = "/tables/default/keys"


def node_with_keys(*keys: str) -> HttpNode:
    http = HttpNode()
    client = http.client()
    for key in keys:
        assert client.ask("PUT", f"{KEYS}/{key}?durability=none", b"v").status == 204
    return http


def listed(http: HttpNode, client: Client, query: str = "", **headers: str) -> HttpResponse:
    lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
    client.send(f"GET {KEYS}{query} HTTP/1.1\r\nHost: localhost\r\n{lines}\r\n".encode())
    http.one.advance(1_000_000)
    (reply,) = client.take_now()
    assert reply.status == 200
    return reply


def names(document: Any) -> list[str]:
    return [entry["key"]["text"] for entry in document["keys"]]


def test_head_request_validates_listing_and_returns_no_body() -> None:
    client = node_with_keys("a").client()
    for query, status in (("", 200), ("?limit=0", 400), ("?after=x", 400)):
        head = client.ask("HEAD", KEYS + query)
        assert (head.status, head.body) == (status, b"")
    assert client.ask("HEAD", "/tables/none/keys").status == 404
    assert client.ask("HEAD", KEYS).headers["content-type"] == "application/json"


def test_cursor_pagination_returns_all_keys_in_order() -> None:
    keys = [f"key-{number}" for number in range(50)]
    http = node_with_keys(*keys)
    client = http.client()
    document = listed(http, client).json()
    all_keys = names(document)
    assert sorted(all_keys) == sorted(keys)
    assert (document["cursor"], "problem" in document) == (None, False)
    collected: list[str] = []
    query = "?limit=7"
    while True:
        document = listed(http, client, query).json()
        collected += names(document)
        if document["cursor"] is None:
            break
        assert len(document["keys"]) == 7
        query = f"?limit=7&after={document['cursor']}"
    assert collected == all_keys


def test_prefix_listing_returns_sort_keys_and_binary_keys() -> None:
    http = node_with_keys("a/1", "a/2", "b/1", "%ff%00")
    document = listed(http, http.client(), "?prefix=%61").json()
    assert sorted(
        (entry["key"]["text"], entry["sort_key"]["text"]) for entry in document["keys"]
    ) == [
        ("a", "1"),
        ("a", "2"),
    ]
    document = listed(http, http.client(), "?prefix=%ff").json()
    assert document["keys"] == [{"key": {"base64": "/wA="}}]


def test_records_of_one_key_are_listed_in_sort_key_order() -> None:
    months = [f"2026-{month:02}" for month in range(1, 13)]
    http = node_with_keys("other", *[f"sensor%2F7/{month}" for month in months])
    client = http.client()
    collected: list[Any] = []
    base_query = "?key=sensor/7&start=2026-03&end=2026-11&reverse=true&limit=3"
    query = base_query
    while True:
        document = listed(http, client, query).json()
        collected += document["keys"]
        if document["cursor"] is None:
            break
        query = f"{base_query}&after={document['cursor']}"
    assert [entry["sort_key"]["text"] for entry in collected] == months[9:1:-1]
    assert collected[0] == {"key": {"text": "sensor/7"}, "sort_key": {"text": "2026-10"}}
    (row,) = listed(http, client, "?key=other&values=true&r=1").json()["keys"]
    assert (row["key"], row["value"], row["status"]) == ({"text": "other"}, {"text": "v"}, 200)
    assert row["context"] == client.ask("GET", f"{KEYS}/other").headers["x-kvorum-context"]


def test_listing_is_gzipped_if_client_accepts_it() -> None:
    http = node_with_keys(*[f"key-{number}" for number in range(100)])
    reply = listed(http, http.client(), Accept_Encoding="gzip")
    assert reply.headers["content-encoding"] == "gzip"
    assert reply.headers["vary"] == "Accept-Encoding"
    assert len(json.loads(gzip.decompress(reply.body))["keys"]) == 100


def test_http_1_0_listing_is_unchunked_and_ends_by_closing_connection() -> None:
    http = node_with_keys("a")
    client = http.client()
    client.send(f"GET {KEYS} HTTP/1.0\r\nConnection: keep-alive\r\n\r\n".encode())
    http.one.advance(1_000_000)
    http.driver.end()
    head, _, body = client.transport.written.partition(b"\r\n\r\n")
    assert b"Transfer-Encoding" not in head
    assert names(json.loads(body)) == ["a"]
    assert client.ended


def test_listing_pauses_while_client_does_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_scans, "EXAMINED_MAX", 64)
    http = node_with_keys(*[f"key-{number}" for number in range(200)])
    client = http.client()
    client.send(f"GET {KEYS} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    client.connection.pause_writing()
    http.one.advance(1_000_000)
    http.driver.end()
    assert 0 < client.transport.written.count(b'"key"') <= 64
    client.connection.resume_writing()
    for _ in range(5):
        http.one.advance(1_000_000)
        http.driver.end()
    (reply,) = client.take_now()
    assert len(reply.json()["keys"]) == 200


def test_client_disconnect_cancels_listing() -> None:
    http = node_with_keys(*[f"key-{number}" for number in range(200)])
    client = http.client()
    client.send(f"GET {KEYS} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    client.connection.connection_lost(None)
    http.one.advance(1_000_000)
    assert len(http.one.node.feature(KeyListing).requests) == 0


def test_error_during_listing_is_reported_at_end_of_body(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_scans, "EXAMINED_MAX", 64)
    http = node_with_keys()
    client = http.client()
    client.ask("PUT", "/tables/t")
    for number in range(200):
        client.ask("PUT", f"/tables/t/keys/{number}?durability=none", b"v")
    client.send(b"GET /tables/t/keys HTTP/1.1\r\nHost: localhost\r\n\r\n")
    http.one.node.feature(KeyListing).scans.work_for(1000)  # The first page.
    other = http.client()
    assert other.ask("DELETE", "/tables/t").status == 204
    http.one.advance(1_000_000)
    (reply,) = client.take_now()
    document = reply.json()
    assert document["problem"]["code"] == "unknown_table"
    assert len(document["keys"]) == 64


@pytest.mark.parametrize(
    ("path", "status", "code"),
    [
        ("/tables/none/keys", 404, "unknown_table"),
        (f"{KEYS}?limit=0", 400, "bad_query"),
        (f"{KEYS}?limit=100001", 400, "bad_query"),
        (f"{KEYS}?after=", 400, "bad_query"),
        (f"{KEYS}?after=!", 400, "bad_query"),
        (f"{KEYS}?after={'A' * 3000}", 400, "bad_query"),
        (f"{KEYS}?prefix=%f", 400, "bad_path"),
        (f"{KEYS}?before=x", 400, "bad_query"),
        (f"{KEYS}?start=x", 400, "bad_query"),
        (f"{KEYS}?key=x&prefix=x", 400, "bad_query"),
        (f"{KEYS}?key=x&reverse=maybe", 400, "bad_query"),
        (f"{KEYS}?key=", 400, "bad_request"),
    ],
)
def test_invalid_listing_request_returns_matching_status_and_error_code(
    path: str, status: int, code: str
) -> None:
    reply = HttpNode().client().ask("GET", path)
    assert (reply.status, reply.json()["code"]) == (status, code)


def test_corrupt_cursor_or_cursor_of_another_table_is_rejected() -> None:
    http = node_with_keys(*[f"key-{number}" for number in range(20)])
    client = http.client()
    client.ask("PUT", "/tables/t")
    client.ask("PUT", "/tables/t/keys/a?durability=none", b"v")
    cursor = listed(http, client, "?limit=5").json()["cursor"]
    others = "B" if cursor[0] == "A" else "A"
    wrong = [cursor[:end] for end in range(1, len(cursor))]
    wrong += ["zz", "AA", "AAAAAAAA", "_" * 40, others + cursor[1:], cursor + "AAAA"]
    for path in (
        *(f"{KEYS}?after={bad_cursor}" for bad_cursor in wrong),
        f"/tables/t/keys?after={cursor}",
    ):
        reply = http.client().ask("GET", path)
        assert reply.status == 400, path
        problem = reply.json()
        assert (problem["code"], "after" in problem["detail"]) == ("bad_query", True)


def test_empty_range_reports_that_it_has_read_a_replica_that_is_catching_up() -> None:
    http = node_with_keys("a")
    query = "?key=b&sloppy=true"
    assert "may_miss_acknowledged" not in listed(http, http.client(), query).json()
    behind = http.one.node.partitions.behind
    behind[:] = [1] * len(behind)
    http.one.node.conditions.changed()
    assert listed(http, http.client(), query).json()["may_miss_acknowledged"] is True


def test_listing_with_an_unreadable_record_fails_unless_it_is_sloppy(monkeypatch) -> None:
    http = node_with_keys("a")
    monkeypatch.setattr(key_scans, "damaged_keys", lambda core, table, start, end: [start])
    failed = listed(http, http.client()).json()
    assert (failed["problem"]["code"], bool(failed["cursor"])) == ("quorum_not_met", True)
    partial = listed(http, http.client(), "?r=1&sloppy=true").json()
    assert (names(partial), partial["fallback_read"]) == (["a"], True)

"""Sends every HTTP request of the supported releases, with all its parameters, to a node."""

import json
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote, urlencode
from uuid import uuid4

from kvorum import Client
from kvorum.client.dynamodb import DynamoRequest
from kvorum.client.net.addresses import Address
from tests.compatibility.interface import Promises
from tests.support.processes.http import HttpResponse, ask

PLACE = {"table": "http", "key": "a/b"}
SORTED = {**PLACE, "sort_key": "é"}
KEY = "/tables/{table}/keys/{key}"
SORTED_KEY = KEY + "/{sort_key}"
WRITE = {"w": "2", "durability": "one", "sloppy": "true", "timeout_ms": "60000"}
READ = {"r": "2", "sloppy": "true", "timeout_ms": "60000"}
TABLE = {
    "r": 2, "w": 2, "durability": "quorum", "sloppy": True, "ttl_seconds": 0, "max_siblings": 10,
    "max_record_bytes": 100_000, "sloppy_reads": False,
}  # fmt: skip


class Api:
    """A client for one HTTP port, which records the routes and parameters that were used."""

    def __init__(self, address: Address | None) -> None:
        self._address = address
        self.used: dict[str, set[str]] = {}

    def ask(
        self,
        route: str,
        status: int = 200,
        *,
        place: dict[str, str] | None = None,
        query: dict[str, str] | None = None,
        headers: dict[str, str] | None = None,
        body: Any = None,
        kind: str = "application/json",
    ) -> HttpResponse:
        """Send a request to a route such as ``GET /tables/{table}``, and assert its status."""
        method, _, path = route.partition(" ")
        query, headers = query or {}, headers or {}
        used = self.used.setdefault(route, set())
        used |= {f"?{name}" for name in query} | {f"{name}:" for name in headers}
        if body is not None:
            used |= {f"takes {kind}", *(f"takes {path}" for path in paths_of(body))}
            headers = {**headers, "Content-Type": kind}
            body = body if isinstance(body, bytes) else json.dumps(body).encode()
        for name, value in (place or {}).items():
            path = path.replace(f"{{{name}}}", quote(value, safe=""))
        target = f"{path}?{urlencode(query)}" if query else path
        response = ask(self._address, target, method=method, body=body, headers=headers)
        assert response.status == status, (method, target, response)
        return response

    def unused(self, routes: Promises) -> Iterator[str]:
        """Yield the routes and parameters that no request has used."""
        for route, promises in routes.items():
            if route not in self.used:
                yield route
            for promise in promises:
                asks = not promise[0].isdigit() and not promise.startswith("needs ")
                if asks and promise not in self.used.get(route, ()):
                    yield f"{route} {promise}"


def paths_of(body: Any, before: str = "") -> Iterator[str]:
    """List the fields of a JSON body, as ``interface.fields_of`` names them."""
    if isinstance(body, dict):
        for name, value in body.items():
            yield f"{before}.{name}"
            yield from paths_of(value, f"{before}.{name}")
    elif isinstance(body, list):
        for value in body:
            yield from paths_of(value, f"{before}[]")


def new_put_id() -> str:
    return f"{time.time_ns() // 1_000_000}-{uuid4().hex}"


def use_data_port(api: Api) -> None:
    place = {"table": "http"}
    api.ask("GET /")
    api.ask("GET /openapi.json")
    api.ask("PUT /tables/{table}", 201, place=place, body={**TABLE, "resolution": "siblings"})
    assert api.ask("GET /tables/{table}", place=place).json()["max_siblings"] == 10
    changed = api.ask("PATCH /tables/{table}", place=place, body={**TABLE, "r": 1}).json()
    assert (changed["r"], changed["w"]) == (1, 2)
    assert "http" in [table["name"] for table in api.ask("GET /tables").json()["tables"]]
    for path, where in ((KEY, PLACE), (SORTED_KEY, SORTED)):
        use_key(api, path, where)
    use_batch(api, place)
    use_ranges(api, place)
    use_elements(api)
    use_seats(api)
    use_known_writes(api)
    use_bounded_sums(api)
    resumed = {"wait": "0", "lastEventId": "", "on_gap": "anew"}
    api.ask("GET /tables/{table}/changes", place={"table": "http-atomic"}, query=resumed)

    for number in range(3):
        api.ask(
            f"PUT {KEY}",
            204,
            place={**place, "key": f"listed {number}"},
            body=b"x",
            kind="text/plain",
        )
    listing = {"prefix": "listed", "limit": "2"}
    first = api.ask("GET /tables/{table}/keys", place=place, query=listing).json()
    assert len(first["keys"]) == 2
    listing["after"] = first["cursor"]
    assert len(api.ask("GET /tables/{table}/keys", place=place, query=listing).json()["keys"]) == 1
    api.ask("DELETE /tables/{table}", 204, place=place, query={"id": changed["id"]})


def use_key(api: Api, path: str, place: dict[str, str]) -> None:
    """Put a key twice with one put id, add a sibling, overwrite both values, and delete the key."""
    put_id = new_put_id()
    traced = {"X-Kvorum-Trace": "1"}
    for _ in range(2):
        stored = api.ask(
            f"PUT {path}",
            204,
            place=place,
            query={**WRITE, "ttl_seconds": "3600"},
            body=b"book",
            kind="text/plain",
            headers={**traced, "X-Kvorum-Put-Id": put_id},
        )
    assert stored.headers["x-kvorum-put-id"] == put_id
    assert {"x-kvorum-acks", "x-kvorum-w", "x-kvorum-trace"} <= stored.headers.keys()
    result = api.ask(f"GET {path}", place=place, query=READ, headers=traced)
    assert (result.body, result.headers["content-type"]) == (b"book", "text/plain")
    unchanged = {**traced, "If-None-Match": result.headers["etag"]}
    api.ask(f"GET {path}", 304, place=place, headers=unchanged)
    api.ask(f"HEAD {path}", 304, place=place, query=READ, headers=unchanged)

    blind = {"replace": "false"}
    api.ask(
        f"PUT {path}", 204, place=place, query=blind, body=b"pen", kind="application/octet-stream"
    )
    several = api.ask(f"GET {path}", 300, place=place, headers={"Accept": "application/json"})
    siblings = several.json()["siblings"]
    assert sorted(sibling["value"]["text"] for sibling in siblings) == ["book", "pen"]
    context = {"X-Kvorum-Context": several.headers["x-kvorum-context"]}
    stored = api.ask(
        f"PUT {path}", 204, place=place, body=b"lamp", headers=context, kind="text/plain"
    )
    assert api.ask(f"GET {path}", place=place).body == b"lamp"
    put_id = new_put_id()
    context = {"X-Kvorum-Context": stored.headers["x-kvorum-context"]}
    api.ask(
        f"DELETE {path}",
        204,
        place=place,
        query=WRITE,
        headers={**traced, **context, "X-Kvorum-Put-Id": put_id},
    )
    assert api.ask(f"GET {path}", 404, place=place).json()["code"] == "deleted"


def use_batch(api: Api, place: dict[str, str]) -> None:
    route = "POST /tables/{table}/batch"
    put = {
        "op": "put",
        "key": "batched",
        "sort_key": "x",
        "value": {"text": "book"},
        "w": 2,
        "content_type": "text/plain",
        "durability": "one",
        "sloppy": True,
        "ttl_seconds": 3600,
        "put_id": new_put_id(),
    }
    get = {"op": "get", "key": {"text": "batched"}, "sort_key": {"text": "x"}, "r": 2}
    encoded = {
        "op": "put",
        "key": {"base64": "AP8="},
        "sort_key": {"base64": "/w=="},
        "replace": True,
        "value": {"base64": "AP8="},
    }
    written = api.ask(
        route, place=place, query={"timeout_ms": "60000"}, body={"requests": [put, encoded]}
    ).json()["results"]
    assert [outcome["status"] for outcome in written] == [204, 204]
    context = written[0]["context"]
    delete = {"op": "delete", "key": "batched", "sort_key": "x", "context": context}
    (result,) = api.ask(route, place=place, body={"requests": [get]}).json()["results"]
    assert result["value"] == {"text": "book"}
    assert api.ask(route, place=place, body={"requests": [delete]}).json()["results"]
    (result,) = api.ask(route, place=place, body={"requests": [get]}).json()["results"]
    assert result["status"] == 404


def use_ranges(api: Api, place: dict[str, str]) -> None:
    for day in ("1", "2"):
        api.ask(
            f"PUT {SORTED_KEY}",
            204,
            place={**place, "key": "pump", "sort_key": day},
            query={"replace": "true"},
            body=b"x",
            kind="text/plain",
        )
    part = {"key": "pump", "start": "1", "end": "3", "reverse": "true", "values": "true"}
    result = api.ask(
        "GET /tables/{table}/keys", place=place, query={**part, "r": "2", "sloppy": "true"}
    )
    assert len(result.json()["keys"]) == 2
    api.ask(
        f"PUT {KEY}",
        204,
        place={**place, "key": "pump"},
        query={"replace": "true"},
        body=b"x",
        kind="text/plain",
    )
    for path in (KEY, SORTED_KEY):
        where = {**place, "key": "pump", "sort_key": "1"}
        for method in ("GET", "HEAD"):
            api.ask(f"{method} {path}", place=where, query={"wait": "1"})
        api.ask(
            f"PATCH {path}",
            204,
            place=where,
            query={**WRITE, "ttl_seconds": "3600"},
            headers={"X-Kvorum-Put-Id": new_put_id(), "X-Kvorum-Trace": "1"},
        )


def use_elements(api: Api) -> None:
    """Update maps and sets, with a TTL."""
    written = {
        "query": {**WRITE, "ttl_seconds": "3600"},
        "headers": {"X-Kvorum-Put-Id": "", "X-Kvorum-Trace": "1"},
    }
    for table, changes in (
        ("http-map", [{"set": {"book": 2}, "remove": ["pen"]}]),
        ("http-set", [{"add": ["vip"], "remove": ["new"]}]),
    ):
        place = {"table": table, "key": "alice", "sort_key": "x"}
        settings = {"resolution": table[5:], "limits": {"requests": 10**6, "bytes": 10**9}}
        api.ask("PUT /tables/{table}", 201, place=place, body=settings)
        api.ask("PATCH /tables/{table}", place=place, body={"limits": settings["limits"]})
        for path in (KEY, SORTED_KEY):
            for change in changes:
                written["headers"]["X-Kvorum-Put-Id"] = new_put_id()
                api.ask(f"POST {path}", 204, place=place, body=change, **written)


def use_seats(api: Api) -> None:
    """Make conditional writes to an atomic table, and request its change feed."""
    place = {"table": "http-atomic", "key": "12A", "sort_key": "x"}
    api.ask("PUT /tables/{table}", 201, place=place, body={"resolution": "atomic"})
    for path in (KEY, SORTED_KEY):
        first = {"headers": {"If-None-Match": "*"}, "body": b"ann", "kind": "text/plain"}
        api.ask(f"PUT {path}", 204, place=place, **first)
        api.ask(f"PUT {path}", 412, place=place, **first)
        guarded = {"If-Match": api.ask(f"GET {path}", place=place).headers["etag"]}
        api.ask(f"PUT {path}", 204, place=place, headers=guarded, body=b"ben", kind="text/plain")
        api.ask(f"DELETE {path}", 412, place=place, headers=guarded)
        api.ask(f"DELETE {path}", 412, place=place, headers={"If-None-Match": "*"})
    api.ask(
        "GET /tables/{table}/changes",
        place=place,
        query={"wait": "0"},
        headers={"Last-Event-ID": ""},
    )
    api.ask("GET /tables/{table}/changes", place=place, query={"wait": "0", "last_event_id": ""})


def use_known_writes(api: Api) -> None:
    """Read after a known write, and change the expiry of a key only if it is unchanged."""
    place = {"table": "http-atomic", "key": "lease", "sort_key": "x"}
    for path in (KEY, SORTED_KEY):
        api.ask(f"PUT {path}", 204, place=place, body=b"ann", kind="text/plain")
        result = api.ask(f"GET {path}", place=place)
        for method in ("GET", "HEAD"):
            after = {"X-Kvorum-After": result.headers["x-kvorum-context"]}
            api.ask(f"{method} {path}", place=place, headers=after)
        unchanged = {"If-Match": result.headers["etag"]}
        api.ask(f"PATCH {path}", 204, place=place, query={"ttl_seconds": "60"}, headers=unchanged)


def use_bounded_sums(api: Api) -> None:
    place = {"table": "http-atomic", "key": "stock", "sort_key": "x"}
    for path in (KEY, SORTED_KEY):
        for status in (200, 412):
            api.ask(
                f"POST {path}", status, place=place, body={"add": 5, "at_least": 0, "at_most": 9}
            )


def use_element_editor(api: Api) -> None:
    """Add an element to the set that ``use_elements`` has created, as the admin page does."""
    place = {"table": "http-set", "key": "bob", "sort_key": "x", "encoding": "text"}
    change = {"before": [], "after": ["vip"], "if_unchanged": True}
    changed = api.ask("POST /api/elements", body={**place, **change})
    assert changed.json()["outcome"] == "ok"


def use_value_and_item_editors(api: Api, client: Client) -> None:
    """Edit a value and a DynamoDB item, as the admin page does."""
    value = {"table": "default", "key": "edited", "sort_key": "x"}
    api.ask("POST /api/key", body={**value, "value": "book", "expiry_us": 0})
    editable = api.ask("GET /api/editable", query={**value, "encoding": "text"}).json()
    assert editable["values"][0]["value"] == {"text": "book"}
    table = {
        "TableName": "items",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        "BillingMode": "PAY_PER_REQUEST",
    }
    item = {"id": {"S": "ann"}}
    for call in (("CreateTable", table), ("PutItem", {"TableName": "items", "Item": item})):
        response = client.runtime.run(DynamoRequest(*call, call_id=uuid4().hex))
        assert response.status == 200, response
    edit = {"before": json.dumps(item), "after": json.dumps({**item, "age": {"N": "7"}})}
    changed = api.ask("POST /api/item", body={"table": "dynamodb.items", **edit})
    assert changed.json()["attributes"] == ["age"]
    place = {"table": "dynamodb.items", "key": "ann", "encoding": "text"}
    (record,) = api.ask("GET /api/records", query=place).json()["records"]
    delete = {**place, "sort_key": "", "context": record["context"], "if_unchanged": True}
    assert sorted(api.ask("POST /api/item/delete", body=delete).json()["attributes"]) == [
        "age",
        "id",
    ]


def use_administration_port(api: Api) -> None:
    use_element_editor(api)
    assert len(api.ask("GET /api/top", query={"seconds": "1", "limit": "3"}).json()["keys"]) < 4
    groups = api.ask("GET /metrics/targets").json()
    assert sum(len(group["targets"]) for group in groups) == 3
    assert isinstance(api.ask("GET /api/consumers").json(), list)
    for path in (
        "/",
        "/health",
        "/health/live",
        "/health/ready",
        "/openapi.json",
        "/api/about",
        "/api/topology",
        "/api/status",
        "/api/overview",
        "/api/repairs",
        "/api/tables",
        "/browse",
        "/style.css",
        "/shared.js",
        "/cluster.js",
        "/data.js",
    ):
        assert api.ask(f"GET {path}").body
    node = api.ask("GET /api/status").json()["nodes"]["a"]
    assert {"transfer_rate", "transfer_limit"} <= node.keys()
    assert b"kvorum_puts_total" in api.ask("GET /metrics").body
    api.ask("GET /api/events", query={"after": "0"})
    api.ask("GET /api/history", query={"after": "0"})
    put = {
        "table": "default",
        "key": "63617274",
        "key_encoding": "hex",
        "sort_key": "78",
        "value": "book",
        "value_encoding": "text",
        "content_type": "text/plain",
    }
    api.ask("POST /api/key", body=put)
    place = {"table": "default", "key": "cart", "sort_key": "x", "encoding": "text"}
    result = api.ask("GET /api/key", query=place).json()
    assert result["values"] == [{"text": "book"}]
    edit = {"value": "pen", "context": result["context"], "if_unchanged": True}
    stored = api.ask("POST /api/key", body={**put, **edit})
    assert stored.json()["outcome"] == "ok"
    assert api.ask("GET /api/explain", query=place).json()["owners"]
    listed = {"table": "default", "encoding": "text", "prefix": "ca", "after": ""}
    assert api.ask("GET /api/keys", query=listed).json()
    part = {"start": "a", "end": "z", "reverse": "1", "limit": "2"}
    some = {"table": "default", "key": "cart", "encoding": "text", **part}
    assert api.ask("GET /api/records", query=some).json()
    api.ask("POST /api/key", body={**put, "ttl_seconds": 3600, "value": "lamp"})
    result = api.ask("GET /api/key", query=place).json()
    api.ask(
        "POST /api/delete",
        body={
            "table": "default",
            "key": "cart",
            "sort_key": "x",
            "encoding": "text",
            "context": result["context"],
            "if_unchanged": True,
        },
    )

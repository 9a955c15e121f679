"""The routes of the HTTP API and of the admin port."""

import json
from contextlib import suppress
from urllib.parse import quote
from uuid import uuid4

from kvorum.api.admin import routes as admin_routes
from kvorum.api.rest import routes, url_parsing
from kvorum.client.dynamodb import DynamoRequest
from tests.support.rights.case import Case, Need, Response, Result
from tests.support.rights.teams import disposable, with_record

_NAMES = {
    getattr(url_parsing, name.upper()): name
    for name in ("index", "openapi", "tables", "table", "keys", "key", "batch", "changes", "server")
}
REGISTERED = {
    f"http {method.decode()} {_NAMES.get(number, number)}"
    for number, route in routes.ROUTES.items()
    for method in route.operations
} | {
    f"admin {method} {path}" for path, methods in admin_routes.ROUTES.items() for method in methods
}


def _send(user, port, method, target, body=None, **headers):
    status, data = user.http(port, method, target, body, **headers)
    document = None
    with suppress(ValueError):
        document = json.loads(data)
    if isinstance(document, dict) and "results" in document:
        status = document["results"][0]["status"]
    result = Result.DENIED if status in (401, 403) else Result.FAILED
    return Response(Result.SERVED if status < 400 else result, data, document)


def _route(name, need, target="", body=None, **options):
    """Return a case by its name. In ``target``, {table} and {given} are replaced."""
    port, method, path = name.split()[:3]

    def call(user, table, given):
        url = (target or path).format(table=table.name, given=quote(str(given), safe=""))
        return _send(user, port, method, url, body(table, given) if callable(body) else body)

    return {name: Case(need, call, **options)}


def _pages(name, target, cursor, **options):
    """Return the cases for the first and the second page of a listing."""

    def given(root, table):
        first = _send(root, name.split()[0], "GET", target.format(table=table.name))
        return first.document[cursor] or ""

    second = name.removesuffix(")") + (", second page)" if "(" in name else " (second page)")
    return {
        **_route(name, Need.READ, target, **options),
        **_route(second, Need.READ, target + "&after={given}", given=given, **options),
    }


def _last_event(root, table):
    """Return the id of an event that precedes a write."""
    feed = _send(root, "http", "GET", f"/tables/{table.name}/changes").body.decode()
    with_record(root, table)
    return feed.partition("id: ")[2].partition("\n")[0]


def _resumed_feed(user, table, event):
    return _send(user, "http", "GET", f"/tables/{table.name}/changes", **{"Last-Event-ID": event})


def _context(root, table):
    with_record(root, table)
    found = _send(root, "admin", "GET", f"/api/key?table={table.name}&key=w").document
    return found["context"] if table.is_own else "AAAA"


def _counter(root, table):
    """Return the name of a table whose elements can be changed."""
    if table.is_own:
        return root.client.create_table("shop.visits", resolution="counter").name
    return table.name


def _item_edit(table, given):
    """Return an edit that adds a new attribute to the item "k"."""
    item = {"id": {"S": "k"}, "at": {"S": "1"}}
    edited = item | {uuid4().hex: {"N": "1"}}
    return {"table": table.name, "before": json.dumps(item), "after": json.dumps(edited)}


def _item_context(root, table):
    """Give the first team's table the item "w", and return its context."""
    if not table.is_own:
        return "AAAA"
    item = {"id": {"S": "w"}, "at": {"S": "1"}}
    put = {"TableName": table.name.removeprefix("dynamodb."), "Item": item}
    assert root.client.runtime.run(DynamoRequest("PutItem", put, uuid4().hex)).status == 200
    found = _send(root, "admin", "GET", f"/api/records?table={table.name}&key=w").document
    return found["records"][0]["context"]


def _batch(**operation):
    return {"requests": [operation]}


TABLE, KEYS = "/tables/{table}", "/tables/{table}/keys"
ONE_KEY, DYNAMODB = "?table={table}&key=k", {"is_for_dynamodb": True}
MONITORING = "/ /browse /style.css /shared.js /cluster.js /data.js /metrics /openapi.json"
MONITORING += " /metrics/targets"
MONITORING_API = "about topology events status overview history repairs tables consumers"
_CASES = [
    _route("http GET index", Need.NOTHING, "/"),
    _route("http GET openapi", Need.NOTHING, "/openapi.json"),
    _route("http GET tables", Need.LOGIN, "/tables"),
    _route("http GET table", Need.READ, TABLE),
    _route("http PUT table", Need.ADMIN, "/tables/{given}", given=lambda root, t: t.new_name()),
    _route("http PUT table (existing)", Need.READ, TABLE),
    _route("http PATCH table", Need.ADMIN, TABLE, {"max_siblings": 50}),
    _route("http DELETE table", Need.ADMIN, "/tables/{given}", given=disposable),
    _pages("http GET keys", KEYS + "?limit=1", "cursor"),
    _pages("http GET keys (records)", KEYS + "?limit=1&key=k&values=true", "cursor"),
    _route("http GET key", Need.READ, KEYS + "/k"),
    _route("http PUT key", Need.WRITE, KEYS + "/w?replace=true", b"1"),
    _route("http POST key", Need.WRITE, "/tables/{given}/keys/w", {"add": 1}, given=_counter),
    _route("http PATCH key", Need.WRITE, KEYS + "/w?ttl_seconds=600", given=with_record),
    _route("http DELETE key", Need.WRITE, KEYS + "/w", given=with_record),
    _route("http POST batch", Need.READ, TABLE + "/batch", _batch(op="get", key="k")),
    _route(
        "http POST batch (put)",
        Need.WRITE,
        TABLE + "/batch",
        _batch(op="put", key="w", value="1", replace=True),
    ),
    _route("http GET changes", Need.READ, TABLE + "/changes"),
    {"http GET changes (second page)": Case(Need.READ, _resumed_feed, _last_event)},
    *(
        _route(f"http {method} server", Need.NOTHING, "*", fails=True)
        for method in ("GET", "POST", "PUT", "PATCH", "DELETE")
    ),
    *(_route(f"admin GET /health{path}", Need.NOTHING) for path in ("", "/live", "/ready")),
    *(_route(f"admin GET {path}", Need.MONITOR) for path in MONITORING.split()),
    *(_route(f"admin GET /api/{path}", Need.MONITOR) for path in MONITORING_API.split()),
    _route("admin GET /api/top", Need.CLUSTER, "/api/top?seconds=1"),
    _route("admin GET /api/key", Need.READ, "/api/key" + ONE_KEY),
    _route("admin GET /api/editable", Need.READ, "/api/editable" + ONE_KEY),
    _route(
        "admin GET /api/editable (item)",
        Need.READ,
        "/api/editable" + ONE_KEY + "&sort_key=1",
        **DYNAMODB,
    ),
    _route("admin GET /api/explain", Need.READ, "/api/explain" + ONE_KEY),
    _route("admin GET /api/records", Need.READ, "/api/records" + ONE_KEY),
    _route("admin GET /api/records (items)", Need.READ, "/api/records" + ONE_KEY, **DYNAMODB),
    _route("admin GET /api/records (from)", Need.READ, "/api/records" + ONE_KEY + "&start=2"),
    _pages("admin GET /api/keys", "/api/keys?table={table}", "after"),
    _pages("admin GET /api/keys (items)", "/api/keys?table={table}", "after", **DYNAMODB),
    _route(
        "admin POST /api/key",
        Need.WRITE,
        body=lambda t, context: {"table": t.name, "key": "w", "value": "1", "context": context},
        given=_context,
    ),
    _route(
        "admin POST /api/delete",
        Need.WRITE,
        body=lambda t, context: {"table": t.name, "key": "w", "context": context},
        given=_context,
    ),
    _route(
        "admin POST /api/elements",
        Need.WRITE,
        body=lambda t, name: {"table": name, "key": "w", "before": 0, "after": 1},
        given=_counter,
    ),
    _route("admin POST /api/item", Need.WRITE, body=_item_edit, **DYNAMODB),
    _route(
        "admin POST /api/item/delete",
        Need.WRITE,
        body=lambda t, seen: {"table": t.name, "key": "w", "sort_key": "1", "context": seen},
        given=_item_context,
        **DYNAMODB,
    ),
]
CASES = {name: case for cases in _CASES for name, case in cases.items()}

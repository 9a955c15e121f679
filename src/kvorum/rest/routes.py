"""The routes of the REST API, with their handlers, required permissions and OpenAPI descriptions.

The OpenAPI document is served at ``/openapi.json``. Its schemas are generated from the structs of
the requests and responses. Conformance tests compare it with a running node: every response must be
described here, and every request that violates the description must be rejected.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvorum import __version__
from kvorum.config import NodeConfig
from kvorum.http.errors import RETRY_AFTER_SECONDS, HttpProblem
from kvorum.http.exchange import FixedExchange, HttpExchange
from kvorum.http.openapi_schemas import (
    SCHEMA_REF_PREFIX,
    Document,
    answer,
    body_of,
    operation,
    problem,
    query,
    schema_of,
    schemas_of,
)
from kvorum.http.query_string import parse_query
from kvorum.model.quorum import DurabilityName
from kvorum.model.tables import OPTION_TYPES
from kvorum.model.users import MONITOR, AccessLevel
from kvorum.protocol.request_handlers import NO_RIGHT, RequiredRight
from kvorum.rest import request_schemas
from kvorum.rest.batch import Batch
from kvorum.rest.change_stream import Changed, TableChanges
from kvorum.rest.crdt_updates import Change, KeyChange
from kvorum.rest.keys import KeyGet, KeyPut
from kvorum.rest.listing import LIMIT_DEFAULT, LIMIT_MAX, KeyListing
from kvorum.rest.long_poll import WaitingGet
from kvorum.rest.request_schemas import Context, PutIdText
from kvorum.rest.response_schemas import KINDS, Keys, Problem, Results, Siblings, Table, Tables
from kvorum.rest.tables import TableChange, TableEnd, TableShow, TablesShow
from kvorum.rest.url_parsing import (
    BATCH,
    CHANGES,
    DELETE_OPTIONS,
    INDEX,
    KEY,
    KEYS,
    NUMBERS,
    OPENAPI,
    PUT_OPTIONS,
    READ_OPTIONS,
    SERVER,
    TABLE,
    TABLES,
    TOUCH_OPTIONS,
    WAIT_SECONDS_MAX,
    Head,
    parse_options,
)
from kvorum.wire.client_frames import SIBLING_COUNT_MAX

Make = Callable[[Head], HttpExchange]
_ANYWHERE: Final = (
    "malformed", "bad_header", "request_timeout", "uri_too_long", "misdirected", "head_too_large",
    "expectation_failed", "unsupported", "overloaded", "stopping",
)  # fmt: skip


# Parameters.

_TABLE: Final[Document] = {
    "name": "table",
    "in": "path",
    "required": True,
    "schema": {"type": "string", "pattern": "^[A-Za-z0-9_.-]{1,128}$"},
}


def _header(name: str, schema: Document, description: str) -> Document:
    return {"name": name, "in": "header", "schema": schema, "description": description}


_MEANINGS: Final = {
    "r": "answers that a get needs; the table's without it",
    "w": "acks that a write needs; the table's without it",
    "durability": "how many acks are on disk",
    "sloppy": "whether listed fallbacks count",
    "timeout_ms": "give up after this; the node's own limit stays",
    "wait": "seconds to wait for another record than If-None-Match names; without that, for a "
    "value",
    "replace": "replace all that is there now; without it and without a context, values pile up as "
    "siblings",
    "ttl_seconds": "the value ends after so long",
}


def _options(*names: str) -> list[Document]:
    """Return the OpenAPI query parameters for the named options."""
    found = []
    for name in names:
        schema = schema_of(DurabilityName) if name == "durability" else schema_of(bool)
        if name in NUMBERS:
            least, most = NUMBERS[name]
            schema = {"type": "integer", "minimum": least, "maximum": most}
        found.append(query(name, schema, _MEANINGS[name]))
    return found


_CONTEXT: Final = _header(
    "X-Kvorum-Context",
    schema_of(Context),
    "what was read: the write replaces it, and stands beside all else",
)
_AFTER: Final = _header(
    "X-Kvorum-After",
    schema_of(Context),
    "what the answer must have seen: an X-Kvorum-Context of this key, also of another node",
)
_PUT_ID_HEADER: Final = _header(
    "X-Kvorum-Put-Id",
    schema_of(PutIdText),
    "the id of this write: sent again under it, it is made once",
)
_TRACE: Final = _header(
    "X-Kvorum-Trace",
    {"enum": ["0", "1"]},
    "1: tell how the request went, in a header X-Kvorum-Trace for each step",
)
_IF_NONE_MATCH: Final = _header(
    "If-None-Match", {"type": "string"}, "304 if the record still has this ETag"
)

_IF_MATCH: Final = _header(
    "If-Match", {"type": "string"}, "atomic tables: 412 unless the key still has this ETag"
)
_IF_ABSENT: Final = _header(
    "If-None-Match", {"enum": ["*"]}, "atomic tables: 412 if the key has a value"
)


# Responses.


def _problems(*codes: str) -> Document:
    """Return the error responses by status, for ``codes`` and the errors of every request."""
    answers: Document = {}
    for code, kind in KINDS.items():
        if code not in codes and code not in _ANYWHERE:
            continue
        known = answers.setdefault(str(kind.status), problem(Problem, ""))
        text = f"`{code}`: {kind.title}. {kind.action}"
        known["description"] += ("\n\n" if known["description"] else "") + text
        if code == "not_found":
            known["headers"] = _READ_HEADERS
        if kind.status == 503:
            known["headers"] = {
                "Retry-After": {"schema": {"type": "integer", "const": RETRY_AFTER_SECONDS}}
            }
        if code == "throttled":
            known["headers"] = {"Retry-After": {"schema": {"type": "integer", "minimum": 1}}}
    return dict(sorted(answers.items()))


def _described(
    name: str,
    summary: str,
    answers: Document,
    codes: tuple[str, ...] = (),
    parameters: Sequence[Document] = (),
    body: Document | None = None,
) -> Document:
    answers = answers | _problems("bad_query", *codes)
    return operation(name, summary, answers, parameters, body)


_READ_HEADERS: Final[Document] = {
    "X-Kvorum-Context": {"schema": schema_of(Context)},
    "X-Kvorum-Replicas": {"schema": {"type": "string"}},
    "X-Kvorum-Coordinator": {"schema": {"type": "string"}},
    "X-Kvorum-Expires": {
        "description": "when the value expires by itself", "schema": {"type": "string"},
    },
    "X-Kvorum-Fallback-Read": {
        "description": "a fallback was read in an owner's stead", "schema": {"enum": ["true"]},
    },
    "X-Kvorum-May-Miss-Acknowledged": {
        "description": "an owner that is still catching up was counted",
        "schema": {"enum": ["true"]},
    },
}  # fmt: skip
_STEPS: Final[Document] = {
    "X-Kvorum-Trace": {
        "description": "a step of a traced request",
        "schema": {"type": "string"},
    },
}
_ETAG: Final[Document] = {"ETag": {"required": True, "schema": {"type": "string"}}}
_WRITE_HEADERS: Final[Document] = {
    "X-Kvorum-Context": {"required": True, "schema": schema_of(Context)},
    "X-Kvorum-Put-Id": {"required": True, "schema": schema_of(PutIdText)},
    "X-Kvorum-Acks": {"required": True, "schema": {"type": "string"}},
    "X-Kvorum-W": {"required": True, "schema": {"type": "integer"}},
    "X-Kvorum-Sibling-Count": {
        "description": "how many other values stand beside this one; absent if none does",
        "schema": {"type": "integer", "minimum": 1, "maximum": SIBLING_COUNT_MAX},
    },
}
_FOUND: Final[Document] = {
    status: {"description": text, "headers": _READ_HEADERS | _STEPS | _ETAG} | content
    for status, text, content in (
        ("200", "the value", {"content": {"*/*": {"schema": {}}}}),
        (
            "300",
            "siblings",
            {
                "content": {
                    "multipart/mixed": {"schema": {}},
                    "application/json": {"schema": schema_of(Siblings)},
                }
            },
        ),
        ("304", "unchanged", {}),
    )
}
_STORED: Final[Document] = {
    "204": {"description": "written", "headers": _WRITE_HEADERS | _STEPS},
}
_READ_CODES: Final = (
    "bad_path", "bad_request", "bad_context", "not_found", "deleted", "unknown_table", "too_large",
    "quorum_not_met", "timed_out", "conditional_write", "throttled",
)  # fmt: skip
_WRITE_CODES: Final = (
    "bad_path", "bad_request", "bad_context", "unknown_table", "too_many_siblings", "too_large",
    "conflict", "conditional_write", "quorum_not_met", "outcome_unknown", "throttled",
)  # fmt: skip
_TABLE_CODES: Final = (
    "bad_path", "bad_body", "bad_request", "unknown_table", "too_large", "conditional_write",
    "unsupported_media_type",
)  # fmt: skip


# Requests and bodies.

_READS: Final = (*_options(*READ_OPTIONS), _AFTER, _IF_NONE_MATCH, _TRACE)
_CONDITIONS: Final = (_CONTEXT, _PUT_ID_HEADER, _TRACE, _IF_MATCH, _IF_ABSENT)
_TOUCHES: Final = (*_options(*TOUCH_OPTIONS), _PUT_ID_HEADER, _TRACE)
_LISTED: Final = (
    query("prefix", schema_of(str), "of the key; all are looked at all the same"),
    query("after", schema_of(str), "the cursor of an earlier answer"),
    query(
        "limit",
        {"type": "integer", "minimum": 1, "maximum": LIMIT_MAX, "default": LIMIT_DEFAULT},
        "how many at most",
    ),
    query("key", {"type": "string", "minLength": 1}, "list the records of this key, in the order "
          "of their sort keys; the parameters below go with it"),
    query("start", schema_of(str), "the first sort key"),
    query("end", schema_of(str), "the end of the sort keys, excluded"),
    query("reverse", schema_of(bool), "begin at the end"),
    query("values", schema_of(bool), "show what a get of each would find"),
    *_options("r", "sloppy"),
)  # fmt: skip
_WAITED: Final = (
    query(
        "wait",
        {"type": "integer", "minimum": 0, "maximum": WAIT_SECONDS_MAX},
        "seconds to wait for a change; without it the answer comes now",
    ),
    _header(
        "Last-Event-ID",
        schema_of(str),
        "the last id that was received; without it the changes from now on",
    ),
)
_WHICH: Final = query(
    "id", {"type": "string", "pattern": "^[0-9a-fA-F]{16}$"}, "which, where two have the name"
)
_VALUE: Final[Document] = {
    "required": True,
    "content": {"application/octet-stream": {"schema": {}}, "text/plain": {"schema": {}}},
}


def _wish(name: str) -> Document:
    return {"content": {"application/json": {"schema": {"$ref": f"{SCHEMA_REF_PREFIX}{name}"}}}}


# Routes.


class Operation(NamedTuple):
    """The handler and the OpenAPI description of one HTTP method of a route."""

    make: Make
    described: Document = {}


class Route(NamedTuple):
    """The operations of one path, and the permissions that they require."""

    operations: dict[bytes, Operation]  # By HTTP method. The GET operation also handles HEAD.
    # The access level that GET requires on the table. If the path names no table, the level applies
    # to monitoring.
    reads: AccessLevel
    writes: AccessLevel = AccessLevel.ADMIN  # The access level that all other methods require.


def _fixed(head: Head) -> HttpExchange:
    parse_query(head.query, ())
    return FixedExchange(head.connection, head.api.fixed[head.route])


def _get_key(head: Head) -> HttpExchange:
    options = parse_options(head.query, READ_OPTIONS)
    return (WaitingGet if options.wait else KeyGet)(head, options)


def _refuse(head: Head) -> HttpExchange:
    raise HttpProblem("bad_path", "only OPTIONS may ask about *, the node itself")


ROUTES: Final = {
    INDEX: Route({
        b"GET": Operation(_fixed, _described("index", "What this is", {"200": answer(dict)})),
    }, AccessLevel.NONE, AccessLevel.NONE),
    OPENAPI: Route({
        b"GET": Operation(_fixed, _described("openapi", "This document", {"200": answer(dict)})),
    }, AccessLevel.NONE, AccessLevel.NONE),
    TABLES: Route({
        b"GET": Operation(TablesShow, _described(
            "list_tables", "All tables", {"200": answer(Tables)},
        )),
    }, AccessLevel.READ, AccessLevel.READ),
    TABLE: Route({
        b"GET": Operation(TableShow, _described(
            "get_table", "One table", {"200": answer(Table)}, ("bad_path", "unknown_table"),
        )),
        b"PUT": Operation(TableChange, _described(
            "create_table", "Create a table; again is fine if it has the settings given",
            {"200": answer(Table), "201": answer(Table)}, (*_TABLE_CODES, "table_exists"), (),
            _wish("TableWish"),
        )),
        b"PATCH": Operation(TableChange, _described(
            "set_table", "Change settings", {"200": answer(Table)}, _TABLE_CODES, (),
            _wish("TableChange"),
        )),
        b"DELETE": Operation(TableEnd, _described(
            "drop_table", "Drop a table for good; its keys are gone at once",
            {"204": {"description": "dropped"}}, _TABLE_CODES, [_WHICH],
        )),
    }, AccessLevel.READ),
    KEYS: Route({
        b"GET": Operation(KeyListing, _described(
            "list_keys", "Keys with a value, in the order of the ring", {"200": answer(Keys)},
            ("bad_path", "bad_request", "unknown_table", "throttled"), _LISTED,
        )),
    }, AccessLevel.READ),
    KEY: Route({
        b"GET": Operation(_get_key, _described("get", "Read a key", _FOUND, _READ_CODES, _READS)),
        b"POST": Operation(KeyChange, _described(
            "change", "Change a set, map or counter", _STORED,
            (*_WRITE_CODES, "bad_body", "unsupported_media_type"), _TOUCHES, body_of(Change),
        )),
        b"PUT": Operation(KeyPut, _described(
            "put", "Write a value", _STORED,
            (*_WRITE_CODES, "length_required", "unsupported_media_type"),
            (*_options(*PUT_OPTIONS), *_CONDITIONS), _VALUE,
        )),
        b"PATCH": Operation(KeyPut, _described(
            "touch", "Give the value that is there another time to live", _STORED,
            (*_WRITE_CODES, "not_found", "bad_body"), (*_TOUCHES, _IF_MATCH),
        )),
        b"DELETE": Operation(KeyPut, _described(
            "delete", "Delete what the context has read, or else all that is there", _STORED,
            (*_WRITE_CODES, "bad_body"), (*_options(*DELETE_OPTIONS), *_CONDITIONS),
        )),
    }, AccessLevel.READ, AccessLevel.WRITE),
    # Write permission is checked separately for each write in the batch.
    BATCH: Route({
        b"POST": Operation(Batch, _described(
            "batch", "Many requests at once, each with its own outcome", {"200": answer(Results)},
            ("bad_path", "bad_body", "unknown_table", "too_large", "unsupported_media_type"),
            _options("timeout_ms"), body_of(request_schemas.Batch),
        )),
    }, AccessLevel.READ, AccessLevel.READ),
    CHANGES: Route({
        b"GET": Operation(TableChanges, _described(
            "changes", "The changes of an atomic table, as server-sent events",
            {"200": answer(str, "text/event-stream")
             | {"description": "each event is a `Changed`"}},
            ("bad_path", "bad_header", "bad_request", "unknown_table", "quorum_not_met",
             "throttled"),
            _WAITED,
        )),
    }, AccessLevel.READ, AccessLevel.READ),
    SERVER: Route(
        dict.fromkeys((b"GET", b"POST", b"PUT", b"PATCH", b"DELETE"), Operation(_refuse)),
        AccessLevel.NONE, AccessLevel.NONE,
    ),
}  # fmt: skip


def need_of(head: Head) -> RequiredRight:
    """Return the permission that a request requires."""
    route = ROUTES[head.route]
    level = route.reads if head.method in (b"GET", b"HEAD") else route.writes
    if level == AccessLevel.NONE or head.method == b"OPTIONS":
        return NO_RIGHT
    return RequiredRight(level, head.table.decode("latin-1") or MONITOR)


def allowed(route: Route) -> str:
    """Return the value of the ``Allow`` header for a route."""
    names = ["GET, HEAD" if method == b"GET" else method.decode() for method in route.operations]
    return ", ".join([*names, "OPTIONS"])


# The OpenAPI document.


def openapi(config: NodeConfig) -> Document:
    """Return the OpenAPI 3.1 document of a node with these settings."""
    paths: Document = {
        path: ({"parameters": [_TABLE]} if "{table}" in path else {})
        | {method.decode().lower(): one.described for method, one in route.operations.items()}
        for path, route in ROUTES.items()
        if path != SERVER
    }
    key = paths[KEY]
    text = f"the value, at most {config.value_bytes_max} bytes; its type is kept"
    key["put"] = key["put"] | {"requestBody": _VALUE | {"description": text}}
    responses = key["get"]["responses"]
    key["head"] = key["get"] | {
        "operationId": "head",
        "summary": "Read a key without its value",
        "responses": responses | {status: _without_content(responses[status]) for status in _FOUND},
    }
    key["parameters"] = [_TABLE, _path("key", config.partition_key_bytes_max)]
    sort_key = _path("sort_key", config.sort_key_bytes_max)
    paths[KEY + "/{sort_key}"] = {
        name: [*one, sort_key]
        if name == "parameters"
        else one | {"operationId": f"{one['operationId']}_sorted"}
        for name, one in key.items()
    }
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "kvorum",
            "version": __version__,
            "description": "An always-writable, replicated key-value store over HTTP. Concurrent "
            "writes are kept as siblings; a write that carries X-Kvorum-Context replaces exactly "
            "what its writer has read.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {"schemas": _schemas()},
    }


def _without_content(response: Document) -> Document:
    return {name: part for name, part in response.items() if name != "content"}


def _path(name: str, most: int) -> Document:
    return {
        "name": name,
        "in": "path",
        "required": True,
        "description": "bytes, percent-encoded; a slash is %2F",
        "schema": {"type": "string", "minLength": 1, "maxLength": most},
    }


def _schemas() -> Document:
    schemas = schemas_of(Change, Siblings, Keys, Tables, Results, request_schemas.Batch, Changed)
    schemas["Bytes"] |= {"minProperties": 1, "maxProperties": 1}
    wish = schemas["Table"]["properties"]
    settings = {name: wish[name] for name in (*OPTION_TYPES, "limits")}
    schemas["TableWish"] = {
        "type": "object",
        "properties": settings,
        "additionalProperties": False,
    }
    changes = {name: settings[name] for name in settings if name != "resolution"}
    schemas["TableChange"] = schemas["TableWish"] | {"properties": changes}
    return schemas

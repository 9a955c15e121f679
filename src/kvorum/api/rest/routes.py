"""The routes of the REST API, with their handlers, required permissions and OpenAPI descriptions.

The OpenAPI document is served at ``/openapi.json``. Its schemas are generated from the structs of
the requests and responses. Conformance tests compare it with a running node: every response must be
described here, and every request that violates the description must be rejected.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvorum import __version__
from kvorum.api.http.errors import RETRY_AFTER_SECONDS, HttpProblem
from kvorum.api.http.exchange import FixedExchange, HttpExchange
from kvorum.api.http.query_string import parse_query
from kvorum.api.openapi_schemas import (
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
from kvorum.api.rest import request_schemas
from kvorum.api.rest.batch import BatchRequest
from kvorum.api.rest.change_stream import Changed, change_feed_request
from kvorum.api.rest.crdt_updates import Change, KeyChange
from kvorum.api.rest.keys import KeyGet, KeyPut
from kvorum.api.rest.listing import LIMIT_DEFAULT, LIMIT_MAX, ListingRequest
from kvorum.api.rest.long_poll import WaitingGet
from kvorum.api.rest.query_options import (
    DELETE_OPTIONS,
    FOREVER,
    NUMBERS,
    PUT_OPTIONS,
    READ_OPTIONS,
    TOUCH_OPTIONS,
    WAIT_SECONDS_MAX,
    parse_options,
)
from kvorum.api.rest.request_schemas import Context, PutIdText
from kvorum.api.rest.response_schemas import KINDS, Keys, Problem, Results, Siblings, Table, Tables
from kvorum.api.rest.tables import DropTableRequest, GetTableRequest, ListTablesRequest, TableChange
from kvorum.api.rest.url_parsing import (
    BATCH,
    CHANGES,
    INDEX,
    KEY,
    KEYS,
    OPENAPI,
    SERVER,
    TABLE,
    TABLES,
    RequestHead,
)
from kvorum.base.config import NodeConfig
from kvorum.model.quorum import DurabilityName
from kvorum.model.table_options import FIXED_AT_CREATION, OPTION_TYPES
from kvorum.model.users import AccessLevel
from kvorum.protocol.request_handlers import ANY_USER, NO_RIGHT, RequiredRight
from kvorum.wire.client_frames import SIBLING_COUNT_MAX

Make = Callable[[RequestHead], HttpExchange]
_COMMON_CODES: Final = (
    "malformed", "bad_header", "request_timeout", "uri_too_long", "misdirected", "head_too_large",
    "expectation_failed", "unsupported", "overloaded", "stopping", "internal_error",
    "page_not_allowed",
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


_OPTION_DESCRIPTIONS: Final = {
    "r": (
        "Read quorum: the number of replicas that must respond. Defaults to the table's setting."
    ),
    "w": (
        "Write quorum: the number of replicas that must acknowledge the write. Defaults to "
        "the table's setting."
    ),
    "durability": (
        "How many of the acknowledging replicas must have synced the write to disk. Defaults "
        "to the table's setting."
    ),
    "sloppy": (
        "For a write, whether fallback nodes, which stand in for unreachable owners, count toward "
        "the quorum. For a read, whether it may return an outdated result instead of failing. "
        "Defaults to the table's setting sloppy for a write, and sloppy_reads for a get or range."
    ),
    "timeout_ms": (
        "Timeout in milliseconds. The node's own timeout still applies. A write that times "
        "out may still take effect."
    ),
    "wait": (
        "Long polling: wait up to this many seconds for the key's ETag to differ from "
        "If-None-Match. Without that header, wait for the key to have a value."
    ),
    "replace": (
        "Whether a write without X-Kvorum-Context replaces all current values of the key, which "
        "is the default. With false, the write is blind: it reads nothing, so "
        "values accumulate as siblings."
    ),
    "ttl_seconds": (
        "Time to live: the value expires after this many seconds, or never with `forever`. The "
        "default is the table's setting. A PATCH is refused if the table has none."
    ),
}


def _options(*names: str) -> list[Document]:
    """Return the OpenAPI query parameters for the named options."""
    parameters = []
    for name in names:
        schema = schema_of(DurabilityName) if name == "durability" else schema_of(bool)
        if name in NUMBERS:
            minimum, maximum = NUMBERS[name]
            schema = {"type": "integer", "minimum": minimum, "maximum": maximum}
        if name == "ttl_seconds":
            schema = {"anyOf": [schema, {"type": "string", "enum": [FOREVER]}]}
        parameters.append(query(name, schema, _OPTION_DESCRIPTIONS[name]))
    return parameters


_CONTEXT: Final = _header(
    "X-Kvorum-Context",
    schema_of(Context),
    "The context from an earlier response for this key. It identifies the values that the "
    "client has seen, and the write replaces exactly those. Values that were written "
    "concurrently remain as siblings.",
)
_AFTER: Final = _header(
    "X-Kvorum-After",
    schema_of(Context),
    "The X-Kvorum-Context of an earlier response for this key, from any node. The read returns "
    "data that is at least as recent as that response.",
)
_PUT_ID_HEADER: Final = _header(
    "X-Kvorum-Put-Id",
    schema_of(PutIdText),
    "The id of this write, for safe retries. A node applies the write only once if it receives "
    "the same id again within its retry window (the setting `retry_window_ms`). The id has the "
    "form TIME-ID: TIME is the time of the first attempt in milliseconds since the Unix epoch, "
    "and ID is 32 random hexadecimal digits.",
)
_TRACE: Final = _header(
    "X-Kvorum-Trace",
    {"enum": ["0", "1"]},
    "Set to 1 to trace the request. The response then has one X-Kvorum-Trace header for each step.",
)
_IF_NONE_MATCH: Final = _header(
    "If-None-Match",
    {"type": "string"},
    "An ETag from an earlier read. The response is 304 if the key still has this ETag "
    "and has a single value.",
)

_IF_MATCH: Final = _header(
    "If-Match",
    {"type": "string"},
    "Atomic tables only: write only if the key still has this ETag. Otherwise the response is 412.",
)
_IF_ABSENT: Final = _header(
    "If-None-Match",
    {"enum": ["*"]},
    "Atomic tables only: write only if the key has no value. Otherwise the response is 412.",
)


# Responses.


def _problems(*codes: str) -> Document:
    """Return the error responses by status, for ``codes`` and the errors of every request."""
    answers: Document = {}
    for code, kind in KINDS.items():
        if code not in codes and code not in _COMMON_CODES:
            continue
        response = answers.setdefault(str(kind.status), problem(Problem, ""))
        text = f"`{code}`: {kind.title}. {kind.action}"
        response["description"] += ("\n\n" if response["description"] else "") + text
        if code == "not_found":
            response["headers"] = _READ_HEADERS | {"ETag": {"schema": {"type": "string"}}}
        if kind.status == 503:
            response["headers"] = {
                "Retry-After": {"schema": {"type": "integer", "const": RETRY_AFTER_SECONDS}}
            }
        if code == "throttled":
            response["headers"] = {"Retry-After": {"schema": {"type": "integer", "minimum": 1}}}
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
    "X-Kvorum-Context": {
        "description": (
            "Send this context with the next write to replace only the values that this read "
            "returned. A key without a value has a context too."
        ),
        "schema": schema_of(Context),
    },
    "X-Kvorum-Replicas": {
        "description": "The nodes whose replicas were read.",
        "schema": {"type": "string"},
    },
    "X-Kvorum-Coordinator": {
        "description": "The node that coordinated the request.",
        "schema": {"type": "string"},
    },
    "X-Kvorum-Expires": {
        "description": "The time at which the value expires, in ISO 8601 format.",
        "schema": {"type": "string"},
    },
    "X-Kvorum-Fallback-Read": {
        "description": (
            "Present if a sloppy read has used a fallback node in place of an owner. The "
            "response may lack acknowledged writes."
        ),
        "schema": {"enum": ["true"]},
    },
    "X-Kvorum-May-Miss-Acknowledged": {
        "description": (
            "Present if a replica that is still catching up on missing data counted toward the "
            "read quorum. The response may lack acknowledged writes. That does not happen with "
            "the default settings."
        ),
        "schema": {"enum": ["true"]},
    },
}
_TRACE_HEADERS: Final[Document] = {
    "X-Kvorum-Trace": {
        "description": "One step of a traced request. The header is repeated for each step.",
        "schema": {"type": "string"},
    },
}
_ETAG: Final[Document] = {"ETag": {"required": True, "schema": {"type": "string"}}}
_WRITE_HEADERS: Final[Document] = {
    "ETag": {
        "description": (
            "The ETag that a read shows until the next write, unless the key has siblings. Absent "
            "after a POST or PATCH in a table that is not atomic."
        ),
        "schema": {"type": "string"},
    },
    "X-Kvorum-Context": {"required": True, "schema": schema_of(Context)},
    "X-Kvorum-Put-Id": {"required": True, "schema": schema_of(PutIdText)},
    "X-Kvorum-Acks": {
        "description": "The nodes that acknowledged the write, with their durability levels.",
        "required": True,
        "schema": {"type": "string"},
    },
    "X-Kvorum-W": {
        "description": "The number of acknowledgments that the write required.",
        "required": True,
        "schema": {"type": "integer"},
    },
    "X-Kvorum-Sibling-Count": {
        "description": (
            "The number of other values (siblings) that the key has besides the one just "
            "written. Absent if there are none."
        ),
        "schema": {"type": "integer", "minimum": 1, "maximum": SIBLING_COUNT_MAX},
    },
    "X-Kvorum-Partial-Read": {
        "description": (
            "Present if the write has read the key from fewer than `r` up-to-date owners. A value "
            "or element that it should have replaced or removed may then survive."
        ),
        "schema": {"const": "true"},
    },
}
_SIBLINGS: Final[Document] = {
    "content": {
        "multipart/mixed": {"schema": {}},
        "application/json": {"schema": schema_of(Siblings)},
    }
}
_FOUND: Final[Document] = {
    status: {"description": text, "headers": _READ_HEADERS | _TRACE_HEADERS | _ETAG} | content
    for status, text, content in (
        (
            "200",
            "The key has a single value, which is the response body.",
            {"content": {"*/*": {"schema": {}}}},
        ),
        (
            "300",
            "The key has several concurrent values (siblings), and the Accept header names "
            "`application/json` or `multipart/mixed`. The body contains all siblings.",
            _SIBLINGS,
        ),
        ("304", "The key still has the ETag that was sent in If-None-Match.", {}),
        (
            "409",
            "The key has several concurrent values (siblings), and the Accept header names "
            "neither `application/json` nor `multipart/mixed`. The body contains all siblings, "
            "as with status 300.",
            _SIBLINGS,
        ),
    )
}
_FEED_DESCRIPTION: Final = (
    "A stream of events. The data of each change event is a `Changed` document. An event named "
    "`anew`, which is sent only with `on_gap=anew`, means that the feed could not continue at the "
    "given id, and restarts with the oldest retained change. An event named "
    "`position` only carries an id. The response stays open if the request has "
    "`Accept: text/event-stream` and `Cache-Control: no-cache`, as that of an EventSource does. "
    "A browser's request without `wait` needs only the first header. "
    "Otherwise it ends after one batch of changes."
)
_STORED: Final[Document] = {
    "204": {
        "description": "The write was acknowledged by a write quorum.",
        "headers": _WRITE_HEADERS | _TRACE_HEADERS,
    },
}
_SUM: Final[Document] = {
    "200": {
        "description": "The number in an atomic table was changed. The body is its new value.",
        "headers": _WRITE_HEADERS | _TRACE_HEADERS,
        "content": {"application/json": {"schema": {"type": "number"}}},
    },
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
_LISTING_PARAMETERS: Final = (
    query(
        "prefix",
        schema_of(str),
        "List only keys that start with this prefix. The node still scans all keys of the table.",
    ),
    query(
        "after",
        schema_of(str),
        "The cursor from an earlier response. The listing continues where that response ended.",
    ),
    query(
        "limit",
        {"type": "integer", "minimum": 1, "maximum": LIMIT_MAX, "default": LIMIT_DEFAULT},
        "The maximum number of rows to return.",
    ),
    query(
        "key",
        {"type": "string", "minLength": 1},
        "List the records that are stored under this key, ordered by their sort keys. Without "
        "this parameter, the table's keys are listed. The parameters `start`, `end`, `reverse` "
        "and `values` require this parameter.",
    ),
    query("start", schema_of(str), "The lower bound of the sort keys (inclusive)."),
    query("end", schema_of(str), "The upper bound of the sort keys (exclusive)."),
    query("reverse", schema_of(bool), "List the records in descending order of their sort keys."),
    query(
        "values",
        schema_of(bool),
        "Include the value and metadata of each record, as a read would return them.",
    ),
    *_options("r", "sloppy"),
)
_FEED_PARAMETERS: Final = (
    query(
        "wait",
        {"type": "integer", "minimum": 0, "maximum": WAIT_SECONDS_MAX},
        "Wait up to this many seconds for a change. By default the response is sent immediately. "
        "A response that stays open ends after this time, and by default never.",
    ),
    query(
        "last_event_id",
        schema_of(str),
        "Like the header Last-Event-ID, which a web page cannot set. The header takes precedence.",
    ),
    query(
        "lastEventId",
        schema_of(str),
        "The name that EventSource polyfills use. It takes precedence over last_event_id.",
    ),
    query(
        "on_gap",
        {"type": "string", "enum": ["error", "anew"], "default": "error"},
        "What happens if the feed cannot continue at the given id: the error `changes_lost`, or "
        "the event `anew`, followed by all retained changes.",
    ),
    _header(
        "Last-Event-ID",
        schema_of(str),
        "The id of the last event that was received. The feed continues after it. Without an id, "
        "the feed starts at the current time.",
    ),
)
_TABLE_ID: Final = query(
    "id",
    {"type": "string", "pattern": "^[0-9a-fA-F]{16}$"},
    "The id of the table to drop, as shown by GET /tables. Needed only if two tables "
    "have the same name.",
)
_VALUE: Final[Document] = {
    "required": True,
    "content": {"application/octet-stream": {"schema": {}}, "text/plain": {"schema": {}}},
}


def _settings_body(name: str) -> Document:
    return {"content": {"application/json": {"schema": {"$ref": f"{SCHEMA_REF_PREFIX}{name}"}}}}


# Routes.


class RestOperation(NamedTuple):
    """The handler and the OpenAPI description of one HTTP method of a route."""

    make: Make
    described: Document = {}


class Route(NamedTuple):
    """The operations of one path, and the permissions that they require."""

    operations: dict[bytes, RestOperation]  # By HTTP method. The GET operation also handles HEAD.
    # The access level that GET requires on the table. If the path names no table, the level applies
    # to the permission to monitor the cluster.
    reads: AccessLevel
    writes: AccessLevel = AccessLevel.ADMIN  # The access level that all other methods require.


def _fixed(head: RequestHead) -> HttpExchange:
    parse_query(head.query, ())
    return FixedExchange(head.connection, head.api.fixed[head.route])


def _get_key(head: RequestHead) -> HttpExchange:
    options = parse_options(head.query, READ_OPTIONS)
    return (WaitingGet if options.wait else KeyGet)(head, options)


def _refuse(head: RequestHead) -> HttpExchange:
    raise HttpProblem("bad_path", "the request target * is allowed only with OPTIONS")


ROUTES: Final = {
    INDEX: Route(
        {
            b"GET": RestOperation(
                _fixed,
                _described(
                    "index", "Show the node's name and software version", {"200": answer(dict)}
                ),
            ),
        },
        AccessLevel.NONE,
        AccessLevel.NONE,
    ),
    OPENAPI: Route(
        {
            b"GET": RestOperation(
                _fixed, _described("openapi", "Get this OpenAPI document", {"200": answer(dict)})
            ),
        },
        AccessLevel.NONE,
        AccessLevel.NONE,
    ),
    TABLES: Route(
        {
            b"GET": RestOperation(
                ListTablesRequest,
                _described(
                    "list_tables",
                    "List the tables",
                    {"200": answer(Tables)},
                ),
            ),
        },
        AccessLevel.READ,
        AccessLevel.READ,
    ),
    TABLE: Route(
        {
            b"GET": RestOperation(
                GetTableRequest,
                _described(
                    "get_table",
                    "Show a table's settings and size",
                    {"200": answer(Table)},
                    ("bad_path", "unknown_table"),
                ),
            ),
            b"PUT": RestOperation(
                TableChange,
                _described(
                    "create_table",
                    "Create a table, or confirm that it exists with these settings",
                    {"200": answer(Table), "201": answer(Table)},
                    (*_TABLE_CODES, "table_exists"),
                    (),
                    _settings_body("TableWish"),
                ),
            ),
            b"PATCH": RestOperation(
                TableChange,
                _described(
                    "set_table",
                    "Change a table's settings",
                    {"200": answer(Table)},
                    _TABLE_CODES,
                    (),
                    _settings_body("TableChange"),
                ),
            ),
            b"DELETE": RestOperation(
                DropTableRequest,
                _described(
                    "drop_table",
                    "Drop a table and permanently delete all its data",
                    {"204": {"description": "The table was dropped."}},
                    _TABLE_CODES,
                    [_TABLE_ID],
                ),
            ),
        },
        AccessLevel.READ,
    ),
    KEYS: Route(
        {
            b"GET": RestOperation(
                ListingRequest,
                _described(
                    "list_keys",
                    "List the keys of a table in hash order, or the records of one key",
                    {"200": answer(Keys)},
                    ("bad_path", "bad_request", "unknown_table", "throttled"),
                    _LISTING_PARAMETERS,
                ),
            ),
        },
        AccessLevel.READ,
    ),
    KEY: Route(
        {
            b"GET": RestOperation(
                _get_key, _described("get", "Read a key", _FOUND, _READ_CODES, _READS)
            ),
            b"POST": RestOperation(
                KeyChange,
                _described(
                    "change",
                    "Update a set, map or counter, or add to a number in an atomic table",
                    _SUM | _STORED,
                    (*_WRITE_CODES, "bad_body", "unsupported_media_type"),
                    _TOUCHES,
                    body_of(Change),
                ),
            ),
            b"PUT": RestOperation(
                KeyPut,
                _described(
                    "put",
                    "Write a value that replaces the values that an earlier read returned, or all "
                    "current values if no context is sent",
                    _STORED,
                    (*_WRITE_CODES, "length_required", "unsupported_media_type"),
                    (*_options(*PUT_OPTIONS), *_CONDITIONS),
                    _VALUE,
                ),
            ),
            b"PATCH": RestOperation(
                KeyPut,
                _described(
                    "touch",
                    "Change the time to live of a key's value",
                    _STORED,
                    (*_WRITE_CODES, "not_found", "bad_body"),
                    (*_TOUCHES, _IF_MATCH),
                ),
            ),
            b"DELETE": RestOperation(
                KeyPut,
                _described(
                    "delete",
                    "Delete the values that an earlier read returned, or all current values if "
                    "no context is sent",
                    _STORED,
                    (*_WRITE_CODES, "bad_body"),
                    (*_options(*DELETE_OPTIONS), *_CONDITIONS),
                ),
            ),
        },
        AccessLevel.READ,
        AccessLevel.WRITE,
    ),
    # Write permission is checked separately for each write in the batch.
    BATCH: Route(
        {
            b"POST": RestOperation(
                BatchRequest,
                _described(
                    "batch",
                    "Run several independent reads and writes in one request",
                    {"200": answer(Results)},
                    (
                        "bad_path",
                        "bad_body",
                        "unknown_table",
                        "too_large",
                        "unsupported_media_type",
                    ),
                    _options("timeout_ms"),
                    body_of(request_schemas.Batch),
                ),
            ),
        },
        AccessLevel.READ,
        AccessLevel.READ,
    ),
    CHANGES: Route(
        {
            b"GET": RestOperation(
                change_feed_request,
                _described(
                    "changes",
                    "Read the change feed of an atomic table as server-sent events",
                    {"200": answer(str, "text/event-stream") | {"description": _FEED_DESCRIPTION}},
                    (
                        "bad_path",
                        "bad_header",
                        "bad_request",
                        "unknown_table",
                        "changes_lost",
                        "quorum_not_met",
                        "throttled",
                    ),
                    _FEED_PARAMETERS,
                ),
            ),
        },
        AccessLevel.READ,
        AccessLevel.READ,
    ),
    SERVER: Route(
        dict.fromkeys((b"GET", b"POST", b"PUT", b"PATCH", b"DELETE"), RestOperation(_refuse)),
        AccessLevel.NONE,
        AccessLevel.NONE,
    ),
}


def need_of(head: RequestHead) -> RequiredRight:
    """Return the permission that a request requires."""
    route = ROUTES[head.route]
    level = route.reads if head.method in (b"GET", b"HEAD") else route.writes
    if level == AccessLevel.NONE or head.method == b"OPTIONS":
        return NO_RIGHT
    return RequiredRight(level, head.table.decode("latin-1")) if head.table else ANY_USER


def allowed(route: Route) -> str:
    """Return the value of the ``Allow`` header for a route."""
    names = ["GET, HEAD" if method == b"GET" else method.decode() for method in route.operations]
    return ", ".join([*names, "OPTIONS"])


# The OpenAPI document.


def openapi(config: NodeConfig) -> Document:
    """Return the OpenAPI 3.1 document of a node with these settings."""
    paths: Document = {
        path: ({"parameters": [_TABLE]} if "{table}" in path else {})
        | {method.decode().lower(): entry.described for method, entry in route.operations.items()}
        for path, route in ROUTES.items()
        if path != SERVER
    }
    key = paths[KEY]
    text = f"The value, at most {config.value_bytes_max} bytes. Its Content-Type is stored with it."
    key["put"] = key["put"] | {"requestBody": _VALUE | {"description": text}}
    responses = key["get"]["responses"]
    key["head"] = key["get"] | {
        "operationId": "head",
        "summary": "Read a key's headers without its value",
        "responses": responses | {status: _without_content(responses[status]) for status in _FOUND},
    }
    key["parameters"] = [_TABLE, _path("key", config.partition_key_bytes_max)]
    sort_key = _path("sort_key", config.sort_key_bytes_max)
    paths[KEY + "/{sort_key}"] = {
        name: [*entry, sort_key]
        if name == "parameters"
        else entry | {"operationId": f"{entry['operationId']}_sorted"}
        for name, entry in key.items()
    }
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "kvorum",
            "version": __version__,
            "description": (
                "The HTTP API of kvorum, a replicated, highly available key-value store. "
                "Concurrent writes to a key are kept as siblings. A write that carries the "
                "X-Kvorum-Context of an earlier read replaces exactly the values that the "
                "read returned."
            ),
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {"schemas": _schemas()},
    }


def _without_content(response: Document) -> Document:
    return {name: part for name, part in response.items() if name != "content"}


def _path(name: str, max_length: int) -> Document:
    return {
        "name": name,
        "in": "path",
        "required": True,
        "description": "Arbitrary bytes, percent-encoded. Write a slash as %2F.",
        "schema": {"type": "string", "minLength": 1, "maxLength": max_length},
    }


def _schemas() -> Document:
    schemas = schemas_of(Change, Siblings, Keys, Tables, Results, request_schemas.Batch, Changed)
    schemas["Bytes"] |= {"minProperties": 1, "maxProperties": 1}
    table_properties = schemas["Table"]["properties"]
    settings = {name: table_properties[name] for name in (*OPTION_TYPES, "limits")}
    schemas["TableWish"] = {
        "type": "object",
        "properties": settings,
        "additionalProperties": False,
    }
    changes = {name: settings[name] for name in settings if name not in FIXED_AT_CREATION}
    schemas["TableChange"] = schemas["TableWish"] | {"properties": changes}
    return schemas

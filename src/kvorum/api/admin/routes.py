"""The routes of the admin port, and the OpenAPI document that describes them.

The document is served at ``/openapi.json``. Its schemas are generated from the structs of the
requests and responses. Tests check running nodes against it: every response must match its schema
exactly, and every request that violates a schema must be refused.
"""

from collections.abc import Awaitable, Callable, Sequence
from importlib.resources import files
from typing import Any, Final, NamedTuple

import msgspec

from kvorum.api.admin.data_page.data_browser import (
    RECORDS_MAX,
    DeleteWish,
    Keys,
    Records,
    delete,
    show_keys,
    show_records,
)
from kvorum.api.admin.data_page.item_editor import ItemChanged, ItemWish, change_item, delete_item
from kvorum.api.admin.data_page.record_editor import (
    ChangeWish,
    Editable,
    change_elements,
    open_record,
    put_value,
)
from kvorum.api.admin.handlers import TOP_SECONDS_MAX, Api, ShownEvent
from kvorum.api.admin.schemas import (
    HTML,
    JSON,
    NUMBER_MAX,
    Encoding,
    Health,
    Key,
    Live,
    Problem,
    PutWish,
    Ready,
    Request,
    TableName,
    answer_of,
)
from kvorum.api.admin.scrape_targets import TargetGroup
from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.query_string import parse_query
from kvorum.api.openapi_schemas import (
    Document,
    answer,
    body_of,
    operation,
    problem,
    query,
    schema_of,
    schemas_of,
)
from kvorum.status.consumers import Consumer
from kvorum.status.explain import Explained
from kvorum.status.hot_keys import KEYS_MAX, Top
from kvorum.status.json_views import Found, Stored, Table
from kvorum.status.node_states import SilentNode, SpeakingNode, Status
from kvorum.status.overview import About, NodeOverview, Overview, Ring, SilentOverview
from kvorum.status.repairs import Repairs
from kvorum.status.request_history import History

SCRIPT: Final = "text/javascript; charset=utf-8"
# The file and media type for each path.
PAGES: Final = {
    "/": ("cluster.html", HTML),
    "/browse": ("data.html", HTML),
    "/style.css": ("style.css", "text/css; charset=utf-8"),
    "/shared.js": ("shared.js", SCRIPT),
    "/cluster.js": ("cluster.js", SCRIPT),
    "/data.js": ("data.js", SCRIPT),
}
# Scripts that are split into several source files. The parts and the main file are joined and
# served as one script, so that reorganizing the sources does not change the HTTP routes.
SCRIPT_PARTS: Final = {
    "cluster.js": (
        "cluster_state.js",
        "cluster_format.js",
        "cluster_summary.js",
        "cluster_actions.js",
        "cluster_nodes.js",
        "cluster_tables.js",
        "cluster_top.js",
        "cluster_consumers.js",
        "cluster_charts.js",
        "cluster_repairs.js",
    ),
    "data.js": (
        "data_json.js",
        "data_bytes.js",
        "data_feedback.js",
        "data_keys.js",
        "data_listing.js",
        "data_items.js",
        "data_records.js",
        "data_confirmations.js",
        "data_editors.js",
        "data_value_editor.js",
        "data_json_editor.js",
    ),
}
# Statuses that any request can get: malformed, unauthenticated, forbidden or misdirected.
_COMMON_ERRORS: Final = (400, 401, 403, 421)
_CLUSTER_ERRORS: Final = (500, 503, 504)
_READ_ERRORS: Final = (404, 413, 429, *_CLUSTER_ERRORS)
_WRITE_ERRORS: Final = (*_READ_ERRORS, 409, 412)


class AdminOperation(NamedTuple):
    """The handler and the documentation for one HTTP method of a path."""

    name: str
    summary: str
    shows: Any  # The type of the response body.
    answer: Callable[[Api, Request], Awaitable[HttpResponse]]
    parameters: Sequence[Document] = ()
    errors: tuple[int, ...] = ()  # Error statuses in addition to those that any request can get.
    takes: type | None = None  # The type of the request body.
    media_types: tuple[str, ...] = (JSON,)
    # Whether the handler sends all its requests with the user's credentials, so that the nodes
    # apply that user's rights and limits. Any other operation needs the right to monitor.
    acts_as_user: bool = False


def _page(file: str, media_type: str) -> AdminOperation:
    """Return an operation that serves a static file of the admin page."""
    folder = files("kvorum.api.admin") / "web"
    sources = [(folder / name).read_bytes() for name in (*SCRIPT_PARTS.get(file, ()), file)]
    response = answer_of(media_type, b"\n".join(sources))

    async def show(api: Api, request: Request) -> HttpResponse:
        return response

    name, kind = file.replace(".", "_"), media_type.partition(";")[0]
    return AdminOperation(name, f"The file {file}", str, show, media_types=(kind,))


async def _openapi(api: Api, request: Request) -> HttpResponse:
    return answer_of(JSON, msgspec.json.encode(openapi(api.software)))


def _after(meaning: str) -> Document:
    return query("after", {"type": "integer", "minimum": 0, "maximum": NUMBER_MAX}, meaning)


_key = query("key", schema_of(Key), "The partition key.") | {"required": True}
_table = query(
    "table", schema_of(TableName), "The table. If omitted, the table ``default`` is used."
)
_encoding = query("encoding", schema_of(Encoding), "The encoding of the keys in this request.")
_ONE_KEY: Final = (
    _key,
    _table,
    query("sort_key", schema_of(str), "The sort key, if the record has one."),
    _encoding,
)
_KEYS: Final = (
    _table,
    _encoding,
    query("prefix", schema_of(str), "Return only keys with this prefix."),
    query("after", schema_of(str), "The cursor from the previous page."),
)
_RECORDS: Final = (
    _key,
    _table,
    _encoding,
    query("start", schema_of(str), "The first sort key of the range."),
    query(
        "end", schema_of(str), "The sort key at which the range ends. This sort key is excluded."
    ),
    query(
        "reverse",
        {"type": "integer", "minimum": 0, "maximum": 1},
        "Set to 1 to return the records in descending order.",
    ),
    query(
        "limit",
        {"type": "integer", "minimum": 1, "maximum": RECORDS_MAX},
        "The maximum number of records.",
    ),
)
_TOP: Final = (
    query(
        "seconds",
        {"type": "integer", "minimum": 1, "maximum": TOP_SECONDS_MAX},
        "How long to count requests before responding.",
    ),
    query("limit", {"type": "integer", "minimum": 1, "maximum": KEYS_MAX}, "The number of keys."),
)

ROUTES: Final[dict[str, dict[str, AdminOperation]]] = {
    **{path: {"GET": _page(*page)} for path, page in PAGES.items()},
    "/health": {
        "GET": AdminOperation("health", "Check liveness and readiness", Health, Api.health)
    },
    "/health/live": {"GET": AdminOperation("live", "Check that the node is alive", Live, Api.live)},
    "/health/ready": {
        "GET": AdminOperation("ready", "Check that the node can serve requests", Ready, Api.ready)
    },
    "/metrics": {
        "GET": AdminOperation(
            "metrics",
            "Get the node's metrics for Prometheus",
            str,
            Api.metrics,
            media_types=("text/plain", "application/openmetrics-text"),
        )
    },
    "/metrics/targets": {
        "GET": AdminOperation(
            "targets",
            "List the admin ports of all nodes, for Prometheus's HTTP service discovery",
            list[TargetGroup],
            Api.targets,
        )
    },
    "/openapi.json": {
        "GET": AdminOperation("openapi", "Get this OpenAPI document", dict, _openapi)
    },
    "/api/about": {
        "GET": AdminOperation("about", "Get the node's name and version", About, Api.about)
    },
    "/api/topology": {
        "GET": AdminOperation(
            "topology", "Get the members and the owners of each partition", Ring, Api.topology
        )
    },
    "/api/events": {
        "GET": AdminOperation(
            "events",
            "List the node's recent log events",
            list[ShownEvent],
            Api.events,
            [_after("Return only events whose sequence number is higher than this value.")],
        )
    },
    "/api/status": {
        "GET": AdminOperation(
            "status",
            "Get the full status of all nodes",
            Status,
            Api.status,
            (),
            _CLUSTER_ERRORS,
        )
    },
    "/api/overview": {
        "GET": AdminOperation(
            "overview",
            "Get a summary of the state of all nodes",
            Overview,
            Api.overview,
            (),
            _CLUSTER_ERRORS,
        )
    },
    "/api/history": {
        "GET": AdminOperation(
            "history",
            "Get request counts and latencies for the last hour",
            History,
            Api.history,
            [
                _after(
                    "Return only time intervals that begin after this time (Unix time in "
                    "microseconds)."
                )
            ],
            _CLUSTER_ERRORS,
        )
    },
    "/api/repairs": {
        "GET": AdminOperation(
            "repairs",
            "Get pending repairs and repair counters",
            Repairs,
            Api.repairs,
            (),
            _CLUSTER_ERRORS,
        )
    },
    "/api/tables": {
        "GET": AdminOperation(
            "tables",
            "List the tables",
            list[Table],
            Api.tables,
            (),
            _CLUSTER_ERRORS,
        )
    },
    "/api/consumers": {
        "GET": AdminOperation(
            "consumers",
            "List the consumers of follow() and the triggers, with their backlogs",
            list[Consumer],
            Api.consumers,
            (),
            _CLUSTER_ERRORS,
        )
    },
    "/api/top": {
        "GET": AdminOperation(
            "top",
            "Measure the busiest keys and tables",
            Top,
            Api.top,
            _TOP,
            _CLUSTER_ERRORS,
            acts_as_user=True,
        )
    },
    "/api/keys": {
        "GET": AdminOperation(
            "keys",
            "List the keys of a table",
            Keys,
            show_keys,
            _KEYS,
            _READ_ERRORS,
            acts_as_user=True,
        )
    },
    "/api/records": {
        "GET": AdminOperation(
            "records",
            "List the records that share a partition key",
            Records,
            show_records,
            _RECORDS,
            _READ_ERRORS,
            acts_as_user=True,
        )
    },
    "/api/delete": {
        "POST": AdminOperation(
            "delete",
            "Delete those versions of a key that were returned by an earlier read",
            Stored,
            delete,
            (),
            _WRITE_ERRORS,
            DeleteWish,
            acts_as_user=True,
        )
    },
    "/api/editable": {
        "GET": AdminOperation(
            "editable",
            "Read a record in the form that an edit needs",
            Editable,
            open_record,
            _ONE_KEY,
            _READ_ERRORS,
            acts_as_user=True,
        )
    },
    "/api/elements": {
        "POST": AdminOperation(
            "change",
            "Change the elements of a map, set or counter",
            Stored,
            change_elements,
            (),
            _WRITE_ERRORS,
            ChangeWish,
            acts_as_user=True,
        )
    },
    "/api/item": {
        "POST": AdminOperation(
            "change_item",
            "Change the attributes of a DynamoDB item",
            ItemChanged,
            change_item,
            (),
            _WRITE_ERRORS,
            ItemWish,
            acts_as_user=True,
        )
    },
    "/api/item/delete": {
        "POST": AdminOperation(
            "delete_item",
            "Delete a DynamoDB item, unless it has changed since /api/records returned its context",
            ItemChanged,
            delete_item,
            (),
            _WRITE_ERRORS,
            DeleteWish,
            acts_as_user=True,
        )
    },
    "/api/key": {
        "GET": AdminOperation(
            "key", "Read a key", Found, Api.key, _ONE_KEY, _READ_ERRORS, acts_as_user=True
        ),
        "POST": AdminOperation(
            "put_key",
            "Write a value, replacing the versions that an earlier read returned",
            Stored,
            put_value,
            (),
            _WRITE_ERRORS,
            PutWish,
            acts_as_user=True,
        ),
    },
    "/api/explain": {
        "GET": AdminOperation(
            "explain",
            "Compare the replicas of a key",
            Explained,
            Api.explain,
            _ONE_KEY,
            _READ_ERRORS,
            acts_as_user=True,
        )
    },
}


def query_of(path: str, operation: AdminOperation, query: bytes) -> dict[str, str]:
    """Parse the query parameters. Raises ``HttpProblem`` if one is unknown or invalid."""
    if not path.startswith("/api/"):
        # Ignore the query string, because health checkers, metrics scrapers and browsers can add
        # parameters of their own.
        return {}
    parameters = parse_query(query, tuple(parameter["name"] for parameter in operation.parameters))
    if _key in operation.parameters and "key" not in parameters:
        text = "the query must include a key, for example ?table=default&key=alice"
        raise HttpProblem("bad_query", text)
    try:
        return {name: text.decode() for name, text in parameters.items()}
    except UnicodeDecodeError:
        text = "the query is not valid UTF-8; use encoding=hex for binary keys"
        raise HttpProblem("bad_query", text) from None


# The OpenAPI document.


def openapi(software: str) -> Document:
    """Return the OpenAPI 3.1 document of the port."""
    paths = {
        path: {method.lower(): _operation_document(route) for method, route in methods.items()}
        for path, methods in ROUTES.items()
    }
    for path in ("/health", "/health/ready"):
        responses = paths[path]["get"]["responses"]
        responses["503"] = responses["200"] | {
            "description": "The node is not ready. ``reason`` says why."
        }
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "kvorum administration",
            "version": software.removeprefix("kvorum ").partition(" (")[0],
            "description": (
                "Health checks, metrics and cluster status for operators and their tools. "
                "Applications use the HTTP API, which has its own port."
            ),
        },
        "paths": paths,
        "components": {"schemas": _schemas()},
    }


def _operation_document(route: AdminOperation) -> Document:
    error_response = problem(Problem, "An error. Its code is stable across releases.")
    responses = {"200": answer(route.shows, *route.media_types)}
    responses |= {
        str(status): error_response for status in sorted((*_COMMON_ERRORS, *route.errors))
    }
    request_body = None if route.takes is None else body_of(route.takes)
    return operation(route.name, route.summary, responses, route.parameters, request_body)


def _schemas() -> Document:
    routes = [route for methods in ROUTES.values() for route in methods.values()]
    schemas = schemas_of(
        Problem,
        SilentNode,
        SpeakingNode,
        SilentOverview,
        NodeOverview,
        *(route.shows for route in routes),
        *(route.takes for route in routes),
    )
    schemas["Bytes"] |= {"minProperties": 1, "maxProperties": 1}
    return schemas

"""Every path of the administration port: who answers there, and how the OpenAPI document has it.

The document is served at ``/openapi.json``. Its schemas are made of the structs that are sent and
taken. The tests hold it against running nodes: every answer must be one that stands here, with no
field more or less, and what breaks these rules must be refused.
"""

from collections.abc import Awaitable, Callable, Sequence
from importlib.resources import files
from typing import Any, Final, NamedTuple

import msgspec

from kvorum.admin.data_browser import (
    RECORDS_MAX,
    ChangeWish,
    DeleteWish,
    Keys,
    Records,
    change,
    delete,
    show_keys,
    show_records,
)
from kvorum.admin.explain import Explained
from kvorum.admin.handlers import Api
from kvorum.admin.json_views import Found, Stored, Table
from kvorum.admin.overview import About, NodeOverview, Overview, Ring, ShownEvent, SilentOverview
from kvorum.admin.repair_status import Repairs
from kvorum.admin.request_history import History
from kvorum.admin.schemas import (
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
from kvorum.admin.status import SilentNode, SpeakingNode, Status
from kvorum.http.errors import HttpProblem
from kvorum.http.exchange import Answer
from kvorum.http.openapi_schemas import (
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

SCRIPT: Final = "text/javascript; charset=utf-8"
PAGES: Final = {  # path: file, media type
    "/": ("cluster.html", HTML),
    "/browse": ("data.html", HTML),
    "/style.css": ("style.css", "text/css; charset=utf-8"),
    "/shared.js": ("shared.js", SCRIPT),
    "/cluster.js": ("cluster.js", SCRIPT),
    "/data.js": ("data.js", SCRIPT),
}
# Scripts that are split into several source files. The parts are served in front of the main file,
# as one script, so that reorganizing the sources does not change the HTTP routes.
SCRIPT_PARTS: Final[dict[str, tuple[str, ...]]] = {}
# What any request can meet: the guard, a missing login, a limit of the server.
_ANYWHERE: Final = (400, 401, 403, 421)
_CLUSTER: Final = (500, 503, 504)
_KEY: Final = (404, 413, 429, *_CLUSTER)
_WRITE: Final = (*_KEY, 409, 412)


class Operation(NamedTuple):
    """One method of a path."""

    name: str
    summary: str
    shows: Any  # the type of what is answered
    answer: Callable[[Api, Request], Awaitable[Answer]]
    parameters: Sequence[Document] = ()
    errors: tuple[int, ...] = ()  # besides those of any request
    takes: type | None = None  # the type of the body
    media_types: tuple[str, ...] = (JSON,)


def _page(file: str, media_type: str) -> Operation:
    """Return what answers with a file, for browsers, which load all that they need from here."""
    folder = files("kvorum.admin") / "web"
    sources = [(folder / name).read_bytes() for name in (*SCRIPT_PARTS.get(file, ()), file)]
    found = answer_of(media_type, b"\n".join(sources))

    async def show(api: Api, request: Request) -> Answer:
        return found

    name, kind = file.replace(".", "_"), media_type.partition(";")[0]
    return Operation(name, f"The file {file}", str, show, media_types=(kind,))


async def _openapi(api: Api, request: Request) -> Answer:
    return answer_of(JSON, msgspec.json.encode(openapi(api.software)))


def _after(meaning: str) -> Document:
    return query("after", {"type": "integer", "minimum": 0, "maximum": NUMBER_MAX}, meaning)


_key = query("key", schema_of(Key), "the partition key") | {"required": True}
_table = query("table", schema_of(TableName), "``default`` if none is named")
_encoding = query("encoding", schema_of(Encoding), "how the keys are written")
_ONE_KEY: Final = (_key, _table, query("sort_key", schema_of(str), "if the key has one"), _encoding)
_KEYS: Final = (
    _table,
    _encoding,
    query("prefix", schema_of(str), "only keys that begin so"),
    query("after", schema_of(str), "where an earlier answer says that the next one begins"),
)
_RECORDS: Final = (
    _key, _table, _encoding, query("start", schema_of(str), "the first sort key"),
    query("end", schema_of(str), "the end of the sort keys, excluded"),
    query("reverse", {"type": "integer", "minimum": 0, "maximum": 1}, "begin at the end"),
    query("limit", {"type": "integer", "minimum": 1, "maximum": RECORDS_MAX}, "at most"),
)  # fmt: skip

ROUTES: Final[dict[str, dict[str, Operation]]] = {
    **{path: {"GET": _page(*page)} for path, page in PAGES.items()},
    "/health": {"GET": Operation("health", "Live and ready", Health, Api.health)},
    "/health/live": {"GET": Operation("live", "The loop turns", Live, Api.live)},
    "/health/ready": {"GET": Operation("ready", "It takes requests", Ready, Api.ready)},
    "/metrics": {"GET": Operation(
        "metrics", "For Prometheus", str, Api.metrics,
        media_types=("text/plain", "application/openmetrics-text"),
    )},
    "/openapi.json": {"GET": Operation("openapi", "This document", dict, _openapi)},
    "/api/about": {"GET": Operation("about", "What the node is", About, Api.about)},
    "/api/topology": {"GET": Operation("topology", "Members and owners", Ring, Api.topology)},
    "/api/events": {"GET": Operation(
        "events", "What the node has told its log lately", list[ShownEvent], Api.events,
        [_after("only events of higher numbers")],
    )},
    "/api/status": {"GET": Operation(
        "status", "All that the nodes say of themselves", Status, Api.status, (), _CLUSTER,
    )},
    "/api/overview": {"GET": Operation(
        "overview", "How each node is, in short", Overview, Api.overview, (), _CLUSTER,
    )},
    "/api/history": {"GET": Operation(
        "history", "What the nodes have done in each interval of the last hour", History,
        Api.history, [_after("only intervals that begin later, in us")], _CLUSTER,
    )},
    "/api/repairs": {"GET": Operation(
        "repairs", "What waits to be repaired, and what is done about it", Repairs, Api.repairs,
        (), _CLUSTER,
    )},
    "/api/tables": {"GET": Operation(
        "tables", "All tables", list[Table], Api.tables, (), _CLUSTER,
    )},
    "/api/keys": {"GET": Operation("keys", "Keys", Keys, show_keys, _KEYS, _KEY)},
    "/api/records": {"GET": Operation(
        "records", "Records", Records, show_records, _RECORDS, _KEY,
    )},
    "/api/delete": {"POST": Operation(
        "delete", "Delete what was read", Stored, delete, (), _WRITE, DeleteWish,
    )},
    "/api/elements": {"POST": Operation(
        "change", "Change the elements of a map, set or counter", Stored, change, (), _WRITE,
        ChangeWish,
    )},
    "/api/key": {
        "GET": Operation("key", "Values", Found, Api.key, _ONE_KEY, _KEY),
        "POST": Operation(
            "put_key", "Write over what was read", Stored, Api.put_key, (), _WRITE, PutWish,
        ),
    },
    "/api/explain": {"GET": Operation(
        "explain", "What each owner holds of a key", Explained, Api.explain, _ONE_KEY, _KEY,
    )},
}  # fmt: skip


def query_of(path: str, operation: Operation, query: bytes) -> dict[str, str]:
    """Return the parameters of a request by name. Raises ``HttpProblem`` for any other."""
    if not path.startswith("/api/"):
        return {}  # Whoever asks for health, metrics or a page may add some.
    found = parse_query(query, tuple(each["name"] for each in operation.parameters))
    if _key in operation.parameters and "key" not in found:
        text = "the query must name a key: ?table=default&key=alice"
        raise HttpProblem("bad_query", text)
    try:
        return {name: text.decode() for name, text in found.items()}
    except UnicodeDecodeError:
        text = "the query is not UTF-8; give a key of bytes with encoding=hex"
        raise HttpProblem("bad_query", text) from None


# The document.


def openapi(software: str) -> Document:
    """Return the OpenAPI 3.1 document of the port."""
    paths = {
        path: {method.lower(): _described(one) for method, one in methods.items()}
        for path, methods in ROUTES.items()
    }
    for path in ("/health", "/health/ready"):
        answers = paths[path]["get"]["responses"]
        answers["503"] = answers["200"] | {"description": "not ready; ``reason`` says why"}
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "kvorum administration",
            "version": software.removeprefix("kvorum ").partition(" (")[0],
            "description": "What a node and its cluster are doing, for people's tools. The data is "
            "served on another port.",
        },
        "paths": paths,
        "components": {"schemas": _schemas()},
    }


def _described(one: Operation) -> Document:
    told = problem(Problem, "a problem, with a code that stays as it is")
    answers = {"200": answer(one.shows, *one.media_types)}
    answers |= {str(status): told for status in sorted((*_ANYWHERE, *one.errors))}
    wanted = None if one.takes is None else body_of(one.takes)
    return operation(one.name, one.summary, answers, one.parameters, wanted)


def _schemas() -> Document:
    found = [one for methods in ROUTES.values() for one in methods.values()]
    schemas = schemas_of(
        Problem,
        SilentNode,
        SpeakingNode,
        SilentOverview,
        NodeOverview,
        *(one.shows for one in found),
        *(one.takes for one in found),
    )
    schemas["Bytes"] |= {"minProperties": 1, "maxProperties": 1}
    return schemas

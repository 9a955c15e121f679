"""Generates the list of HTTP routes, parameters, headers and errors from the OpenAPI document."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kvorum.api.openapi_schemas import Document
from kvorum.api.rest.response_schemas import KINDS
from kvorum.api.rest.routes import openapi
from kvorum.base.config import NodeConfig

HEAD: Final = """\
# HTTP routes

This page lists the requests of the [HTTP API](http.md), with their parameters, headers and errors.
`GET /openapi.json` also has the schemas of all bodies.

## Requests
"""
ERRORS_HEAD: Final = """\
## Errors

Every error has the type `application/problem+json` (RFC 9457). Its `code` identifies the error,
`detail` gives the cause, and `action` says what to do. The only exception is status 409 for a
read of [siblings](http.md#read-and-write), whose body has the siblings.

| Status | Codes |
| ---: | --- |"""
SORT_KEY: Final = "/{sort_key}"


def page() -> str:
    """Return the page, without the notice that it is generated."""
    operations = list(_operations())
    parts = [HEAD, "| Request | Description | Success | Parameters |\n| --- | --- | --- | --- |"]
    for request, operation in operations:
        statuses = ", ".join(status for status in operation["responses"] if status < "400")
        names = ", ".join(f"`{one['name']}`" for one in operation.get("parameters", ()))
        parts.append(f"| `{request}` | {operation['summary']}. | {statuses} | {names} |")
    parameters = [one for _, operation in operations for one in operation.get("parameters", ())]
    for heading, place in (("Query parameters", "query"), ("Request headers", "header")):
        described = [(one["name"], one) for one in parameters if one["in"] == place]
        parts += [f"\n## {heading}\n", *_items(described)]
    responses = [one for _, operation in operations for one in operation["responses"].values()]
    headers = [header for response in responses for header in response.get("headers", {}).items()]
    parts += ["\n## Response headers\n", *_items(headers), "", ERRORS_HEAD]
    codes = defaultdict(list)
    for code, kind in KINDS.items():
        codes[kind.status].append(f"`{code}`")
    parts += [f"| {status} | {', '.join(codes[status])} |" for status in sorted(codes)]
    return "\n".join(parts) + "\n"


def _operations() -> Iterator[tuple[str, Document]]:
    """Yield each request and its operation. The paths with and without a sort key count as one."""
    paths = openapi(NodeConfig())["paths"]
    for path, operations in paths.items():
        shown = f"{path}[{SORT_KEY}]" if path + SORT_KEY in paths else path
        for method, operation in operations.items():
            if method != "parameters" and not path.endswith(SORT_KEY):
                yield f"{method.upper()} {shown}", operation


def _items(described: list[tuple[str, Document]]) -> list[str]:
    """Return an item for each meaning of a name, because ``wait`` and others have several."""
    items = [
        f"- `{name}`{_values(one['schema'])}: {one['description']}"
        for name, one in described
        if "description" in one
    ]
    return sorted(set(items), key=str.lower)


def _values(schema: Document) -> str:
    facts = [f"`{value}`" for value in schema.get("enum", ())]
    if "default" in schema:
        facts.append(f"default {schema['default']}")
    if "maximum" in schema:
        facts.append(f"at most {schema['maximum']}")
    return f" ({', '.join(facts)})" if facts else ""

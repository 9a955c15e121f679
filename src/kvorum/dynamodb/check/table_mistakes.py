"""Corrects the table definitions of tests that AWS refuses, but other emulators accept.

One such table would fail a whole suite, so that nothing is checked. Both checks and ``kvorum
dynamodb run`` therefore correct the request before it reaches the node, and report each mistake.
A missing throughput becomes 40,000 units, and a projection ``INCLUDE`` without attributes becomes
``KEYS_ONLY``. Superfluous parts are ignored.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final, TypedDict

import msgspec

from kvorum.dynamodb.check.report import GENERATED

THROUGHPUT: Final = "ProvisionedThroughput"
# A test that has named no throughput does not expect to be throttled.
AMPLE_THROUGHPUT: Final = {"ReadCapacityUnits": 40_000, "WriteCapacityUnits": 40_000}
INDEX_LISTS: Final = ("LocalSecondaryIndexes", "GlobalSecondaryIndexes")
PREFIX: Final = "One or more parameter values were invalid: "

Document = dict[str, Any]


class TableMistake(TypedDict):
    table: str  # Without its generated parts.
    error: str  # The message of AWS's ValidationException.


def corrected(body: bytes) -> tuple[bytes, list[TableMistake]]:
    """Return the body of a CreateTable request without its common mistakes, and these mistakes."""
    try:
        table = msgspec.json.decode(body, type=Document)
        name = GENERATED.sub("*", table["TableName"])
        corrections = _empty_lists, _throughput, _projections, _unused_definitions
        errors = [error for correct in corrections for error in correct(table)]
    except (msgspec.DecodeError, AttributeError, LookupError, TypeError):
        return body, []  # It is malformed, which the node will report.
    mistakes = [TableMistake(table=name, error=PREFIX + error) for error in errors]
    return (msgspec.json.encode(table) if mistakes else body), mistakes


def by_error(mistakes: Iterable[TableMistake]) -> list[Document]:
    """Return each error once, with the tables that have it."""
    tables: dict[str, set[str]] = {}
    for mistake in mistakes:
        tables.setdefault(mistake["error"], set()).add(mistake["table"])
    return [{"error": error, "tables": sorted(tables[error])} for error in sorted(tables)]


# Each function below changes a table, and yields AWS's message for each mistake that it removes.


def _empty_lists(table: Document) -> Iterator[str]:
    for member in INDEX_LISTS:
        if table.get(member) == []:
            del table[member]
            yield f"List of {member} is empty"


def _throughput(table: Document) -> Iterator[str]:
    is_on_demand = table.get("BillingMode") == "PAY_PER_REQUEST"
    if is_on_demand and table.pop(THROUGHPUT, None) is not None:
        yield (
            "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when BillingMode is "
            "PAY_PER_REQUEST"
        )
    elif not is_on_demand and table.get(THROUGHPUT) is None:
        table[THROUGHPUT] = AMPLE_THROUGHPUT
        yield (
            "ReadCapacityUnits and WriteCapacityUnits must both be specified when BillingMode is "
            "PROVISIONED"
        )
    for index in table.get("GlobalSecondaryIndexes") or ():
        if is_on_demand and index.pop(THROUGHPUT, None) is not None:
            yield (
                f"{THROUGHPUT} should not be specified for index: {index['IndexName']} when "
                "BillingMode is PAY_PER_REQUEST"
            )
        elif not is_on_demand and index.get(THROUGHPUT) is None:
            index[THROUGHPUT] = AMPLE_THROUGHPUT
            yield f"{THROUGHPUT} must be specified for index: {index['IndexName']}"


def _projections(table: Document) -> Iterator[str]:
    for index in _indexes(table):
        kind, included = map(index["Projection"].get, ("ProjectionType", "NonKeyAttributes"))
        if kind == "INCLUDE" and not included:
            index["Projection"] = {"ProjectionType": "KEYS_ONLY"}
            yield "ProjectionType is INCLUDE, but NonKeyAttributes is not specified"
        elif kind in ("ALL", "KEYS_ONLY") and included is not None:
            index["Projection"] = {"ProjectionType": kind}
            yield f"ProjectionType is {kind}, but NonKeyAttributes is specified"


def _unused_definitions(table: Document) -> Iterator[str]:
    schemas = [one["KeySchema"] for one in (table, *_indexes(table))]
    schemas += [one.get("SearchSchema") or () for one in table.get("VectorIndexes") or ()]
    used = dict.fromkeys(key["AttributeName"] for schema in schemas for key in schema)
    definitions = table["AttributeDefinitions"]
    defined = [one["AttributeName"] for one in definitions]
    if not used.keys() < set(defined):
        return
    table["AttributeDefinitions"] = [one for one in definitions if one["AttributeName"] in used]
    if len(schemas) > 1:
        yield (
            f"Some AttributeDefinitions are not used. AttributeDefinitions: [{', '.join(defined)}]"
            f", keys used: [{', '.join(used)}]"
        )
    else:
        yield (
            "Number of attributes in KeySchema does not exactly match number of attributes defined "
            "in AttributeDefinitions"
        )


def _indexes(table: Document) -> list[Document]:
    return [index for member in INDEX_LISTS for index in table.get(member) or ()]

"""Finds the tables that a request names, whatever its operation."""

import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.partiql.parser import parse_statement
from kvorum.dynamodb.operations.schema.request_types import BatchStatementRequest
from kvorum.dynamodb.operations.schema.request_validation import decode

# The members that contain the name or the ARN of a table, or the ARN of its stream or backup.
NAMING_MEMBERS: Final = (
    "TableName", "TargetTableName", "ResourceArn", "StreamArn", "ShardIterator", "BackupArn",
)  # fmt: skip
_TABLE_IN_ARN: Final = re.compile(r"arn:[^/]*:table/([^/]+)")


def tables_in(body: bytes) -> list[str]:
    """Return the table of each part of a request. The list is empty if the request is malformed."""
    try:
        names = list(_names(msgspec.json.decode(body)))
        return [match[1] if (match := _TABLE_IN_ARN.match(name)) else name for name in names]
    except (msgspec.DecodeError, ValueError, RecursionError, TypeError, AttributeError, Failure):
        return []  # The operation reports the error.


def _names(request: dict[str, Any]) -> Iterator[str]:
    yield from [request[member] for member in NAMING_MEMBERS if request.get(member)][:1]
    yield from request.get("RequestItems") or ()
    for entry in request.get("TransactItems") or ():
        yield from [member.get("TableName") for member in entry.values() if member][:1]
    for entry in (request, *(request.get("Statements") or request.get("TransactStatements") or ())):
        if "Statement" in entry:
            statement = decode(BatchStatementRequest, msgspec.json.encode(entry))
            yield parse_statement(statement.statement, statement.parameters).table

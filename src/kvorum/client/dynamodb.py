"""DynamoDB operations over the native protocol, for kvorum's commands and the admin page."""

from __future__ import annotations

from base64 import b64decode, b64encode
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kvorum.base.durations import SLOW_REQUEST_HEDGE
from kvorum.base.overrides import override
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.errors import (
    BadRequest,
    KvorumError,
    NotAllowed,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Throttled,
    UnknownTable,
)
from kvorum.model.dynamodb_names import PREFIX
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery

if TYPE_CHECKING:
    from kvorum.client.core.node_connection import NodeConnection

Item = dict[str, dict[str, Any]]  # An item in DynamoDB JSON.
_ERRORS: Final[dict[str, type[KvorumError]]] = {
    "AccessDeniedException": NotAllowed,
    "InternalServerError": QuorumNotMet,
    "ServiceUnavailable": Overloaded,
    "ThrottlingException": Throttled,
    "TransactionConflictException": Overloaded,
}


class DynamoRequest(ControlRequest[DynamoAnswer]):
    """A request for one DynamoDB operation. Pass its response to ``body_of``."""

    __slots__ = ()

    def __init__(self, operation: str, request: dict[str, Any], call_id: str = "") -> None:
        """An operation that writes needs a unique ``call_id``, so that a retry is harmless."""
        body = msgspec.json.encode(request)
        ControlRequest.__init__(self, DynamoQuery(0, operation, body, call_id, 0), DynamoAnswer)
        self.hedge_delay_us = SLOW_REQUEST_HEDGE.us

    @override
    def frame(self, number: int, connection: NodeConnection, lowest_open: int) -> bytes:
        if connection.handles(DynamoQuery):  # Otherwise the request is not sent.
            self.query.attempt += 1
        return ControlRequest.frame(self, number, connection, lowest_open)

    @override
    def finish(self, result: DynamoAnswer | None) -> None:
        """Report an unknown outcome if an error response does not rule out the write."""
        if result is not None and result.status != 200 and self.is_write:
            document = msgspec.json.decode(result.body)
            # No attempt of an invalid request succeeds, and nodes recognize a repeated condition.
            is_invalid = isinstance(error_of(document, ""), BadRequest)
            if result.status == 500 or (self.in_doubt and not is_invalid):
                self.fail(OutcomeUnknown(f"the last attempt failed: {_message_in(document)}"))
                return
        ControlRequest.finish(self, result)


def body_of(answer: DynamoAnswer, table: str) -> bytes:
    """Return the JSON of a successful response about a table. Raises ``KvorumError`` otherwise."""
    if answer.status != 200:
        raise error_of(msgspec.json.decode(answer.body), table)
    return answer.body


def error_of(document: dict[str, Any], table: str) -> KvorumError:
    """Return the exception for one of DynamoDB's error documents."""
    name = document.get("__type", "InternalServerError").rpartition("#")[2]
    if name == "ResourceNotFoundException":
        return UnknownTable(
            f"there is no table {PREFIX + table!r}; create the DynamoDB table {table} with "
            "CreateTable first"
        )
    return _ERRORS.get(name, BadRequest)(_message_in(document) or name)


def _message_in(document: dict[str, Any]) -> str:
    return str(document.get("message") or document.get("Message") or "")


class ItemTable(msgspec.Struct, rename="pascal", frozen=True):
    """A DynamoDB table, as the operation ``DescribeKeys`` describes it."""

    name: str  # Without the prefix ``dynamodb.``.
    # The name and type (S, N or B) of the partition key, and of the sort key if there is one.
    keys: list[tuple[str, str]]
    storage: str  # The name of the native table that stores the items.

    def key_value(self, position: int, given: bytes) -> dict[str, str]:
        """Convert a partition key (0) or sort key (1) from user input to an attribute value."""
        name, kind = self.keys[position]
        try:
            return {kind: (b64encode(given) if kind == "B" else given).decode()}
        except UnicodeDecodeError:
            raise BadRequest(
                f"the key attribute {name} is text, so its value must be valid UTF-8"
            ) from None

    def key_bytes(self, position: int, item: Item) -> bytes:
        """Return the partition key (0) or sort key (1) of an item in the form that users type."""
        if position == len(self.keys):
            return b""
        name, kind = self.keys[position]
        content: str = item[name][kind]
        return b64decode(content) if kind == "B" else content.encode()

    def key(self, partition_key: bytes, sort_key: bytes) -> Item:
        """Return the primary key of an item. Raises ``BadRequest`` if it doesn't fit the table."""
        if sort_key and len(self.keys) == 1:
            raise BadRequest(f"{PREFIX}{self.name} has no sort key")
        if not sort_key and len(self.keys) == 2:
            raise BadRequest(
                f"{PREFIX}{self.name} has the sort key {self.keys[1][0]}: give its value with "
                "--sort-key, or use `kvorum range` to list all items that have this partition "
                "key"
            )
        given = (partition_key, sort_key)
        return {name: self.key_value(at, given[at]) for at, (name, _) in enumerate(self.keys)}

    def scan_request(self, keys_only: bool = False) -> dict[str, Any]:
        """Return the request for the first page of a Scan."""
        request: dict[str, Any] = {"TableName": self.name}
        if keys_only:
            request["AttributesToGet"] = [name for name, _ in self.keys]
        return request

    def query_request(
        self, partition_key: bytes, start: bytes | None, end: bytes | None, reverse: bool
    ) -> dict[str, Any]:
        """Return the request for the first page of the items with one partition key.

        DynamoDB has no half-open range, so the response includes an item whose sort key is ``end``.
        Use ``has_sort_key`` to leave it out.
        """
        bounds = [
            self.key_value(1, bound) for bound in (start, end) if bound and len(self.keys) == 2
        ]
        conditions = {self.keys[0][0]: _condition("EQ", [self.key_value(0, partition_key)])}
        if bounds:
            operator = "BETWEEN" if start and end else "GE" if start else "LT"
            conditions[self.keys[1][0]] = _condition(operator, bounds)
        return {
            "TableName": self.name,
            "KeyConditions": conditions,
            "ScanIndexForward": not reverse,
        }

    def has_sort_key(self, item: Item, given: bytes | None) -> bool:
        """Return whether an item has this sort key. Numbers are compared by their values."""
        if not given or len(self.keys) == 1:
            return False
        actual = self.key_bytes(1, item)
        if self.keys[1][1] == "N":
            return Decimal(actual.decode()) == Decimal(given.decode())
        return actual == given


class Page(msgspec.Struct, rename="pascal"):
    """One response of Scan or Query."""

    items: list[Item]
    last_evaluated_key: Item | None = None


def _condition(operator: str, values: list[dict[str, str]]) -> dict[str, Any]:
    return {"ComparisonOperator": operator, "AttributeValueList": values}

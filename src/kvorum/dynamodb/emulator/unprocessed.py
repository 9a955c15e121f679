"""Leaves some items of a BatchGetItem or BatchWriteItem unprocessed."""

from collections.abc import Hashable
from typing import Any

import msgspec

from kvorum.dynamodb.emulator.item_calls import Document, ItemCall, Part


def remove(batch: ItemCall, parts: list[Part]) -> list[Part]:
    """Remove parts from a batch, and return them."""
    removed = {(part.table.id, part.key) for part in parts}
    batch.parts = [part for part in batch.parts if (part.table.id, part.key) not in removed]
    batch.request.request_items = _request_items(batch, batch.parts)
    return parts


def follow_up(items: ItemCall, part: Part) -> Hashable:
    """Return a value that is equal for an unprocessed part and for a part that sends it again.

    A program may send the part in a batch, or in a call of its own.
    """
    operation = "GetItem" if items.name == "BatchGetItem" else items.name
    if items.name == "BatchWriteItem":
        operation = "PutItem" if part.member.put_request else "DeleteItem"
    return operation, part.table.id, part.key


def report(batch: ItemCall, parts: list[Part], response: Document) -> None:
    """Report removed parts in the response to the rest of their batch."""
    for name, member in msgspec.to_builtins(_request_items(batch, parts)).items():
        if batch.is_write:
            response["UnprocessedItems"].setdefault(name, []).extend(member)
        else:
            member["Keys"] += response["UnprocessedKeys"].get(name, {}).get("Keys", [])
            response["UnprocessedKeys"][name] = member
            response["Responses"].setdefault(name, [])


def _request_items(batch: ItemCall, parts: list[Part]) -> dict[str, Any]:
    members: dict[str, Any] = {}
    for part in parts:
        if batch.is_write:
            members.setdefault(part.table_name, []).append(part.member)
        else:
            empty = msgspec.structs.replace(part.member, keys=[])
            members.setdefault(part.table_name, empty).keys.append(part.item)
    return members

"""Reports the items that API calls read and write to ``protocol/requests/key_observers.py``.

One write of an item can take several native requests, for locks and index entries, and their keys
are encoded. Operations therefore report each item themselves, once and as the application names it.
Callers first check that the node has an observer.
"""

from base64 import b64decode
from collections.abc import Iterable

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.schema.attribute_values import Item, Value
from kvorum.dynamodb.operations.schema.numbers import normal
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.pending_write import ItemWrite
from kvorum.model.dynamodb_names import PREFIX
from kvorum.protocol.requests.key_observers import report_key


def report_reads(call: ApiCall, table: DynamoTable, keys: Iterable[Item]) -> None:
    """Report the reads of items, whose keys must have been validated."""
    for key in keys:
        _report_item(call, table, key, is_write=False)


def report_writes(call: ApiCall, writes: Iterable[ItemWrite]) -> None:
    for write in writes:
        _report_item(call, write.table, write.item, is_write=True)


def report_page(
    call: ApiCall, table: DynamoTable, index: SecondaryIndex | None, partition: list[Value]
) -> None:
    """Report a Query for the partition key with these values, or a Scan if there are none."""
    name = table.name if index is None else f"{table.name}/{index.name}"
    report_key(call.node, PREFIX + name, _readable(partition), is_write=False)


def _report_item(call: ApiCall, table: DynamoTable, item: Item, is_write: bool) -> None:
    key = _readable([item[name] for name, _ in table.schema.hashes])
    report_key(call.node, PREFIX + table.name, key, is_write)


def _readable(values: list[Value]) -> bytes:
    """Return a partition key's value, or a JSON array if the key has several attributes."""
    if not values:
        return b""
    texts: list[str] = [
        normal(text) if kind == "N" else text for value in values for kind, text in value.items()
    ]
    if len(texts) > 1:
        return msgspec.json.encode(texts)
    return b64decode(texts[0]) if "B" in values[0] else texts[0].encode()

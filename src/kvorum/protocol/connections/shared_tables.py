"""Tells to which table a record in the shared tables of consumers and triggers belongs.

All teams keep their positions, leases and dead letters in the same three tables. Besides the right
to such a table, a record needs the right to read its *source*, the table whose changes it concerns.
Every consumer has that right anyway. ``triggers/state/records.py`` lists the keys.
"""

import re
from collections.abc import Callable
from itertools import compress
from typing import Any, Final

from kvorum.errors import Overloaded
from kvorum.model.records.stored_record import partition_key_of
from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import CONSUMERS, DEAD_LETTERS, LEASES, TableSettings
from kvorum.wire.messages import LocalQuery
from kvorum.wire.messages.changes import ChangesAnswer
from kvorum.wire.messages.listing import KeysAnswer
from kvorum.wire.messages.record_pages import RecordPageAnswer

_BY_ID: Final = re.compile(rb"trigger/@([0-9a-f]{16})")
_NAME: Final = rb"([A-Za-z0-9_.-]+)/"
# For each shared table, how a key begins that has the name of its source instead of the id.
SHARED_TABLES: Final = {
    CONSUMERS: re.compile(_NAME),
    DEAD_LETTERS: re.compile(_NAME),
    LEASES: re.compile(b"trigger/" + _NAME),
}
# The responses from which ``keep_records`` removes records.
FILTERED_RESPONSES: Final = (KeysAnswer, RecordPageAnswer, ChangesAnswer)


def source_of(
    registry: TableRegistry, shared_table: str, key: bytes, owner_of: Callable[[TableSettings], str]
) -> str:
    """Return the public name of a record's source, or an empty string if the record has none.

    ``owner_of`` returns the name that a right to a table must cover.

    Raises ``Overloaded`` for an unknown id, so that the client tries a node that may know it.
    """
    if match := _BY_ID.fullmatch(key):
        source = registry.by_id(bytes.fromhex(match[1].decode()))
        if source is None:
            raise Overloaded(f"this node has not heard of the table of {key.decode()} yet; retry")
        return owner_of(source)
    match = SHARED_TABLES[shared_table].match(key)
    return "" if match is None else match[1].decode()


def requested_keys(message: Any) -> list[bytes]:
    """Return the partition keys that a control request names."""
    if isinstance(message, LocalQuery):
        return [key for key, _ in message.keys]
    return [message.partition_key] if hasattr(message, "partition_key") else []


def keep_records(response: Any, is_visible: Callable[[bytes], bool]) -> None:
    """Remove the records with other partition keys from a page of a listing or a change feed."""
    if isinstance(response, KeysAnswer):
        response.keys = [key for key in response.keys if is_visible(key[0])]
    elif isinstance(response, RecordPageAnswer):
        response.rows = [row for row in response.rows if is_visible(row[0])]
    elif isinstance(response, ChangesAnswer):
        kept = [is_visible(partition_key_of(change[-1])) for change in response.changes]
        response.changes = list(compress(response.changes, kept))
        response.details = list(compress(response.details, kept))

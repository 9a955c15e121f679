"""Builds stream records from the entries of a partition's Raft log.

Every write of an item is a Raft entry, which also contains the item's previous value. An entry
yields a stream record if it changes the item that clients see. A transaction writes each item
twice: first with a lock, which is not a visible change, and then with the outcome (see
``dynamodb/store/locks.py``).
"""

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from msgspec import Raw

from kvorum.dynamodb.leader_functions import decode_item, encode
from kvorum.dynamodb.schema.attribute_values import Item, size_of
from kvorum.dynamodb.schema.comparisons import equal
from kvorum.dynamodb.schema.key_encoding import KeySchema
from kvorum.dynamodb.store.catalog import StreamRecord
from kvorum.dynamodb.store.locks import Lock, lock_of, unlocked
from kvorum.features.atomic.raft.entry import (
    EXPIRED,
    changes_of,
    parse_log_key,
    previous_record_of,
    term_and_time,
)
from kvorum.model.key_hashing import blake2b
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_of

NEW_IMAGES: Final = ("NEW_IMAGE", "NEW_AND_OLD_IMAGES")
OLD_IMAGES: Final = ("OLD_IMAGE", "NEW_AND_OLD_IMAGES")
BY_EXPIRY: Final = {"Type": "Service", "PrincipalId": "dynamodb.amazonaws.com"}
EVENT_ID_BYTES: Final = 16
# A sequence number has at most 40 digits, and consists of a page, a run and a log index.
PAGE_DIGITS: Final = 16  # Identifies the page that contains the change (see ``shard_order.py``).
RUN_DIGITS: Final = 5
ROW_DIGITS: Final = 19
# In sequence numbers from earlier releases, the page field holds a timestamp and the run field
# holds a partition.
# Higher than any partition number, so that the two formats can be told apart.
FIRST_RUN: Final = 70_000


class Locked(NamedTuple):
    """An item that a transaction is about to change."""

    row: int
    time: int  # The timestamp of the entry that locked the item, in microseconds since 1970.
    key: Item
    lock: Lock


class Row(NamedTuple):
    """A Raft log entry that was fetched for a stream."""

    # The entry's timestamp, adjusted so that it is not before that of the previous entry.
    time: int
    place: bytes  # The entry's engine key.
    content: bytes

    @property
    def partition(self) -> int:
        return parse_log_key(self.place)[0]

    @property
    def number(self) -> int:
        return parse_log_key(self.place)[1]


def sequence_number(page: int, run: int, row: int) -> str:
    """Return the sequence number of a record."""
    return f"{page:0{PAGE_DIGITS}}{run:0{RUN_DIGITS}}{row:0{ROW_DIGITS}}"


def place_of_number(number: str) -> tuple[int, int, int]:
    """Return the page, run and log index in a sequence number. Raises ``ValueError`` if invalid."""
    if not (number.isascii() and number.isdigit()):
        raise ValueError(number)
    behind_page = RUN_DIGITS + ROW_DIGITS
    return (
        int(number[:-behind_page]),
        int(number[-behind_page:-ROW_DIGITS]),
        int(number[-ROW_DIGITS:]),
    )


def locked_in(rows: Iterable[Row], schema: KeySchema) -> list[Locked]:
    """Return the items that are still locked for a change after these entries, in log order."""
    locked: dict[bytes, Locked] = {}
    for row in rows:
        for key, copy in changes_of(row.content):
            locked.pop(key, None)
            value = value_in(copy)
            lock = lock_of(value)
            if lock is None or value is None:
                continue
            old, coming = _shown(value), _shown(unlocked(value, True))
            if _differ(old, coming):
                item = schema.only(coming or old or {})
                locked[key] = Locked(row.number, row.time, item, lock)
    return list(locked.values())


def may_tell(row: bytes) -> bool:
    """Return whether an entry may yield a record. Rejected writes and locks never do."""
    return any(lock_of(value_in(copy)) is None for _, copy in changes_of(row))


def records_of(
    rows: Iterable[tuple[str, Row]], stream: StreamRecord, schema: KeySchema, region: str
) -> list[Raw]:
    """Build the stream records for log entries, which are paired with their sequence numbers."""
    records = []
    for number, (_, place, row) in rows:
        old = _shown(value_in(previous_record_of(row)))
        for key, copy in changes_of(row):
            new = _shown(value_in(copy))
            if not _differ(old, new):
                continue
            told = _told(stream.view, schema, old, new)
            told["SequenceNumber"] = number
            told["ApproximateCreationDateTime"] = term_and_time(row)[1] // 1_000_000
            record = {
                "eventID": blake2b(key + place, digest_size=EVENT_ID_BYTES).hexdigest(),
                "eventName": "INSERT" if old is None else "REMOVE" if new is None else "MODIFY",
                "eventVersion": "1.1",
                "eventSource": "aws:dynamodb",
                "awsRegion": region,
                "dynamodb": told,
            }
            if row[1] & EXPIRED:
                record["userIdentity"] = BY_EXPIRY
            records.append(Raw(encode(record)))
    return records


def value_in(copy: bytes) -> bytes | None:
    """Return the value in a stored record, or None if the record is empty or a tombstone."""
    if not copy:
        return None
    value = Value(record_of(copy)[HEAD_BYTES:])
    return None if value.tombstone else value.data


def _shown(value: bytes | None) -> Item | None:
    """Return the item that clients see for a stored value, or None if there is none."""
    if value is not None and lock_of(value) is not None:
        value = unlocked(value, False)
    return decode_item(value) if value else None


def _differ(old: Item | None, new: Item | None) -> bool:
    if old is None or new is None:
        return old is not new
    return not equal({"M": old}, {"M": new})


def _told(view: str, schema: KeySchema, old: Item | None, new: Item | None) -> dict[str, Any]:
    """Return the keys and item images that a stream of this view type reports for a change."""
    shown = {"Keys": schema.only(new or old or {})}
    if new is not None and view in NEW_IMAGES:
        shown["NewImage"] = new
    if old is not None and view in OLD_IMAGES:
        shown["OldImage"] = old
    size = sum([size_of(item) for item in shown.values()])
    return shown | {"SizeBytes": size, "StreamViewType": view}

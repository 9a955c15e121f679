"""Builds stream records from the entries of a partition's Raft log.

Every write of an item is a Raft entry, which also contains the item's previous value. An entry
yields a stream record if it changes the item that clients see. A transaction writes each item
twice: first with a lock, which is not a visible change, and then with the outcome (see
``model/dynamodb_locks.py``).
"""

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from msgspec import Raw

from kvorum.dynamodb.operations.leader_functions import decode_item, encode
from kvorum.dynamodb.operations.schema.attribute_values import Item, size_of
from kvorum.dynamodb.operations.schema.comparisons import equal
from kvorum.dynamodb.operations.schema.key_encoding import KeySchema
from kvorum.dynamodb.operations.store.catalog import StreamRecord
from kvorum.features.atomic.raft.entry import (
    EXPIRED,
    changes_of,
    parse_log_key,
    previous_record_of,
    term_and_time,
)
from kvorum.model.dynamodb_cuts import NO_VISIBLE_CHANGE, without_undo
from kvorum.model.dynamodb_locks import Lock, lock_of, unlocked
from kvorum.model.key_hashing import blake2b
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_of

NEW_IMAGES: Final = ("NEW_IMAGE", "NEW_AND_OLD_IMAGES")
OLD_IMAGES: Final = ("OLD_IMAGE", "NEW_AND_OLD_IMAGES")
TTL_USER_IDENTITY: Final = {"Type": "Service", "PrincipalId": "dynamodb.amazonaws.com"}
EVENT_ID_BYTES: Final = 16
# A sequence number has at most 40 digits, in three fields. They identify a page (a stored batch of
# changes), a run (consecutive entries of one Raft log within the page), and the Raft log index of
# the change.
PAGE_DIGITS: Final = 16  # The width of the page field (see ``shard_order.py``).
RUN_DIGITS: Final = 5
INDEX_DIGITS: Final = 19
# The lowest value of the middle field of a sequence number. Earlier releases stored a partition
# number in that field. This value is higher than any partition number, so that old and new sequence
# numbers can be told apart.
FIRST_RUN: Final = 70_000


class LockedItem(NamedTuple):
    """An item that a transaction is about to change."""

    row: int
    time: int  # The timestamp of the entry that locked the item, in microseconds since 1970.
    key: Item
    lock: Lock


class StreamLogEntry(NamedTuple):
    """A Raft log entry that was fetched for a stream."""

    # The entry's timestamp, raised if necessary so that timestamps never decrease within a log.
    time: int
    key: bytes  # The key under which the storage engine stores the entry.
    content: bytes

    @property
    def partition(self) -> int:
        return parse_log_key(self.key)[0]

    @property
    def number(self) -> int:
        return parse_log_key(self.key)[1]


def sequence_number(page: int, run: int, row: int) -> str:
    """Return the sequence number of a record."""
    return f"{page:0{PAGE_DIGITS}}{run:0{RUN_DIGITS}}{row:0{INDEX_DIGITS}}"


def parse_sequence_number(number: str) -> tuple[int, int, int]:
    """Split a sequence number into its three fields. Raises ``ValueError`` if it is invalid."""
    if not (number.isascii() and number.isdigit()):
        raise ValueError(number)
    suffix_digits = RUN_DIGITS + INDEX_DIGITS
    return (
        int(number[:-suffix_digits]),
        int(number[-suffix_digits:-INDEX_DIGITS]),
        int(number[-INDEX_DIGITS:]),
    )


def locked_in(entries: Iterable[StreamLogEntry], schema: KeySchema) -> list[LockedItem]:
    """Return the items that these entries lock for a transaction and do not unlock again.

    The items are in log order.
    """
    locked: dict[bytes, LockedItem] = {}
    for entry in entries:
        for key, stored in changes_of(entry.content):
            locked.pop(key, None)
            value = value_in(stored)
            lock = lock_of(value)
            if lock is None or value is None:
                continue
            old, new = _visible_item(value), _visible_item(unlocked(value, True))
            if _differ(old, new):
                item = schema.only(new or old or {})
                locked[key] = LockedItem(entry.number, entry.time, item, lock)
    return list(locked.values())


def may_yield_record(entry: bytes) -> bool:
    """Return whether a log entry can produce a stream record. Locks and rejected writes cannot."""
    return any(lock_of(value_in(stored)) is None for _, stored in changes_of(entry))


def records_of(
    entries: Iterable[tuple[str, StreamLogEntry]],
    stream: StreamRecord,
    schema: KeySchema,
    region: str,
) -> list[Raw]:
    """Build the stream records for log entries, which are paired with their sequence numbers."""
    records = []
    for number, (_, entry_key, entry) in entries:
        before = value_in(previous_record_of(entry))
        if before == NO_VISIBLE_CHANGE:
            continue
        old = _visible_item(before)
        for key, stored in changes_of(entry):
            new = _visible_item(value_in(stored))
            if not _differ(old, new):
                continue
            change = _describe_change(stream.view, schema, old, new)
            change["SequenceNumber"] = number
            change["ApproximateCreationDateTime"] = term_and_time(entry)[1] // 1_000_000
            record = {
                "eventID": blake2b(key + entry_key, digest_size=EVENT_ID_BYTES).hexdigest(),
                "eventName": "INSERT" if old is None else "REMOVE" if new is None else "MODIFY",
                "eventVersion": "1.1",
                "eventSource": "aws:dynamodb",
                "awsRegion": region,
                "dynamodb": change,
            }
            if entry[1] & EXPIRED:
                record["userIdentity"] = TTL_USER_IDENTITY
            records.append(Raw(encode(record)))
    return records


def value_in(stored: bytes) -> bytes | None:
    """Return the value in a stored record, or None if the record is empty or a tombstone."""
    if not stored:
        return None
    value = Value(record_of(stored)[HEAD_BYTES:])
    return None if value.tombstone else value.data


def _visible_item(value: bytes | None) -> Item | None:
    """Return the item that clients see for a stored value, or None if there is none."""
    value = without_undo(value)
    if value is not None and lock_of(value) is not None:
        value = unlocked(value, False)
    return decode_item(value) if value else None


def _differ(old: Item | None, new: Item | None) -> bool:
    if old is None or new is None:
        return old is not new
    return not equal({"M": old}, {"M": new})


def _describe_change(
    view: str, schema: KeySchema, old: Item | None, new: Item | None
) -> dict[str, Any]:
    """Return the keys and item images that a stream of this view type reports for a change."""
    images = {"Keys": schema.only(new or old or {})}
    if new is not None and view in NEW_IMAGES:
        images["NewImage"] = new
    if old is not None and view in OLD_IMAGES:
        images["OldImage"] = old
    size = sum([size_of(item) for item in images.values()])
    return images | {"SizeBytes": size, "StreamViewType": view}

"""The rules for the DynamoDB API's internal tables: who may write, and when records are due."""

from functools import lru_cache
from typing import Final

from msgspec import DecodeError

from kvorum.base.durations import INDEX_CONFIRM_AFTER
from kvorum.base.thresholds import TRANSACTION_TIMEOUT_US
from kvorum.errors import BadRequest
from kvorum.features.atomic.mutations import FUNCTION_VALUE_TYPE
from kvorum.model.dynamodb_cuts import UNDO_PREFIX, Undo, undo_of
from kvorum.model.dynamodb_locks import lock_of
from kvorum.model.dynamodb_names import (
    CATALOG_TABLE,
    FUNCTION_PREFIX,
    STREAM_ORDER_PREFIX,
    is_storage_name,
    native_write_refusal,
    parse_storage_name,
)
from kvorum.model.records.liveness import may_be_deleted
from kvorum.model.records.record import HEAD_BYTES, VALUE_HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_offset
from kvorum.model.tables import TableSettings
from kvorum.protocol.replicas.due_index import UNLOCK
from kvorum.wire.client_frames import CHANGE, WHOLE_RECORD, PutRequest

CONFIRM_BATCH_US: Final = 60_000_000  # The entries of such a period are compared together.
# Where the data begins in a record that a leader function has written.
DATA_OFFSET: Final = HEAD_BYTES + VALUE_HEAD_BYTES + len(FUNCTION_VALUE_TYPE)

_parse_name: Final = lru_cache(maxsize=1024)(parse_storage_name)


def dynamodb_storage_refusal(table: TableSettings | None, put: PutRequest) -> BadRequest | None:
    """Return why a put to an atomic table is refused, or None if it is allowed.

    Only two kinds of writes to the DynamoDB API's tables are allowed: calls of the API's own
    functions, which run on the Raft leader, and whole records from a restore. Any other write would
    bypass the API's item format, indexes and locks.
    """
    if table is None or not table.name.startswith(CATALOG_TABLE) or put.flags & WHOLE_RECORD:
        return None
    if put.flags & CHANGE and put.content_type.startswith(FUNCTION_PREFIX):
        return None
    return BadRequest(native_write_refusal(table.name)) if is_storage_name(table.name) else None


def unlock_due_at(table: TableSettings, stored: bytes, wall: int) -> tuple[int, int] | None:
    """Return the queue and the time for removing the lock of an item, if the record has one."""
    offset = record_offset(stored) + HEAD_BYTES
    if stored.find(b"\0", offset + VALUE_HEAD_BYTES) < 0 or _parse_name(table.name) is None:
        return None
    try:
        lock = lock_of(Value(stored[offset:]).data)
    except DecodeError:
        return None  # A restore can store any bytes, and applying them must not stop the node.
    if lock is None:
        return None
    if not 0 <= lock.at <= wall + TRANSACTION_TIMEOUT_US.value:
        return UNLOCK, 0  # The lock was made with a wrong clock.
    times = (lock.at + TRANSACTION_TIMEOUT_US.value, lock.old_expiry, lock.new_expiry)
    return UNLOCK, min([time for time in times if time > 0])


def undo_in(data: bytes, offset: int = 0) -> Undo | None:
    """Return the undo values of the record at ``offset``, which belongs to a DynamoDB table."""
    if not data.startswith(UNDO_PREFIX, offset + DATA_OFFSET):
        return None
    try:
        return undo_of(Value(data[offset + HEAD_BYTES :]).data)
    except DecodeError:
        return None  # A restore can store any bytes, and applying them must not stop the node.


def oldest_undo_cut(table: TableSettings | None, stored: bytes) -> int:
    """Return the cut of the oldest undo value in a stored record, or 0 if it has none."""
    undo = undo_in(stored, record_offset(stored))
    if undo is None or not undo.values or table is None or _parse_name(table.name) is None:
        return 0
    return undo.values[0].cut if 0 < undo.values[0].cut < 1 << 63 else 0


def is_stream_order(table: TableSettings | None, partition_key: bytes) -> bool:
    """Return whether readers take a key's record index for a log index (``shard_order.py``)."""
    is_catalog = table is not None and table.name == CATALOG_TABLE
    return is_catalog and partition_key.startswith(STREAM_ORDER_PREFIX)


def is_index_entry(table: TableSettings | None, stored: bytes) -> bool:
    name = None if table is None else _parse_name(table.name)
    return name is not None and name.is_index and not may_be_deleted(stored, record_offset(stored))


def confirmation_time(wall: int) -> int:
    """Return when an index entry that is written now must be compared with its item."""
    return wall - wall % CONFIRM_BATCH_US + CONFIRM_BATCH_US + INDEX_CONFIRM_AFTER.us

"""Defines whether a record is live, which means that a get of its key returns a value.

Gets, listings, ranges, statistics, reaping and undo all use this definition. A record is not live
in any of these cases:

- Each of its values is a tombstone or has expired.
- It has no values. Concurrent removals can empty a set or a map without leaving a tombstone.
- It is a cleared counter, which keeps its partial sums beside the marker that cancels them.
"""

from typing import Final

from kvorum.model.records.crdt_counter import is_cleared
from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    HEAD_BYTES,
    TOMBSTONE,
    VALUE_HEAD_BYTES,
    actor_count,
    record_flags,
    unpack_expiry_lengths,
)
from kvorum.model.records.version_vector import ENTRY_BYTES, RUN_BYTES

NEVER: Final = 1 << 63  # Later than any wall clock time.


def is_live(data: bytes, offset: int, wall: int) -> bool:
    """Return whether the record at ``offset`` is live at a wall clock time, in microseconds.

    With the time 0, expiry is ignored.
    """
    if not may_be_deleted(data, offset):
        # Avoid walking through the values, of which a set can have thousands.
        if not wall or not record_flags(data, offset) & EXPIRES:
            return True
        if unpack_expiry_lengths(data, _values_offset(data, offset))[0] > wall:
            return True
    return live_until(data, offset) > wall


def live_until(data: bytes, offset: int) -> int:
    """Return when the record at ``offset`` expires: ``NEVER``, or 0 if it is already deleted."""
    position = _values_offset(data, offset)
    until = 0
    for _ in range(_value_count(data, offset)):
        expiry, length, flags, type_length = unpack_expiry_lengths(data, position)
        if not flags & TOMBSTONE:
            until = max(until, expiry or NEVER)
        elif length and is_cleared(data[offset:]):  # Only a counter's tombstone has data.
            return 0
        position += VALUE_HEAD_BYTES + length + type_length
    return until


def next_expiry(data: bytes, offset: int, wall: int) -> int:
    """Return the first time after ``wall`` at which a value expires, or 0 if there is none."""
    position = _values_offset(data, offset)
    first = 0
    for _ in range(_value_count(data, offset)):
        expiry, length, flags, type_length = unpack_expiry_lengths(data, position)
        if expiry > wall and not flags & TOMBSTONE and (not first or expiry < first):
            first = expiry
        position += VALUE_HEAD_BYTES + length + type_length
    return first


def may_be_deleted(data: bytes, offset: int) -> bool:
    """Return whether the header alone allows that the record at ``offset`` is deleted."""
    return record_flags(data, offset) & HAS_TOMBSTONE != 0 or _value_count(data, offset) == 0


def _values_offset(data: bytes, offset: int) -> int:
    run_count = data[offset + 4] | data[offset + 5] << 8
    return offset + HEAD_BYTES + ENTRY_BYTES * actor_count(data, offset) + RUN_BYTES * run_count


def _value_count(data: bytes, offset: int) -> int:
    return data[offset + 6] | data[offset + 7] << 8

"""Treats the records of a backup as if no value had ever expired, for ``--ignore-expiry``."""

from kvorum.backup.continuous.overlay import merge_logged
from kvorum.model.records.liveness import is_live
from kvorum.model.records.merge import dot_set_of, merge
from kvorum.model.records.record import (
    EXPIRES,
    LWW,
    NO_PUT_ID,
    Value,
    assemble,
    pack_value,
    record_flags,
    split_values,
)


def expires(record: bytes) -> bool:
    """Return whether any value of a record has an expiry time."""
    return bool(record_flags(record, 0) & EXPIRES)


def without_expiry(record: bytes) -> bytes:
    if not expires(record):
        return record
    values = [
        pack_value(
            each.dot, each.clock, 0, each.put_id, each.tombstone, each.content_type, each.data
        )
        for each in map(Value, split_values(record))
    ]
    return assemble(record_flags(record, 0) & LWW, *dot_set_of(record).encode(), values)


def is_expiry_tombstone(record: bytes) -> bool:
    """Return whether a Raft leader, not a client, has deleted the value of a record."""
    if not record_flags(record, 0) & LWW:
        return False
    value = Value(split_values(record)[0])
    return value.tombstone and value.put_id == NO_PUT_ID


def merge_keeping_expired(old: bytes, new: bytes) -> bytes:
    """Merge two records, unless one of them only removes the other's expired values."""
    for kept, other in ((old, new), (new, old)):
        if expires(kept) and is_live(kept, 0, 0) and _only_cleans_up(other, kept):
            return kept
    return merge_logged(old, new)


def _only_cleans_up(other: bytes, kept: bytes) -> bool:
    if split_values(other):
        return is_expiry_tombstone(other)
    # A reap note has no values. If it stood for a delete, it would have seen one more write.
    return dot_set_of(merge(kept, other)).runs == dot_set_of(kept).runs

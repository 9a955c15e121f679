"""Item locks, with which a DynamoDB transaction changes several items atomically.

A transaction first locks each of its items: the item's leader checks the condition, computes the
new item, and stores it next to the old one. The transaction then writes a single commit record,
which says "committed" or "aborted" and never changes. A request that finds a lock reads the commit
record to choose between the new item and the old one. All items therefore change at the same
instant, even if a node crashes just before or after it. Finally, each lock is replaced by the item
that was chosen.

``dynamodb_cuts.py`` explains how transactions stay whole in a failover.
"""

from typing import Any, Final

import msgspec

from kvorum.model.dynamodb_cuts import without_undo

LOCKED: Final = "ItemLocked"  # The name of an internal failure that is never sent to clients.
# In a stored value, separates the item from the transaction lock that follows it. The item's JSON
# never contains a zero byte.
LOCK_SEPARATOR: Final = b"\0"
COMMITTED: Final = b"committed"
ABORTED: Final = b"aborted"
COMMIT_RECORD_PREFIX: Final = b"transaction "
# How long a client token remains valid for idempotent retries. A commit record expires this long
# after the last lock of its transaction was removed.
TOKEN_LIFETIME_US: Final = 600_000_000


class Lock(msgspec.Struct, array_like=True):
    """The lock on an item, including the item's new value if the transaction commits."""

    decision: bytes  # The transaction's id, which identifies its commit record.
    at: int  # When the lock was requested, in microseconds since 1970.
    new: bytes | None
    # The response to the write that computed ``new``. This response is returned when the lock is
    # removed.
    answer: bytes = b""
    new_expiry: int = 0
    old_expiry: int = 0


_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(Lock).decode


def locked(old: bytes | None, lock: Lock) -> bytes:
    """Return the stored form of a locked item. ``old`` is None if the item does not exist yet."""
    return (old or b"") + LOCK_SEPARATOR + _pack(lock)


def lock_of(value: bytes | None) -> Lock | None:
    """Return the lock in a stored value, if there is one."""
    if value is None or LOCK_SEPARATOR not in value:
        return None
    _, separator, packed = (without_undo(value) or b"").partition(LOCK_SEPARATOR)
    return _unpack(packed) if separator else None


def unlocked(value: bytes, is_committed: bool) -> bytes | None:
    """Return a locked value's new item if ``is_committed``, and otherwise its old item."""
    old, _, packed = (without_undo(value) or b"").partition(LOCK_SEPARATOR)
    return _unpack(packed).new if is_committed else old or None


def commit_record_key(decision: bytes) -> tuple[bytes, bytes]:
    """Return the key of a transaction's commit record in the catalog table."""
    return COMMIT_RECORD_PREFIX + decision, b""


def is_committed(state: bytes | None) -> bool:
    """Return whether a commit record says "committed". ``state`` is None if there is no record."""
    return state is not None and state.startswith(COMMITTED)


def commit_record(contents: bytes, cut: int) -> bytes:
    """Return the record of a commit. ``contents`` is a space and the request's fingerprint."""
    return COMMITTED + contents + (b" %d" % cut if cut else b"")


def cut_of(state: bytes | None) -> int:
    """Return the cut in a commit record, or 0 if the transaction belongs to none."""
    words = (state or b"").split(b" ")
    return int(words[2]) if len(words) > 2 else 0


class Unlock(msgspec.Struct, array_like=True):
    """A request to remove the lock of a decided transaction."""

    decision: bytes
    is_committed: bool
    # The generation in which the sender has read the decision. None in a cluster with one region.
    generation: int | None = None
    cut: int = 0  # If it is not 0, the old item stays as an undo value of this cut.
    removable: int = 0  # Earlier undo values up to this cut are no longer needed.
    skipped: tuple[int, int] = (0, 0)  # See ``CutRecord.skipped``.


class LockRequest(msgspec.Struct, array_like=True):
    """A transaction's request to lock an item and prepare a write to it."""

    decision: bytes
    at: int
    function: bytes
    argument: bytes


def conflict_fields(lock: Lock) -> dict[str, Any]:
    """Return the fields of a ``LOCKED`` failure, which are needed to resolve the lock."""
    return {"Decision": lock.decision.hex(), "At": lock.at}

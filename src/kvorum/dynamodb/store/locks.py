"""Locks of items, by which several change together.

A transaction locks each item: its leader checks the condition, computes the new item, and stores it
beside the old one. Then one record decides, which is written once: committed or aborted. Whoever
meets a lock looks there, and sees the new item or the old one. So all of them change in one moment,
whoever dies before or after it. Last, each item is stored as it was decided, without the lock.
"""

from typing import Any, Final

import msgspec

LOCKED: Final = "ItemLocked"  # the name of a failure that no client sees
LOCK_BEGINS: Final = b"\0"  # behind a stored item, whose JSON has none
COMMITTED: Final = b"committed"
ABORTED: Final = b"aborted"


class Lock(msgspec.Struct, array_like=True):
    """The lock of an item, with what the item becomes if the transaction is committed."""

    decision: bytes  # the key of the record that decides
    at: int  # when it was asked for, in microseconds since 1970
    new: bytes | None
    answer: bytes = b""  # of the function that has made it
    new_expiry: int = 0
    old_expiry: int = 0


_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(Lock).decode


def locked(old: bytes | None, lock: Lock) -> bytes:
    """Return an item as it is stored with a lock; the item may be missing."""
    return (old or b"") + LOCK_BEGINS + _pack(lock)


def lock_of(value: bytes | None) -> Lock | None:
    """Return the lock in a stored value, if there is one."""
    if value is None or LOCK_BEGINS not in value:
        return None
    return _unpack(value.partition(LOCK_BEGINS)[2])


def unlocked(value: bytes, is_committed: bool) -> bytes | None:
    """Return the item that a locked value stands for once its transaction is decided."""
    old, _, packed = value.partition(LOCK_BEGINS)
    return _unpack(packed).new if is_committed else old or None


class LockWish(msgspec.Struct, array_like=True):
    """A write that a transaction wants to make."""

    decision: bytes
    at: int
    function: bytes
    argument: bytes


def told(lock: Lock) -> dict[str, Any]:
    """Return what a request has to know that meets a lock."""
    return {"Decision": lock.decision.hex(), "At": lock.at}

"""The hint: a record that a fallback node stores for owners that did not respond.

    u8 format | u8 w | u8 disks | u8 number of owners | u64 created | owners u16 each, sorted |
    stored record                                                     (little-endian)

A node has at most one hint for each key, and merges further puts into it. The hint lists the owners
that have not received it yet, and the time of its first put. ``w`` and ``disks`` are the highest
values that any of its puts requested, because evicting the hint must not break the guarantee given
to any writer. A hint is separate from the node's own record of the key, if there is one, and has
its own local actor.

``merge_hints`` is commutative, associative and idempotent, except for the local actor, which is
taken from the first argument. Hints may therefore arrive in any order, and more than once.
"""

from struct import Struct
from typing import Final

from kvorum.model.records.merge import merge
from kvorum.model.records.record import supersedes_at
from kvorum.model.records.stored_record import (
    HEAD_BYTES,
    NO_LOCAL_DOT,
    local_dot_of,
    record_offset,
    with_local_dot,
)

FORMAT: Final = 1

_head: Final = Struct("<BBBBQ")
_pack_head: Final = _head.pack
_unpack_head: Final = _head.unpack_from
HINT_HEAD_BYTES: Final = _head.size
_owner: Final = Struct("<H")


class PartitionKeyMismatch(ValueError):
    """Two stored records have the same engine key but different partition keys.

    This means that one of them is damaged.
    """


class Hint:
    """A decoded hint."""

    __slots__ = ("copy", "created", "disks", "owners", "w")

    def __init__(
        self, w: int, disks: int, created: int, owners: tuple[int, ...], copy: bytes
    ) -> None:
        self.w = w
        self.disks = disks  # The number of on-disk acknowledgments that was requested.
        self.created = created  # The wall clock time of the first put, in microseconds.
        self.owners = owners  # The owners that have not received the hint yet, in ascending order.
        self.copy = copy

    def encode(self) -> bytes:
        """Encode the hint for storage."""
        head = _pack_head(FORMAT, self.w, self.disks, len(self.owners), self.created)
        return b"".join([head, *map(_owner.pack, self.owners), self.copy])


def decode_hint(encoded: bytes) -> Hint:
    """Decode a hint from this node's store, without validating it."""
    _, w, disks, count, created = _unpack_head(encoded, 0)
    end = HINT_HEAD_BYTES + 2 * count
    owners = tuple(
        int.from_bytes(encoded[offset : offset + 2], "little")
        for offset in range(HINT_HEAD_BYTES, end, 2)
    )
    return Hint(w, disks, created, owners, encoded[end:])


def stored_record_of_hint(encoded: bytes) -> bytes:
    """Return the stored record inside an encoded hint."""
    return encoded[HINT_HEAD_BYTES + 2 * encoded[3] :]


def merge_hints(local: Hint, received: Hint) -> Hint:
    """Merge a received hint into the local hint for the same key.

    The result keeps the actor id under which this node writes the key. Raises
    ``PartitionKeyMismatch``.
    """
    return Hint(
        max(local.w, received.w),
        max(local.disks, received.disks),
        min(local.created, received.created),
        tuple(sorted({*local.owners, *received.owners})),
        merge_stored_records(local.copy, received.copy),
    )


def merge_stored_records(local: bytes, received: bytes) -> bytes:
    """Merge a received stored record into the local one.

    The result keeps the actor id under which this node writes the key. Raises
    ``PartitionKeyMismatch`` if the partition keys of the records differ.
    """
    offset = record_offset(received)
    if record_offset(local) != offset or local[HEAD_BYTES:offset] != received[HEAD_BYTES:offset]:
        raise PartitionKeyMismatch(
            "two different partition keys have the same hash (a hash collision), so they cannot "
            "both be stored"
        )
    if supersedes_at(local, offset, received, offset):
        return local
    if supersedes_at(received, offset, local, offset):
        local_dot = local_dot_of(local)
        return received if local_dot == NO_LOCAL_DOT else with_local_dot(received, local_dot)
    return local[:offset] + merge(local[offset:], received[offset:])


assert HINT_HEAD_BYTES == 12

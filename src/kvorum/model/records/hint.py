"""The hint: a record that a fallback keeps for owners that did not answer.

    u8 format | u8 w | u8 disks | u8 number of owners | u64 created | owners u16 each, sorted |
    copy                                                              (little-endian)

There is one hint for each key; further puts are merged into it. It names the owners that do not
have it yet, and the time of its first put. ``w`` and ``disks`` are the largest that any of its puts
asked for, because eviction must keep the promise made to each writer. A hint is separate from the
node's own record of the key, if it has one, and has a local actor of its own.

``joined`` is commutative, associative and idempotent, except for the local actor, which is taken
from the first argument. So hints may arrive in any order, and twice.
"""

from struct import Struct
from typing import Final

from kvorum.model.records.merge import merge
from kvorum.model.records.record import supersedes_at
from kvorum.model.records.stored_record import HEAD_BYTES, NO_OWN, own_dot, record_offset, with_own

FORMAT: Final = 1

_head: Final = Struct("<BBBBQ")
_pack_head: Final = _head.pack
_unpack_head: Final = _head.unpack_from
HINT_HEAD_BYTES: Final = _head.size
_owner: Final = Struct("<H")


class OtherKey(ValueError):
    """Two entries under one engine key have different partition keys, so one of them is damaged."""


class Hint:
    """One hint, decoded."""

    __slots__ = ("copy", "created", "disks", "owners", "w")

    def __init__(
        self, w: int, disks: int, created: int, owners: tuple[int, ...], copy: bytes
    ) -> None:
        self.w = w
        self.disks = disks  # acks from a disk that were asked for
        self.created = created  # wall clock, microseconds
        self.owners = owners  # the owners that do not have it yet, ascending
        self.copy = copy

    def encode(self) -> bytes:
        """Return the hint as it is stored."""
        head = _pack_head(FORMAT, self.w, self.disks, len(self.owners), self.created)
        return b"".join([head, *map(_owner.pack, self.owners), self.copy])


def decode_hint(encoded: bytes) -> Hint:
    """Decode a hint of this node's store; its format is not checked."""
    _, w, disks, count, created = _unpack_head(encoded, 0)
    end = HINT_HEAD_BYTES + 2 * count
    owners = tuple(
        int.from_bytes(encoded[at : at + 2], "little") for at in range(HINT_HEAD_BYTES, end, 2)
    )
    return Hint(w, disks, created, owners, encoded[end:])


def hinted_copy(encoded: bytes) -> bytes:
    """Return the stored entry in an encoded hint."""
    return encoded[HINT_HEAD_BYTES + 2 * encoded[3] :]


def joined(held: Hint, received: Hint) -> Hint:
    """Return both hints merged, with the local actor of ``held``. Raises ``OtherKey``."""
    return Hint(
        max(held.w, received.w),
        max(held.disks, received.disks),
        min(held.created, received.created),
        tuple(sorted({*held.owners, *received.owners})),
        joined_copy(held.copy, received.copy),
    )


def joined_copy(held: bytes, received: bytes) -> bytes:
    """Return both entries merged, with the local actor of ``held``. Raises ``OtherKey``."""
    offset = record_offset(received)
    if record_offset(held) != offset or held[HEAD_BYTES:offset] != received[HEAD_BYTES:offset]:
        raise OtherKey("two keys under one keyed hash")
    if supersedes_at(held, offset, received, offset):
        return held
    if supersedes_at(received, offset, held, offset):
        own = own_dot(held)
        return received if own == NO_OWN else with_own(received, own)
    return held[:offset] + merge(held[offset:], received[offset:])


assert HINT_HEAD_BYTES == 12

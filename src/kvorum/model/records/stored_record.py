"""A copy of a record, as a store keeps it under the record's engine key.

It consists of the record, its partition key, and the store's local actor for the key:

    u8 format | u8 zero | u16 partition key length | own store id 8 | own stamp u32 |
    own counter u32 | partition key | record                 (little-endian but for the actor)

The *local actor* (``own`` in the code) is the actor under which this store creates versions of the
key, with the counter of the last one. It is set when the store first writes the key. It is never
sent: between nodes the field is sixteen zero bytes. It is not part of hashes, and lost with the
record. A store continues only this actor, or begins a new one. If it continued an actor that it
merely finds in a record, a store that had lost its copy and received it again could create a dot
twice (``protocol/replicas/version_writer.py``, rule 3).
"""

from struct import Struct
from typing import Final

from librt.strings import (
    BytesWriter,
    read_i32_le,
    read_i64_be,
    read_i64_le,
    write_i32_le,
    write_i64_be,
    write_i64_le,
)
from mypy_extensions import i64

from kvorum.model.binary import Unpack, write_u32
from kvorum.model.records.causal_context import CHECKSUM_BYTES, has_valid_checksum
from kvorum.model.records.causal_context import HEAD_BYTES as CONTEXT_HEAD_BYTES
from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    VALUE_HEAD_BYTES,
    RecordInvalid,
    check_layout,
    unpack_value_lengths,
    value_end,
    write_undotted,
)
from kvorum.model.records.record import FORMAT as RECORD_FORMAT
from kvorum.model.records.record import HEAD_BYTES as RECORD_HEAD_BYTES
from kvorum.model.records.version_vector import (
    ACTOR_BYTES,
    COUNTER_MAX,
    DOT_BYTES,
    ENTRY_BYTES,
    NO_ACTOR,
    make_dot,
)

# A local read returns this for a record that exists or may exist, but cannot be read. It returns
# None for a record that is absent. Both are falsy, so use ``is_damaged`` to tell them apart.
DAMAGED: Final = b""

FORMAT: Final = 1
HEAD_BYTES: Final = 20
OWN_DOT_OFFSET: Final = 4
NO_OWN: Final = NO_ACTOR + b"\0\0\0\0"
NO_RUN: Final = b"\0\0"  # count of runs in the head of a record
ONE_VALUE: Final = b"\1\0"
NO_RUN_ONE_VALUE: Final = NO_RUN + ONE_VALUE
PLAIN_HEAD: Final = RECORD_FORMAT | 1 << 48  # of a record with one value that stays, as a number
FLAGS_SHIFT: Final = 8  # The position of the flags in a record's head, read as a number.
ENTRIES_SHIFT: Final = 16  # where the count of entries stands in that number
NO_COUNTER: Final = b"\0\0\0\0"
STORE_ID_BYTES: Final = 8
EXTENDED_BYTES_MAX: Final = 4_096  # of a vector; longer ones take the general path with its limits
VECTOR_OFFSET: Final = HEAD_BYTES + RECORD_HEAD_BYTES  # plus the length of the partition key

_unpack_key_length_and_own: Final[Unpack[tuple[int, bytes]]] = Struct("<H16s").unpack_from
# Of a record's head flags, entries, and the counts of runs and values.
_unpack_shape: Final[Unpack[tuple[int, int, bytes]]] = Struct("<xBH4s").unpack_from


def pack_copy(own: bytes, partition_key: bytes, record: bytes) -> bytes:
    """Return a stored entry. ``own`` is the last dot of the local actor, or ``NO_OWN``."""
    made = BytesWriter()
    write_u32(made, FORMAT | len(partition_key) << 16)
    made.write(own)
    made.write(partition_key)
    made.write(record)
    return made.getvalue()


def own_dot(copy: bytes) -> bytes:
    """Return the last dot of the local actor: actor and counter; or ``NO_OWN``."""
    return copy[4:HEAD_BYTES]


def is_own(copy: bytes, store_id: bytes) -> bool:
    """Return whether the local actor, if there is one, belongs to this store id."""
    return read_i64_le(copy, OWN_DOT_OFFSET) == read_i64_le(store_id, 0)


def with_own(copy: bytes, own: bytes) -> bytes:
    """Return the entry with another local actor; with ``NO_OWN`` as it is sent."""
    return copy[:4] + own + copy[HEAD_BYTES:]


def is_damaged(stored: bytes | None) -> bool:
    """Return whether the result of a local read is ``DAMAGED``, rather than data or None."""
    return stored is not None and len(stored) == 0


def record_offset(copy: bytes) -> int:
    """Return where the record begins."""
    return HEAD_BYTES + (copy[2] | copy[3] << 8)


def record_head(copy: bytes) -> i64:
    """Return the record's head as one number, so that several fields can be tested at once.

    The flags are at ``FLAGS_SHIFT``, and the length of the version vector at ``ENTRIES_SHIFT``.
    """
    return read_i64_le(copy, HEAD_BYTES + (copy[2] | copy[3] << 8))


def record_of(copy: bytes) -> bytes:
    """Return the record in a stored entry."""
    return copy[HEAD_BYTES + (copy[2] | copy[3] << 8) :]


def record_if_key_matches(copy: bytes, partition_key: bytes) -> bytes:
    """Return the record, or ``DAMAGED`` if it is stored with a different partition key."""
    offset = HEAD_BYTES + (copy[2] | copy[3] << 8)
    return copy[offset:] if copy[HEAD_BYTES:offset] == partition_key else DAMAGED


def partition_key_of(copy: bytes) -> bytes:
    """Return the partition key in a stored entry."""
    return copy[HEAD_BYTES : HEAD_BYTES + (copy[2] | copy[3] << 8)]


def checked_record_offset(copy: bytes) -> int:
    """Return where the record begins in an entry received from another node.

    Raises ``RecordInvalid`` if its lengths do not add up; otherwise it can be read safely.
    """
    if len(copy) < HEAD_BYTES:
        raise RecordInvalid("a copy is cut short")
    if copy[0] != FORMAT:
        raise RecordInvalid(f"copy format {copy[0]} is unknown here (known: {FORMAT})")
    offset = HEAD_BYTES + (copy[2] | copy[3] << 8)
    check_layout(copy, offset)
    return offset


def _agree(one: bytes, at: i64, other: bytes, other_at: i64, size: i64) -> bool:
    """Return whether ``size`` bytes of both are the same. To cut them out costs much more."""
    end: i64 = at + size
    while at + 8 <= end:
        if read_i64_le(one, at) != read_i64_le(other, other_at):
            return False
        at += 8
        other_at += 8
    while at < end:
        if one[at] != other[other_at]:
            return False
        at += 1
        other_at += 1
    return True


def rewritten(
    held: bytes,
    partition_key: bytes,
    context: bytes,
    clock: int,
    expiry: int,
    put_id: bytes,
    tombstone: bool,
    content_type: bytes,
    value: bytes,
) -> bytes | None:
    """Return the entry that a plain read-modify-write makes of ``held``; None if it is not plain.

    This is the fast path of nearly every put. The context has seen what the record has, that is a
    vector without gaps, and this store has written the key before. Then the new value, under the
    next dot of the local actor, replaces all others.
    """
    key_length: i64 = held[2] | held[3] << 8
    offset: i64 = HEAD_BYTES + key_length
    start: i64 = offset + RECORD_HEAD_BYTES
    size: i64 = len(context) - CONTEXT_HEAD_BYTES - CHECKSUM_BYTES
    end: i64 = start + size
    entry_count: i64 = size // ENTRY_BYTES
    own_first, own_last = read_i64_le(held, OWN_DOT_OFFSET), read_i64_be(held, OWN_DOT_OFFSET + 8)
    if (
        key_length != len(partition_key)
        or read_i64_le(held, offset) >> ENTRIES_SHIFT & 0xFFFFFFFF != entry_count  # and no run
        or size != ENTRY_BYTES * entry_count
        or own_last & COUNTER_MAX == COUNTER_MAX
        or not _agree(held, HEAD_BYTES, partition_key, 0, key_length)
        or not _agree(held, start, context, CONTEXT_HEAD_BYTES, size)
    ):
        return None
    flags = (HAS_TOMBSTONE if tombstone else 0) | (EXPIRES if expiry else 0)
    made = BytesWriter()
    write_i32_le(made, read_i32_le(held, 0))
    write_i64_le(made, own_first)
    write_i64_be(made, own_last + 1)
    made.write(partition_key)
    write_i64_le(made, PLAIN_HEAD | flags << 8 | entry_count << ENTRIES_SHIFT)
    is_there = False
    while start < end:
        first, last = read_i64_le(held, start), read_i64_be(held, start + 8)
        if first == own_first and last == own_last:
            is_there = True
            last += 1
        write_i64_le(made, first)
        write_i64_be(made, last)
        start += ENTRY_BYTES
    if not is_there or not has_valid_checksum(context):
        return None
    write_i64_le(made, own_first)
    write_i64_be(made, own_last + 1)
    write_undotted(made, clock, expiry, put_id, tombstone, content_type, value)
    return made.getvalue()


def extended(
    held: bytes, partition_key: bytes, seen: bytes, flags: int, value: bytes
) -> bytes | None:
    """Return the entry that a plain read-modify-write makes at a store new to the key, or None.

    The new actor becomes one more entry of the vector.
    """
    offset = HEAD_BYTES + len(partition_key)
    start = offset + RECORD_HEAD_BYTES
    size = len(seen)
    end = start + size
    if (
        held[start:end] != seen
        or held[offset + 2 : offset + 6] != (size // ENTRY_BYTES).to_bytes(4, "little")
        or held[HEAD_BYTES:offset] != partition_key
        or size > EXTENDED_BYTES_MAX
    ):
        return None
    dot = value[:DOT_BYTES]
    if held.find(dot[:ACTOR_BYTES], start, end) >= 0:
        return None
    position = start
    while position < end and held[position : position + ENTRY_BYTES] < dot:
        position += ENTRY_BYTES
    return b"".join(
        (
            held[:OWN_DOT_OFFSET],
            dot,
            partition_key,
            bytes((RECORD_FORMAT, flags)),
            (size // ENTRY_BYTES + 1).to_bytes(4, "little"),
            ONE_VALUE,
            held[start:position],
            dot,
            held[position:end],
            value,
        )
    )


def plain_successor(held: bytes, received: bytes) -> bytes | None:
    """Return what to store if ``received`` plainly replaces ``held``.

    This is the fast path of nearly every put on a replica. ``received`` has the same key and
    actors, or one actor more, no gaps, and one value, whose dot is all that is new. That dot is not
    of the local actor, and neither record is a delete or expires. Returns None if any of this does
    not hold; then the records must be compared in full.
    """
    start: i64 = VECTOR_OFFSET + (held[2] | held[3] << 8)
    head = read_i64_le(held, start - RECORD_HEAD_BYTES)
    entry_count = head >> ENTRIES_SHIFT & 0xFFFF
    end: i64 = start + ENTRY_BYTES * entry_count  # of the vector; the value follows
    size: i64 = len(received)
    if (
        size < end + VALUE_HEAD_BYTES
        or read_i64_le(received, 0) != read_i64_le(held, 0) & 0xFFFFFFFF
        or read_i64_le(received, 8)  # where the local actor goes on
        or read_i64_le(received, 12)
        or head != PLAIN_HEAD | entry_count << ENTRIES_SHIFT
    ):
        return None
    if read_i64_le(received, start - RECORD_HEAD_BYTES) != head:
        return _extended_successor(held, received, start, entry_count)
    if value_end(received, end) != size or not _agree(
        received, HEAD_BYTES, held, HEAD_BYTES, start - HEAD_BYTES
    ):
        return None
    # Two words are an actor and its counter. One entry differs from the one held: it is the dot.
    dot_first, dot_last = read_i64_le(received, end), read_i64_be(received, end + 8)
    is_new = False
    while start < end:
        first, last = read_i64_le(held, start), read_i64_be(held, start + 8)
        if first != read_i64_le(received, start) or last != read_i64_be(received, start + 8):
            if (
                is_new
                or first != dot_first
                or read_i64_be(received, start + 8) != dot_last
                or last >> 32 != dot_last >> 32
                or last > dot_last
            ):
                return None
            is_new = True
        start += ENTRY_BYTES
    own_first, own_last = read_i64_le(held, OWN_DOT_OFFSET), read_i64_be(held, OWN_DOT_OFFSET + 8)
    if not is_new or (own_first == dot_first and own_last >> 32 == dot_last >> 32):
        return None
    if not own_first and not own_last:
        return received
    return held[:HEAD_BYTES] + received[HEAD_BYTES:]


def _extended_successor(held: bytes, received: bytes, start: int, entry_count: int) -> bytes | None:
    """Return the ``plain_successor`` if the received record has one actor more, else None."""
    shape_at = start - RECORD_HEAD_BYTES
    end = start + ENTRY_BYTES * entry_count
    value_at = end + ENTRY_BYTES
    dot = received[value_at : value_at + DOT_BYTES]
    actor = dot[:ACTOR_BYTES]
    position = received.find(dot, start, value_at)
    own = held[OWN_DOT_OFFSET:HEAD_BYTES]
    if (
        position < 0
        or (position - start) % ENTRY_BYTES
        or not received.startswith(held[HEAD_BYTES : shape_at + 2], HEAD_BYTES)
        or held[shape_at + 1]
        or received[shape_at + 2] | received[shape_at + 3] << 8 != entry_count + 1
        or not held.startswith(NO_RUN_ONE_VALUE, shape_at + 4)
        or not received.startswith(NO_RUN_ONE_VALUE, shape_at + 4)
        or not held.startswith(received[start:position], start)
        or not held.startswith(received[position + ENTRY_BYTES : value_at], position)
        or (position > start and held[position - ENTRY_BYTES : position - 4] >= actor)
        or (position < end and held[position : position + ACTOR_BYTES] <= actor)
        or dot[ACTOR_BYTES:] == NO_COUNTER
        or len(received) < value_at + VALUE_HEAD_BYTES
        or own[:STORE_ID_BYTES] == dot[:STORE_ID_BYTES]
    ):
        return None
    length, _, type_length = unpack_value_lengths(received, value_at)
    if value_at + VALUE_HEAD_BYTES + length + type_length != len(received):
        return None
    return received if own == NO_OWN else held[:HEAD_BYTES] + received[HEAD_BYTES:]


def longer_successor(held: bytes, received: bytes) -> bytes | None:
    """Return the ``plain_successor`` if the received record has one value more, else None.

    So sets and maps grow. All other values are compared as one run of bytes.
    """
    if not received.startswith(held[:OWN_DOT_OFFSET] + NO_OWN):
        return None
    key_length, own = _unpack_key_length_and_own(held, 2)
    shape_at = HEAD_BYTES + key_length
    start = VECTOR_OFFSET + key_length
    flags, entry_count, beyond = _unpack_shape(held, shape_at)
    end = start + ENTRY_BYTES * entry_count
    value_count = held[start - 2] | held[start - 1] << 8
    if (
        flags
        or not beyond.startswith(NO_RUN)
        or not received.startswith(held[HEAD_BYTES : start - 2], HEAD_BYTES)
        or len(received) < end + VALUE_HEAD_BYTES
        or received[start - 2] | received[start - 1] << 8 != value_count + 1
    ):
        return None
    dot = b""
    for position in range(start, end, ENTRY_BYTES):
        entry = held[position : position + ENTRY_BYTES]
        if not received.startswith(entry, position):
            newer = received[position : position + ENTRY_BYTES]
            if dot or newer < entry or newer[:ACTOR_BYTES] != entry[:ACTOR_BYTES]:
                return None
            dot = newer
    value_at = received.find(dot, end) if dot and own[:ACTOR_BYTES] != dot[:ACTOR_BYTES] else -1
    if value_at < 0 or value_at + VALUE_HEAD_BYTES > len(received):
        return None
    length, _, type_length = unpack_value_lengths(received, value_at)
    rest_at = value_at + VALUE_HEAD_BYTES + length + type_length
    if (
        len(received) - rest_at != len(held) - value_at
        or not received.startswith(held[end:value_at], end)
        or not received.endswith(held[value_at:])
    ):
        return None
    return held[:HEAD_BYTES] + received[HEAD_BYTES:]


assert len(pack_copy(NO_OWN, b"", b"")) == HEAD_BYTES
assert make_dot(NO_ACTOR, 0) == NO_OWN

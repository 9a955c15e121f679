"""The stored record: the form in which a store keeps a record under its engine key.

It consists of the store's local actor for the key, the partition key, and the record:

    u8 format | u8 zero | u16 partition key length | local store id 8 | local stamp u32 |
    local counter u32 | partition key | record          (little-endian, except for the actor)

The *local actor* is the actor under which this store creates versions of the key. Together with the
counter of the last such version, it forms the *local dot*. It is set when the store first writes
the key. It is never sent to other nodes, which receive 16 zero bytes in its place. It is excluded
from hashes, and is lost when the record is lost.

A store either continues this actor or starts a new one. It never continues an actor that it merely
finds in a record, because a store that had lost the record and received it again could then create
the same dot twice (``protocol/replicas/version_writer.py``, rule 3).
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
    values_offset,
    write_value_after_dot,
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

# A local read returns this value if a record cannot be read, whereas it returns None if the record
# is known to be absent. Both results are falsy, so use ``is_damaged`` to tell them apart.
DAMAGED: Final = b""

FORMAT: Final = 1
HEAD_BYTES: Final = 20
LOCAL_DOT_OFFSET: Final = 4
NO_LOCAL_DOT: Final = NO_ACTOR + b"\0\0\0\0"
# The value of the header's range count if the version vector alone describes all writes that the
# record has seen.
NO_RUN: Final = b"\0\0"
ONE_VALUE: Final = b"\1\0"
NO_RUN_ONE_VALUE: Final = NO_RUN + ONE_VALUE
# The header of the simplest record, read as an integer: one value, and zero in the flags and all
# other counts.
PLAIN_HEAD: Final = RECORD_FORMAT | 1 << 48
# The bit position of the flags in a record's header, when the header is read as one integer.
FLAGS_SHIFT: Final = 8
# The bit position of the version vector's length in a record's header, when the header is read as
# one integer.
ENTRIES_SHIFT: Final = 16
VALUES_SHIFT: Final = 48  # The same for the number of values.
NO_COUNTER: Final = b"\0\0\0\0"
STORE_ID_BYTES: Final = 8
# The maximum size of a version vector in the fast path. Longer vectors take the general path, which
# enforces the size limits.
EXTENDED_BYTES_MAX: Final = 4_096
# The offset of the version vector in a stored record, not counting the partition key. Callers must
# add the length of the partition key.
VECTOR_OFFSET: Final = HEAD_BYTES + RECORD_HEAD_BYTES

_unpack_key_length_and_dot: Final[Unpack[tuple[int, bytes]]] = Struct("<H16s").unpack_from
# Unpacks a record header into the flags, the length of the version vector, and the two remaining
# counts as raw bytes.
_unpack_shape: Final[Unpack[tuple[int, int, bytes]]] = Struct("<xBH4s").unpack_from


def encode_stored_record(local_dot: bytes, partition_key: bytes, record: bytes) -> bytes:
    """Encode a record in the form in which a store keeps it.

    ``local_dot`` is the dot of the last version that this store created for the key, or
    ``NO_LOCAL_DOT``.
    """
    writer = BytesWriter()
    write_u32(writer, FORMAT | len(partition_key) << 16)
    writer.write(local_dot)
    writer.write(partition_key)
    writer.write(record)
    return writer.getvalue()


def local_dot_of(stored: bytes) -> bytes:
    """Return the dot (write id) of this store's last write of the key, or ``NO_LOCAL_DOT``."""
    return stored[4:HEAD_BYTES]


def has_local_actor(stored: bytes, store_id: bytes) -> bool:
    """Return whether the store has written this key under its current id, ``store_id``."""
    return read_i64_le(stored, LOCAL_DOT_OFFSET) == read_i64_le(store_id, 0)


def with_local_dot(stored: bytes, local_dot: bytes) -> bytes:
    """Return the stored record with the dot of this store's last write replaced.

    Pass ``NO_LOCAL_DOT`` to clear the dot before the record is sent to another node.
    """
    return stored[:4] + local_dot + stored[HEAD_BYTES:]


def is_damaged(stored: bytes | None) -> bool:
    """Return whether the result of a local read is ``DAMAGED``, rather than data or None."""
    return stored is not None and len(stored) == 0


def record_offset(stored: bytes) -> int:
    """Return the offset of the record within a stored record."""
    return HEAD_BYTES + (stored[2] | stored[3] << 8)


def record_head(stored: bytes) -> i64:
    """Return the record's head as one number, so that several fields can be tested at once.

    The flags are at ``FLAGS_SHIFT``, and the length of the version vector at ``ENTRIES_SHIFT``.
    """
    return read_i64_le(stored, HEAD_BYTES + (stored[2] | stored[3] << 8))


def record_of(stored: bytes) -> bytes:
    """Return the bare record, without the header and partition key that the store adds."""
    return stored[HEAD_BYTES + (stored[2] | stored[3] << 8) :]


def record_if_key_matches(stored: bytes, partition_key: bytes) -> bytes:
    """Return the record, or ``DAMAGED`` if it is stored with a different partition key."""
    offset = HEAD_BYTES + (stored[2] | stored[3] << 8)
    return stored[offset:] if stored[HEAD_BYTES:offset] == partition_key else DAMAGED


def partition_key_of(stored: bytes) -> bytes:
    """Return the partition key of a stored record."""
    return stored[HEAD_BYTES : HEAD_BYTES + (stored[2] | stored[3] << 8)]


def checked_record_offset(stored: bytes) -> int:
    """Validate a stored record from another node, and return the offset of the record in it.

    Raises ``RecordInvalid`` if its lengths are inconsistent. Otherwise it can be read safely.
    """
    if len(stored) < HEAD_BYTES:
        raise RecordInvalid("a stored record is truncated")
    if stored[0] != FORMAT:
        raise RecordInvalid(
            f"stored record format {stored[0]} is unknown here: this version of kvorum reads "
            f"format {FORMAT}"
        )
    offset = HEAD_BYTES + (stored[2] | stored[3] << 8)
    check_layout(stored, offset)
    return offset


def _bytes_equal(left: bytes, left_offset: i64, right: bytes, right_offset: i64, size: i64) -> bool:
    """Compare ``size`` bytes of two strings in place, which is much cheaper than slicing them."""
    end: i64 = left_offset + size
    while left_offset + 8 <= end:
        if read_i64_le(left, left_offset) != read_i64_le(right, right_offset):
            return False
        left_offset += 8
        right_offset += 8
    while left_offset < end:
        if left[left_offset] != right[right_offset]:
            return False
        left_offset += 1
        right_offset += 1
    return True


def fast_overwrite(
    stored: bytes,
    partition_key: bytes,
    context: bytes,
    clock: int,
    expiry: int,
    put_id: bytes,
    tombstone: bool,
    content_type: bytes,
    value: bytes,
    is_record: bool = False,
) -> bytes | None:
    """Apply a simple read-modify-write to the stored record, or return None if it is not simple.

    This is the coordinator's fast path for nearly every put. It applies if all of the following
    hold:

    - The put's context covers exactly the writes that the record has seen.
    - Those writes form a version vector without gaps.
    - This store has written the key before.

    The new value gets this store's next dot (write id), and replaces all other values. With
    ``is_record``, ``context`` is a record that the put has read, and stands for its context.
    """
    key_length: i64 = stored[2] | stored[3] << 8
    offset: i64 = HEAD_BYTES + key_length
    start: i64 = offset + RECORD_HEAD_BYTES
    seen_at: i64 = RECORD_HEAD_BYTES if is_record else CONTEXT_HEAD_BYTES
    seen_end: i64 = values_offset(context) if is_record else len(context) - CHECKSUM_BYTES
    size: i64 = seen_end - seen_at
    end: i64 = start + size
    entry_count: i64 = size // ENTRY_BYTES
    local_first, local_last = (
        read_i64_le(stored, LOCAL_DOT_OFFSET),
        read_i64_be(stored, LOCAL_DOT_OFFSET + 8),
    )
    if (
        key_length != len(partition_key)
        # The mask covers two header fields, so one comparison checks two things: the version vector
        # has the expected length, and the record lists no further writes outside the vector.
        or read_i64_le(stored, offset) >> ENTRIES_SHIFT & 0xFFFFFFFF != entry_count
        or size != ENTRY_BYTES * entry_count
        or local_last & COUNTER_MAX == COUNTER_MAX
        or not _bytes_equal(stored, HEAD_BYTES, partition_key, 0, key_length)
        or not _bytes_equal(stored, start, context, seen_at, size)
    ):
        return None
    flags = (HAS_TOMBSTONE if tombstone else 0) | (EXPIRES if expiry else 0)
    writer = BytesWriter()
    write_i32_le(writer, read_i32_le(stored, 0))
    write_i64_le(writer, local_first)
    write_i64_be(writer, local_last + 1)
    writer.write(partition_key)
    write_i64_le(writer, PLAIN_HEAD | flags << 8 | entry_count << ENTRIES_SHIFT)
    has_local_dot = False
    while start < end:
        first, last = read_i64_le(stored, start), read_i64_be(stored, start + 8)
        if first == local_first and last == local_last:
            has_local_dot = True
            last += 1
        write_i64_le(writer, first)
        write_i64_be(writer, last)
        start += ENTRY_BYTES
    if not has_local_dot or not (is_record or has_valid_checksum(context)):
        return None
    write_i64_le(writer, local_first)
    write_i64_be(writer, local_last + 1)
    write_value_after_dot(writer, clock, expiry, put_id, tombstone, content_type, value)
    return writer.getvalue()


def fast_overwrite_with_new_actor(
    stored: bytes, partition_key: bytes, seen: bytes, flags: int, value: bytes
) -> bytes | None:
    """Apply a simple read-modify-write at a store that has not written the key before.

    The store's new actor id is added to the version vector. Returns None if this fast path does not
    apply.
    """
    offset = HEAD_BYTES + len(partition_key)
    start = offset + RECORD_HEAD_BYTES
    size = len(seen)
    end = start + size
    if (
        stored[start:end] != seen
        or stored[offset + 2 : offset + 6] != (size // ENTRY_BYTES).to_bytes(4, "little")
        or stored[HEAD_BYTES:offset] != partition_key
        or size > EXTENDED_BYTES_MAX
    ):
        return None
    dot = value[:DOT_BYTES]
    if stored.find(dot[:ACTOR_BYTES], start, end) >= 0:
        return None
    position = start
    while position < end and stored[position : position + ENTRY_BYTES] < dot:
        position += ENTRY_BYTES
    return b"".join(
        (
            stored[:LOCAL_DOT_OFFSET],
            dot,
            partition_key,
            bytes((RECORD_FORMAT, flags)),
            (size // ENTRY_BYTES + 1).to_bytes(4, "little"),
            ONE_VALUE,
            stored[start:position],
            dot,
            stored[position:end],
            value,
        )
    )


def plain_successor(stored: bytes, received: bytes) -> bytes | None:
    """Return the record to store if ``received`` is a simple successor of ``stored``, else None.

    This is a replica's fast path for nearly every put. It applies if all of the following hold:

    - ``received`` has the same key, the same actors or one more, and no gaps in its dots.
    - It has one value, whose dot is the only difference and does not belong to the local actor.
    - Neither record has a tombstone or an expiry.

    Otherwise the caller must compare the records in full.
    """
    start: i64 = VECTOR_OFFSET + (stored[2] | stored[3] << 8)
    head = read_i64_le(stored, start - RECORD_HEAD_BYTES)
    entry_count = head >> ENTRIES_SHIFT & 0xFFFF
    # The end of the version vector, where the value starts.
    end: i64 = start + ENTRY_BYTES * entry_count
    size: i64 = len(received)
    if (
        size < end + VALUE_HEAD_BYTES
        or read_i64_le(received, 0) != read_i64_le(stored, 0) & 0xFFFFFFFF
        # Bytes 8 to 15 are part of the header field that identifies a store's own last write. A
        # sender clears that field, so they must be zero.
        or read_i64_le(received, 8)
        or read_i64_le(received, 12)
        or head != PLAIN_HEAD | entry_count << ENTRIES_SHIFT
    ):
        return None
    if read_i64_le(received, start - RECORD_HEAD_BYTES) != head:
        return _extended_successor(stored, received, start, entry_count)
    if value_end(received, end) != size or not _bytes_equal(
        received, HEAD_BYTES, stored, HEAD_BYTES, start - HEAD_BYTES
    ):
        return None
    # Each vector entry (actor and counter) is read as two 64-bit words. Exactly one entry may
    # differ from the stored vector, and it must equal the dot of the new value.
    dot_first, dot_last = read_i64_le(received, end), read_i64_be(received, end + 8)
    is_new = False
    while start < end:
        first, last = read_i64_le(stored, start), read_i64_be(stored, start + 8)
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
    local_first, local_last = (
        read_i64_le(stored, LOCAL_DOT_OFFSET),
        read_i64_be(stored, LOCAL_DOT_OFFSET + 8),
    )
    if not is_new or (local_first == dot_first and local_last >> 32 == dot_last >> 32):
        return None
    if not local_first and not local_last:
        return received
    return stored[:HEAD_BYTES] + received[HEAD_BYTES:]


def _extended_successor(
    stored: bytes, received: bytes, start: int, entry_count: int
) -> bytes | None:
    """Return the record to store if ``received`` simply overwrites ``stored``, else None.

    This is the fast path for a write by a new actor, which adds one entry to the version vector.
    ``plain_successor`` calls it.
    """
    shape_at = start - RECORD_HEAD_BYTES
    end = start + ENTRY_BYTES * entry_count
    value_at = end + ENTRY_BYTES
    dot = received[value_at : value_at + DOT_BYTES]
    actor = dot[:ACTOR_BYTES]
    position = received.find(dot, start, value_at)
    local_dot = stored[LOCAL_DOT_OFFSET:HEAD_BYTES]
    if (
        position < 0
        or (position - start) % ENTRY_BYTES
        or not received.startswith(stored[HEAD_BYTES : shape_at + 2], HEAD_BYTES)
        or stored[shape_at + 1]
        or received[shape_at + 2] | received[shape_at + 3] << 8 != entry_count + 1
        or not stored.startswith(NO_RUN_ONE_VALUE, shape_at + 4)
        or not received.startswith(NO_RUN_ONE_VALUE, shape_at + 4)
        or not stored.startswith(received[start:position], start)
        or not stored.startswith(received[position + ENTRY_BYTES : value_at], position)
        or (position > start and stored[position - ENTRY_BYTES : position - 4] >= actor)
        or (position < end and stored[position : position + ACTOR_BYTES] <= actor)
        or dot[ACTOR_BYTES:] == NO_COUNTER
        or len(received) < value_at + VALUE_HEAD_BYTES
        or local_dot[:STORE_ID_BYTES] == dot[:STORE_ID_BYTES]
    ):
        return None
    length, _, type_length = unpack_value_lengths(received, value_at)
    if value_at + VALUE_HEAD_BYTES + length + type_length != len(received):
        return None
    return received if local_dot == NO_LOCAL_DOT else stored[:HEAD_BYTES] + received[HEAD_BYTES:]


def longer_successor(stored: bytes, received: bytes) -> bytes | None:
    """Return the record to store if ``received`` is ``stored`` plus one value, else None.

    This is a replica's fast path for adding an element to a set or map. The other values are
    compared as raw bytes.
    """
    if not received.startswith(stored[:LOCAL_DOT_OFFSET] + NO_LOCAL_DOT):
        return None
    key_length, local_dot = _unpack_key_length_and_dot(stored, 2)
    shape_at = HEAD_BYTES + key_length
    start = VECTOR_OFFSET + key_length
    flags, entry_count, other_counts = _unpack_shape(stored, shape_at)
    end = start + ENTRY_BYTES * entry_count
    value_count = stored[start - 2] | stored[start - 1] << 8
    if (
        flags
        or not other_counts.startswith(NO_RUN)
        or not received.startswith(stored[HEAD_BYTES : start - 2], HEAD_BYTES)
        or len(received) < end + VALUE_HEAD_BYTES
        or received[start - 2] | received[start - 1] << 8 != value_count + 1
    ):
        return None
    dot = b""
    for position in range(start, end, ENTRY_BYTES):
        entry = stored[position : position + ENTRY_BYTES]
        if not received.startswith(entry, position):
            newer = received[position : position + ENTRY_BYTES]
            if dot or newer < entry or newer[:ACTOR_BYTES] != entry[:ACTOR_BYTES]:
                return None
            dot = newer
    value_at = (
        received.find(dot, end) if dot and local_dot[:ACTOR_BYTES] != dot[:ACTOR_BYTES] else -1
    )
    if value_at < 0 or value_at + VALUE_HEAD_BYTES > len(received):
        return None
    length, _, type_length = unpack_value_lengths(received, value_at)
    rest_at = value_at + VALUE_HEAD_BYTES + length + type_length
    if (
        len(received) - rest_at != len(stored) - value_at
        or not received.startswith(stored[end:value_at], end)
        or not received.endswith(stored[value_at:])
    ):
        return None
    return stored[:HEAD_BYTES] + received[HEAD_BYTES:]


assert len(encode_stored_record(NO_LOCAL_DOT, b"", b"")) == HEAD_BYTES
assert make_dot(NO_ACTOR, 0) == NO_LOCAL_DOT

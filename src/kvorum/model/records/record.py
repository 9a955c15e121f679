"""The record of one key, in the encoding that replicas store and send.

A record consists of a set of dots, which says which writes of the key it has seen, and of the
values that have not been replaced, each with its dot:

    u8 format | u8 flags | u16 entries | u16 runs | u16 values      (8 bytes, little-endian)
    entries * 16    the version vector: actor, counter              (sorted)
    runs * 20       dots beyond the vector: actor, first, last      (sorted)
    values * (56 + content type + bytes)                            (sorted by dot)

Each value has this layout:

    dot 16 | clock u64 | expiry u64 | client 8 | put counter u64 | u32 length | u8 flags |
    u8 content type length | u16 zero | content type | bytes

``clock`` is the hybrid clock timestamp, and ``expiry`` is a wall clock time or 0, both in
microseconds. The client and the put counter form the put id of the write. The encoding is
canonical: equal records have the same bytes on every node, so they can be compared without being
decoded. Only the slow path decodes records into objects (``merge.py``).

A last-write-wins (``lww``) record has an empty set of dots and a single value, the one with the
highest (clock, dot).
"""

from struct import Struct
from typing import Final

from librt.strings import BytesWriter, read_i64_le, write_i64_le
from mypy_extensions import i64

from kvorum.base.overrides import override
from kvorum.model.binary import Unpack, u32, u64, write_u64
from kvorum.model.key_hashing import blake2b
from kvorum.model.records.version_vector import (
    ACTOR_BYTES,
    DOT_BYTES,
    ENTRY_BYTES,
    RUN_BYTES,
    DotSet,
    descends,
    find_entry,
    is_canonical,
)

FORMAT: Final = 1
LWW: Final = 1  # Record flag: the last write wins.
EXPIRES: Final = 2  # Record flag: at least one value has an expiry.
HAS_TOMBSTONE: Final = 4  # Record flag: at least one value is a tombstone.
TOMBSTONE: Final = 1  # Value flag: the value marks a delete.

HEAD_BYTES: Final = 8
VALUE_HEAD_BYTES: Final = 56
# The size of a put id, which identifies a put across retries: a client id (8 bytes) and a counter
# (u64).
PUT_ID_BYTES: Final = 16
NO_PUT_ID: Final = bytes(PUT_ID_BYTES)
# An encoded record that has no values and has seen no writes.
NO_RECORD: Final = b"\1\0\0\0\0\0\0\0"
# A put id contains a counter. A counter of at least this value marks the put as *repeatable*: an
# HTTP proxy can send the put again, and the repetition gets a different put id (see ``merge.py``).
REPEATABLE: Final = 0x5055 << 48
# The last two bytes of the id of a repeatable put (one that an HTTP proxy can send again).
REPEATABLE_END: Final = b"\x55\x50"
DIGEST_BYTES: Final = 16
CONTENT_TYPE_BYTES_MAX: Final = 255

_head: Final = Struct("<BBHHH")
_pack_head: Final = _head.pack
_unpack_head: Final[Unpack[tuple[int, int, int, int, int]]] = _head.unpack_from
_value_head: Final = Struct("<16sQQ16sIBBH")
_unpack_value: Final[Unpack[tuple[bytes, int, int, bytes, int, int, int, int]]] = (
    _value_head.unpack_from
)
_unpack_order: Final[Unpack[tuple[bytes, int]]] = Struct("<16sQ").unpack_from
_unpack_lengths: Final[Unpack[tuple[int, int, int]]] = Struct("<48xIBB").unpack_from
# Unpacks a value's timestamp, data length and content type length.
_unpack_clock_lengths: Final[Unpack[tuple[int, int, int]]] = Struct("<16xQ24xIxB").unpack_from
# Unpacks a value's expiry, data length, flags and content type length.
unpack_expiry_lengths: Final[Unpack[tuple[int, int, int, int]]] = Struct("<24xQ16xIBB").unpack_from
# Unpacks a value's data length, flags and content type length.
unpack_value_lengths: Final = _unpack_lengths


class RecordInvalid(ValueError):
    """The bytes are not a valid encoded record."""


def head_of(record: bytes) -> tuple[int, int, int, int, int]:
    """Return the header fields: format, flags, and the counts of the three sections.

    The sections are the version vector entries, the ranges of dots beyond the vector, and the
    values.
    """
    head: tuple[int, int, int, int, int] = _unpack_head(record, 0)
    return head


def peek_header(record: bytes) -> tuple[int, int, int, int]:
    """Return the flags, the number of values, and the first value's offset and timestamp (or 0)."""
    position = values_offset(record)
    value_count = record[6] | record[7] << 8
    clock = u64(record, position + DOT_BYTES) if value_count else 0
    return record[1], value_count, position, clock


def record_flags(data: bytes, offset: int) -> int:
    """Return the flags of the record that starts at ``offset``."""
    return data[offset + 1]


def actor_count(data: bytes, offset: int) -> int:
    """Return the length of the version vector of the record that starts at ``offset``."""
    return data[offset + 2] | data[offset + 3] << 8


def has_one_value(data: bytes, offset: int) -> bool:
    """Return whether the record that starts at ``offset`` has exactly one value."""
    return data[offset + 6] == 1 and not data[offset + 7]


def is_tombstone(value: bytes) -> bool:
    """Return whether an encoded value is a tombstone."""
    return value[52] & TOMBSTONE != 0


def values_offset(record: bytes) -> int:
    """Return the offset of the first value, which follows the header and the set of dots."""
    entry_count, run_count = record[2] | record[3] << 8, record[4] | record[5] << 8
    return HEAD_BYTES + ENTRY_BYTES * entry_count + RUN_BYTES * run_count


def is_repeatable(put_id: bytes) -> bool:
    """Return whether an HTTP proxy can repeat this put, giving it a new id (see ``merge.py``)."""
    return put_id.endswith(REPEATABLE_END)


def pack_value(
    dot: bytes,
    clock: int,
    expiry: int,
    put_id: bytes,
    tombstone: bool,
    content_type: bytes,
    value: bytes,
) -> bytes:
    """Encode a value."""
    writer = BytesWriter()
    writer.write(dot)
    write_value_after_dot(writer, clock, expiry, put_id, tombstone, content_type, value)
    return writer.getvalue()


def write_value_after_dot(
    writer: BytesWriter,
    clock: int,
    expiry: int,
    put_id: bytes,
    tombstone: bool,
    content_type: bytes,
    value: bytes,
) -> None:
    """Append all fields of a value except its dot (write id), which the caller has appended."""
    length: i64 = len(value)
    type_length: i64 = len(content_type)
    write_i64_le(writer, clock)
    write_u64(writer, expiry)
    writer.write(put_id)
    write_i64_le(writer, length | (TOMBSTONE if tombstone else 0) << 32 | type_length << 40)
    writer.write(content_type)
    writer.write(value)


def value_end(record: bytes, offset: int) -> int:
    """Return the end offset of the value that starts at ``offset``."""
    return offset + VALUE_HEAD_BYTES + u32(record, offset + 48) + record[offset + 53]


def split_values(record: bytes) -> list[bytes]:
    """Return the encoded values of a record."""
    values: list[bytes] = []
    position = values_offset(record)
    for _ in range(_unpack_head(record, 0)[4]):
        length, _, type_length = _unpack_lengths(record, position)
        end = position + VALUE_HEAD_BYTES + length + type_length
        values.append(record[position:end])
        position = end
    return values


def record_digest(record: bytes) -> bytes:
    """Return a digest that identifies this version of a record."""
    return blake2b(record, digest_size=DIGEST_BYTES).digest()


def highest_clock(record: bytes) -> int:
    """Return the highest hybrid clock timestamp among a record's values."""
    position = values_offset(record)
    if has_one_value(record, 0):
        return u64(record, position + DOT_BYTES)
    highest = 0
    for _ in range(record[6] | record[7] << 8):
        clock, length, type_length = _unpack_clock_lengths(record, position)
        if clock > highest:
            highest = clock
        position += VALUE_HEAD_BYTES + length + type_length
    return highest


def check_record(record: bytes) -> None:
    """Raise ``RecordInvalid`` unless ``record`` is complete and canonically encoded.

    Use this for bytes that come from outside this process.
    """
    if len(record) < HEAD_BYTES:
        raise RecordInvalid(
            f"a record is truncated: it must have at least {HEAD_BYTES} bytes, not {len(record)}"
        )
    format_version, flags, entry_count, run_count, value_count = _unpack_head(record, 0)
    if format_version != FORMAT:
        raise RecordInvalid(
            f"record format {format_version} is unknown here: this version of kvorum reads "
            f"format {FORMAT}"
        )
    position = HEAD_BYTES + ENTRY_BYTES * entry_count + RUN_BYTES * run_count
    if position > len(record):
        raise RecordInvalid("a record is malformed: its causal context is truncated")
    if not is_canonical(record, HEAD_BYTES, entry_count, run_count):
        raise RecordInvalid(
            "a record is malformed: its causal context is not canonical in order or encoding"
        )
    if flags & LWW and (entry_count or run_count or value_count != 1):
        raise RecordInvalid(
            "a record is malformed: a last-write-wins record must have one value and no "
            "causal context"
        )
    derived = flags & LWW
    seen = DotSet.decode(record, HEAD_BYTES, entry_count, run_count)
    last = b""
    for _ in range(value_count):
        if position + VALUE_HEAD_BYTES > len(record):
            raise RecordInvalid("a record's value is truncated")
        dot, _, expiry, _, length, value_flags, type_length, zero = _unpack_value(record, position)
        position += VALUE_HEAD_BYTES + length + type_length
        if position > len(record):
            raise RecordInvalid("a record's value is truncated")
        if dot <= last or zero or value_flags & ~TOMBSTONE:
            raise RecordInvalid(
                "a record is malformed: its values are not canonical in order or encoding"
            )
        if not flags & LWW and not seen.covers(dot):
            raise RecordInvalid(
                "a record is malformed: the version of a value is missing from its causal "
                "context (the record's version history)"
            )
        if value_flags & TOMBSTONE:
            derived |= HAS_TOMBSTONE
        if expiry:
            derived |= EXPIRES
        last = dot
    if position != len(record):
        raise RecordInvalid(
            f"a record is malformed: {len(record) - position} bytes follow a record's last value"
        )
    if derived != flags:
        raise RecordInvalid("a record's flags do not match its values")


def check_layout(data: bytes, offset: int) -> None:
    """Raise ``RecordInvalid`` unless the lengths in the record at ``offset`` match its size.

    This is the cheap part of ``check_record``, and is applied to every record from a peer. A record
    that passes can be read safely.
    """
    size = len(data)
    if size < offset + HEAD_BYTES + ENTRY_BYTES:
        raise RecordInvalid("a record is truncated")
    if data[offset] == FORMAT and data[offset + 6] == 1 and not data[offset + 7]:
        value_offset = (
            offset + HEAD_BYTES + ENTRY_BYTES * (data[offset + 2] | data[offset + 3] << 8)
        )
        value_offset += RUN_BYTES * (data[offset + 4] | data[offset + 5] << 8)
        if size >= value_offset + VALUE_HEAD_BYTES and value_end(data, value_offset) == size:
            return
    format_version, flags, entry_count, run_count, value_count = _unpack_head(data, offset)
    position = offset + HEAD_BYTES + ENTRY_BYTES * entry_count + RUN_BYTES * run_count
    if format_version != FORMAT:
        raise RecordInvalid(
            f"record format {format_version} is unknown here: this version of kvorum reads "
            f"format {FORMAT}"
        )
    # Other records can have no values: concurrent removals can together empty a set or a map.
    if flags & LWW and (entry_count or run_count or value_count != 1):
        raise RecordInvalid(
            "a record is malformed: it has a number of versions or values that is invalid for "
            "its kind of table"
        )
    for _ in range(value_count):
        if position + VALUE_HEAD_BYTES > size:
            raise RecordInvalid("a record's value is truncated")
        length, _, type_length = _unpack_lengths(data, position)
        position += VALUE_HEAD_BYTES + length + type_length
    if position != size:
        raise RecordInvalid("the lengths of a record's values do not match its size")


def supersedes(newer: bytes, older: bytes) -> bool:
    """Return whether ``newer`` can replace ``older`` without losing a write.

    This is the case if ``newer`` has seen every write that ``older`` has seen. For last-write-wins
    records, it is the case if the value of ``newer`` is the same write or a later one.
    """
    return supersedes_at(newer, 0, older, 0)


def supersedes_at(newer: bytes, newer_offset: int, older: bytes, older_offset: int) -> bool:
    """Like ``supersedes``, but each record starts at an offset within a longer byte string."""
    _, flags, newer_entries, newer_runs, _ = _unpack_head(newer, newer_offset)
    _, older_flags, older_entries, older_runs, _ = _unpack_head(older, older_offset)
    if (flags | older_flags) & LWW:
        return order_of(newer[newer_offset:]) >= order_of(older[older_offset:])
    position = newer_offset + HEAD_BYTES
    older_position = older_offset + HEAD_BYTES
    if newer_entries == older_entries and not newer_runs and not older_runs:
        # Fast path: the two version vectors usually list the same actors, so only the counters have
        # to be compared.
        end = position + ENTRY_BYTES * newer_entries
        while position < end:
            entry = newer[position : position + ENTRY_BYTES]
            older_entry = older[older_position : older_position + ENTRY_BYTES]
            if entry != older_entry and (
                entry < older_entry or entry[:ACTOR_BYTES] != older_entry[:ACTOR_BYTES]
            ):
                # The two version vectors have the same length but different actors, so neither can
                # contain the other.
                return False
            position += ENTRY_BYTES
            older_position += ENTRY_BYTES
        return True
    return descends(
        newer,
        position,
        newer_entries,
        newer_runs,
        older,
        older_position,
        older_entries,
        older_runs,
    )


def order_of(record: bytes) -> tuple[int, bytes]:
    """Return (clock, dot) of a last-write-wins record. The record with the higher pair wins."""
    if not record[1] & LWW:
        # This record is not a last-write-wins record. Tables never change their conflict resolution
        # mode, so it must have been copied from another table manually. Any deterministic order
        # will do.
        return (highest_clock(record), record)
    dot, clock = _unpack_order(record, HEAD_BYTES)
    return (int(clock), dot)


def first_record(value: bytes) -> bytes:
    """Return the initial record of a key, given the encoded value of its first write.

    The value's dot (write id) must have the counter 1.
    """
    return b"".join((_pack_head(FORMAT, _flags_of(value), 1, 0, 1), value[:DOT_BYTES], value))


def lww_record(value: bytes) -> bytes:
    """Return a last-write-wins record that holds one encoded value."""
    writer = BytesWriter()
    write_i64_le(writer, FORMAT | (_flags_of(value) | LWW) << 8 | 1 << 48)
    writer.write(value)
    return writer.getvalue()


def entry_counter(record: bytes, actor: bytes) -> int:
    """Return the highest counter of ``actor`` that the record has seen; 0 if there is none."""
    _, _, entry_count, run_count, _ = _unpack_head(record, 0)
    if run_count:
        runs = DotSet.decode(record, HEAD_BYTES, entry_count, run_count).runs.get(actor)
        return 0 if runs is None else runs[-1][1]
    position = find_entry(record, HEAD_BYTES, entry_count, actor)
    if position < 0:
        return 0
    return int.from_bytes(record[position + ACTOR_BYTES : position + DOT_BYTES], "big")


def assemble(
    flags: int, entry_count: int, run_count: int, seen: bytes, values: list[bytes]
) -> bytes:
    """Build a record from its parts.

    ``values`` must be encoded and sorted, and ``flags`` is ``LWW`` or 0.
    """
    for value in values:
        flags |= _flags_of(value)
    head = _pack_head(FORMAT, flags, entry_count, run_count, len(values))
    return b"".join([head, seen, *values])


class _LastExtension:
    """Caches the last result of ``extended_by`` and the offset at which its new values end.

    When elements are added to a set one after another, this avoids scanning the record each time.
    """

    __slots__ = ("actor", "end", "record")

    def __init__(self) -> None:
        self.record = b""
        self.actor = b""
        self.end = 0


_last_extension: Final = _LastExtension()


def extended_by(
    record: bytes, entry_count: int, run_count: int, seen: bytes, new: list[bytes]
) -> bytes:
    """Return ``record`` with its set of dots replaced, and with values added.

    The added values must have consecutive dots.
    """
    _, flags, _, _, value_count = _unpack_head(record, 0)
    start = values_offset(record)
    dot = new[0][:DOT_BYTES]
    if dot[:ACTOR_BYTES] == _last_extension.actor and record == _last_extension.record:
        position = _last_extension.end
    else:
        position = start
        for _ in range(value_count):
            if record[position : position + DOT_BYTES] > dot:
                break
            length, _, type_length = _unpack_lengths(record, position)
            position += VALUE_HEAD_BYTES + length + type_length
    for value in new:
        flags |= _flags_of(value)
    head = _pack_head(FORMAT, flags, entry_count, run_count, value_count + len(new))
    before = b"".join([head, seen, record[start:position], *new])
    extended = before + record[position:]
    _last_extension.record, _last_extension.actor, _last_extension.end = (
        extended,
        dot[:ACTOR_BYTES],
        len(before),
    )
    return extended


def bare_value_at(data: bytes, offset: int) -> bytes | None:
    """Return the bytes of the value that extends from ``offset`` to the end of ``data``.

    Returns None if it is a tombstone, has an expiry or a content type, or has another length.
    """
    start = offset + VALUE_HEAD_BYTES
    if start > len(data):
        return None
    expiry, length, flags, type_length = unpack_expiry_lengths(data, offset)
    return None if expiry or flags or type_length or start + length != len(data) else data[start:]


def _flags_of(value: bytes) -> int:
    """Return the record flags that an encoded value requires."""
    # Byte 52 of a value holds its flags, and bytes 24 to 31 hold its expiry.
    flags = HAS_TOMBSTONE if value[52] & TOMBSTONE else 0
    if read_i64_le(value, 24):
        flags |= EXPIRES
    return flags


class Value:
    """One decoded value of a record."""

    __slots__ = ("clock", "content_type", "data", "dot", "expiry", "put_id", "tombstone")

    def __init__(self, encoded: bytes) -> None:
        dot, clock, expiry, put_id, length, flags, type_length, _ = _unpack_value(encoded, 0)
        self.dot: bytes = dot
        self.clock: int = clock  # The hybrid clock timestamp, in microseconds.
        # The wall clock time of expiry in microseconds, or 0 if the value never expires.
        self.expiry: int = expiry
        self.put_id: bytes = put_id  # The client id and counter of the put.
        self.tombstone = bool(flags & TOMBSTONE)
        end = VALUE_HEAD_BYTES + type_length
        self.content_type: bytes = encoded[VALUE_HEAD_BYTES:end]
        self.data: bytes = encoded[end : end + length]

    @override
    def __reduce__(self) -> tuple[type["Value"], tuple[bytes]]:
        # Values must support pickling, because users pickle responses that contain them. Compiled
        # classes do not support it by default.
        encoded = pack_value(
            self.dot,
            self.clock,
            self.expiry,
            self.put_id,
            self.tombstone,
            self.content_type,
            self.data,
        )
        return Value, (encoded,)

    @property
    def write(self) -> tuple[bytes, bool, bytes, bytes]:
        """A key that identifies the write. Two values have the same key if one put was sent twice.

        The put id alone is not enough, because a client could reuse that id for another write. A
        put that an HTTP proxy can repeat gets a new id each time, so such a put is identified only
        by its content and by whether it expires.
        """
        write_id = self.put_id if self.put_id != NO_PUT_ID else self.dot
        if is_repeatable(write_id):
            write_id = b"expires" if self.expiry else b""
        return (write_id, self.tombstone, self.content_type, self.data)


def data_of(values: list[Value]) -> tuple[bytes, ...]:
    """Return the data of the values that are not tombstones."""
    return tuple([value.data for value in values if not value.tombstone])


def alive_values(record: bytes, wall: int) -> list[Value]:
    """Return the values that are neither deleted nor expired, without duplicates of one write."""
    by_write: dict[tuple[bytes, bool, bytes, bytes], Value] = {}
    for encoded in split_values(record):
        value = Value(encoded)
        if not value.tombstone and (not value.expiry or value.expiry > wall):
            by_write.setdefault(value.write, value)
    return list(by_write.values())


def count_siblings(record: bytes, dot: bytes, wall: int) -> int:
    """Count the live siblings of the value whose write id is ``dot``.

    That value itself can be a tombstone. It can also be missing, because a put of a whole record
    can bring a value that has already been replaced.
    """
    own = [Value(value).write for value in split_values(record) if value.startswith(dot)]
    return sum([value.write not in own for value in alive_values(record, wall)])


assert _value_head.size == VALUE_HEAD_BYTES
assert _head.size == HEAD_BYTES

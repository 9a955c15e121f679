"""The record of one key, encoded as replicas store and send it.

A record says which writes of the key have been seen, as a set of dots, and has the values that are
still alive, each under its dot:

    u8 format | u8 flags | u16 entries | u16 runs | u16 values      (8 bytes, little-endian)
    entries * 16    the version vector: actor, counter              (sorted)
    runs * 20       dots beyond the vector: actor, first, last      (sorted)
    values * (56 + content type + bytes)                            (sorted by dot)

and a value is

    dot 16 | clock u64 | expiry u64 | client 8 | put counter u64 | u32 length | u8 flags |
    u8 content type length | u16 zero | content type | bytes

The clock is the hybrid clock in microseconds. The expiry is a wall clock in microseconds, or 0.
Client and put counter are the put id of the write. The encoding is canonical: equal records are
equal bytes on every node. So records can be compared as bytes, without decoding them. Only the slow
path decodes them into objects (``merge.py``).

An ``lww`` record has an empty set of dots and one value, the winner by (clock, dot).
"""

from struct import Struct
from typing import Final

from librt.strings import BytesWriter, read_i64_le, write_i64_le
from mypy_extensions import i64

from kvorum.model.binary import Unpack, u32, u64, write_u64
from kvorum.model.key_hashing import blake2b
from kvorum.model.records.version_vector import (
    ACTOR_BYTES,
    DOT_BYTES,
    ENTRY_BYTES,
    RUN_BYTES,
    Seen,
    descends,
    find_entry,
    is_canonical,
)
from kvorum.overrides import override

FORMAT: Final = 1
LWW: Final = 1  # record flag: one winner by clock
EXPIRES: Final = 2  # record flag: some value has an expiry
HAS_TOMBSTONE: Final = 4  # record flag: some value is a tombstone
TOMBSTONE: Final = 1  # value flag

HEAD_BYTES: Final = 8
VALUE_HEAD_BYTES: Final = 56
PUT_ID_BYTES: Final = 16  # client (8) and counter (u64)
NO_PUT_ID: Final = bytes(PUT_ID_BYTES)
NO_RECORD: Final = b"\1\0\0\0\0\0\0\0"  # an encoded record without dots and values
# Counters from here on mark puts that a proxy may repeat under another id (``merge.py``).
REPEATABLE: Final = 0x5055 << 48
REPEATABLE_END: Final = b"\x55\x50"  # the last bytes of their put ids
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
_unpack_expiry_lengths: Final[Unpack[tuple[int, int, int, int]]] = Struct("<24xQ16xIBB").unpack_from
unpack_value_lengths: Final = _unpack_lengths  # a value's length, flags, content type's length


class RecordInvalid(ValueError):
    """Bytes that are not a valid record."""


def head_of(record: bytes) -> tuple[int, int, int, int, int]:
    """Return (format, flags, number of entries, of runs, of values)."""
    head: tuple[int, int, int, int, int] = _unpack_head(record, 0)
    return head


def glance(record: bytes) -> tuple[int, int, int, int]:
    """Return (flags, number of values, offset of the first one, its clock or 0)."""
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
    """Return the offset of the first value, after the head and the set of dots."""
    entry_count, run_count = record[2] | record[3] << 8, record[4] | record[5] << 8
    return HEAD_BYTES + ENTRY_BYTES * entry_count + RUN_BYTES * run_count


def is_repeatable(put_id: bytes) -> bool:
    """Return whether a put may arrive again under another id (``merge.py``)."""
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
    """Return an encoded value."""
    made = BytesWriter()
    made.write(dot)
    write_undotted(made, clock, expiry, put_id, tombstone, content_type, value)
    return made.getvalue()


def write_undotted(
    made: BytesWriter,
    clock: int,
    expiry: int,
    put_id: bytes,
    tombstone: bool,
    content_type: bytes,
    value: bytes,
) -> None:
    """Append an encoded value to its dot."""
    length: i64 = len(value)
    type_length: i64 = len(content_type)
    write_i64_le(made, clock)
    write_u64(made, expiry)
    made.write(put_id)
    write_i64_le(made, length | (TOMBSTONE if tombstone else 0) << 32 | type_length << 40)
    made.write(content_type)
    made.write(value)


def value_end(record: bytes, offset: int) -> int:
    """Return the end of the value that begins at ``offset``."""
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
    """Return the highest hybrid clock of a record's values."""
    _, _, entry_count, run_count, value_count = _unpack_head(record, 0)
    position = HEAD_BYTES + ENTRY_BYTES * entry_count + RUN_BYTES * run_count
    highest = 0
    if value_count == 1:
        return int(_unpack_order(record, position)[1])
    for _ in range(value_count):
        clock = int(_unpack_order(record, position)[1])
        if clock > highest:
            highest = clock
        position = value_end(record, position)
    return highest


def check_record(record: bytes) -> None:
    """Raise ``RecordInvalid`` unless ``record`` is whole and canonically encoded.

    For bytes from outside this process.
    """
    if len(record) < HEAD_BYTES:
        raise RecordInvalid(f"a record has at least {HEAD_BYTES} bytes, not {len(record)}")
    form, flags, entry_count, run_count, value_count = _unpack_head(record, 0)
    if form != FORMAT:
        raise RecordInvalid(f"record format {form} is unknown here (known: {FORMAT})")
    position = HEAD_BYTES + ENTRY_BYTES * entry_count + RUN_BYTES * run_count
    if position > len(record):
        raise RecordInvalid("a record's set of dots is cut short")
    if not is_canonical(record, HEAD_BYTES, entry_count, run_count):
        raise RecordInvalid("a record's set of dots is not canonical")
    if flags & LWW and (entry_count or run_count or value_count != 1):
        raise RecordInvalid("an lww record has one value and no set of dots")
    derived = flags & LWW
    seen = Seen.decode(record, HEAD_BYTES, entry_count, run_count)
    last = b""
    for _ in range(value_count):
        if position + VALUE_HEAD_BYTES > len(record):
            raise RecordInvalid("a record's value is cut short")
        dot, _, expiry, _, length, value_flags, type_length, zero = _unpack_value(record, position)
        position += VALUE_HEAD_BYTES + length + type_length
        if position > len(record):
            raise RecordInvalid("a record's value is cut short")
        if dot <= last or zero or value_flags & ~TOMBSTONE:
            raise RecordInvalid("a record's values are not canonical")
        if not flags & LWW and not seen.covers(dot):
            raise RecordInvalid("a record has a value that it has not seen")
        if value_flags & TOMBSTONE:
            derived |= HAS_TOMBSTONE
        if expiry:
            derived |= EXPIRES
        last = dot
    if position != len(record):
        raise RecordInvalid(f"{len(record) - position} bytes follow a record's last value")
    if derived != flags:
        raise RecordInvalid("a record's flags do not fit its values")


def check_layout(data: bytes, offset: int) -> None:
    """Raise ``RecordInvalid`` unless the lengths of the record at ``offset`` add up to its end.

    This is the cheap part of ``check_record``, for every record from a peer. A record that passes
    can be read safely.
    """
    size = len(data)
    if size < offset + HEAD_BYTES + VALUE_HEAD_BYTES:
        raise RecordInvalid("a record is cut short")
    if data[offset] == FORMAT and data[offset + 6] == 1 and not data[offset + 7]:
        at = offset + HEAD_BYTES + ENTRY_BYTES * (data[offset + 2] | data[offset + 3] << 8)
        at += RUN_BYTES * (data[offset + 4] | data[offset + 5] << 8)
        if size >= at + VALUE_HEAD_BYTES and value_end(data, at) == size:
            return
    form, flags, entry_count, run_count, value_count = _unpack_head(data, offset)
    position = offset + HEAD_BYTES + ENTRY_BYTES * entry_count + RUN_BYTES * run_count
    if form != FORMAT:
        raise RecordInvalid(f"record format {form} is unknown here (known: {FORMAT})")
    if not value_count or (flags & LWW and (entry_count or run_count or value_count != 1)):
        raise RecordInvalid("a record's counts do not fit its kind")
    for _ in range(value_count):
        if position + VALUE_HEAD_BYTES > size:
            raise RecordInvalid("a record's value is cut short")
        length, _, type_length = _unpack_lengths(data, position)
        position += VALUE_HEAD_BYTES + length + type_length
    if position != size:
        raise RecordInvalid("a record's values do not end where it ends")


def supersedes(newer: bytes, older: bytes) -> bool:
    """Return whether ``newer`` can replace ``older`` without losing anything.

    For siblings: its set of dots contains all of the other's. For lww: it wins, or is equal.
    """
    return supersedes_at(newer, 0, older, 0)


def supersedes_at(newer: bytes, newer_offset: int, older: bytes, older_offset: int) -> bool:
    """Return whether one record ``supersedes`` another; each goes from its offset to the end."""
    _, flags, newer_entries, newer_runs, _ = _unpack_head(newer, newer_offset)
    _, older_flags, older_entries, older_runs, _ = _unpack_head(older, older_offset)
    if (flags | older_flags) & LWW:
        return order_of(newer[newer_offset:]) >= order_of(older[older_offset:])
    position = newer_offset + HEAD_BYTES
    older_position = older_offset + HEAD_BYTES
    if newer_entries == older_entries and not newer_runs and not older_runs:
        # The usual case: both have the same actors, so their counters decide.
        end = position + ENTRY_BYTES * newer_entries
        while position < end:
            entry = newer[position : position + ENTRY_BYTES]
            older_entry = older[older_position : older_position + ENTRY_BYTES]
            if entry != older_entry and (
                entry < older_entry or entry[:ACTOR_BYTES] != older_entry[:ACTOR_BYTES]
            ):
                # Sets of equal size whose actors differ never descend from each other.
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
    """Return (clock, dot) of an lww record's value; the record with the higher one wins."""
    if not record[1] & LWW:
        # A table cannot change its resolution, so this record was moved by hand. Any fixed order
        # will do.
        return (highest_clock(record), record)
    dot, clock = _unpack_order(record, HEAD_BYTES)
    return (int(clock), dot)


def first_record(value: bytes) -> bytes:
    """Return the first record of a key, with one encoded value, whose counter is 1."""
    return b"".join((_pack_head(FORMAT, _flags_of(value), 1, 0, 1), value[:DOT_BYTES], value))


def lww_record(value: bytes) -> bytes:
    """Return an lww record with one encoded value."""
    made = BytesWriter()
    write_i64_le(made, FORMAT | (_flags_of(value) | LWW) << 8 | 1 << 48)
    made.write(value)
    return made.getvalue()


def entry_counter(record: bytes, actor: bytes) -> int:
    """Return the highest counter of ``actor`` that the record has seen; 0 if there is none."""
    _, _, entry_count, run_count, _ = _unpack_head(record, 0)
    if run_count:
        runs = Seen.decode(record, HEAD_BYTES, entry_count, run_count).runs.get(actor)
        return 0 if runs is None else runs[-1][1]
    position = find_entry(record, HEAD_BYTES, entry_count, actor)
    if position < 0:
        return 0
    return int.from_bytes(record[position + ACTOR_BYTES : position + DOT_BYTES], "big")


def assemble(
    flags: int, entry_count: int, run_count: int, seen: bytes, values: list[bytes]
) -> bytes:
    """Return a record made of its parts: ``values`` encoded and sorted, ``flags`` ``LWW`` or 0."""
    for value in values:
        flags |= _flags_of(value)
    head = _pack_head(FORMAT, flags, entry_count, run_count, len(values))
    return b"".join([head, seen, *values])


class _Growth:
    """The record that ``extended_by`` has made last, and the end of its new values.

    A set to which one element is added after another is not walked through anew each time.
    """

    __slots__ = ("actor", "end", "record")

    def __init__(self) -> None:
        self.record = b""
        self.actor = b""
        self.end = 0


_growth: Final = _Growth()


def extended_by(
    record: bytes, entry_count: int, run_count: int, seen: bytes, new: list[bytes]
) -> bytes:
    """Return ``record`` with another set of dots, and with values whose dots are consecutive."""
    _, flags, _, _, value_count = _unpack_head(record, 0)
    start = values_offset(record)
    dot = new[0][:DOT_BYTES]
    if dot[:ACTOR_BYTES] == _growth.actor and record == _growth.record:
        position = _growth.end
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
    made = before + record[position:]
    _growth.record, _growth.actor, _growth.end = made, dot[:ACTOR_BYTES], len(before)
    return made


def holds_value(data: bytes, offset: int, wall: int) -> bool:
    """Return whether the record at ``offset`` has a value that is neither deleted nor expired."""
    _, _, entry_count, run_count, value_count = _unpack_head(data, offset)
    position = offset + HEAD_BYTES + ENTRY_BYTES * entry_count + RUN_BYTES * run_count
    for _ in range(value_count):
        expiry, length, flags, type_length = _unpack_expiry_lengths(data, position)
        if not flags & TOMBSTONE and (not expiry or expiry > wall):
            return True
        position += VALUE_HEAD_BYTES + length + type_length
    return False


def _flags_of(value: bytes) -> int:
    """Return the record flags that an encoded value calls for."""
    # Byte 52 of a value is its flags, bytes 24 to 32 are its expiry.
    flags = HAS_TOMBSTONE if value[52] & TOMBSTONE else 0
    if read_i64_le(value, 24):
        flags |= EXPIRES
    return flags


class Value:
    """One value of a record, decoded."""

    __slots__ = ("clock", "content_type", "data", "dot", "expiry", "put_id", "tombstone")

    def __init__(self, encoded: bytes) -> None:
        dot, clock, expiry, put_id, length, flags, type_length, _ = _unpack_value(encoded, 0)
        self.dot: bytes = dot
        self.clock: int = clock  # hybrid clock, microseconds
        self.expiry: int = expiry  # absolute, microseconds; 0: never
        self.put_id: bytes = put_id  # client and counter
        self.tombstone = bool(flags & TOMBSTONE)
        end = VALUE_HEAD_BYTES + type_length
        self.content_type: bytes = encoded[VALUE_HEAD_BYTES:end]
        self.data: bytes = encoded[end : end + length]

    @override
    def __reduce__(self) -> tuple[type["Value"], tuple[bytes]]:
        # Answers are pickled with their values, and compiled classes have no way of their own.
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
        """The identity of the write: equal for two values that come from one put, sent twice.

        The put id alone is not enough, since a client could use one for two writes. The id of a
        repeatable put says nothing, so only the content counts, and whether the value expires.
        """
        known = self.put_id if self.put_id != NO_PUT_ID else self.dot
        if is_repeatable(known):
            known = b"expires" if self.expiry else b""
        return (known, self.tombstone, self.content_type, self.data)


def data_of(values: list[Value]) -> tuple[bytes, ...]:
    """Return the bytes of the values that are not tombstones."""
    return tuple([value.data for value in values if not value.tombstone])


def alive_values(record: bytes, wall: int) -> list[Value]:
    """Return the values that are neither deleted nor expired; one that was put twice comes once."""
    found: dict[tuple[bytes, bool, bytes, bytes], Value] = {}
    for encoded in split_values(record):
        value = Value(encoded)
        if not value.tombstone and (not value.expiry or value.expiry > wall):
            found.setdefault(value.write, value)
    return list(found.values())


def count_siblings(record: bytes, dot: bytes, wall: int) -> int:
    """Return how many values stand beside that of ``dot``, which may be a delete."""
    (own,) = [value for value in split_values(record) if value.startswith(dot)]
    write = Value(own).write
    return sum([value.write != write for value in alive_values(record, wall)])


assert _value_head.size == VALUE_HEAD_BYTES
assert _head.size == HEAD_BYTES

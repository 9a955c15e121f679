"""Elements: what a value is in tables whose records merge by themselves.

A record is an add-wins set of values: each has its dot, and the record knows all dots that it has
seen. So where a value is one *element*, replicas merge sets and maps without knowing it. A write
only replaces the values that have the same *name*, and a remove takes only what has been seen:

- ``set``: a value is an element, and its own name.
- ``map``: a value is a field: ``u16 name length | name | data``. Of several under one name, which
  were written at the same time, readers take the latest.

What a client sends is a *change*: one value for each element, encoded as in a record, whose dot,
times and put id are zero. A tombstone removes the element of that name.
"""

from bisect import bisect
from struct import Struct
from typing import Final

from kvorum.model.binary import Unpack
from kvorum.model.quorum import Resolution
from kvorum.model.records.merge import merge, seen_of
from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    NO_PUT_ID,
    PUT_ID_BYTES,
    TOMBSTONE,
    VALUE_HEAD_BYTES,
    RecordInvalid,
    assemble,
    extended_by,
    holds_value,
    pack_value,
    record_flags,
    split_values,
    unpack_value_lengths,
)
from kvorum.model.records.version_vector import DOT_BYTES, Seen, next_dot

MAP: Final = Resolution.MAP
NO_DOT: Final = bytes(DOT_BYTES)
NAME_BYTES_MAX: Final = 0xFFFF
CONTENT_AT: Final = 48  # what follows dot, times and put id, which the coordinator sets
FLAGS_AT: Final = 52
TYPE_LENGTH_AT: Final = 53

_pack_length: Final = Struct("<H").pack
_unpack_length: Final[Unpack[tuple[int]]] = Struct("<H").unpack_from
_pack_times: Final = Struct("<QQ").pack


def pack_field(name: bytes, data: bytes) -> bytes:
    """Return the bytes of a map's field. ``name`` has at most ``NAME_BYTES_MAX`` bytes."""
    return _pack_length(len(name)) + name + data


def unpack_field(field: bytes) -> tuple[bytes, bytes]:
    """Return name and data of a map's field. Raises ``RecordInvalid`` if it is none."""
    if len(field) < 2 or len(field) < 2 + _unpack_length(field, 0)[0]:
        raise RecordInvalid("a field of a map is cut short")
    end = 2 + int(_unpack_length(field, 0)[0])
    return field[2:end], field[end:]


def written(content_type: bytes, data: bytes) -> bytes:
    """Return the part of a change that writes an element."""
    return pack_value(NO_DOT, 0, 0, NO_PUT_ID, False, content_type, data)


def removed(content_type: bytes, data: bytes) -> bytes:
    """Return the part of a change that removes an element; of a field ``data`` is only the name."""
    return pack_value(NO_DOT, 0, 0, NO_PUT_ID, True, content_type, data)


def name_of(value: bytes, resolution: Resolution) -> bytes:
    """Return what an encoded value replaces: all values of the same name."""
    if resolution is not MAP:
        return value[CONTENT_AT:]
    start = VALUE_HEAD_BYTES + value[TYPE_LENGTH_AT]
    return value[start : start + 2 + _unpack_length(value, start)[0]]


def decode_change(change: bytes, resolution: Resolution) -> dict[bytes, bytes]:
    """Return the elements of a change by name, as their values end; empty ones are removed.

    Raises ``RecordInvalid``. Of two parts with one name the later counts.
    """
    found: dict[bytes, bytes] = {}
    position = 0
    while position < len(change):
        if position + VALUE_HEAD_BYTES > len(change):
            raise RecordInvalid("a change is cut short")
        length, flags, type_length = unpack_value_lengths(change, position)
        end = position + VALUE_HEAD_BYTES + length + type_length
        value = change[position:end]
        if end > len(change) or flags & ~TOMBSTONE or value[54:56] != b"\0\0":
            raise RecordInvalid("a change is cut short, or has what no element has")
        if resolution is MAP:
            unpack_field(value[VALUE_HEAD_BYTES + type_length :])
        if flags & TOMBSTONE:
            found[name_of(value[:FLAGS_AT] + b"\0" + value[TYPE_LENGTH_AT:], resolution)] = b""
        else:
            found[name_of(value, resolution)] = value[CONTENT_AT:]
        position = end
    if not found:
        raise RecordInvalid("a change names no element")
    return found


def changed(
    record: bytes,
    read: bytes,
    resolution: Resolution,
    elements: dict[bytes, bytes],
    dot: bytes,
    clock: int,
    expiry: int,
    put_id: bytes,
    wall: int,
) -> tuple[bytes, bytes]:
    """Return ``record`` after a change, and the last dot that it has used; ``dot`` is the first.

    ``read`` is what replicas held of the key before, if it was read. It is merged as a whole: who
    knows of a write must know what that write has removed, or would bring it back. A record expires
    as a whole, with its last value. So if it has expired, nothing of it is left beside the new
    elements.
    """
    if read and read != record:
        record = merge(record, read) if record else read
    seen = seen_of(record) if record else Seen()
    head = _pack_times(clock, expiry) + put_id
    new: list[bytes] = []
    last = dot
    for content in elements.values():
        if content:
            if new:
                last = next_dot(last)
            new.append(last + head + content)
            seen.add(last)
    if (
        record
        and new
        and not record_flags(record, 0)
        and not any([name in record for name in elements])  # noqa: C419 (for mypyc)
    ):
        # The usual add: as no name occurs in the record's bytes, nothing is replaced.
        return extended_by(record, *seen.encode(), new), last
    values = [
        value for value in _present(record, wall) if name_of(value, resolution) not in elements
    ]
    if not new:
        seen.add(dot)
        if not values:
            new.append(pack_value(dot, clock, 0, put_id, True, b"", b""))
    place = bisect(values, dot)
    values[place:place] = new
    return assemble(0, *seen.encode(), values), last


def _present(record: bytes, wall: int) -> list[bytes]:
    """Return the encoded values of a record that readers see: none if it has expired."""
    if not record or (record_flags(record, 0) & EXPIRES and not holds_value(record, 0, wall)):
        return []
    values = split_values(record)
    if record_flags(record, 0) & HAS_TOMBSTONE:
        return [value for value in values if not value[FLAGS_AT] & TOMBSTONE]
    return values


assert CONTENT_AT == DOT_BYTES + 16 + PUT_ID_BYTES

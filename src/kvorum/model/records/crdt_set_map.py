"""The set and map CRDTs: the encoding of values in set and map tables.

Every record is already an add-wins set of values: each value has a dot, and the record knows all
dots that it has seen. If each value holds one *element*, the ordinary merge of records therefore
merges sets and maps correctly. A write replaces only the values that have the same *name*, and a
removal affects only the values that it has seen:

- ``set``: each value is an element, and its content is also its name.
- ``map``: each value is a field, encoded as ``u16 name length | name | data``. If concurrent
  writes leave several values with the same name, readers use the latest one.

A client sends a *change*, which has one value for each element. The values are encoded as in a
record, but with zeros for the dot, the timestamps and the put id. A tombstone removes the element
with that name. The expiry field of a change's first value has option bits.

A change of a map is *conditional* if it has a context. That context covers exactly the values that
the change's fields had when they were read, so writes of other fields do not cause a conflict.

A set or map has one lifetime, which ends at the latest expiry among its values. Every change stores
that time in all values, so that no removal, not even a concurrent one, can take it away. The values
keep their dots, because a value under a new dot would survive a concurrent removal. ``merge``
chooses between two expiry times of one dot.
"""

from bisect import bisect
from struct import Struct
from typing import Final

from kvorum.model.binary import Unpack
from kvorum.model.quorum import Resolution
from kvorum.model.records.liveness import NEVER, is_live, live_until
from kvorum.model.records.merge import (
    CONTENT_AT,
    EXPIRY_AT,
    dot_set_of,
    lacks_data,
    merge,
    with_exact_expiry,
    with_expiry,
)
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
    pack_value,
    record_flags,
    split_values,
    unpack_value_lengths,
)
from kvorum.model.records.version_vector import DOT_BYTES, DotSet, next_dot

MAP: Final = Resolution.MAP
NO_DOT: Final = bytes(DOT_BYTES)
NAME_BYTES_MAX: Final = 0xFFFF
FLAGS_AT: Final = 52
TYPE_LENGTH_AT: Final = 53
# Each searched name costs a pass over the record, so a larger change decodes the record instead.
SEARCHED_NAMES_MAX: Final = 32
# Option of a change: its time to live replaces the lifetime, instead of only extending it.
EXACT_LIFETIME: Final = 1
# Option of a set's change: a removal applies to all elements with an equal JSON form
# (``element_json.py``).
REMOVE_EQUAL_JSON: Final = 2

_pack_length: Final = Struct("<H").pack
_unpack_length: Final[Unpack[tuple[int]]] = Struct("<H").unpack_from
_pack_times: Final = Struct("<QQ").pack


def pack_field(name: bytes, data: bytes) -> bytes:
    """Encode a map field. ``name`` must have at most ``NAME_BYTES_MAX`` bytes."""
    return _pack_length(len(name)) + name + data


def unpack_field(field: bytes) -> tuple[bytes, bytes]:
    """Decode a map field into name and data. Raises ``RecordInvalid`` if it is truncated."""
    size = len(field)
    end = 2 if size < 2 else 2 + (field[0] | field[1] << 8)
    if size < end:
        raise RecordInvalid("a map field is truncated")
    return field[2:end], field[end:]


def encode_element_write(content_type: bytes, data: bytes) -> bytes:
    """Encode the addition of an element to a set, or the write of a field to a map."""
    return pack_value(NO_DOT, 0, 0, NO_PUT_ID, False, content_type, data)


def encode_element_removal(content_type: bytes, data: bytes) -> bytes:
    """Encode the removal of an element from a set, or of a field from a map.

    For a map, ``data`` contains only the field name.
    """
    return pack_value(NO_DOT, 0, 0, NO_PUT_ID, True, content_type, data)


def with_option(change: bytes, option: int) -> bytes:
    """Return a change, which must not be empty, with an option switched on."""
    return change[:EXPIRY_AT] + bytes((change[EXPIRY_AT] | option,)) + change[EXPIRY_AT + 1 :]


def has_option(change: bytes, option: int) -> bool:
    """Return whether a valid change has an option."""
    return change[EXPIRY_AT] & option != 0


def name_of(value: bytes, resolution: Resolution) -> bytes:
    """Return what identifies an encoded value: a set element's content or a map field's name.

    A write replaces all values with the same name.
    """
    if resolution is not MAP:
        return value[CONTENT_AT:]
    start = VALUE_HEAD_BYTES + value[TYPE_LENGTH_AT]
    return value[start : start + 2 + _unpack_length(value, start)[0]]


def decode_change(change: bytes, resolution: Resolution) -> dict[bytes, bytes]:
    """Decode a change into a dict from element name to the encoded value from ``CONTENT_AT`` on.

    Elements to be removed map to empty bytes. If a name occurs twice, the later occurrence wins.
    Raises ``RecordInvalid`` if the change is malformed.
    """
    elements: dict[bytes, bytes] = {}
    position = 0
    while position < len(change):
        if position + VALUE_HEAD_BYTES > len(change):
            raise RecordInvalid("an update of a set or map is truncated")
        length, flags, type_length = unpack_value_lengths(change, position)
        end = position + VALUE_HEAD_BYTES + length + type_length
        value = change[position:end]
        if end > len(change) or flags & ~TOMBSTONE or value[54:56] != b"\0\0":
            raise RecordInvalid("an update of a set or map is truncated or has invalid flags")
        if resolution is MAP:
            unpack_field(value[VALUE_HEAD_BYTES + type_length :])
        if flags & TOMBSTONE:
            elements[name_of(value[:FLAGS_AT] + b"\0" + value[TYPE_LENGTH_AT:], resolution)] = b""
        else:
            elements[name_of(value, resolution)] = value[CONTENT_AT:]
        position = end
    if not elements:
        raise RecordInvalid("an update of a set or map contains no elements")
    return elements


def apply_element_change(
    record: bytes,
    read: bytes,
    resolution: Resolution,
    elements: dict[bytes, bytes],
    dot: bytes,
    clock: int,
    expiry: int,
    put_id: bytes,
    wall: int,
    is_exact: bool = False,
) -> tuple[bytes, bytes]:
    """Apply additions and removals to a set or map. Return the new record and its last dot.

    The new values get consecutive dots, starting at ``dot``.

    ``read`` is the record that was read from replicas beforehand, if any. It is merged completely,
    because a record that knows of a write must also know what that write removed. Otherwise removed
    elements would reappear.

    If the record is empty or has expired, only the new elements remain, and they get ``expiry``.
    Otherwise ``expiry`` can only extend the record's lifetime, and 0 leaves it unchanged. With
    ``is_exact``, it replaces the lifetime, and 0 makes the record permanent.
    """
    if read and read != record:
        record = merge(record, read) if record else read
    seen = dot_set_of(record) if record else DotSet()
    if not is_exact:
        expiry = _extended(record, expiry, wall)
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
        and not is_exact
        and len(elements) <= SEARCHED_NAMES_MAX
        and not record_flags(record, 0)
        and not any([name in record for name in elements])  # noqa: C419 (for mypyc)
    ):
        # Fast path for a plain add. None of the new elements occurs anywhere in the encoded record,
        # so no existing value has to be replaced.
        return extended_by(record, *seen.encode(), new), last
    values = [
        value
        for value in _visible_values(record, wall)
        if name_of(value, resolution) not in elements
    ]
    if is_exact:
        values = [with_exact_expiry(value, expiry) for value in values]
    elif record and record_flags(record, 0) & EXPIRES:
        values = [with_expiry(value, expiry) for value in values]
    if not new:
        seen.add(dot)
        if not values:
            new.append(pack_value(dot, clock, 0, put_id, True, b"", b""))
    position = bisect(values, dot)
    values[position:position] = new
    return assemble(0, *seen.encode(), values), last


def dots_of_fields(record: bytes, change: bytes, wall: int) -> DotSet:
    """Return the dots of the values in a map that a valid change would replace or remove."""
    names = decode_change(change, MAP)
    values = _visible_values(record, wall)
    return DotSet.of([value[:DOT_BYTES] for value in values if name_of(value, MAP) in names])


def has_expired_elements(record: bytes, wall: int) -> bool:
    """Return whether a change would discard elements of a record because they have expired."""
    if not record or not record_flags(record, 0) & EXPIRES:
        return False
    return lacks_data(record, 0) or not is_live(record, 0, wall)


def _extended(record: bytes, expiry: int, wall: int) -> int:
    """Return the later of ``expiry`` and the record's expiry, or 0 if the record is permanent."""
    if not record or not is_live(record, 0, wall):
        return expiry
    until = live_until(record, 0) if record_flags(record, 0) & EXPIRES else NEVER
    return 0 if until == NEVER else max(until, expiry)


def _visible_values(record: bytes, wall: int) -> list[bytes]:
    """Return the encoded values that readers see, or an empty list if the record has expired."""
    if not record or (record_flags(record, 0) & EXPIRES and not is_live(record, 0, wall)):
        return []
    values = split_values(record)
    if record_flags(record, 0) & HAS_TOMBSTONE:
        return [value for value in values if not value[FLAGS_AT] & TOMBSTONE]
    return values


assert CONTENT_AT == DOT_BYTES + 16 + PUT_ID_BYTES

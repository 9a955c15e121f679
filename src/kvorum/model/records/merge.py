"""The general algorithms for merging and updating records, which may have siblings.

``merge`` joins the records of two replicas. It is commutative, associative and idempotent, so
replicas may exchange records in any order, and more than once. ``update`` writes one value: it
removes the values that the writer's context covers, and keeps the others as siblings. Both
functions take and return encoded records. ``record.py`` and ``stored_record.py`` have fast paths
for the common cases.

(Dynamo paper, sections 4.4 and 6.3; Almeida, Shoker, Baquero 2018 for the join.)
"""

from typing import Final

from kvorum.model.binary import u64
from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    HEAD_BYTES,
    LWW,
    TOMBSTONE,
    VALUE_HEAD_BYTES,
    Value,
    assemble,
    head_of,
    highest_clock,
    is_repeatable,
    is_tombstone,
    lww_record,
    order_of,
    record_flags,
    split_values,
    unpack_expiry_lengths,
    values_offset,
)
from kvorum.model.records.version_vector import DOT_BYTES, DotSet

# Only a record with both of these flags can contain expired values whose data was dropped.
DATA_DROPPED_FLAGS: Final = EXPIRES | HAS_TOMBSTONE
# The offsets of the timestamp, the expiry and the put id in an encoded value.
CLOCK_AT: Final = 16
EXPIRY_AT: Final = 24
PUT_ID_AT: Final = 32
# The offset of the part of a value that the client provides. The fields before it (dot, timestamps
# and put id) are set by the coordinator.
CONTENT_AT: Final = 48


def dot_set_of(record: bytes) -> DotSet:
    """Return the set of dots that a record has seen."""
    _, _, entry_count, run_count, _ = head_of(record)
    return DotSet.decode(record, HEAD_BYTES, entry_count, run_count)


def encode(seen: DotSet, values: dict[bytes, bytes]) -> bytes:
    """Encode a record from its set of dots and its encoded values, which are keyed by dot."""
    ordered = [values[dot] for dot in sorted(values)]
    return assemble(0, *seen.encode(), ordered)


def values_by_dot(record: bytes) -> dict[bytes, bytes]:
    """Return the encoded values of a record, including tombstones, keyed by dot."""
    return {value[:DOT_BYTES]: value for value in split_values(record)}


def merge(left: bytes, right: bytes) -> bytes:
    """Merge two records.

    A value survives unless the other record has seen and replaced it. If one record has dropped the
    data of an expired value (``without_data``), the version that still has the data is kept.
    """
    if left == right:
        return left
    if left[1] & LWW or right[1] & LWW:
        if order_of(left) == order_of(right):
            if (left[1] ^ right[1]) & HAS_TOMBSTONE:
                return right if left[1] & HAS_TOMBSTONE else left
            # Two writes share a dot only if a disk was rolled back. Replicas must still converge.
            return max(left, right)
        return left if order_of(left) > order_of(right) else right
    left_seen, right_seen = dot_set_of(left), dot_set_of(right)
    left_values, right_values = values_by_dot(left), values_by_dot(right)
    values: dict[bytes, bytes] = {}
    for dot, value in left_values.items():
        if dot in right_values or not right_seen.covers(dot):
            values[dot] = value
    for dot, value in right_values.items():
        if dot in left_values:
            if value != left_values[dot]:
                values[dot] = _merge_value(left_values[dot], value)
        elif not left_seen.covers(dot):
            values[dot] = value
    left_seen.merge(right_seen)
    return encode(left_seen, values)


def _merge_value(left: bytes, right: bytes) -> bytes:
    """Merge two different encodings of one write.

    One of them may be a tombstone, because its data was dropped when it expired. They can also
    differ in their expiry, after a ``touch`` or a change of a set or map (``crdt_set_map.py``). The
    one with the higher timestamp wins, and for equal timestamps the one that expires later.
    """
    one, other = Value(left), Value(right)
    is_left_newer = (one.clock, not one.expiry, one.expiry) > (
        other.clock,
        not other.expiry,
        other.expiry,
    )
    times = (left if is_left_newer else right)[CLOCK_AT:PUT_ID_AT]
    return left[:CLOCK_AT] + times + (left if other.tombstone else right)[PUT_ID_AT:]


def with_expiry(value: bytes, expiry: int) -> bytes:
    """Return an encoded value with another expiry."""
    return value[:EXPIRY_AT] + expiry.to_bytes(8, "little") + value[PUT_ID_AT:]


def with_exact_expiry(value: bytes, expiry: int, clock_min: int = 0) -> bytes:
    """Also raise the value's timestamp, so that a merge prefers even an earlier expiry."""
    clock = max(u64(value, CLOCK_AT) + 1, clock_min).to_bytes(8, "little")
    return value[:CLOCK_AT] + clock + expiry.to_bytes(8, "little") + value[PUT_ID_AT:]


def touch(record: bytes, tombstone: bytes, expiry: int, wall: int) -> bytes:
    """Return ``record`` with a new expiry for the values that are neither deleted nor expired.

    The values keep their dots, because a value under a new dot would survive a concurrent delete or
    overwrite. The record only notes the dot of ``tombstone``, so that replicas see that it is
    newer. That tombstone is stored only if no value is left.

    The values take the tombstone's timestamp, so that the later of two concurrent touches wins.
    Their timestamp exceeds all others in the record even if the coordinator's clock is behind.
    """
    clock = max(u64(tombstone, CLOCK_AT), highest_clock(record) + 1)
    values: dict[bytes, bytes] = {}
    for dot, encoded in values_by_dot(record).items():
        if not is_tombstone(encoded) and not 0 < u64(encoded, EXPIRY_AT) <= wall:
            values[dot] = with_exact_expiry(encoded, expiry, clock)
    seen = dot_set_of(record)
    seen.add(tombstone[:DOT_BYTES])
    return encode(seen, values or {tombstone[:DOT_BYTES]: tombstone})


def update(record: bytes | None, context: DotSet | None, value: bytes) -> bytes:
    """Return ``record`` after a put of ``value`` with the causal context ``context``.

    ``value`` is encoded, and has a new dot (write id). If the context is older than the record, the
    values that the writer has not seen remain as siblings. If the context is newer, it covers
    writes that the record has never received. The record then counts those writes as replaced, and
    ignores them if they arrive later.
    """
    seen = DotSet() if record is None else dot_set_of(record)
    values = {} if record is None else values_by_dot(record)
    if context is not None:
        values = {dot: sibling for dot, sibling in values.items() if not context.covers(dot)}
        seen.merge(context)
    dot = value[:DOT_BYTES]
    seen.add(dot)
    values[dot] = value
    return encode(seen, values)


def update_lww(record: bytes | None, value: bytes) -> bytes:
    """Return the last-write-wins record that results from writing ``value`` over ``record``."""
    candidate = lww_record(value)
    if record is None or order_of(candidate) > order_of(record):
        return candidate
    return record


def has_seen_write(record: bytes, dot: bytes, clock: int) -> bool:
    """Return whether a record has seen the write with this dot (write id) and timestamp.

    A last-write-wins record counts as having seen every write that would not replace its current
    value.
    """
    if record_flags(record, 0) & LWW:
        return order_of(record) >= (clock, dot)
    return dot_set_of(record).covers(dot)


def context_after_put(record: bytes, dot: bytes) -> DotSet:
    """Return the context for a writer whose put with ``dot`` produced ``record``.

    The context covers all dots of the record except those of the remaining siblings, which the
    writer has not seen. It thus includes the writer's previous context, the new dot, and the dots
    of all values that were already replaced. Including replaced values is harmless, and keeps the
    context small.
    """
    return dot_set_of(record).without([other for other in values_by_dot(record) if other != dot])


def visible_values(record: bytes, now: int) -> list[Value]:
    """Return the values of ``record`` as a reader sees them at ``now``, in microseconds.

    An expired value is returned as a tombstone. Two equal values come from one write that was sent
    twice if they have the same put id, or if both came from HTTP requests that a proxy can repeat.
    Such values are returned once, with the later expiry, and the causal context covers both.

    Different values with the same put id are separate writes whose senders reused the id. All of
    them are returned, because a hidden value would be overwritten without having been seen.
    """
    values = [Value(encoded) for encoded in split_values(record)]
    # Deduplication hashes every byte of the values, so skip it for a single value.
    if len(values) > 1:
        by_write: dict[tuple[bytes, bool, bytes, bytes], Value] = {}
        for value in values:
            duplicate = by_write.setdefault(value.write, value)
            if duplicate.expiry and not 0 < value.expiry <= duplicate.expiry:
                by_write[value.write] = value
        values = list(by_write.values())
    for value in values:
        if value.expiry and value.expiry <= now:
            value.tombstone = True
            value.data = b""
    return values


def encode_visible(record: bytes, now: int) -> bytes:
    """Encode ``record`` for a response, with its values as ``visible_values`` returns them."""
    if _is_visible_as_stored(record, now):
        return record
    values: dict[bytes, bytes] = {}
    shown = {value.dot: value for value in visible_values(record, now)}
    for dot, encoded in values_by_dot(record).items():
        value = shown.get(dot)
        if value is None:
            continue
        values[dot] = as_tombstone(encoded) if 0 < value.expiry <= now else encoded
    _, flags, entry_count, run_count, _ = head_of(record)
    ordered = [values[dot] for dot in sorted(values)]
    seen = record[HEAD_BYTES : values_offset(record)]
    return assemble(flags & LWW, entry_count, run_count, seen, ordered)


def _is_visible_as_stored(record: bytes, now: int) -> bool:
    """Return whether no value has expired, and no two values are equal and may be duplicates."""
    count, position = head_of(record)[4], values_offset(record)
    contents: set[bytes] = set()
    for _ in range(count):
        expiry, length, _, type_length = unpack_expiry_lengths(record, position)
        if 0 < expiry <= now:
            return False
        if count == 1:
            return True
        end = position + VALUE_HEAD_BYTES + length + type_length
        contents.add(record[position + CONTENT_AT : end])
        position = end
    return len(contents) == count


def first_live_head(record: bytes) -> bytes:
    """Return the first value that is no tombstone, without its data, or else ``b""``."""
    position = values_offset(record)
    for _ in range(head_of(record)[4]):
        _, length, flags, type_length = unpack_expiry_lengths(record, position)
        if not flags & TOMBSTONE:
            return record[position : position + CONTENT_AT] + bytes(VALUE_HEAD_BYTES - CONTENT_AT)
        position += VALUE_HEAD_BYTES + length + type_length
    return b""


def as_tombstone(encoded: bytes) -> bytes:
    """Convert an encoded value to a tombstone, dropping its data and content type."""
    return encoded[:48] + b"\0\0\0\0" + bytes((encoded[52] | TOMBSTONE, 0, 0, 0))


def without_data(record: bytes) -> bytes:
    """Drop the data of all values that have an expiry. The caller ensures that they have expired.

    The values become tombstones, but keep their dots, timestamps and expiry times. Version
    comparisons with other records therefore give the same results as before. If another replica
    still has the data of such a value, ``merge`` keeps that data.
    """
    _, flags, entry_count, run_count, _ = head_of(record)
    seen = record[HEAD_BYTES : values_offset(record)]
    values = [
        as_tombstone(value) if Value(value).expiry else value for value in split_values(record)
    ]
    return assemble(flags & LWW, entry_count, run_count, seen, values)


def lacks_data(stored: bytes, offset: int) -> bool:
    """Return whether the record at ``offset`` has an expired value whose data was dropped."""
    return record_flags(stored, offset) & DATA_DROPPED_FLAGS == DATA_DROPPED_FLAGS and any(
        [is_tombstone(value) and Value(value).expiry for value in split_values(stored[offset:])]  # noqa: C419 (for mypyc)
    )


def replace_equal_values(
    record: bytes, seen: DotSet | None, encoded: bytes
) -> tuple[DotSet | None, bytes]:
    """Keep a put that is sent twice over HTTP from creating two equal siblings.

    Returns the dots of the values to replace, and the value to write.

    HTTP allows libraries and proxies to repeat a PUT or DELETE, and the repetition gets a new put
    id. A node cannot distinguish it from another client's put of the same value. The node therefore
    writes the value again under a new dot, replacing the equal value and keeping the later of the
    two expiry times. If the two puts went to different replicas, both values are kept, and readers
    see only one of them (``Value.write``).

    ``seen`` has the dots of the put's context. The dots of equal values are added to it.
    """
    if not is_repeatable(encoded[32:48]):
        return seen, encoded
    value = Value(encoded)
    write = value.write
    for existing in split_values(record):
        other = Value(existing)
        if other.write == write:
            seen = seen or DotSet()
            seen.add(other.dot)
            if other.expiry > value.expiry:
                value.expiry = other.expiry
                encoded = encoded[:24] + existing[24:32] + encoded[32:]
    return seen, encoded

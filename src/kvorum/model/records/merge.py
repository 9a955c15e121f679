"""Merges and updates records that can have siblings: the general case.

``merge`` joins the records of two replicas. It is commutative, associative and idempotent, so
replicas may exchange records in any order, and twice. ``update`` writes one value: it removes the
values that the writer's context has seen, and keeps the others as siblings. Both take and return
encoded records. ``record.py`` and ``stored_record.py`` have fast paths for the usual cases.

(Dynamo paper, sections 4.4 and 6.3; Almeida, Shoker, Baquero 2018 for the join.)
"""

from typing import Final

from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    HEAD_BYTES,
    LWW,
    TOMBSTONE,
    Value,
    assemble,
    head_of,
    is_repeatable,
    is_tombstone,
    lww_record,
    order_of,
    record_flags,
    split_values,
    values_offset,
)
from kvorum.model.records.version_vector import DOT_BYTES, Seen

DROPPED: Final = EXPIRES | HAS_TOMBSTONE  # flags of a record that may lack data of expired values


def seen_of(record: bytes) -> Seen:
    """Return the set of dots that a record has seen."""
    _, _, entry_count, run_count, _ = head_of(record)
    return Seen.decode(record, HEAD_BYTES, entry_count, run_count)


def encode(seen: Seen, values: dict[bytes, bytes]) -> bytes:
    """Return the record with this set of dots and these encoded values, given by dot."""
    ordered = [values[dot] for dot in sorted(values)]
    return assemble(0, *seen.encode(), ordered)


def alive(record: bytes) -> dict[bytes, bytes]:
    """Return the encoded values of a record by dot."""
    return {value[:DOT_BYTES]: value for value in split_values(record)}


def merge(left: bytes, right: bytes) -> bytes:
    """Return both records merged.

    A value stays unless the other record has seen and replaced it. If one has no data any more,
    as it has expired (``without_data``), the other one is taken.
    """
    if left == right:
        return left
    if left[1] & LWW or right[1] & LWW:
        if order_of(left) == order_of(right):
            return right if left[1] & HAS_TOMBSTONE else left
        return left if order_of(left) > order_of(right) else right
    left_seen, right_seen = seen_of(left), seen_of(right)
    left_alive, right_alive = alive(left), alive(right)
    values: dict[bytes, bytes] = {}
    for dot, value in left_alive.items():
        if dot in right_alive or not right_seen.covers(dot):
            values[dot] = value
    for dot, value in right_alive.items():
        if dot in left_alive:
            if not is_tombstone(value):  # Else the left one may have its data.
                values[dot] = value
        elif not left_seen.covers(dot):
            values[dot] = value
    left_seen.merge(right_seen)
    return encode(left_seen, values)


def update(record: bytes | None, context: Seen | None, value: bytes) -> bytes:
    """Return ``record`` after a put of ``value`` (encoded, with its new dot) with ``context``.

    The context may be older than the record: values that the writer has not seen stay as siblings.
    It may also be newer: then the record learns of dots whose values it never had, and ignores
    these values if they arrive late.
    """
    seen = Seen() if record is None else seen_of(record)
    values = {} if record is None else alive(record)
    if context is not None:
        values = {dot: kept for dot, kept in values.items() if not context.covers(dot)}
        seen.merge(context)
    dot = value[:DOT_BYTES]
    seen.add(dot)
    values[dot] = value
    return encode(seen, values)


def update_lww(record: bytes | None, value: bytes) -> bytes:
    """Return the winner of ``record`` and ``value``, as a record."""
    candidate = lww_record(value)
    if record is None or order_of(candidate) > order_of(record):
        return candidate
    return record


def knows_of(record: bytes, dot: bytes, clock: int) -> bool:
    """Return whether a record has seen the write ``dot``; for lww, whether it wins over it."""
    if record_flags(record, 0) & LWW:
        return order_of(record) >= (clock, dot)
    return seen_of(record).covers(dot)


def context_after_put(record: bytes, dot: bytes) -> Seen:
    """Return the context for a writer whose put made ``record`` under ``dot``.

    Its own context, its own dot, and every dot that the record covers and no longer holds
    alive: those are superseded, so nothing unseen is claimed, and contexts stay small. Never
    the siblings still alive here: the writer has not seen them.
    """
    return seen_of(record).without([other for other in alive(record) if other != dot])


def shown_values(record: bytes, now: int) -> list[Value]:
    """The values of ``record`` as a reader shall see them at ``now`` (microseconds).

    A value that has expired is shown as a tombstone. Two equal values alive under one put id, or
    under ids of puts that may be repeated, are one write that was sent twice, and are shown once,
    for as long as either lives; the context covers both. Others under one id are writes whose
    senders gave them the same, and each is shown, or it would go unseen.
    """
    values = [Value(encoded) for encoded in split_values(record)]
    if len(values) > 1:  # To compare them takes a look at every byte.
        first: dict[tuple[bytes, bool, bytes, bytes], Value] = {}
        for value in values:
            same = first.setdefault(value.write, value)
            if same.expiry and not 0 < value.expiry <= same.expiry:
                first[value.write] = value
        values = list(first.values())
    for value in values:
        if value.expiry and value.expiry <= now:
            value.tombstone = True
            value.data = b""
    return values


def encode_shown(record: bytes, now: int) -> bytes:
    """Return ``record`` with its values as in ``shown_values``, encoded for an answer."""
    values: dict[bytes, bytes] = {}
    shown = {value.dot: value for value in shown_values(record, now)}
    for dot, encoded in alive(record).items():
        value = shown.get(dot)
        if value is None:
            continue
        values[dot] = as_tombstone(encoded) if 0 < value.expiry <= now else encoded
    _, flags, entry_count, run_count, _ = head_of(record)
    ordered = [values[dot] for dot in sorted(values)]
    seen = record[HEAD_BYTES : values_offset(record)]
    return assemble(flags & LWW, entry_count, run_count, seen, ordered)


def as_tombstone(encoded: bytes) -> bytes:
    """Return an encoded value as a tombstone, without its data and content type."""
    return encoded[:48] + b"\0\0\0\0" + bytes((encoded[52] | TOMBSTONE, 0, 0, 0))


def without_data(record: bytes) -> bytes:
    """Return a record without the data of its values that expire: all of them have done so.

    They become tombstones with the same dots, clocks and expiry. So the record wins and loses
    against others as before, and ``merge`` prefers a value that still has its data.
    """
    _, flags, entry_count, run_count, _ = head_of(record)
    seen = record[HEAD_BYTES : values_offset(record)]
    values = [
        as_tombstone(value) if Value(value).expiry else value for value in split_values(record)
    ]
    return assemble(flags & LWW, entry_count, run_count, seen, values)


def lacks_data(copy: bytes, offset: int) -> bool:
    """Return whether the record at ``offset`` has an expired value whose data was dropped."""
    return record_flags(copy, offset) & DROPPED == DROPPED and any(
        [is_tombstone(value) and Value(value).expiry for value in split_values(copy[offset:])]  # noqa: C419 (for mypyc)
    )


def take_place_of_equals(
    record: bytes, seen: Seen | None, encoded: bytes
) -> tuple[Seen | None, bytes]:
    """Return what the put of ``encoded`` replaces in ``record``, and the value to write.

    HTTP permits libraries and proxies to repeat a PUT or DELETE, here under another put id. A node
    cannot tell that from another client's put of the same value. So it writes the value again,
    under a new dot, in place of the equal one, with the longer of the two times to live. If two
    replicas have each written one of them, both are kept, and readers see one (``Value.write``).

    ``seen`` is what the put's context has seen; the dots of equal values are added to it.
    """
    if not is_repeatable(encoded[32:48]):
        return seen, encoded
    value = Value(encoded)
    write = value.write
    for each in split_values(record):
        other = Value(each)
        if other.write == write:
            seen = seen or Seen()
            seen.add(other.dot)
            if other.expiry > value.expiry:
                value.expiry = other.expiry
                encoded = encoded[:24] + each[24:32] + encoded[32:]
    return seen, encoded

"""Computes the next value of a key in an atomic table from its current value and a write.

The leader computes each change in one step from the key's newest record, including uncommitted
entries. A condition that holds here therefore still holds when the change takes effect.

**Functions.** Higher-level APIs can define their own changes. If a put has the ``CHANGE`` flag and
its content type is a name in ``FUNCTIONS``, the leader calls that function with the put's value as
the argument. Every node must know the function. The log entry also stores the previous value, so
that whichever node is the leader can call the function again to rebuild the response to a retried
put. The result of a function must therefore depend only on its arguments.

**Record indexes.** Each record has an *index*, which applications use as a fencing token to reject
former holders of a lock. It increases with every change of a key, and normally equals the log index
of the entry that wrote the record. However, a backup may come from a cluster with higher log
indexes. A restored key, even a deleted one, then continues from the record index that it had. So do
all later changes in the same log, until the log index has caught up. Timed terms raise the record
indexes too (``raft/terms.py``).

**Conditions.** A put with a context succeeds if the key still has the version that the context was
read from, or if the key had no value then and has none now. The context ``ABSENT`` requires that
the key has no value.
"""

from collections.abc import Callable
from decimal import Context, Decimal, DecimalException, Inexact, InvalidOperation
from typing import Final, NamedTuple

from kvorum.base.terminal_text import escaped_line
from kvorum.errors import BAD_CONTEXT, BAD_REQUEST, CONFLICT, TOO_LARGE
from kvorum.model.binary import u64
from kvorum.model.records.causal_context import (
    ABSENT,
    ContextInvalid,
    check_context,
    context_clock,
    context_of_record,
)
from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    HEAD_BYTES,
    NO_RECORD,
    RecordInvalid,
    Value,
    check_record,
    lww_record,
    pack_value,
    record_flags,
    split_values,
)
from kvorum.model.records.version_vector import DOT_BYTES
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.wire.client_frames import CHANGE, NO_EXPIRY, WHOLE_RECORD, PutRequest

KEEP_EXPIRY: Final = -1  # In place of an expiry time: the new value expires when the old one would.


class Changed(NamedTuple):
    """The result of a function that the Raft leader runs on a key (see ``FUNCTIONS``)."""

    value: bytes | None  # The new value, or None to delete the key.
    answer: bytes = b""  # The data that is returned to the client.
    expiry: int = 0  # When the value expires, in microseconds since 1970, or 0 if it never does.


# A function that the Raft leader runs to change a key. It receives the key's current value (None if
# there is none) and the argument from the put. To leave the key unchanged, it raises ``NotWritten``
# with the code ``CONFLICT``.
Function = Callable[[bytes | None, bytes], Changed]
FUNCTIONS: Final[dict[bytes, Function]] = {}
# The content type of the values that are written by the functions in ``FUNCTIONS``.
FUNCTION_VALUE_TYPE: Final = b"application/json"

NUMBER_BYTES_MAX: Final = 64
# Upper bound for a record index, the number that increases with every change of a key. JavaScript
# cannot represent larger integers exactly, and no cluster produces such large indexes.
INDEX_MAX: Final = 1 << 53
_exact: Final = Context(prec=NUMBER_BYTES_MAX, traps=[Inexact, InvalidOperation])


def is_alive(record: bytes) -> bool:
    """Return whether a record holds a value, rather than being empty or a tombstone."""
    return record != b"" and not record_flags(record, 0) & HAS_TOMBSTONE


def index_of(data: bytes, at: int = 0) -> int:
    """Return the record index (version number) of the record at offset ``at`` in ``data``."""
    return u64(data, at + HEAD_BYTES + DOT_BYTES)


def log_index_of(record: bytes) -> int:
    """Return the index of the Raft log entry that wrote a record.

    The log index is stored in the record's dot, which is the unique id of the write.
    """
    return int.from_bytes(record[HEAD_BYTES + 8 : HEAD_BYTES + DOT_BYTES], "big")


def next_record_index(record: bytes, minimum: int) -> int:
    """Return the record index (version number) for the record that replaces ``record``.

    The result is at least ``minimum``.
    """
    return max(minimum, index_of(record) + 1) if record else minimum


def expires_by(record: bytes, wall: int) -> bool:
    """Return whether a record holds a value that has expired at the wall time ``wall``."""
    return (
        is_alive(record)
        and record_flags(record, 0) & EXPIRES != 0
        and Value(record[HEAD_BYTES:]).expiry <= wall
    )


def context_of(key: bytes, record: bytes) -> bytes:
    """Return the causal context for the record's current version, or for an absent key."""
    return context_of_record(key, NO_RECORD, index_of(record) if is_alive(record) else 0)


def check_condition(put: PutRequest, key: bytes, record: bytes) -> None:
    """Raise ``NotWritten`` if the put's context does not match the current record."""
    context = put.payload[put.sort_end : put.value_at]
    if not context or context == context_of(key, record):
        return
    # Without escapes, a line feed would reach the caller's log, and a zero byte would end the text.
    name = escaped_line(put.partition_key.decode("utf-8", "replace"))
    if context == ABSENT:
        if is_alive(record):
            raise NotWritten(CONFLICT, f"key {name} already has a value; nothing was written")
        return
    try:
        check_context(key, context)
    except ContextInvalid as error:
        raise NotWritten(BAD_CONTEXT, str(error)) from error
    expected_index = context_clock(context)
    if is_alive(record):
        if index_of(record) != expected_index:
            raise NotWritten(
                CONFLICT, f"key {name} has changed since it was read; nothing was written"
            )
    elif expected_index:
        raise NotWritten(
            CONFLICT,
            f"key {name} was deleted or has expired since it was read; nothing was written",
        )


def next_value(
    put: PutRequest, record: bytes, dot: bytes, index: int, expiry: int, bytes_max: int
) -> bytes:
    """Return the encoded value that a put writes over ``record``, or ``b""`` to write nothing.

    ``expiry`` is 0 for a value that never expires.
    """
    if put.flags & WHOLE_RECORD:
        return _restored_value(put, record, dot, index)
    if put.flags & CHANGE:
        return _sum(put, record, dot, index, expiry)
    if put.is_touch and put.content_type:
        raise NotWritten(
            BAD_REQUEST, "an atomic table has plain values, not elements: use table.touch() instead"
        )
    if put.is_delete or (put.is_touch and not is_alive(record)):
        # Write a tombstone even if the key has no value, so that the id of this delete is stored in
        # the Raft log. Otherwise a delayed duplicate of the delete could remove a value that is
        # written later.
        return pack_value(dot, index, 0, put.put_id, True, b"", b"")
    if put.is_touch:
        current = Value(record[HEAD_BYTES:])
        return pack_value(dot, index, expiry, put.put_id, False, current.content_type, current.data)
    value = put.payload[put.type_end :]
    if len(value) > bytes_max:
        raise NotWritten(
            TOO_LARGE, f"the value has {len(value)} bytes, but the table allows at most {bytes_max}"
        )
    return pack_value(dot, index, expiry, put.put_id, False, put.content_type, value)


def function_of(put: PutRequest) -> Function | None:
    """Return the function that a put calls, or None if it calls none."""
    return FUNCTIONS.get(put.content_type) if put.flags & CHANGE else None


def call(
    function: Function, put: PutRequest, record: bytes, dot: bytes, index: int
) -> tuple[bytes, bytes]:
    """Run the function that a put names on the key's current value.

    Return the encoded value to write, and a record that contains the response for the client.
    """
    current = Value(record[HEAD_BYTES:]).data if is_alive(record) else None
    value, response, expiry = function(current, put.payload[put.type_end :])
    if expiry == KEEP_EXPIRY:
        expiry = 0 if current is None else Value(record[HEAD_BYTES:]).expiry
    content_type = b"" if value is None else FUNCTION_VALUE_TYPE
    encoded = pack_value(dot, index, expiry, put.put_id, value is None, content_type, value or b"")
    return encoded, lww_record(pack_value(dot, index, 0, put.put_id, False, b"", response))


def _restored_value(put: PutRequest, record: bytes, dot: bytes, index: int) -> bytes:
    """Return the encoded value for a record from a backup, or ``b""`` to write nothing.

    A backup's log indexes cannot be compared with those of this cluster, so an existing value is
    never overwritten. A tombstone is restored only if it raises the key's record index (its version
    number).
    """
    try:
        check_record(put.value)
    except RecordInvalid as error:
        raise NotWritten(BAD_REQUEST, str(error)) from error
    value = Value(split_values(put.value)[0])
    index_after_backup = value.clock + 1 if value.clock < INDEX_MAX else 0
    if is_alive(record) or (value.tombstone and index_after_backup <= index):
        return b""
    return pack_value(
        dot,
        max(index, index_after_backup),
        value.expiry,
        put.put_id,
        value.tombstone,
        value.content_type,
        value.data,
    )


def _sum(put: PutRequest, record: bytes, dot: bytes, index: int, expiry: int) -> bytes:
    """Add the put's amount to the current number, and return the sum as an encoded value."""
    current = Value(record[HEAD_BYTES:]) if is_alive(record) else None
    amount, minimum, maximum = _parse_addition(put.payload[put.type_end :])
    current_number = Decimal(0)
    if current is not None:
        try:
            current_number = _parse_number(current.data)
        except (DecimalException, ValueError) as error:
            raise NotWritten(
                CONFLICT,
                "cannot add to this key, because its value is not a number; nothing was written",
            ) from error
    try:
        total = _exact.add(current_number, amount)
        text = f"{total:f}".encode()
    except DecimalException as error:
        raise NotWritten(BAD_REQUEST, "the sum has too many digits; nothing was written") from error
    if minimum is not None and total < minimum:
        raise NotWritten(
            CONFLICT,
            f"the result {text.decode()} would be less than the minimum {minimum:f}; nothing "
            "was written",
        )
    if maximum is not None and total > maximum:
        raise NotWritten(
            CONFLICT,
            f"the result {text.decode()} would be more than the maximum {maximum:f}; nothing was "
            "written",
        )
    if current is not None and not expiry and put.ttl != NO_EXPIRY:
        expiry = current.expiry  # The sum keeps the expiry time of the previous value.
    content_type = current.content_type if current is not None else put.content_type
    return pack_value(dot, index, expiry, put.put_id, False, content_type, text)


def _parse_addition(encoded: bytes) -> tuple[Decimal, Decimal | None, Decimal | None]:
    """Parse the argument of an addition into the amount, the minimum and the maximum."""
    parts = encoded.split(b" ")
    if len(parts) != 3:
        raise NotWritten(
            BAD_REQUEST, "an atomic table can only add numbers, for example table.add(key, 1)"
        )
    try:
        amount, minimum, maximum = (_parse_number(part) if part else None for part in parts)
    except (DecimalException, ValueError) as error:
        raise NotWritten(BAD_REQUEST, "only decimal numbers can be added") from error
    if amount is None:
        raise NotWritten(BAD_REQUEST, "only decimal numbers can be added")
    return amount, minimum, maximum


def _parse_number(text: bytes) -> Decimal:
    """Parse a decimal number. Raises ``ValueError`` or ``DecimalException``."""
    number = _exact.create_decimal(text.decode("ascii")) if len(text) <= NUMBER_BYTES_MAX else None
    if number is None or not number.is_finite() or abs(number.adjusted()) > NUMBER_BYTES_MAX:
        raise ValueError("the number is too long or not finite")
    return number

"""What puts and deletes do to a key of an atomic table: from the present value to the next one.

A leader computes each change on the newest row of the key, in one step. So a condition that holds
here holds when the change takes effect.

**Functions.** APIs above bring their own changes: a put of a change whose content type is a name
in ``FUNCTIONS`` calls that function, with its value as the argument. Every node has to know it. The
row also has the value that the function was given. If the put is repeated, whoever leads then calls
the function again to find the answer. So its result may depend on its arguments alone.

**Indexes.** Each record has an *index*, by which programs refuse who held a lock earlier. It only
grows with the changes of a key: it is the number of the row that has written the record. A backup
may come from a cluster with higher rows, though. Then a restored key, deleted or not, counts on
from the index that it had, and so do later changes in its log, until the rows have come so far.

**Conditions.** A put with a context succeeds if the key still has the very value that the context
was read with, or if it had none and has none. The context ``ABSENT`` stands for none.
"""

from collections.abc import Callable
from decimal import Context, Decimal, DecimalException, Inexact, InvalidOperation
from typing import Final, NamedTuple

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
    split_values,
)
from kvorum.model.records.version_vector import DOT_BYTES
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.wire.client_frames import CHANGE, WHOLE_RECORD, PutRequest


class Changed(NamedTuple):
    """The result of a function."""

    value: bytes | None  # None: a delete
    answer: bytes = b""  # to the client
    expiry: int = 0  # when the value expires, in microseconds since 1970; 0: never


# Takes the present value, None if there is none, and the argument. Raises ``NotWritten`` with
# ``CONFLICT`` to write nothing.
Function = Callable[[bytes | None, bytes], Changed]
FUNCTIONS: Final[dict[bytes, Function]] = {}
FUNCTION_VALUE_TYPE: Final = b"application/json"  # of all that functions write

NUMBER_BYTES_MAX: Final = 64
INDEX_MAX: Final = 1 << 53  # JavaScript counts no further; a higher one is of no cluster
_exact: Final = Context(prec=NUMBER_BYTES_MAX, traps=[Inexact, InvalidOperation])


def is_alive(record: bytes) -> bool:
    """Return whether an applied record has a value; it is empty if there is none."""
    return record != b"" and not record[1] & HAS_TOMBSTONE


def index_of(data: bytes, at: int = 0) -> int:
    """Return the index of the record at ``at``: the number of its row, or more."""
    return u64(data, at + HEAD_BYTES + DOT_BYTES)


def row_of(record: bytes) -> int:
    """Return the number of the row that has written the record, which its dot has."""
    return int.from_bytes(record[HEAD_BYTES + 8 : HEAD_BYTES + DOT_BYTES], "big")


def next_index(record: bytes, least: int) -> int:
    """Return the index of what is written in place of a record; ``least`` is the log's next."""
    return max(least, index_of(record) + 1) if record else least


def expires_by(record: bytes, wall: int) -> bool:
    """Return whether the value of a record has expired at this time."""
    return (
        is_alive(record) and record[1] & EXPIRES != 0 and Value(record[HEAD_BYTES:]).expiry <= wall
    )


def context_of(key: bytes, record: bytes) -> bytes:
    """Return the context that names the present value, or that there is none."""
    return context_of_record(key, NO_RECORD, index_of(record) if is_alive(record) else 0)


def check_condition(put: PutRequest, key: bytes, record: bytes) -> None:
    """Raise ``NotWritten`` unless the put may change what is there."""
    context = put.payload[put.sort_end : put.value_at]
    if not context or context == context_of(key, record):
        return
    name = put.partition_key.decode("utf-8", "replace")
    if context == ABSENT:
        if is_alive(record):
            raise NotWritten(CONFLICT, f"{name} has a value already; nothing was written")
        return
    try:
        check_context(key, context)
    except ContextInvalid as error:
        raise NotWritten(BAD_CONTEXT, str(error)) from error
    known = context_clock(context)
    if is_alive(record):
        if index_of(record) != known:
            raise NotWritten(CONFLICT, f"{name} has another value by now; nothing was written")
    elif known:
        raise NotWritten(CONFLICT, f"{name} has no value any more; nothing was written")


def next_value(
    put: PutRequest, record: bytes, dot: bytes, index: int, expiry: int, most: int
) -> bytes:
    """Return the encoded value that a put writes in place of what ``record`` has.

    Empty if there is nothing to write. ``expiry`` is 0 for a value that stays.
    """
    if put.flags & WHOLE_RECORD:
        return _restored(put, record, dot, index)
    if put.flags & CHANGE:
        return _sum(put, record, dot, index, expiry)
    if put.is_delete or (put.is_touch and not is_alive(record)):
        # Also where there is nothing to delete: an earlier copy of the put may come later.
        return pack_value(dot, index, 0, put.put_id, True, b"", b"")
    if put.is_touch:
        held = Value(record[HEAD_BYTES:])
        return pack_value(dot, index, expiry, put.put_id, False, held.content_type, held.data)
    value = put.payload[put.type_end :]
    if len(value) > most:
        raise NotWritten(TOO_LARGE, f"the value has {len(value)} bytes; the table takes {most}")
    return pack_value(dot, index, expiry, put.put_id, False, put.content_type, value)


def function_of(put: PutRequest) -> Function | None:
    """Return the function that a put calls, if it calls any."""
    return FUNCTIONS.get(put.content_type) if put.flags & CHANGE else None


def call(
    function: Function, put: PutRequest, record: bytes, dot: bytes, index: int
) -> tuple[bytes, bytes]:
    """Return the encoded value that a function writes, and a record that holds its answer."""
    held = Value(record[HEAD_BYTES:]).data if is_alive(record) else None
    value, answer, expiry = function(held, put.payload[put.type_end :])
    kind = b"" if value is None else FUNCTION_VALUE_TYPE
    encoded = pack_value(dot, index, expiry, put.put_id, value is None, kind, value or b"")
    return encoded, lww_record(pack_value(dot, index, 0, put.put_id, False, b"", answer))


def _restored(put: PutRequest, record: bytes, dot: bytes, index: int) -> bytes:
    """Return the value of a record out of a backup; empty if the key has one already.

    Its old row means nothing in this log, so what is there counts as newer. A delete matters only
    for its index.
    """
    try:
        check_record(put.value)
    except RecordInvalid as error:
        raise NotWritten(BAD_REQUEST, str(error)) from error
    value = Value(split_values(put.value)[0])
    above = value.clock + 1 if value.clock < INDEX_MAX else 0
    if is_alive(record) or (value.tombstone and above <= index):
        return b""
    return pack_value(
        dot,
        max(index, above),
        value.expiry,
        put.put_id,
        value.tombstone,
        value.content_type,
        value.data,
    )


def _sum(put: PutRequest, record: bytes, dot: bytes, index: int, expiry: int) -> bytes:
    """Return the number that is there plus another one, as a decimal text."""
    held = Value(record[HEAD_BYTES:]) if is_alive(record) else None
    amount, least, most = _numbers(put.payload[put.type_end :])
    present = Decimal(0)
    if held is not None:
        try:
            present = _number(held.data)
        except (DecimalException, ValueError) as error:
            raise NotWritten(CONFLICT, "the value is no number; nothing was written") from error
    try:
        total = _exact.add(present, amount)
        text = f"{total:f}".encode()
    except DecimalException as error:
        raise NotWritten(BAD_REQUEST, "the sum has too many digits; nothing was written") from error
    if least is not None and total < least:
        raise NotWritten(CONFLICT, f"{text.decode()} is less than {least:f}; nothing was written")
    if most is not None and total > most:
        raise NotWritten(CONFLICT, f"{text.decode()} is more than {most:f}; nothing was written")
    if held is not None and not expiry:
        expiry = held.expiry  # A sum lives as long as what was added to.
    kind = held.content_type if held is not None else put.content_type
    return pack_value(dot, index, expiry, put.put_id, False, kind, text)


def _numbers(encoded: bytes) -> tuple[Decimal, Decimal | None, Decimal | None]:
    """Return the amount to be added, and the least and the highest sum."""
    parts = encoded.split(b" ")
    if len(parts) != 3:
        raise NotWritten(BAD_REQUEST, "an atomic table adds numbers alone: table.add(key, 1)")
    try:
        amount, least, most = (_number(part) if part else None for part in parts)
    except (DecimalException, ValueError) as error:
        raise NotWritten(BAD_REQUEST, "only decimal numbers can be added") from error
    if amount is None:
        raise NotWritten(BAD_REQUEST, "only decimal numbers can be added")
    return amount, least, most


def _number(text: bytes) -> Decimal:
    """Return the number that a text stands for. Raises ``ValueError`` or ``DecimalException``."""
    number = _exact.create_decimal(text.decode("ascii")) if len(text) <= NUMBER_BYTES_MAX else None
    if number is None or not number.is_finite() or abs(number.adjusted()) > NUMBER_BYTES_MAX:
        raise ValueError("no number of usual length")
    return number

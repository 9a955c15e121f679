"""Validates unusual requests, and builds the error messages for invalid ones.

``admission.py`` and ``put.py`` detect invalid requests with a quick check. The functions here
determine the exact reason.
"""

from typing import Final

from kvorum.base.config import NodeConfig
from kvorum.errors import BAD_CONTEXT, BAD_REQUEST, QUORUM_NOT_MET, TOO_LARGE, BadRequest, TooLarge
from kvorum.model.consumers import is_late_receipt
from kvorum.model.quorum import Resolution
from kvorum.model.records.causal_context import (
    ContextInvalid,
    check_context,
    context_clock,
    context_dots,
)
from kvorum.model.records.crdt_counter import amount_of
from kvorum.model.records.crdt_set_map import decode_change, dots_of_fields
from kvorum.model.records.record import (
    LWW,
    RecordInvalid,
    Value,
    check_record,
    head_of,
    highest_clock,
    split_values,
)
from kvorum.model.table_options import LONGEST_TTL_SECONDS
from kvorum.model.tables import TableSettings, is_internal
from kvorum.protocol.replicas.version_writer import VERSION_VECTOR_SIZE_MAX, NotWritten
from kvorum.wire.client_frames import (
    ABSOLUTE_EXPIRY,
    CHANGE,
    DEFAULT,
    NO_EXPIRY,
    REPEATABLE,
    TABLE_TTL_FIRST,
    WHOLE_RECORD,
    PutRequest,
    with_ttl,
)

DURABILITY_MAX: Final = 3
TTL_MAX_US: Final = LONGEST_TTL_SECONDS * 1_000_000
PUT_ID_REUSED: Final = (
    "the put id has already been used for a different key or value; nothing was written"
)
OWNERS_MISSING: Final = (
    "the key has fewer than w owners until its partition has moved to the new nodes; nothing was "
    "written"
)
WAS_FORWARDED: Final = (
    "this node forwarded an earlier attempt of the put and does not know its outcome; read "
    "the key to check"
)
READ_TOO_LATE: Final = "the read that precedes this write timed out; nothing was written"
TOO_LATE: Final = (
    "the put was first sent too long ago to be applied safely now; read the key to check "
    "whether an earlier attempt was applied"
)
FROM_THE_FUTURE: Final = (
    "the timestamp in the put id is in the future; reconnect to synchronize with this node's clock"
)


def size_error(
    config: NodeConfig, key_length: int, sort_length: int, context_length: int, value_bytes: int
) -> TooLarge | None:
    """Return the error for the first size limit that is exceeded, or None."""
    if key_length > config.partition_key_bytes_max:
        return _too_long(
            "partition key", key_length, config.partition_key_bytes_max, "partition_key_bytes_max"
        )
    if sort_length > config.sort_key_bytes_max:
        return _too_long("sort key", sort_length, config.sort_key_bytes_max, "sort_key_bytes_max")
    if value_bytes > config.value_bytes_max:
        return _too_long("value", value_bytes, config.value_bytes_max, "value_bytes_max")
    if context_length > config.context_bytes_max:
        return _too_long("context", context_length, config.context_bytes_max, "context_bytes_max")
    return None


def time_left(ttl: int, wall: int) -> int:
    """Return a put's time to live in microseconds, converting an absolute expiry time if needed.

    The result for an absolute time is never 0, because 0 means that the value does not expire.
    """
    return ttl if ttl < ABSOLUTE_EXPIRY else ttl - ABSOLUTE_EXPIRY - wall or -1


def resolve_ttl(put: PutRequest, table: TableSettings) -> None:
    """Replace ``TABLE_TTL_FIRST`` in a put with the lifetime that applies, or raise ``NotWritten``.

    The node decides, because a client may not know the table's current settings.
    """
    ttl = 0 if table.ttl_seconds else put.ttl & ~TABLE_TTL_FIRST
    # The touch of a counter is refused later, for a better reason.
    if not ttl and not table.ttl_seconds and table.resolution is not Resolution.COUNTER:
        raise NotWritten(
            BAD_REQUEST,
            f"a touch needs a time to live, because table {table.name!r} has no default; nothing "
            "was written. Give a number of seconds. To make the value permanent, give "
            "kvorum.FOREVER in Python, and 'forever' over HTTP or on the command line",
        )
    put.ttl, put.payload = ttl, with_ttl(put.payload, ttl)


def check_put_context(put: PutRequest, key: bytes) -> None:
    """Raise ``NotWritten`` if a put's context is invalid."""
    try:
        check_context(key, put.context)
    except ContextInvalid as error:
        raise NotWritten(BAD_CONTEXT, str(error)) from error


def inherited_ttl(put: PutRequest, record: bytes) -> int:
    """Return the ``ttl`` for a put with ``KEEPS_EXPIRY`` in a table with siblings.

    A touch keeps a value's dot, so the put's context also covers a value that was touched after the
    client's read. Such a value has a later timestamp than the context. Without one, the client's
    expiry stands, because ``record`` may be older than what the client has read.
    """
    seen = context_dots(put.context)
    values = [Value(encoded) for encoded in split_values(record)] if record else []
    # A tombstone with an expiry is an expired value whose data was dropped.
    covered = [one for one in values if seen.covers(one.dot) and (one.expiry or not one.tombstone)]
    if not covered or max([one.clock for one in covered]) <= context_clock(put.context):
        return put.ttl
    ends = [one.expiry for one in covered]
    return NO_EXPIRY if 0 in ends else ABSOLUTE_EXPIRY + max(ends)


def is_outdated(put: PutRequest, key: bytes, record: bytes) -> bool:
    """Return whether a last-write-wins record has a write that is later than a put's context.

    The put's own write, which an earlier attempt may have made, does not count. Raises
    ``NotWritten`` if the context is invalid.
    """
    check_put_context(put, key)
    if not record or highest_clock(record) <= context_clock(put.context):
        return False
    return Value(split_values(record)[0]).put_id != put.put_id


def is_gone(put: PutRequest, record: bytes) -> bool:
    """Return whether a key has no record anymore, although the put's valid context has seen one.

    The tombstone of a delete with a context has an old timestamp, so it can be reaped at once.
    """
    return not record and context_clock(put.context) > 0


def has_changed_fields(put: PutRequest, key: bytes, record: bytes, wall: int) -> bool:
    """Return whether a field of a conditional change was written or removed since it was read.

    Raises ``NotWritten`` if the context is invalid.
    """
    check_put_context(put, key)
    return dots_of_fields(record, put.value, wall).runs != context_dots(put.context).runs


def has_later_write(put: PutRequest, record: bytes, sent_at: int) -> bool:
    """Return whether a record has a value that is later than a put.

    ``sent_at`` is the wall time at which the put was sent. The values of the put's own client are
    compared by their counters instead.
    """
    for encoded in split_values(record) if record else []:
        value = Value(encoded)
        if value.put_id.startswith(put.client_id):
            if int.from_bytes(value.put_id[len(put.client_id) :], "little") > put.counter:
                return True
        elif value.clock > sent_at:
            return True
    return False


def is_late(put: PutRequest) -> bool:
    """Return whether a put is a delayed first attempt, given that it is older than the timeout.

    A node receives such puts after it has been paused. No client is waiting for them anymore, and
    applying them could overwrite newer writes. A retry never counts as late, however long ago the
    put was first sent, and neither does a put that states its own deadline.
    """
    return not (put.lifetime or put.retry_flags or put.flags & REPEATABLE)


def check_unusual(config: NodeConfig, n: int, put: PutRequest, table: TableSettings) -> None:
    """Raise ``NotWritten`` unless the put is a valid whole-record write or CRDT change.

    These puts are encoded as a delete that carries a value.
    """
    put.is_record = put.flags & WHOLE_RECORD != 0
    put.is_change = put.flags & CHANGE != 0
    if put.is_change:
        _check_change(config, n, put, table)
    elif put.is_record:
        _check_record(config, n, put, table)
    else:
        raise NotWritten(*bad_put(config, n, put))
    put.is_delete = False


def check_touch(put: PutRequest, table: TableSettings) -> None:
    """Raise ``NotWritten`` unless the time to live of the put's key can be changed."""
    if table.resolution is Resolution.COUNTER:
        text = "touch does not work on counters, because they do not expire"
    elif put.context_length:
        text = "a touch (a change of the expiry time) can have a context only on atomic tables"
    elif put.content_type in (b"", table.resolution.name.lower().encode()):
        return
    elif table.resolution >= Resolution.SET:
        text = plain_put_error(table)
    else:
        text = f"table {table.name!r} has plain values, not elements: use table.touch() instead"
    raise NotWritten(BAD_REQUEST, text)


def check_receipt(put: PutRequest, table: TableSettings, wall: int) -> None:
    """Raise ``NotWritten`` if a whole record is a consumer's receipt that has arrived too late."""
    if is_internal(table) and is_late_receipt(put.value, wall):
        raise NotWritten(
            QUORUM_NOT_MET, "the consumer's lease may have ended; the receipt was not written"
        )


def check_own_quorum(w: int, nodes: int) -> None:
    """Raise ``NotWritten`` if a put's own ``w`` exceeds the number of nodes in the region.

    Only a table's ``w`` is lowered to that number, so that its default works on a single node.
    """
    if w > nodes:
        text = f"w={w}: must not exceed {nodes}, the number of nodes in this region"
        raise NotWritten(BAD_REQUEST, f"{text}; omit w to use the table's quorum")


def bad_put(config: NodeConfig, n: int, put: PutRequest) -> tuple[int, str]:
    """Return the error code and text for a put that violates a limit."""
    error = size_error(config, put.key_length, put.sort_length, put.context_length, put.value_bytes)
    if error:
        return TOO_LARGE, str(error)
    return BAD_REQUEST, put_error(n, put.key_length, put.w, put.durability, put.ttl)


def _check_record(config: NodeConfig, n: int, put: PutRequest, table: TableSettings) -> None:
    """Raise ``NotWritten`` if a whole-record write is invalid."""
    record = put.value
    error = size_error(config, put.key_length, put.sort_length, 0, 0)
    limit = config.value_bytes_max + config.context_bytes_max
    if error is None and len(record) > limit:
        error = _too_long("record", len(record), limit, "value_bytes_max + context_bytes_max")
    if error:
        raise NotWritten(TOO_LARGE, str(error))
    if not put.key_length or put.w > n or DURABILITY_MAX < put.durability != DEFAULT:
        raise NotWritten(BAD_REQUEST, put_error(n, put.key_length, put.w, put.durability, 0))
    if put.context_length or put.ttl or put.reads_first:
        raise NotWritten(
            BAD_REQUEST,
            "the client sent an invalid request (a put that restores a whole record cannot also "
            "have a context, an expiry or the option to read the key first); use the same "
            "kvorum version as the nodes",
        )
    if problem := record_error(record, table):
        raise NotWritten(BAD_REQUEST, str(problem))


def record_error(record: bytes, table: TableSettings) -> BadRequest | None:
    """Return the error for an invalid whole record, or None if it is valid."""
    try:
        check_record(record)
    except RecordInvalid as error:
        return BadRequest(str(error))
    _, flags, entries, runs, values = head_of(record)
    if not values or entries + runs > VERSION_VECTOR_SIZE_MAX:
        return BadRequest(
            "a whole record must have at least one value, and its causal context must not "
            "exceed the size limit"
        )
    if bool(flags & LWW) is not (table.resolution is Resolution.LWW):
        return BadRequest("the record comes from a table with a different conflict resolution")
    return None


def _check_change(config: NodeConfig, n: int, put: PutRequest, table: TableSettings) -> None:
    """Raise ``NotWritten`` if a CRDT change is invalid, and decide whether it must read first.

    Every change of a set or map reads the key first. A removal removes only the additions that it
    has seen, a write to a map must win over earlier writes, and an addition must keep the key's
    lifetime, which the coordinator's own replica may lack. An addition to a counter reads nothing.
    """
    sizes = (put.key_length, put.sort_length, put.context_length, put.value_bytes)
    is_out_of_range = (
        DURABILITY_MAX < put.durability != DEFAULT or TTL_MAX_US < put.ttl < ABSOLUTE_EXPIRY
    )
    if not put.key_length or put.w > n or is_out_of_range or size_error(config, *sizes):
        raise NotWritten(*bad_put(config, n, put))
    if table.resolution < Resolution.SET:
        raise NotWritten(
            BAD_REQUEST,
            f"table {table.name!r} has plain values, not elements: put a value instead. "
            "Adding to a number with table.add() needs a table with resolution atomic; "
            "client.sets(), maps() and counters() need resolution set, map or counter",
        )
    if put.content_type not in (b"", table.resolution.name.lower().encode()):
        raise NotWritten(BAD_REQUEST, plain_put_error(table))
    try:
        if table.resolution is Resolution.COUNTER:
            _check_add(put, table)
            return
        decode_change(put.value, table.resolution)
    except ValueError as error:
        raise NotWritten(BAD_REQUEST, str(error)) from None
    put.reads_first = True


def _check_add(put: PutRequest, table: TableSettings) -> None:
    """Raise ``ValueError`` if an addition to a counter is invalid.

    An addition must not be repeatable on another node. Each node keeps its own running total for a
    counter, so the amount would be counted twice.
    """
    if put.flags & REPEATABLE:
        raise ValueError(
            "an addition to a counter cannot be retried on another node: omit retry, or use "
            f"client.counters({table.name!r})"
        )
    if put.ttl:
        raise ValueError("counters do not expire: omit the time to live")
    amount_of(put.value)


def plain_put_error(table: TableSettings) -> str:
    """Return the error text for a put that does not fit the data type of a CRDT table.

    Such a put is either a plain put, or a change that is meant for another CRDT type.
    """
    kind = table.resolution.name.lower()
    elements = {Resolution.MAP: "NAME=VALUE", Resolution.COUNTER: "NUMBER"}
    element = elements.get(table.resolution, "ELEMENT")
    return (
        f"table {table.name!r} has a {kind} under each key. To change it, use "
        f"client.{kind}s({table.name!r}), kvorum add KEY {element} --table {table.name}, or an "
        "HTTP POST"
    )


def bad_get(
    config: NodeConfig, n: int, key_length: int, sort_length: int, r: int
) -> tuple[int, str]:
    """Return the error code and text for an invalid get."""
    error = size_error(config, key_length, sort_length, 0, 0)
    if error:
        return TOO_LARGE, str(error)
    if not key_length:
        return BAD_REQUEST, "the partition key is empty"
    return BAD_REQUEST, f"r={r}: must lie between 1 and n={n}"


def put_error(n: int, key_length: int, w: int, durability: int, ttl: int) -> str:
    """Return the error text for an invalid put that is within all size limits."""
    if not key_length:
        return "the partition key is empty"
    if w > n:
        return f"w={w}: must lie between 1 and n={n}"
    if durability > DURABILITY_MAX and durability != DEFAULT:
        return (
            f"durability {durability} is unknown: use 0 to 3, or {DEFAULT} for the table's default"
        )
    if ttl >= ABSOLUTE_EXPIRY:
        return f"the expiry time must be at most {LONGEST_TTL_SECONDS} seconds in the future"
    if ttl > TTL_MAX_US:
        return f"a time to live of {ttl} microseconds exceeds the limit of {TTL_MAX_US}"
    return "a delete must not have a value"


def _too_long(what: str, length: int, limit: int, setting: str) -> TooLarge:
    return TooLarge(f"the {what} has {length} bytes; the limit is {limit} ({setting})")

"""The frames of clients' puts and gets, and of the answers.

A request has a head of fixed width, little-endian, and then its variable parts. A delete is a put
with the flag ``TOMBSTONE``. Tables are named by id. 0 in ``w``, ``r`` and ``ttl``, and ``DEFAULT``
in ``durability`` and ``sloppy``, stand for the table's setting.

Every put carries a *put id*, so that it can be repeated safely: a random client id and a counter.
With it come the time when it was first sent, on the coordinator's clock, and the lowest counter
whose answer the client still needs. From these a coordinator knows whether it has written the put
before, and how long to remember it.

A node that owns no copy of the key forwards the same frame to an owner, with another request number
and the flag ``FORWARDED``.
"""

from struct import Struct
from typing import Final

from librt.strings import BytesWriter, write_i32_le, write_i64_le
from mypy_extensions import mypyc_attr

from kvorum.model.binary import Unpack, u32, u64, write_u32, write_u64
from kvorum.wire.framing import (
    GET,
    GET_OK,
    PUT,
    PUT_OK,
    REFUSED,
    UNKNOWN,
    FrameInvalid,
    pack_length,
)

TOMBSTONE: Final = 1  # put flag: this is a delete
FORWARDED: Final = 2  # put and get flag: sent by another node, and not to be forwarded again
READ_FIRST: Final = 4  # put flag: replace the present values, without a context from the client
REPEATABLE: Final = 8  # put flag: while in doubt at one node, it may be written at another
# Put flag, together with ``TOMBSTONE``: the value is a whole record, out of a backup, to be merged.
# A node that does not know it refuses a delete with a value.
WHOLE_RECORD: Final = 16
# Put flag, together with ``TOMBSTONE`` and ``READ_FIRST``: the value that is there gets another
# time to live. The put has the value ``ANY_VALUE``, since a node that does not know the flag
# refuses a delete with a value. The answer has no acks if nothing was there.
TOUCH: Final = 32
ANY_VALUE: Final = b"\0"
# Put flag, together with ``TOMBSTONE``: the value is a change of elements (``model/records/crdt_set_map.py``),
# for tables whose records merge by themselves. In an atomic table it is a number to be added to the
# one that is there, then the least and the highest sum, each after a space and perhaps empty; the
# answer is that to a get of the sum.
CHANGE: Final = 64
# Get flag, for atomic tables: reads the next records of the table between two engine keys of one
# partition, which stand in place of partition key and sort key (``features/atomic/leader_scan.py``).
# ``r`` is 1 to begin at the end.
SLICE: Final = 4
# In puts the next two stand in a field of their own.
AGAIN: Final = 1  # put: it may have been sent before
RELAYED: Final = 64  # put and get: an owner of an atomic table has sent this on to the leader
DEFAULT: Final = 255  # durability and sloppy: the table's setting
# Added to ``ttl``: it is the moment itself when the value expires, and not a time to live. A node
# that does not know it refuses so long a time to live.
MOMENT: Final = 1 << 61

FOUND: Final = 1  # get answer flag: the key has a record, alive or deleted
LWW: Final = 2  # get answer flag: the table keeps one winner
MAY_MISS: Final = 4  # get answer flag: may miss acknowledged writes, since an owner behind counted
FALLBACK_READ: Final = 8  # get answer flag: a fallback was read in place of an owner
# Get answer flags: above this shift stands the table's ``Resolution``, if its values are elements.
RESOLUTION_SHIFT: Final = 4

# Durability of one ack: the write is in memory, in the log, or on disk.
LEVEL_MEMORY: Final = 0
LEVEL_OS: Final = 1
LEVEL_DISK: Final = 2

# kind, flags, partition key length, request, w, durability, sloppy, content type length,
# sort key length, ``AGAIN`` and ``RELAYED``, context length, table, client, counter, first sent,
# lowest open, ttl.
_put: Final = Struct("<BBHIBBBBHHI8s8sQQQQ")
_pack_put = Struct("<IBBHIBBBBHHI8s8sQQQQ").pack  # with the frame's length before it
unpack_put: Final = _put.unpack_from
PUT_HEAD_BYTES: Final = _put.size
AGAIN_IN_PUT: Final = 14  # where ``AGAIN`` and ``RELAYED`` stand
TABLE_IN_PUT: Final = 20  # where its table's id begins
FIRST_SENT_OFFSET: Final = 44  # The offset of the time at which the put was first sent.

# kind, flags, partition key length, request, r, sloppy, sort key length, table.
_get: Final = Struct("<BBHIBBH8s")
_pack_get = Struct("<IBBHIBBH8s").pack  # with the frame's length before it
unpack_get: Final[Unpack[tuple[int, int, int, int, int, int, int, bytes]]] = _get.unpack_from
GET_HEAD_BYTES: Final = _get.size
TABLE_IN_GET: Final = 12

# kind, values beside the new one, number of acks, request, coordinator, w, context length; then the
# acks and the context.
_put_ok: Final = Struct("<BBHIHHI")
unpack_put_ok: Final = _put_ok.unpack_from
PUT_OK_HEAD_BYTES: Final = _put_ok.size
SIBLINGS_TOLD: Final = 255  # stands for so many or more

# One ack: member id, durability level, 1 if the member is a fallback.
_ack: Final = Struct("<HBB")
unpack_ack: Final = _ack.unpack_from
iter_acks: Final = _ack.iter_unpack
ACK_BYTES: Final = _ack.size

# kind, flags, number of values, request, coordinator, number of replicas, context length; then the
# replicas' member ids (u16 each), the context, and the values, encoded as in a record.
_get_ok: Final = Struct("<BBHIHHI")
unpack_get_ok: Final = _get_ok.unpack_from
GET_OK_HEAD_BYTES: Final = _get_ok.size

# kind, code, milliseconds after which to come back if the code is THROTTLED, request; then text.
_failure: Final = Struct("<BBHI")
_pack_failure: Final = _failure.pack
unpack_failure: Final = _failure.unpack_from
FAILURE_HEAD_BYTES: Final = _failure.size
WAIT_MS_MAX: Final = 0xFFFF

_request_number: Final = Struct("<I")
unpack_request_number: Final[Unpack[tuple[int]]] = _request_number.unpack_from
REQUEST_NUMBER_OFFSET: Final = 4  # in every request and answer
FLAGS_OFFSET: Final = 1  # In puts, gets and ``GET_OK`` responses.
CODE_OFFSET: Final = 1  # In ``REFUSED`` and ``UNKNOWN`` responses.


def put_frame(
    request: int,
    flags: int,
    table: bytes,
    partition_key: bytes,
    sort_key: bytes,
    context: bytes,
    value: bytes,
    content_type: bytes,
    client: bytes,
    counter: int,
    first_sent: int,
    lowest_open: int,
    w: int,
    durability: int,
    sloppy: int,
    ttl: int,
    again: int = 0,
) -> bytes:
    """Return the frame of a put or delete. ``first_sent`` and ``ttl`` are in microseconds."""
    length = (
        PUT_HEAD_BYTES
        + len(partition_key)
        + len(sort_key)
        + len(context)
        + len(content_type)
        + len(value)
    )
    head = _pack_put(
        length,
        PUT,
        flags,
        len(partition_key),
        request,
        w,
        durability,
        sloppy,
        len(content_type),
        len(sort_key),
        again,
        len(context),
        table,
        client,
        counter,
        first_sent,
        lowest_open,
        ttl,
    )
    return b"".join((head, partition_key, sort_key, context, content_type, value))


@mypyc_attr(acyclic=True, free_list_len=1)
class PutRequest:
    """One put or delete, parsed once."""

    __slots__ = (
        "after", "again", "client_id", "content_type", "context_length", "counter", "durability",
        "first_sent", "flags", "has_waited", "is_change", "is_delete", "is_record", "is_touch",
        "key_end", "key_length", "lowest_open", "number", "partition_key", "payload", "put_id",
        "reads_first", "sloppy", "sort_end", "sort_length", "ttl", "type_end",
        "value_at", "value_bytes", "w",
    )  # fmt: skip

    flags: int
    again: int  # ``AGAIN`` and ``RELAYED``
    number: int  # of the request; the answer on the same connection repeats it
    # 0 for ``w`` and ``ttl``, and ``DEFAULT`` for the next two, stand for the table's setting.
    w: int
    durability: int
    sloppy: int
    client_id: bytes
    counter: int  # together with ``client_id`` the put id
    first_sent: int  # when the client first sent this put, on this node's clock for put ids
    lowest_open: int  # the client needs no answer any more to its puts below this counter
    ttl: int  # microseconds

    def __init__(self, payload: bytes) -> None:
        """Parse ``payload``. Raises ``FrameInvalid`` if it is shorter than its lengths say."""
        if len(payload) < PUT_HEAD_BYTES:
            raise FrameInvalid("a put is cut short")
        self.payload = payload
        self.flags = payload[1]
        self.key_length: int = payload[2] | payload[3] << 8
        self.number = u32(payload, 4)
        self.w = payload[8]
        self.durability = payload[9]
        self.sloppy = payload[10]
        type_length = payload[11]
        self.sort_length: int = payload[12] | payload[13] << 8
        self.again = payload[AGAIN_IN_PUT]
        self.context_length: int = u32(payload, 16)
        self.client_id = payload[28:36]
        self.counter = u64(payload, 36)
        self.first_sent = u64(payload, FIRST_SENT_OFFSET)
        self.lowest_open = u64(payload, 52)
        self.ttl = u64(payload, 60)
        self.key_end: int = PUT_HEAD_BYTES + self.key_length
        self.sort_end: int = self.key_end + self.sort_length
        self.value_at: int = self.sort_end + self.context_length  # the content type, then the value
        self.type_end: int = self.value_at + type_length
        self.value_bytes: int = len(payload) - self.type_end
        if self.value_bytes < 0:
            raise FrameInvalid("a put is cut short")
        self.partition_key = payload[PUT_HEAD_BYTES : self.key_end]
        self.content_type = payload[self.value_at : self.type_end] if type_length else b""
        self.put_id = payload[28:44]  # client id and counter, as they stand in a record
        self.is_touch = self.flags & TOUCH != 0  # the value that is there is to live longer
        self.after = 0  # clock of the value that this one is a copy of
        self.is_delete = self.flags & TOMBSTONE != 0 and not self.is_touch
        # Whether the value is a whole record, to be merged, or changes elements; found out later.
        self.is_record = self.is_change = False
        # The put replaces the key's present values, which this node has to read before.
        self.reads_first = self.is_touch or (
            self.flags & READ_FIRST != 0 and not self.context_length
        )
        self.has_waited = False  # for members that were out of reach

    @property
    def table_id(self) -> bytes:
        return self.payload[TABLE_IN_PUT:28]

    @property
    def sort_key(self) -> bytes:
        return self.payload[self.key_end : self.sort_end]

    @property
    def context(self) -> bytes:
        return self.payload[self.sort_end : self.value_at]

    @property
    def value(self) -> bytes:
        return self.payload[self.type_end :]


def get_frame(
    request: int,
    flags: int,
    table: bytes,
    partition_key: bytes,
    sort_key: bytes,
    r: int,
    sloppy: int,
) -> bytes:
    """Return the frame of a get."""
    head = _pack_get(
        GET_HEAD_BYTES + len(partition_key) + len(sort_key),
        GET,
        flags,
        len(partition_key),
        request,
        r,
        sloppy,
        len(sort_key),
        table,
    )
    return b"".join((head, partition_key, sort_key))


def pack_ack(member: int, level: int, is_fallback: int) -> bytes:
    """Return one ack, for ``put_ok_frame``."""
    made = BytesWriter()
    write_u32(made, member | level << 16 | is_fallback << 24)
    return made.getvalue()


def put_ok_frame(
    request: int, coordinator: int, w: int, acks: bytes, context: bytes, siblings: int = 0
) -> bytes:
    """Return the answer to a put that is ok. ``acks`` are encoded by ``pack_ack``.

    ``siblings`` is the number of other values that stand beside the new one.
    """
    size = PUT_OK_HEAD_BYTES + len(acks) + len(context)
    told = siblings if siblings < SIBLINGS_TOLD else SIBLINGS_TOLD
    return _answer(
        size, PUT_OK, told, len(acks) // ACK_BYTES, request, coordinator, w, acks, context
    ).getvalue()


def _answer(
    size: int,
    kind: int,
    second: int,
    count: int,
    request: int,
    coordinator: int,
    third: int,
    replicas: bytes,
    context: bytes,
) -> BytesWriter:
    """Return the frame of ``size`` bytes as far as puts and gets are answered alike."""
    made = BytesWriter()
    write_i32_le(made, size)
    write_u64(made, kind | second << 8 | count << 16 | request << 32)
    write_i64_le(made, coordinator | third << 16 | len(context) << 32)
    made.write(replicas)
    made.write(context)
    return made


def get_ok_frame(
    request: int,
    flags: int,
    coordinator: int,
    replicas: bytes,
    context: bytes,
    value_count: int,
    values: bytes,
) -> bytes:
    """Return the answer to a get. ``replicas`` are u16 each, ``values`` encoded as in a record."""
    size = GET_OK_HEAD_BYTES + len(replicas) + len(context) + len(values)
    made = _answer(
        size,
        GET_OK,
        flags,
        value_count,
        request,
        coordinator,
        len(replicas) >> 1,
        replicas,
        context,
    )
    made.write(values)
    return made.getvalue()


def refused_frame(request: int, code: int, text: str, wait_ms: int = 0) -> bytes:
    """Return the answer to a request that is refused: nothing was written."""
    body = text.encode()
    head = _pack_failure(REFUSED, code, min(wait_ms, WAIT_MS_MAX), request)
    return pack_length(FAILURE_HEAD_BYTES + len(body)) + head + body


def refused_with(request: int, code: int, text: str, found: bytes) -> bytes:
    """Return the answer to a refused request, with the answer to a get behind the text."""
    body = text.encode() + b"\0" + found
    head = _pack_failure(REFUSED, code, 0, request)
    return pack_length(FAILURE_HEAD_BYTES + len(body)) + head + body


def unknown_frame(request: int, text: str, code: int = 0) -> bytes:
    """Return the answer to a put whose outcome is unknown: it may survive or not."""
    body = text.encode()
    head = _pack_failure(UNKNOWN, code, 0, request)
    return pack_length(FAILURE_HEAD_BYTES + len(body)) + head + body


def frame_flags(payload: bytes) -> int:
    """Return the flags of a put, a get, or the successful response to a get."""
    return payload[FLAGS_OFFSET]


def failure_code(payload: bytes) -> int:
    """Return the error code of a ``REFUSED`` or ``UNKNOWN`` response."""
    return payload[CODE_OFFSET]


def coordinator_of(payload: bytes) -> int:
    """Return the coordinator's member id in a ``PUT_OK`` or ``GET_OK`` response."""
    return payload[8] | payload[9] << 8


def get_head(payload: bytes) -> tuple[int, int, int, int, int, int]:
    """Return a get's flags, request number, ``r``, ``sloppy``, and the lengths of its two keys.

    The payload must have at least ``GET_HEAD_BYTES``. Unlike ``unpack_get``, this function
    allocates nothing when it is compiled.
    """
    key_length, sort_length = payload[2] | payload[3] << 8, payload[10] | payload[11] << 8
    request: int = u32(payload, REQUEST_NUMBER_OFFSET)
    return payload[FLAGS_OFFSET], request, payload[8], payload[9], key_length, sort_length


def put_id_of(payload: bytes) -> tuple[bytes, int]:
    """Return the client id and the counter of a put."""
    return payload[28:36], u64(payload, 36)


def as_retry(payload: bytes) -> bytes:
    """Return the payload of a put with the flag ``AGAIN``, which marks it as a retry."""
    flags = bytes((payload[AGAIN_IN_PUT] | AGAIN,))
    return payload[:AGAIN_IN_PUT] + flags + payload[AGAIN_IN_PUT + 1 :]


def with_first_sent_shifted(payload: bytes, offset_us: int) -> bytes:
    """Return the payload of a put with ``offset_us`` added to the time it was first sent."""
    # Clamp the result, because clients can send any value.
    first_sent = min(max(u64(payload, FIRST_SENT_OFFSET) + offset_us, 0), (1 << 64) - 1)
    end = FIRST_SENT_OFFSET + 8
    return payload[:FIRST_SENT_OFFSET] + first_sent.to_bytes(8, "little") + payload[end:]


def renumbered(payload: bytes, request: int, flags: int) -> bytes:
    """Return the frame of a request or answer with another number, and with ``flags`` added."""
    return b"".join(
        (
            pack_length(len(payload)),
            payload[:1],
            bytes((payload[1] | flags,)),
            payload[2:4],
            _request_number.pack(request),
            payload[8:],
        )
    )


assert PUT_HEAD_BYTES == 68
assert GET_HEAD_BYTES == 20
assert PUT_OK_HEAD_BYTES == 16

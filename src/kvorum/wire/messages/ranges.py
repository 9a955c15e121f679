"""Messages for range reads, which return the records between two sort keys of a partition key.

Clients send ``RangeQuery`` only to nodes that announce it in ``Welcome``. Between nodes, a page
is read in *chunks* of a few records (``features/ranges/range_read.py``). The coordinator queries a
chunk with the batch operation ``OP_RANGE`` (``wire/batch_client.py``). The body of the operation is
a ``RangeChunkQuery``, and the payload of its response is a ``RangeChunkResponse``.
"""

import msgspec
from msgspec.structs import astuple

from kvorum.wire.messages.base import ClientAnswer, ReadRequest

# A sort key and the payload of a get response, which is empty if values were not requested.
RangeRow = tuple[bytes, bytes]


class RangeQuery(ReadRequest, tag=120):
    """Client to node: requests the records of a partition key that have a value, by sort key.

    The response is ``RangeAnswer`` or ``ControlRefused``.
    """

    request: int
    table_id: bytes
    partition_key: bytes
    start: bytes  # The first sort key of the range.
    end: bytes | None  # The exclusive end of the range, or None for no upper bound.
    reverse: bool  # Read the range in descending order.
    limit: int  # The maximum number of rows on the page.
    values: bool  # Return the values as well as the sort keys.
    r: int = 0  # The read quorum for each row, or 0 for the table's setting.
    sloppy: int = 255  # Whether fallback nodes may replace owners, or 255 for the table's setting.


class RangeAnswer(ClientAnswer, tag=121):
    """The response to ``RangeQuery``. A page may be short or empty even if more rows follow."""

    request: int
    rows: list[RangeRow]
    # The ``start`` of the next page, or its ``end`` if the read is in reverse. None on the last
    # page.
    resume: bytes | None
    flags: int = 0  # The get response flags, such as ``MAY_MISS``, of all rows combined.


class RangeChunkQuery(msgspec.Struct, array_like=True, gc=False):
    """Asks a replica to compare a few consecutive records (a chunk) with the coordinator's.

    The chunk starts at the key of the batch operation that carries this query.
    """

    end: bytes  # The exclusive end of the chunk.
    reverse: bool  # Read the chunk in descending order.
    hashes: bytes  # The hash of each of the coordinator's records, as eight little-endian bytes.
    # If not 0, the replica only reports how far it has no record that is live at this wall time.
    probe_at: int = 0


class RangeChunkResponse(msgspec.Struct, array_like=True, gc=False):
    """The replica's records that differ from the coordinator's."""

    start: bytes  # The start of the range that was compared.
    end: bytes  # The exclusive end of the range that was compared.
    # The replica is still catching up on missed writes, so its records may be outdated.
    catching_up: bool
    # The indexes of the hashes in the query for which the replica found no matching record. This
    # includes the hashes of records outside the compared range.
    missing: list[int]
    # The sort key and record of each local record whose hash is not in the query.
    rows: list[tuple[bytes, bytes]]
    # With ``catching_up``: the replica may also lack writes that it had synced.
    is_incomplete: bool = False


_encode = msgspec.msgpack.Encoder().encode
_decode_query = msgspec.msgpack.Decoder(RangeChunkQuery).decode
_decode_response = msgspec.msgpack.Decoder(RangeChunkResponse).decode


class RangeChunkInvalid(ValueError):
    """The bytes are not a valid ``RangeChunkQuery`` or ``RangeChunkResponse``."""


def encode_chunk_message(message: RangeChunkQuery | RangeChunkResponse) -> bytes:
    """Encode a query or a response for use in a batch."""
    if isinstance(message, RangeChunkQuery) and not message.probe_at:
        return _encode((message.end, message.reverse, message.hashes))  # Omits the default.
    if isinstance(message, RangeChunkResponse) and not message.is_incomplete:
        return _encode(astuple(message)[:-1])
    return _encode(message)


def decode_chunk_query(body: bytes) -> RangeChunkQuery:
    """Decode the body of an ``OP_RANGE`` operation. Raises ``RangeChunkInvalid``."""
    try:
        return _decode_query(body)
    except msgspec.DecodeError as error:
        raise RangeChunkInvalid(
            f"a replica received a malformed request during a range read: {error}"
        ) from error


def decode_chunk_response(payload: bytes) -> RangeChunkResponse:
    """Decode the payload of a response to ``OP_RANGE``. Raises ``RangeChunkInvalid``."""
    try:
        return _decode_response(payload)
    except msgspec.DecodeError as error:
        raise RangeChunkInvalid(
            f"a replica's response to a range read is malformed: {error}"
        ) from error

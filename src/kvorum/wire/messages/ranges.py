"""Messages that read the records between two sort keys of one partition key, page by page.

Clients send ``RangeQuery`` only to nodes whose ``Welcome`` has ``ranges`` set. Between nodes a page
is read in *slices* of a few records (``features/ranges/range_read.py``). The coordinator asks about a
slice by an entry of a batch (``OP_RANGE`` in ``wire/batch_client.py``); its body is a ``SliceQuery``, and
the payload of the answer a ``SliceAnswer``.
"""

import msgspec

from kvorum.wire.messages import Message

RangeRow = tuple[bytes, bytes]  # sort key; the payload of a get's answer, or nothing


class RangeQuery(Message, tag=120):
    """Client to node: asks for the records of a key that have a value, in the order of sort keys.

    Answered by ``RangeAnswer`` or ``ControlRefused``.
    """

    request: int
    table_id: bytes
    partition_key: bytes
    start: bytes  # the first sort key
    end: bytes | None  # the end of the range, excluded; None: all sort keys from ``start`` on
    reverse: bool  # begin at the end of the range
    limit: int  # the most rows on the page
    values: bool  # return the values, too
    r: int = 0  # replicas that must answer for each row; 0: the table's setting
    sloppy: int = 255  # whether fallbacks may replace owners; 255: the table's setting


class RangeAnswer(Message, tag=121):
    """Answers ``RangeQuery`` with one page. It may be short or empty before the end is reached."""

    request: int
    rows: list[RangeRow]
    # Where the next page begins: its ``start``, or with ``reverse`` its ``end``. None: there is no
    # more.
    resume: bytes | None
    flags: int = 0  # as in the answer to a get, together for all rows: ``MAY_MISS`` and others


class SliceQuery(msgspec.Struct, array_like=True, gc=False):
    """The coordinator's hashes of a slice, which begins with the key of the entry."""

    end: bytes  # the end of the slice, excluded
    reverse: bool  # begin at the end of the slice
    hashes: bytes  # of its records, eight bytes each, little-endian


class SliceAnswer(msgspec.Struct, array_like=True, gc=False):
    """The replica's records that differ from the coordinator's."""

    start: bytes  # all records from here ...
    end: bytes  # ... to here, excluded, have been compared
    behind: bool  # the replica may lack acknowledged writes
    lacking: list[int]  # places in ``hashes`` that no record here has, also outside of this part
    rows: list[tuple[bytes, bytes]]  # sort key and record of what is in no place of ``hashes``


_encode = msgspec.msgpack.Encoder().encode
_decode_query = msgspec.msgpack.Decoder(SliceQuery).decode
_decode_answer = msgspec.msgpack.Decoder(SliceAnswer).decode


class SliceInvalid(ValueError):
    """Bytes that are neither a query about a slice nor the answer to one."""


def encode_slice(message: SliceQuery | SliceAnswer) -> bytes:
    """Return a query or an answer as it stands in a batch."""
    return _encode(message)


def decode_slice_query(body: bytes) -> SliceQuery:
    """Return the query in the body of an entry. Raises ``SliceInvalid``."""
    try:
        return _decode_query(body)
    except msgspec.DecodeError as error:
        raise SliceInvalid(f"a query about a slice is malformed: {error}") from error


def decode_slice_answer(payload: bytes) -> SliceAnswer:
    """Return the answer in a payload. Raises ``SliceInvalid``."""
    try:
        return _decode_answer(payload)
    except msgspec.DecodeError as error:
        raise SliceInvalid(f"the answer about a slice is malformed: {error}") from error

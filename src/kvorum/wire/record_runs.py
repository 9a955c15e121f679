"""Encodes a *run*, a sorted sequence of records of one partition, as a single batch operation.

Each record in the body of the operation has this layout:

    u16 key length | u32 record length | engine key | stored record
"""

from struct import Struct
from typing import Final

from kvorum.model.binary import Unpack
from kvorum.wire.batch_client import OP_RUN, pack_op_header
from kvorum.wire.framing import FrameInvalid

_row: Final = Struct("<HI")
_pack_row: Final = _row.pack
_unpack_row: Final[Unpack[tuple[int, int]]] = _row.unpack_from
ROW_BYTES: Final = _row.size


def pack_run(rows: list[tuple[bytes, bytes]], epoch: int, generation: int) -> bytes:
    """Encode sorted records of one partition as a single batch operation.

    The operation's key is that of the first record.
    """
    parts: list[bytes] = []
    for key, stored_record in rows:
        parts += (_pack_row(len(key), len(stored_record)), key, stored_record)
    body = b"".join(parts)
    first = rows[0][0]
    return pack_op_header(OP_RUN, 0, len(first), len(body), epoch, generation) + first + body


def unpack_run(body: bytes) -> list[tuple[bytes, bytes]]:
    """Decode the records in a multi-record operation.

    Raises ``FrameInvalid`` if the lengths do not add up.
    """
    rows: list[tuple[bytes, bytes]] = []
    position, size = 0, len(body)
    while position + ROW_BYTES <= size:
        key_length, length = _unpack_row(body, position)
        key_at = position + ROW_BYTES
        record_at = key_at + key_length
        position = record_at + length
        rows.append((body[key_at:record_at], body[record_at:position]))
    if position != size:
        raise FrameInvalid("a batch of records from another node is truncated")
    return rows

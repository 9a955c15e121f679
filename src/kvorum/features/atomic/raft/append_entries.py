"""Rows of change logs on their way from a leader to another owner, and the answers.

They travel as entries of batches (``wire/batch_client.py``), whose keys begin with the partition's place on the
ring. The body is

    u64 term | u64 number of the row before | u64 that row's term | u64 last decided row |
    u64 last row that all takers have | u8 flags |
    for each row: u32 length | row                                   (little-endian)

The answer ``OK`` says that the receiver follows this leader, has all rows up to here, and counts.
Any other answer has the payload

    u8 what | u64 the receiver's term | u64 its last row that may be right
"""

from struct import Struct
from struct import error as StructError
from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64

from kvorum.model.binary import u32, u64, write_u32, write_u64
from kvorum.wire.framing import FrameInvalid

LEVEL: Final = 1  # flag: with these rows the receiver has all that the leader has
BASE: Final = 2  # flag: what comes before was dropped, so the receiver may begin anew here
OLD: Final = 4  # flag: these rows have left the log, and only programs may want them

HIGHER: Final = 1  # the receiver has entered a higher term
LACKS: Final = 2  # the rows do not follow what the receiver has
UNCOUNTED: Final = 3  # the receiver has the rows, and cannot be counted yet

HEAD_BYTES: Final = 41
LENGTH_BYTES: Final = 4
_answer: Final = Struct("<BQQ")
pack_log_answer: Final = _answer.pack


def pack_rows(
    term: int,
    before: int,
    before_term: int,
    decided: int,
    everywhere: int,
    flags: int,
    rows: list[bytes],
) -> bytes:
    """Return the body of an entry with rows of a log."""
    made = BytesWriter()
    write_u64(made, term)
    write_u64(made, before)
    write_u64(made, before_term)
    write_u64(made, decided)
    write_u64(made, everywhere)
    made.append(flags)
    for row in rows:
        write_u32(made, len(row))
        made.write(row)
    return made.getvalue()


def unpack_rows(body: bytes) -> tuple[int, int, int, int, int, int, list[bytes]]:
    """Return what ``pack_rows`` was given. Raises ``FrameInvalid`` if the body is cut short."""
    rows: list[bytes] = []
    position: i64 = HEAD_BYTES
    size: i64 = len(body)
    if size < position:
        raise FrameInvalid("an entry of a change log is cut short")
    while position + LENGTH_BYTES <= size:
        start = position + LENGTH_BYTES
        position = start + u32(body, position)
        rows.append(body[start:position])
    if position != size:
        raise FrameInvalid("rows of a change log are cut short")
    return u64(body, 0), u64(body, 8), u64(body, 16), u64(body, 24), u64(body, 32), body[40], rows


def unpack_log_answer(payload: bytes) -> tuple[int, int, int]:
    """Return the parts of an answer other than ``OK``; zeros if it is malformed."""
    try:
        what, term, last = _answer.unpack(payload)
    except StructError:
        return 0, 0, 0
    return what, term, last

"""One row of a partition's change log (``features/atomic/raft/log.py``).

    u8 format | u8 flags | u16 records | u64 term | u64 time | put id 16 | records

and each record is

    u16 key length | u32 copy length | engine key | copy             (all little-endian)

The records are results, whole and final: who applies a row computes nothing. All are of one
partition, and take effect together. So a row can also change several keys, or a key with the
entries of its indexes. The first record is the one that answers the put. A leader's first row has
no records and no put id; that of the log's first leader has ``FIRST_ROW`` in its place.

A put that may arrive again is refused by a row, too. Otherwise its client could be told that
nothing was written, and an earlier copy of the put could come later and be.

The time is the leader's wall clock in microseconds. A flag that a node does not know makes it
refuse the row. So later kinds of rows, such as one half of a change of two partitions, cannot be
taken for this one.
"""

from struct import Struct
from typing import Final

from librt.strings import BytesWriter, write_i16_be
from mypy_extensions import i64

from kvorum.model.binary import u32, u64, write_u16, write_u32, write_u64, write_u64_be
from kvorum.model.keyspace import SPACE_LOG
from kvorum.model.records.record import NO_PUT_ID, RecordInvalid
from kvorum.model.records.stored_record import checked_record_offset

FORMAT: Final = 1
EXPIRED: Final = 1  # flag: a delete because the value's time was up
REFUSED: Final = 2  # flag: the put was refused for the record, if any, that was there
BEFORE: Final = 4  # flag: the last record is the one that was there before
KNOWN_FLAGS: Final = EXPIRED | REFUSED | BEFORE
PUT_ID_AT: Final = 20
FIRST_ROW: Final = b"first row of log"
HEAD_BYTES: Final = 36
RECORD_HEAD_BYTES: Final = 6

_space: Final = SPACE_LOG  # Compiled code finds this faster than an imported name.
_place: Final = Struct(">1sHQ")
LOG_KEY_BYTES: Final = _place.size

Records = list[tuple[bytes, bytes]]  # engine keys with their copies


def log_key(partition: int, number: int) -> bytes:
    """Return the engine key of a row."""
    made = BytesWriter()
    made.write(_space)
    write_i16_be(made, partition - (partition >> 15 << 16))
    write_u64_be(made, number)
    return made.getvalue()


def place_of_row(key: bytes) -> tuple[int, int]:
    """Return the partition and the number of a row by its engine key."""
    _, partition, number = _place.unpack(key)
    return partition, number


def pack_row(
    term: int, time: int, put_id: bytes = NO_PUT_ID, records: Records | None = None, flags: int = 0
) -> bytes:
    """Return an encoded row."""
    made = BytesWriter()
    count: i64 = len(records) if records is not None else 0
    write_u32(made, FORMAT | flags << 8 | count << 16)
    write_u64(made, term)
    write_u64(made, time)
    made.write(put_id)
    if records is not None:
        for key, copy in records:
            write_u16(made, len(key))
            write_u32(made, len(copy))
            made.write(key)
            made.write(copy)
    return made.getvalue()


def term_and_time(row: bytes) -> tuple[int, int]:
    """Return the term of the leader that has written a row, and when that was."""
    return u64(row, 4), u64(row, 12)


def put_id_of(row: bytes) -> bytes:
    """Return the id of the put that a row has written; ``NO_PUT_ID`` if there is none."""
    return row[PUT_ID_AT:HEAD_BYTES]


def is_first_row(row: bytes) -> bool:
    """Return whether the log never had an earlier row; not known of early releases' logs."""
    return row[PUT_ID_AT:HEAD_BYTES] == FIRST_ROW


def is_refusal(row: bytes) -> bool:
    """Return whether a row changes nothing, and says what a put was refused for."""
    return row[1] & REFUSED != 0


def changes_of(row: bytes) -> Records:
    """Return the records that a valid row writes."""
    return changes_among(row, records_of(row))


def changes_among(row: bytes, records: Records) -> Records:
    """Return the records that a row writes, out of all that it has."""
    if row[1] & REFUSED:
        return []
    return records[:-1] if row[1] & BEFORE else records


def copy_before(row: bytes) -> bytes:
    """Return the copy that the row's put has found, if the row has it; else nothing."""
    return records_of(row)[-1][1] if row[1] & (REFUSED | BEFORE) and row[2] else b""


def records_of(row: bytes) -> Records:
    """Return the records in a row. Raises ``RecordInvalid`` if it is not as long as they are."""
    found: Records = []
    position: i64 = HEAD_BYTES
    size: i64 = len(row)
    for _ in range(row[2] | row[3] << 8):
        key_at = position + RECORD_HEAD_BYTES
        if key_at > size:
            raise RecordInvalid("a row of a change log has fewer records than it says")
        copy_at: i64 = key_at + (row[position] | row[position + 1] << 8)
        position = copy_at + u32(row, position + 2)
        found.append((row[key_at:copy_at], row[copy_at:position]))
    if position != size:
        raise RecordInvalid("a row of a change log does not end where its records end")
    return found


def checked_records(row: bytes) -> Records:
    """Return the records in a row from another node. Raises ``RecordInvalid`` for unknown kinds."""
    if len(row) < HEAD_BYTES:
        raise RecordInvalid("a row of a change log is cut short")
    if row[0] != FORMAT or row[1] & ~KNOWN_FLAGS:
        raise RecordInvalid(f"a row of format {row[0]} with flags {row[1]} is unknown here")
    records = records_of(row)
    for _, copy in records:
        checked_record_offset(copy)
    return records

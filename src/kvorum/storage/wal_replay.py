"""Replays the write-ahead log (WAL) at startup, and distinguishes a torn tail from corruption.

After a power loss, data that was never synced may be missing or garbled. Such a *torn tail* was
never reported as durable, so it is truncated. Any other defect is corruption, which raises
`WalCorrupt`. Corrupt entries are never skipped, because they could be acknowledged writes.

The disk writes pages in any order, and a new segment is started before the previous one is synced.
Valid frames, and even entire segments, may therefore follow a torn frame. To handle this, every
frame records the position up to which the WAL was durable when the frame was written. If a frame
after the tear says that the missing entries were durable, the WAL is corrupt. Otherwise the missing
entries count as never synced, and everything after the tear is discarded with them. The tear
can also be a new segment's header, whose sector then reads as zeros.

A segment consists of a header and one frame for each event loop iteration that wrote something.
Integers are little-endian:

    segment  "kvolog" | u16 format | u32 segment number | u32 salt |
             u64 position of the first entry | 8-byte data id | u32 CRC-32 of the preceding fields
    frame    "KVFR" | u32 length of the entries | u32 CRC-32 of the rest, seeded with the salt |
             u64 position of the first entry | u64 durable position | u32 entry count | entries
    entry    u8 operation | u16 key length | u32 value length | key | value

The last frame may be followed by zeros, which later frames would have overwritten. Positions number
the entries consecutively across all segments.
"""

from collections.abc import Callable
from itertools import pairwise
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

from kvorum.storage.engine import RECOVERY_ADVICE, StorageError
from kvorum.storage.filesystem import FileSystem

SEGMENT_MAGIC: Final = b"kvolog"
SEGMENT_FORMAT: Final = 1
FRAME_MAGIC: Final = b"KVFR"

PUT: Final = 1
DELETE: Final = 2
DROP: Final = 3  # Drops a key range. The entry's key and value are the bounds of the range.
# Drops one table's records in a range of engine keys. The entry's key is the table id followed by
# the lower bound. Only a store whose identity has format 3 logs this operation.
DROP_TABLE_RANGE: Final = 4

# Magic, format, segment number, salt, first position, data id, CRC.
segment_header = Struct("<6sHIIQ8sI")
# Magic, body length, CRC, first position, durable position, entry count.
frame_header = Struct("<4sIIQQI")
entry_header = Struct("<BHI")  # Operation, key length, value length.
frame_fields = Struct("<QQI")  # The fields of the frame header that the frame's CRC covers.

SEGMENT_HEADER_BYTES: Final = segment_header.size
FRAME_HEADER_BYTES: Final = frame_header.size
ENTRY_HEADER_BYTES: Final = entry_header.size

# A callback that receives the operation, key and value of each replayed entry.
Apply = Callable[[int, bytes, bytes], None]


class WalCorrupt(StorageError):
    """The WAL is damaged, and the lost part may contain acknowledged writes."""


class WalTooNew(WalCorrupt):
    """A later release has written the WAL."""


class Segment(NamedTuple):
    """The valid part of one segment."""

    name: str
    number: int
    first: int  # The position of the segment's first entry.
    end: int  # The position of the segment's last valid entry.
    good_bytes: int
    frames: list[tuple[int, int]]  # The offset and length of the body of each valid frame.
    # The highest WAL position that any frame in the segment reports as synced to disk.
    durable: int


def segment_name(number: int) -> str:
    return f"log-{number:08x}.kvl"


def segment_number(name: str) -> int:
    """Return the number in a segment's name, or -1 if the file is not a segment."""
    if len(name) != 16 or not name.startswith("log-") or not name.endswith(".kvl"):
        return -1
    try:
        return int(name[4:12], 16)
    except ValueError:
        return -1


def frame_crc(salt: int, first: int, durable: int, count: int, body: bytes) -> int:
    """Return a frame's checksum.

    The segment's random salt is included, so that a stored value that contains a copy of a frame is
    not mistaken for a real frame.
    """
    return crc32(body, crc32(frame_fields.pack(first, durable, count), salt))


def pack_segment_header(number: int, salt: int, first: int, data_id: bytes) -> bytes:
    head = segment_header.pack(SEGMENT_MAGIC, SEGMENT_FORMAT, number, salt, first, data_id, 0)
    return head[:-4] + crc32(head[:-4]).to_bytes(4, "little")


def frame_at(data: bytes, offset: int, salt: int) -> tuple[int, int, int, int] | None:
    """Return (body length, first position, durable position, entry count), or None if invalid."""
    if offset + FRAME_HEADER_BYTES > len(data):
        return None
    magic, length, crc, first, durable, count = frame_header.unpack_from(data, offset)
    start = offset + FRAME_HEADER_BYTES
    if magic != FRAME_MAGIC or start + length > len(data):
        return None
    if frame_crc(salt, first, durable, count, data[start : start + length]) != crc:
        return None
    return length, first, durable, count


def _find_later_frame(data: bytes, offset: int, salt: int, position: int) -> int:
    """Find a later frame which says that ``position`` was synced; return its offset or -1."""
    candidate = data.find(FRAME_MAGIC, offset + 1)
    while candidate >= 0:
        frame = frame_at(data, candidate, salt)
        if frame is not None and frame[2] >= position:
            break
        candidate = data.find(FRAME_MAGIC, candidate + 1 + (frame[0] if frame is not None else 0))
    return candidate


def _may_report_sync(data: bytes, position: int) -> bool:
    """Return whether a frame seems to say that entries after ``position`` were synced.

    This is for a segment that has lost its salt, without which no frame can be verified.
    """
    offset = data.find(FRAME_MAGIC)
    while 0 <= offset <= len(data) - FRAME_HEADER_BYTES:
        _, length, _, first, durable, count = frame_header.unpack_from(data, offset)
        if position < durable < first and count <= length < len(data):
            return True
        offset = data.find(FRAME_MAGIC, offset + 1)
    return False


def _damaged(name: str, offset: int, reason: str) -> WalCorrupt:
    if offset > SEGMENT_HEADER_BYTES:
        repair_step = f"truncate the damaged file (truncate -s {offset} {name})"
    else:
        repair_step = f"remove {name}"
    return WalCorrupt(
        f"{name} is damaged at byte {offset}: {reason}. The damaged part may contain "
        "acknowledged writes. "
        f"{RECOVERY_ADVICE} Only in a cluster of one node, you can instead give up the rest of the "
        f"write-ahead log and its writes: keep a copy of the log files, {repair_step}, remove the "
        "later log files and the file 'clean-stop', and start the node."
    )


def read_segment(
    name: str, data: bytes, data_id: bytes, previous_end: int | None = None
) -> Segment | None:
    """Return the valid frames of a segment, or None if its header never reached the disk.

    ``previous_end`` is the last position in the earlier segments, if there are any. The oldest
    segment has always been synced if it has frames.
    """
    number = segment_number(name)
    if len(data) < SEGMENT_HEADER_BYTES:
        return None
    magic, version, header_number, salt, first, header_data_id, crc = segment_header.unpack_from(
        data, 0
    )
    if crc32(data[: SEGMENT_HEADER_BYTES - 4]) != crc or magic != SEGMENT_MAGIC:
        if FRAME_MAGIC not in data:
            # A crash interrupted the creation of this segment, before any frame reached the disk.
            return None
        is_blank = not any(data[:SEGMENT_HEADER_BYTES])
        if is_blank and previous_end is not None and not _may_report_sync(data, previous_end):
            return None
        raise _damaged(name, 0, "the header's checksum is wrong")
    if version > SEGMENT_FORMAT:
        raise WalTooNew(
            f"{name} has log format {version}; this version of kvorum reads up to "
            f"{SEGMENT_FORMAT}. Start the newer version that wrote it."
        )
    if header_data_id != data_id:
        raise _damaged(name, 0, "it belongs to another data directory")
    if header_number != number:
        raise _damaged(name, 0, f"its header says that it is segment {header_number}")
    frames: list[tuple[int, int]] = []
    offset, position, highest_durable = SEGMENT_HEADER_BYTES, first - 1, 0
    while (frame := frame_at(data, offset, salt)) is not None:
        length, begins, durable, count = frame
        if begins != position + 1:
            raise _damaged(name, offset, f"entry {begins} follows entry {position}")
        frames.append((offset + FRAME_HEADER_BYTES, length))
        offset += FRAME_HEADER_BYTES + length
        position += count
        highest_durable = max(highest_durable, durable)
    if offset < len(data):
        later_offset = _find_later_frame(data, offset, salt, position + 1)
        if later_offset >= 0:
            reason = (
                f"the data here is invalid, but a later part of the log (at byte {later_offset}) "
                "says it was synced to disk"
            )
            raise _damaged(name, offset, reason)
    return Segment(name, number, first, position, offset, frames, highest_durable)


def apply_segment(segment: Segment, data: bytes, apply: Apply) -> None:
    """Call ``apply`` for every entry of a segment, in order."""
    for start, length in segment.frames:
        offset, end = start, start + length
        while offset < end:
            operation, key_length, value_length = entry_header.unpack_from(data, offset)
            offset += ENTRY_HEADER_BYTES
            value_start = offset + key_length
            apply(
                operation, data[offset:value_start], data[value_start : value_start + value_length]
            )
            offset = value_start + value_length
        # The checksum was correct, so this is a bug in the writer rather than a disk fault.
        if offset != end:
            raise _damaged(
                segment.name,
                start,
                "the length of the log entries here differs from the length in their header",
            )


class ReplayResult(NamedTuple):
    """The result of a replay: the last position in the WAL, and the remaining segments."""

    position: int
    last_number: int  # The highest segment number in use.
    names: list[str]  # The names of the segments, oldest first.
    # The number of incompletely written bytes that were removed from the end of the WAL.
    cut_bytes: int


def replay(files: FileSystem, data_id: bytes, apply: Apply, known: int = 0) -> ReplayResult:
    """Apply the entire WAL, truncate its torn tail, and make the rest durable.

    ``known`` is a position that is recorded elsewhere as durable. A WAL that ends
    before this position is corrupt, even if its end looks like a torn tail.
    """
    names = sorted(name for name in files.names() if segment_number(name) >= 0)
    for earlier, later in pairwise(names):
        if segment_number(later) != segment_number(earlier) + 1:
            raise _damaged(later, 0, f"the segment before it is missing, although {earlier} exists")
    kept_names: list[str] = []
    # The valid length of each kept segment. No file is modified until all segments have been
    # validated.
    valid_lengths: list[int] = []
    kept: list[Segment] = []
    position = cut = 0
    lost: list[str] = []
    for index, name in enumerate(names):
        data = files.read(name)
        segment = read_segment(name, data, data_id, position if kept else None)
        if segment is None or (kept_names and segment.first != position + 1):
            if segment is not None and segment.first <= position:
                raise _damaged(
                    name,
                    0,
                    f"it begins at entry {segment.first}, but should begin at entry {position + 1}",
                )
            location = (kept_names[-1], valid_lengths[-1]) if kept_names else (name, 0)
            _refuse_if_durable(files, names[index:], data_id, position, location)
            lost = names[index:]
            break
        apply_segment(segment, data, apply)
        position = segment.end
        kept.append(segment)
        kept_names.append(name)
        valid_lengths.append(segment.good_bytes)
        cut += len(data[segment.good_bytes :].rstrip(b"\0"))
    if position < known:
        at = names[-1] if names else segment_name(0)
        raise _damaged(
            at, sum(valid_lengths[-1:]), f"entries {position + 1} to {known} are missing"
        )
    durable = max([known, *(segment.durable for segment in kept)])
    for segment in kept:
        _truncate_and_sync(files, segment.name, segment.good_bytes)
        _rewrite_unconfirmed(files, segment, durable)
    cut += _discard(files, lost)
    files.sync_folder()
    # The next segment reuses the number of the first discarded segment, because segment numbers
    # must have no gaps.
    if lost:
        last_number = segment_number(lost[0]) - 1
    else:
        last_number = segment_number(names[-1]) if names else -1
    return ReplayResult(position, last_number, kept_names, cut)


def _refuse_if_durable(
    files: FileSystem, names: list[str], data_id: bytes, position: int, location: tuple[str, int]
) -> None:
    """Raise `WalCorrupt` if a later frame says that entries after ``position`` were durable.

    ``location`` is the segment name and the offset at which the entries are missing.
    """
    for name in names:
        segment = read_segment(name, files.read(name), data_id, position)
        # A segment without a header was never synced, and so neither was any later segment.
        if segment is not None and segment.durable > position:
            raise _damaged(*location, f"entries {position + 1} to {segment.durable} are missing")


def _discard(files: FileSystem, names: list[str]) -> int:
    """Remove segments that were never durable, newest first, and return their total size."""
    size = 0
    # Remove the newest segment first, so that a crash between two removals leaves no gap in the
    # log.
    for name in reversed(names):
        size += len(files.read(name).rstrip(b"\0"))
        files.remove(name)
    return size


def _truncate_and_sync(files: FileSystem, name: str, good_bytes: int) -> None:
    file = files.open(name)
    try:
        if file.size() > good_bytes:
            file.truncate(good_bytes)
        file.sync()
    finally:
        file.close()


def _rewrite_unconfirmed(files: FileSystem, segment: Segment, durable: int) -> None:
    """Write again what follows the position ``durable``, up to which syncs have succeeded.

    If a later sync has failed, these bytes may exist only in the page cache.
    """
    confirmed_bytes = 0
    for start, length in reversed(segment.frames):
        header = files.read_range(segment.name, start - FRAME_HEADER_BYTES, FRAME_HEADER_BYTES)
        _, _, _, first, _, count = frame_header.unpack(header)
        if count and first + count - 1 <= durable:
            confirmed_bytes = start + length
            break
    if confirmed_bytes < segment.good_bytes:
        files.rewrite(segment.name, confirmed_bytes)

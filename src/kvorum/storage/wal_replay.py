"""Replays the log when a store opens, and tells a torn end from damage.

After a power loss, what was never synced may be missing or garbled. It was not reported as durable,
so it is cut off. Anything else is damage, which raises `LogDamaged` and is never skipped, because a
skipped entry could be an acknowledged write.

The disk writes pages in any order, and a new segment is begun before the older one is synced. So
good frames, and whole segments, may stand behind a torn place. Therefore every frame names the
position up to which the log was durable when the frame was written. If one behind the tear names
the missing entries as durable, that is damage. If none does, nobody was told that they were, and
what stands behind the tear goes with it.

A segment has a header, then a frame for each turn that wrote something. Integers are little-endian:

    segment  "kvolog", u16 format, u32 segment number, u32 salt, u64 position of the first entry,
             data id 8, u32 CRC-32 of all before
    frame    "KVFR", u32 length of the entries, u32 CRC-32, begun with the salt, of all behind it,
             u64 position of the first entry, u64 position known to be durable, u32 entries, entries
    entry    u8 operation, u16 key length, u32 value length, key, value

Zeros may follow the last frame, over which later ones would have been written.

Positions count entries over all segments.
"""

from collections.abc import Callable
from itertools import pairwise
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

from kvorum.storage.engine import StorageError
from kvorum.storage.filesystem import FileSystem

SEGMENT_MAGIC: Final = b"kvolog"
SEGMENT_FORMAT: Final = 1
FRAME_MAGIC: Final = b"KVFR"

PUT: Final = 1
DELETE: Final = 2
DROP: Final = 3  # key and value are the bounds of the range

segment_header = Struct("<6sHIIQ8sI")  # magic, format, number, salt, first position, data id, crc
frame_header = Struct("<4sIIQQI")  # magic, body length, crc, first position, durable, entries
entry_header = Struct("<BHI")  # operation, key length, value length
frame_fields = Struct("<QQI")  # what of the header stands under the frame's crc

SEGMENT_HEADER_BYTES: Final = segment_header.size
FRAME_HEADER_BYTES: Final = frame_header.size
ENTRY_HEADER_BYTES: Final = entry_header.size

# (operation, key, value) of one replayed entry.
Apply = Callable[[int, bytes, bytes], None]


class LogDamaged(StorageError):
    """The log is damaged, and the missing part may contain acknowledged writes."""


class Segment(NamedTuple):
    """The valid part of one segment."""

    name: str
    number: int
    salt: int
    first: int  # position of its first entry
    end: int  # position of the last entry of its good part
    good_bytes: int
    frames: list[tuple[int, int]]  # (offset of the body, its length) of every good frame
    durable: int  # the highest position that one of its frames knows as durable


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
    """Return the checksum of a frame. The salt keeps frames within values from looking valid."""
    return crc32(body, crc32(frame_fields.pack(first, durable, count), salt))


def pack_segment_header(number: int, salt: int, first: int, data_id: bytes) -> bytes:
    head = segment_header.pack(SEGMENT_MAGIC, SEGMENT_FORMAT, number, salt, first, data_id, 0)
    return head[:-4] + crc32(head[:-4]).to_bytes(4, "little")


def _frame_at(data: bytes, offset: int, salt: int) -> tuple[int, int, int, int] | None:
    """Return (body length, first position, durable, entries) of a whole frame, or None."""
    if offset + FRAME_HEADER_BYTES > len(data):
        return None
    magic, length, crc, first, durable, count = frame_header.unpack_from(data, offset)
    start = offset + FRAME_HEADER_BYTES
    if magic != FRAME_MAGIC or start + length > len(data):
        return None
    if frame_crc(salt, first, durable, count, data[start : start + length]) != crc:
        return None
    return length, first, durable, count


def _find_frame_behind(data: bytes, offset: int, salt: int, position: int) -> int:
    """Return the offset of a frame after ``offset`` that knows ``position`` as durable, or -1."""
    found = data.find(FRAME_MAGIC, offset + 1)
    while found >= 0:
        frame = _frame_at(data, found, salt)
        if frame is not None and frame[2] >= position:
            break
        found = data.find(FRAME_MAGIC, found + 1 + (frame[0] if frame is not None else 0))
    return found


def _damaged(name: str, offset: int, what: str) -> LogDamaged:
    if offset > SEGMENT_HEADER_BYTES:
        way = f"cut it off there (truncate -s {offset} {name})"
    else:
        way = f"remove {name}"
    return LogDamaged(
        f"{name} is damaged at byte {offset}: {what}. Writes that were acknowledged may be in the "
        "damaged part, so the node does not start by itself. Check the disk; then restore this "
        f"data directory from a backup. Without one, keep a copy of the log files, {way}, remove "
        "the log files after it and the file clean-stop, and start the node: it has all other "
        "records, and the other owners bring back what it lacks."
    )


def read_segment(name: str, data: bytes, data_id: bytes) -> Segment | None:
    """Return the valid frames of one segment; None if its header never reached the disk."""
    number = segment_number(name)
    if len(data) < SEGMENT_HEADER_BYTES:
        return None
    magic, version, told, salt, first, owner, crc = segment_header.unpack_from(data, 0)
    if magic == SEGMENT_MAGIC and version > SEGMENT_FORMAT:
        raise LogDamaged(
            f"{name} has log format {version}; this version of kvorum reads up to "
            f"{SEGMENT_FORMAT}. Start the newer version that wrote it."
        )
    if crc32(data[: SEGMENT_HEADER_BYTES - 4]) != crc or magic != SEGMENT_MAGIC:
        if FRAME_MAGIC not in data:
            return None  # Torn while it was being created: no frame ever reached the disk.
        raise _damaged(name, 0, "the header's checksum is wrong")
    if owner != data_id:
        raise _damaged(name, 0, "it belongs to another data directory")
    if told != number:
        raise _damaged(name, 0, f"it calls itself segment {told}")
    frames: list[tuple[int, int]] = []
    offset, position, known = SEGMENT_HEADER_BYTES, first - 1, 0
    while (frame := _frame_at(data, offset, salt)) is not None:
        length, begins, durable, count = frame
        if begins != position + 1:
            raise _damaged(name, offset, f"entry {begins} follows entry {position}")
        frames.append((offset + FRAME_HEADER_BYTES, length))
        offset += FRAME_HEADER_BYTES + length
        position += count
        known = max(known, durable)
    if offset < len(data):
        behind = _find_frame_behind(data, offset, salt, position + 1)
        if behind >= 0:
            what = f"this frame is bad, and the one at {behind} says that it was on disk"
            raise _damaged(name, offset, what)
    return Segment(name, number, salt, first, position, offset, frames, known)


def apply_segment(segment: Segment, data: bytes, apply: Apply) -> None:
    """Hand every entry of a segment to ``apply``, in order."""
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
        if offset != end:  # The checksum was right, so this is a bug of the writer, not the disk.
            raise _damaged(segment.name, start, "its entries are longer than their frame")


class Replayed(NamedTuple):
    """The result of a replay: where the log ends and which segments still hold it."""

    position: int
    last_number: int  # the next segment gets a higher one
    names: list[str]  # oldest first
    cut_bytes: int  # of torn tails


def replay(files: FileSystem, data_id: bytes, apply: Apply, known: int = 0) -> Replayed:
    """Apply the whole log, cut off its torn end, and sync what remains.

    ``known`` is a position that was certainly durable, according to a clean stop. A log that ends
    before it is damaged, even if it looks like a torn end.
    """
    names = sorted(name for name in files.names() if segment_number(name) >= 0)
    for earlier, later in pairwise(names):
        if segment_number(later) != segment_number(earlier) + 1:
            raise _damaged(later, 0, f"the segment before it is missing; {earlier} is there")
    kept: list[str] = []
    good: list[int] = []  # of each kept segment; nothing is changed before all has been judged
    position = cut = 0
    lost: list[str] = []
    for index, name in enumerate(names):
        data = files.read(name)
        segment = read_segment(name, data, data_id)
        if segment is None or (kept and segment.first != position + 1):
            if segment is not None and segment.first <= position:
                raise _damaged(name, 0, f"it begins at {segment.first}, not {position + 1}")
            place = (kept[-1], good[-1]) if kept else (name, 0)
            _refuse_if_durable(files, names[index:], data_id, position, place)
            lost = names[index:]
            break
        apply_segment(segment, data, apply)
        position = segment.end
        kept.append(name)
        good.append(segment.good_bytes)
        cut += len(data[segment.good_bytes :].rstrip(b"\0"))
    if position < known:
        at = names[-1] if names else segment_name(0)
        raise _damaged(at, sum(good[-1:]), f"entries {position + 1} to {known} are missing")
    for name, good_bytes in zip(kept, good, strict=True):
        _settle(files, name, good_bytes)
    cut += _discard(files, lost)
    files.sync_folder()
    # The next segment takes the place of the first one lost: numbers must have no gap.
    if lost:
        last_number = segment_number(lost[0]) - 1
    else:
        last_number = segment_number(names[-1]) if names else -1
    return Replayed(position, last_number, kept, cut)


def _refuse_if_durable(
    files: FileSystem, names: list[str], data_id: bytes, position: int, place: tuple[str, int]
) -> None:
    """Raise `LogDamaged` if a later frame says that entries after ``position`` were durable.

    ``place`` is the segment and offset where they are missing.
    """
    for name in names:
        segment = read_segment(name, files.read(name), data_id)
        # One without a header was begun and never synced, nor then was any that followed it.
        if segment is not None and segment.durable > position:
            raise _damaged(*place, f"entries {position + 1} to {segment.durable} are missing")


def _discard(files: FileSystem, names: list[str]) -> int:
    """Remove segments that were never durable, newest first; return their size."""
    size = 0
    for name in reversed(names):  # In this order a crash in between leaves no gap.
        size += len(files.read(name).rstrip(b"\0"))
        files.remove(name)
    return size


def _settle(files: FileSystem, name: str, good_bytes: int) -> None:
    file = files.open(name)
    try:
        if file.size() > good_bytes:
            file.truncate(good_bytes)
        file.sync()
    finally:
        file.close()

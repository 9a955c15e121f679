"""Reads pages of whole frames from the segments of the write-ahead log.

Only the frames' headers are examined. The client verifies the checksums, which saves the node's CPU
time and covers the network too.
"""

from msgspec.structs import replace

from kvorum.base.thresholds import WAL_PAGE_BYTES
from kvorum.storage.wal_replay import (
    FRAME_HEADER_BYTES,
    FRAME_MAGIC,
    SEGMENT_HEADER_BYTES,
    frame_header,
    segment_header,
)
from kvorum.storage.wal_retention import WalRetention
from kvorum.wire.messages.backup_log import FramesAnswer, FramesQuery, LogState


def read_page(segments: WalRetention, query: FramesQuery) -> FramesAnswer:
    """Return the first page of the requested frames. Raises ``OSError``."""
    after, until = query.after, query.until
    if after.entries == until.entries:
        return FramesAnswer(query.request, LogState.UNBROKEN, until)
    unreadable = FramesAnswer(query.request, LogState.UNREADABLE, after)
    header = segments.read(after.segment, 0, SEGMENT_HEADER_BYTES)
    if len(header) < SEGMENT_HEADER_BYTES:
        return unreadable
    is_last_segment = after.segment == until.segment
    wanted = (
        min(WAL_PAGE_BYTES.value, until.offset - after.offset)
        if is_last_segment
        else WAL_PAGE_BYTES.value
    )
    data = segments.read(after.segment, after.offset, wanted)
    WAL_PAGE_BYTES.note(len(data) == WAL_PAGE_BYTES.value)
    size, entries, unpack = 0, after.entries, frame_header.unpack_from
    while size + FRAME_HEADER_BYTES <= len(data):
        magic, length, _, first, _, count = unpack(data, size)
        if magic != FRAME_MAGIC:
            break
        if first != entries + 1:
            return unreadable
        end = size + FRAME_HEADER_BYTES + length
        if end > len(data):
            if size:
                break
            data = segments.read(after.segment, after.offset, end)
            if end > len(data):
                return unreadable
        size, entries = end, entries + count
    # Another request only to find the end of the segment would cost the client a round trip.
    is_exhausted = size == len(data) < wanted and not is_last_segment
    if entries == until.entries:
        following = until
    elif entries > until.entries or (is_last_segment and not size):
        return unreadable
    elif size and not is_exhausted:
        following = replace(
            until, entries=entries, segment=after.segment, offset=after.offset + size
        )
    else:
        # The segment ends here. If it only seems to because of damage, the first frame of the next
        # segment has the wrong position.
        following = replace(
            until, entries=entries, segment=after.segment + 1, offset=SEGMENT_HEADER_BYTES
        )
    salt = segment_header.unpack(header)[3]
    return FramesAnswer(query.request, LogState.UNBROKEN, following, data[:size], salt)

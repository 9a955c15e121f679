"""Scans all items of a storage table in ring order."""

from collections.abc import Callable
from typing import Final

from kvorum.dynamodb.api_call import ApiCall, Steps
from kvorum.features.atomic.leader_scan import LeaderScanResult, decode_scan_result
from kvorum.model.key_hashing import POSITION_BYTES, SPACE_RECORDS

PARTITIONS_AT_ONCE: Final = 32  # Maximum number of partitions that are read in parallel.
# While responses are small, the number of partitions read in parallel grows by this factor.
GROWTH_FACTOR: Final = 4
# The target total size of the responses to one set of parallel reads. For comparison, a DynamoDB
# page holds 1 MB.
BYTES_AT_ONCE: Final = 256 << 10
ROWS_PER_YIELD: Final = 64  # The scan yields to the event loop after this many records.
POSITIONS: Final = 1 << 8 * POSITION_BYTES


class _PendingRange:
    """The key range of one partition that has not been scanned yet."""

    __slots__ = ("end", "read", "start")

    def __init__(self, start: bytes, end: bytes) -> None:
        self.start = start
        self.end = end
        # The records that were last read from this range. They are buffered until all earlier
        # ranges have been processed.
        self.read: LeaderScanResult | None = None


def ring_segment_start(part: int, parts: int) -> bytes:
    """Return the first storage key of segment ``part`` when the ring is split into ``parts``."""
    position = int.from_bytes(SPACE_RECORDS, "big") * POSITIONS + POSITIONS * part // parts
    return position.to_bytes(1 + POSITION_BYTES, "big")


def walk_ring(
    call: ApiCall,
    table: bytes,
    low: bytes,
    high: bytes,
    consume: Callable[[LeaderScanResult], Steps[bool]],
) -> Steps[None]:
    """Pass the slices of a table between two engine keys to ``consume``, until it returns True.

    Several partitions are read in parallel, because each holds only a few records of a small table.
    Responses are buffered and processed in ring order, so no record is read twice. If a slice ends
    before it reaches any record of the table, the partition's next slice is requested without
    waiting for the earlier partitions.
    """
    if low.ljust(len(high), b"\0") >= high:
        # The range is empty, which happens if the previous page stopped exactly at the end of the
        # range. ``low`` is padded for the comparison, because it can be shorter than ``high``.
        return
    ring = call.connection.turns.node.ring
    partition = ring.partition_of_engine_key(low)
    at_once = 1
    rows_consumed = 0
    while True:
        parts: list[_PendingRange] = []
        while partition < ring.partitions and len(parts) < at_once:
            first, end = ring.partition_range(partition)
            if first >= high:
                break
            parts.append(_PendingRange(max(low, first), min(high, end)))
            partition += 1
        if not parts:
            return
        size = 0
        while parts:
            size += yield from _read(call, table, [part for part in parts if part.read is None])
            while parts and (read := parts[0].read) is not None:
                if (yield from consume(read)):
                    return
                rows_consumed += len(read.rows)
                has_more = read.end < parts[0].end
                if has_more:
                    parts[0].start, parts[0].read = read.end, None
                else:
                    del parts[0]
                if has_more or rows_consumed >= ROWS_PER_YIELD:
                    rows_consumed = 0
                    yield from call.pause(0)  # Let other requests run.
        wanted = at_once * BYTES_AT_ONCE // size
        at_once = max(1, min(wanted, at_once * GROWTH_FACTOR, PARTITIONS_AT_ONCE))


def _read(call: ApiCall, table: bytes, parts: list[_PendingRange]) -> Steps[int]:
    """Read the next records of each range, and return the total size of the responses."""
    answers = yield from call.send_all(
        [call.scan_request(table, part.start, part.end, False) for part in parts]
    )
    size = 0
    for part, answer in zip(parts, answers, strict=True):
        assert answer is not None
        size += len(answer)
        part.read = decode_scan_result(answer)
    for part in parts[1:]:
        read = part.read
        if read is not None and not read.rows and read.end < part.end:
            part.start, part.read = read.end, None
    return size

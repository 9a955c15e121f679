"""Scans all items of a storage table in ring order."""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from functools import partial
from math import isqrt
from typing import Final

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.bulk_reads import round_factor, scan_all
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.occupancy import Occupancy
from kvorum.model.cluster.ring import Ring
from kvorum.model.key_hashing import POSITION_BYTES, SPACE_RECORDS
from kvorum.protocol.replicas.scanner import READ_BYTES, ROWS_MAX
from kvorum.wire.scan_result import LeaderScanResult, decode_scan_result

PARTITIONS_AT_ONCE: Final = 128  # Maximum number of partitions that are read in parallel.
# While responses are small, the number of partitions read in parallel grows by this factor.
GROWTH_FACTOR: Final = 4
# The target total size of the responses to one set of parallel reads. For comparison, a DynamoDB
# page holds 1 MB.
BYTES_AT_ONCE: Final = 256 << 10
ROWS_PER_YIELD: Final = 64  # The scan yields to the event loop after this many records.
# Asking which partitions are empty does not pay if fewer than this many remain to be read.
QUERY_PARTITIONS_MIN: Final = 8
POSITIONS: Final = 1 << 8 * POSITION_BYTES


class _PendingRange:
    """The key range of one partition that has not been scanned yet."""

    __slots__ = ("end", "may_be_empty", "read", "start")

    def __init__(self, partition_range: tuple[bytes, bytes], low: bytes, high: bytes) -> None:
        self.start = max(low, partition_range[0])
        self.end = min(high, partition_range[1])
        # Whether the range began at the start of its partition and has had no record so far.
        self.may_be_empty = low.rstrip(b"\0") <= partition_range[0]
        # The records that were last read from this range. They are buffered until all earlier
        # ranges have been processed.
        self.read: LeaderScanResult | None = None


class _Partitions:
    """The partitions that a scan has yet to read, without those that are known to be empty."""

    def __init__(
        self, call: ApiCall, table: bytes, low: bytes, high: bytes, is_sparse: bool
    ) -> None:
        self._call = call
        self._table = table
        self._low = low
        self._high = high
        self._ring = ring = call.node.ring
        # The partitions from ``_next`` up to ``_end`` (exclusive) have not been considered yet.
        self._next = ring.partition_of_engine_key(low)
        self._end = bisect_left(
            range(ring.partitions), high, key=lambda number: ring.partition_range(number)[0]
        )
        # The unread partitions before ``_next`` that may have records.
        self._occupied: deque[int] = deque()
        # Whether many partitions are probably empty. Otherwise, an occupancy query would be wasted.
        self.is_sparse = is_sparse

    def take(self, count: int) -> Steps[list[_PendingRange]]:
        """Return the ranges of up to ``count`` next partitions. The list is empty at the end."""
        while not self._occupied and self._next < self._end:
            if self.is_sparse and self._end - self._next >= QUERY_PARTITIONS_MIN:
                occupancy = self._call.node.feature(AtomicTables).occupancy
                find = partial(occupancy.find, self._table, self._next)
                found: Occupancy = yield from self._call.wait_for(find)
                self._occupied.extend(number for number in found.occupied if number < self._end)
                self._next = found.end
            else:
                self._occupied.extend(range(self._next, min(self._next + count, self._end)))
                self._next += count
        numbers = [self._occupied.popleft() for _ in range(min(count, len(self._occupied)))]
        return [
            _PendingRange(self._ring.partition_range(number), self._low, self._high)
            for number in numbers
        ]


def ring_segment_start(part: int, parts: int) -> bytes:
    """Return the first storage key of segment ``part`` when the ring is split into ``parts``."""
    return _key_at(POSITIONS * part // parts)


def _key_at(position: int) -> bytes:
    number = int.from_bytes(SPACE_RECORDS, "big") * POSITIONS + position
    return number.to_bytes(1 + POSITION_BYTES, "big")


def _position_of(key: bytes) -> int:
    return int.from_bytes(key[1 : 1 + POSITION_BYTES].ljust(POSITION_BYTES, b"\0"), "big")


def walk_ring(
    call: ApiCall,
    table: bytes,
    low: bytes,
    high: bytes,
    consume: Callable[[LeaderScanResult], Steps[bool]],
    wants_all: bool = False,
    from_leaders: bool = True,
    limit: int = 0,
) -> Steps[None]:
    """Pass the slices of a table between two engine keys to ``consume``, until it returns True.

    Several partitions are read in parallel, because each holds only a few records of a small table.
    Responses are buffered and processed in ring order, so no record is read twice. If a slice ends
    before it reaches any record of the table, the partition's next slice is requested without
    waiting for the earlier partitions. Partitions in which no owner has a record of the table are
    skipped (``features/atomic/occupancy.py``).

    ``wants_all`` says that ``consume`` is not expected to stop early if the table is small.
    ``limit`` is the number of records after which ``consume`` is expected to stop, if it is known.
    ``bulk_reads.py`` explains ``from_leaders``.
    """
    if low.ljust(len(high), b"\0") >= high:
        # The range is empty, which happens if the previous page stopped exactly at the end of the
        # range. ``low`` is padded for the comparison, because it can be shorter than ``high``.
        return
    # The size of this node's part of the table only guides the first requests, so it may be wrong.
    node = call.node
    local_records, local_bytes = node.records.table_stats.of(table)
    groups, factor = node.ring.replica_groups, round_factor(call)
    at_once_max, bytes_at_once = PARTITIONS_AT_ONCE * factor, BYTES_AT_ONCE * factor
    is_sparse = local_records * groups < node.ring.partitions // 2
    partitions = _Partitions(call, table, low, high, is_sparse)
    at_once = at_once_max if wants_all and local_bytes * groups <= bytes_at_once else 1
    splits: list[bytes] = []
    if limit:
        record_bytes = local_bytes // max(1, local_records) + 1
        # Two standard deviations more than the limit make a second round of reads rare.
        wanted = min(limit + 2 * isqrt(limit) + 1, bytes_at_once // record_bytes)
        if is_sparse or not local_records:
            at_once = min(limit, wanted)  # Empty partitions are skipped.
        else:
            at_once, splits = _reads_for(
                node.ring, low, wanted, local_records * groups, record_bytes
            )
        at_once = max(1, min(at_once, at_once_max))
    rows_consumed = 0
    while True:
        parts = yield from partitions.take(at_once)
        if not parts:
            return
        while splits:
            _split(parts, splits.pop())
        size = 0
        while parts:
            unread = [part for part in parts if part.read is None]
            size += yield from _read(call, table, unread, from_leaders)
            while parts and parts[0].read is not None:
                read = _take_slice(parts, partitions, from_leaders)
                if (yield from consume(read)):
                    return
                rows_consumed += len(read.rows)
                if parts or rows_consumed >= ROWS_PER_YIELD:
                    rows_consumed = 0
                    yield from call.pause(0)  # Let other requests run.
        wanted = at_once * bytes_at_once // size
        at_once = max(1, min(wanted, at_once * GROWTH_FACTOR, at_once_max))


def _reads_for(
    ring: Ring, low: bytes, wanted: int, records: int, record_bytes: int
) -> tuple[int, list[bytes]]:
    """Plan the reads of ``wanted`` records from ``low`` on, if a table's records are evenly spread.

    Return the number of partitions, and the keys at which to split them, because one read returns
    only a limited number of records and bytes.
    """
    start, spacing = _position_of(low), POSITIONS // records
    end = min(start + wanted * spacing, POSITIONS - 1)
    count = ring.partition_of_engine_key(_key_at(end)) - ring.partition_of_engine_key(low) + 1
    # Leave half of each read for chance, and for the records of other tables.
    step = spacing * max(1, min(ROWS_MAX, READ_BYTES // record_bytes) // 2)
    if step >= POSITIONS // ring.partitions:
        return count, []
    return count, [_key_at(start + step * (1 + number)) for number in range((end - start) // step)]


def _split(parts: list[_PendingRange], key: bytes) -> None:
    """Split the range that contains ``key``, if there is one."""
    for number, part in enumerate(parts):
        if part.start < key < part.end:
            rest = _PendingRange((key, part.end), key, part.end)
            part.end, part.may_be_empty, rest.may_be_empty = key, False, False
            parts.insert(number + 1, rest)
            return


def _take_slice(
    parts: list[_PendingRange], partitions: _Partitions, from_leaders: bool
) -> LeaderScanResult:
    """Join the buffered results at the start of ``parts``, and remove the finished ranges."""
    joined = LeaderScanResult(parts[0].start, parts[0].start, [])
    while parts and (read := parts[0].read) is not None and len(joined.rows) < ROWS_PER_YIELD:
        joined.rows += read.rows
        joined.end = read.end
        if read.rows:
            parts[0].may_be_empty = False
        if read.end < parts[0].end:
            parts[0].start, parts[0].read = read.end, None
        else:
            # A replica reads an empty partition faster than three nodes can rule it out.
            partitions.is_sparse |= parts.pop(0).may_be_empty and from_leaders
    return joined


def _read(
    call: ApiCall, table: bytes, parts: list[_PendingRange], from_leaders: bool
) -> Steps[int]:
    """Read the next records of each range, and return the total size of the responses."""
    ranges = [(part.start, part.end) for part in parts]
    answers = yield from scan_all(call, table, ranges, from_leaders)
    size = 0
    for part, answer in zip(parts, answers, strict=True):
        size += len(answer)
        part.read = decode_scan_result(answer)
    for part in parts[1:]:
        read = part.read
        if read is not None and not read.rows and read.end < part.end:
            part.start, part.read = read.end, None
    return size

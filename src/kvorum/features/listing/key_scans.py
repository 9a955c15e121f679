"""Scans this node's replicas for the keys of a table, as background work.

A scan covers several ranges in ring order. It ends early when it has found enough keys, or has
examined many records, so that the client sees progress.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.base.overrides import override
from kvorum.base.thresholds import KEY_PAGE_BYTES
from kvorum.features.listing.local_replica import (
    damaged_keys,
    partitions_between,
    pending_keys,
    pending_writes,
    standing_for_table,
)
from kvorum.model.key_hashing import SORT_KEY_OFFSET, SPACE_HINTS, SPACE_RECORDS, table_id_of
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import HEAD_BYTES, partition_key_of, record_offset
from kvorum.protocol.background.scheduler import RECORD_READ, Task
from kvorum.protocol.core import Core
from kvorum.protocol.feature import PendingWrites
from kvorum.protocol.health.synced_writes import has_kept_data
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages.listing import (
    PAGE_KEYS_MAX,
    KeyScanQuery,
    KeyScanResponse,
    ScannedRange,
    Standing,
)

EXAMINED_MAX: Final = 4096  # Approximate maximum number of records that one scan examines.
SCANS_MAX: Final = 256  # A node refuses scans for other members while this many are in progress.
# After a scan has skipped sort keys, it reads only this many records, because the next key probably
# has many sort keys too.
ROWS_AFTER_SKIP: Final = 8
NOT_SERVED: Final = "not served here"

Respond = Callable[[KeyScanResponse], object]


class _Scan:
    def __init__(self, query: KeyScanQuery, respond: Respond, request: OpenRequest | None) -> None:
        self.query = query
        self.respond = respond
        self.request = request  # The client's request, if this node coordinates the listing.
        # The pending writes in the scanned range, or None until they have been looked up.
        self.pending: PendingWrites | None = None
        self.ranges: list[ScannedRange] = []
        self.count = 0
        self.size = 0
        self.cost = 0
        # The maximum number of rows in the next chunk.
        self.rows_max = ROWS_MAX

    @property
    def is_between_ranges(self) -> bool:
        return not self.ranges or self.ranges[-1].end >= self.query.ranges[len(self.ranges) - 1][1]

    @property
    def done(self) -> bool:
        return (
            (len(self.ranges) == len(self.query.ranges) and self.is_between_ranges)
            or self.count >= self.query.limit
            or KEY_PAGE_BYTES.is_exceeded_by(self.size)
            or self.cost >= EXAMINED_MAX * RECORD_READ
        )


class KeyScans(Task):
    """The scans in progress, for this node's listings and for those of other members."""

    def __init__(self, core: Core, requests: OpenRequests) -> None:
        self._core = core
        self._requests = requests
        self._scans: deque[_Scan] = deque()

    def on_query(self, member: int, query: KeyScanQuery) -> None:
        """Start a scan for another member, or refuse it."""
        respond = partial(self._core.env.send, member)
        if (
            len(self._scans) < SCANS_MAX
            and 1 <= query.limit <= PAGE_KEYS_MAX
            and query.ranges
            and all(SPACE_RECORDS <= start < end <= SPACE_HINTS for start, end in query.ranges)
        ):
            self.start(query, respond, None)
        else:
            self._refuse(query, respond, NOT_SERVED)

    def start(self, query: KeyScanQuery, respond: Respond, request: OpenRequest | None) -> None:
        self._scans.append(_Scan(query, respond, request))
        self._core.background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        """Advance the next scan, round-robin."""
        if not self._scans:
            return 0
        scan = self._scans.popleft()
        try:
            cost = self._advance(scan, allowance)
        except EngineFailed as error:
            cost = allowance
            self._refuse(scan.query, scan.respond, str(error) or "the storage engine has failed")
        except Exception as error:
            cost, text = allowance, self._requests.contain(error)
            if scan.request is not None:
                scan.request.fail(text)
            self._refuse(scan.query, scan.respond, text)
        else:
            if scan.done:
                scan.respond(
                    KeyScanResponse(scan.query.request, scan.ranges, self._core.ring.epoch)
                )
            else:
                self._scans.append(scan)
        return max(cost, 1)  # A cost of 0 would mean that no scan is left.

    def _refuse(self, query: KeyScanQuery, respond: Respond, text: str) -> None:
        respond(KeyScanResponse(query.request, [], self._core.ring.epoch, text))

    @override
    def on_error(self, error: Exception) -> None:
        self._requests.fail_all(error)
        self._scans.clear()

    def _advance(self, scan: _Scan, allowance: int) -> int:
        """Take one step of a scan, and return its cost."""
        query = scan.query
        if query.scans_hints:
            return self._advance_in_hints(scan, min(allowance // RECORD_READ + 1, ROWS_MAX))
        if scan.pending is None:
            start, end = query.ranges[0][0], query.ranges[-1][1]
            scan.pending = pending_writes(self._core, query.table_id, start, end)
            if scan.pending is None:
                return allowance
        if not self._prefetch(scan):
            return allowance
        if scan.is_between_ranges:
            start = query.ranges[len(scan.ranges)][0]
            scan.ranges.append(ScannedRange(start, Standing.COMPLETE, [], [], []))
        cost = self._read_chunk(
            scan, scan.pending, min(allowance // RECORD_READ + 1, scan.rows_max)
        )
        scan.cost += cost
        return cost

    def _advance_in_hints(self, scan: _Scan, records: int) -> int:
        """Report the keys of the next hints as pending writes, and return the cost."""
        query = scan.query
        if scan.is_between_ranges:
            start = query.ranges[len(scan.ranges)][0]
            scan.ranges.append(ScannedRange(start, Standing.COMPLETE, [], [], []))
        result, end = scan.ranges[-1], query.ranges[len(scan.ranges) - 1][1]
        chunk = self._core.replica_handler.chunks.read(result.end, end, False, True, records)
        result.end = chunk.end
        for key, stored in chunk.stored_records.items():
            partition_key, sort_key = partition_key_of(stored), key[SORT_KEY_OFFSET:]
            if table_id_of(key) == query.table_id and partition_key.startswith(query.prefix):
                result.pending.append((partition_key, sort_key))
                scan.size += len(partition_key) + len(sort_key)
                scan.count += 1
        cost = (len(chunk.stored_records) + 1) * RECORD_READ
        scan.cost += cost
        return cost

    def _prefetch(self, scan: _Scan) -> bool:
        """Return whether the next chunk can be read without waiting for the disk."""
        core, query = self._core, scan.query
        if scan.is_between_ranges:
            start, end = query.ranges[len(scan.ranges)]
        else:
            start, end = scan.ranges[-1].end, query.ranges[len(scan.ranges) - 1][1]
        stats = core.records.table_stats
        return TableScanner(core.store, stats, query.table_id, start, end).prefetch()

    def _read_chunk(self, scan: _Scan, pending: PendingWrites, records: int) -> int:
        """Read up to ``records`` records of the scan's current range, and return the cost."""
        core, query, result = self._core, scan.query, scan.ranges[-1]
        start, end = result.end, query.ranges[len(scan.ranges) - 1][1]
        wall = core.peer_clocks.wall
        scanner = TableScanner(core.store, core.records.table_stats, query.table_id, start, end)
        skip_to, count_before = b"", scan.count
        for key, stored in scanner.read(records):
            if key < skip_to:
                continue
            offset = record_offset(stored)
            partition_key, sort_key = stored[HEAD_BYTES:offset], key[SORT_KEY_OFFSET:]
            is_match = partition_key.startswith(query.prefix)
            if is_match and not is_live(stored, offset, wall):
                continue
            if sort_key and (query.skips_sort_keys or not is_match):
                skip_to = min(_after_partition_key(key), end)
            if is_match:
                result.keys.append((partition_key, sort_key))
                scan.size += len(partition_key) + len(sort_key)
                scan.count += 1
                if scan.count >= query.limit:
                    scanner.at = key + b"\0"  # The next page begins here.
                    break
        is_long_key = skip_to > scanner.at and scan.count - count_before <= 1
        scan.rows_max = ROWS_AFTER_SKIP if is_long_key and query.skips_sort_keys else ROWS_MAX
        result.end = max(scanner.at, skip_to)
        result.damaged += damaged_keys(core, query.table_id, start, result.end)
        result.pending += pending_keys(pending, query.prefix, start, result.end)
        # A partition can move away, or lose its records, between any two chunks.
        partitions = partitions_between(core.ring, start, result.end)
        standing = standing_for_table(core, query.table_id, partitions, query.epoch)
        if pending.unknown and not pending.unknown.isdisjoint(partitions):
            standing = min(standing, Standing.CATCHING_UP)
        result.standing = min(result.standing, standing)
        if standing < Standing.COMPLETE:
            result.is_incomplete |= not all(has_kept_data(core, number) for number in partitions)
        if core.hint_holders.is_active:
            holders = set(result.hint_holders)
            for number in partitions:
                holders.update(core.hint_holders.holders_for(number, [core.me]))
            result.hint_holders = tuple(sorted(holders))
        if standing is Standing.UNUSABLE:
            scan.ranges[-1] = ScannedRange(end, standing, [], [], [])
        return scanner.cost


def _after_partition_key(key: bytes) -> bytes:
    """Return the position after all records that share an engine key's partition key."""
    return (int.from_bytes(key[:SORT_KEY_OFFSET], "big") + 1).to_bytes(SORT_KEY_OFFSET, "big")

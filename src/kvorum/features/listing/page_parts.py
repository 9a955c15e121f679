"""Scans this node's parts of a page that another node gathers (``gathered_pages.py``)."""

from collections import deque
from collections.abc import Callable
from functools import partial

from kvorum.base.overrides import override
from kvorum.features.listing.local_replica import partitions_between, pending_keys, pending_writes
from kvorum.features.listing.page_rows import (
    PAGES_MAX,
    ROW_COST,
    SCAN_COST_MAX,
    read_chunk,
    rows_of,
)
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.request_settings import RequestSettings
from kvorum.protocol.background.scheduler import RECORD_READ, Task
from kvorum.protocol.core import Core
from kvorum.protocol.feature import PendingWrites
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.wire.messages.record_pages import (
    GATHERED_PAGES,
    PagePartsQuery,
    PagePartsResponse,
    ScannedPart,
)

Respond = Callable[[PagePartsResponse], object]


class _Scan:
    def __init__(
        self,
        query: PagePartsQuery,
        table: RequestSettings,
        respond: Respond,
        request: OpenRequest | None,
    ) -> None:
        self.query = query
        self.table = table
        self.respond = respond
        self.request = request  # The client's request, if this node gathers the page.
        self.pending: PendingWrites | None = None  # None until it has been looked up.
        self.parts: list[ScannedPart] = []
        self.scanner: TableScanner | None = None  # The scan of the last part, until that ends.
        self.size = 0
        self.cost = 0

    @property
    def is_done(self) -> bool:
        is_at_end = self.scanner is None and len(self.parts) == len(self.query.parts)
        is_full = self.size >= self.query.bytes_max or self.cost >= GATHERED_PAGES * SCAN_COST_MAX
        return is_at_end or is_full


class PageParts(Task):
    """The scans in progress, oldest first."""

    def __init__(self, core: Core, requests: OpenRequests) -> None:
        self._core = core
        self._requests = requests
        self._scans: deque[_Scan] = deque()

    def on_query(self, member: int, query: PagePartsQuery) -> None:
        """Start a scan for another member, or refuse it."""
        respond = partial(self._core.env.send, member)
        if (
            len(self._scans) < PAGES_MAX
            and query.parts
            and all(SPACE_RECORDS < start < end <= SPACE_HINTS for start, end, _ in query.parts)
        ):
            self.start(query, respond, None)
        else:
            respond(PagePartsResponse(query.request, []))

    def start(self, query: PagePartsQuery, respond: Respond, request: OpenRequest | None) -> None:
        table = self._core.registry.live(query.table_id)
        # With an older topology, this node would not know whether it has to catch up.
        if table is None or query.epoch > self._core.ring.epoch:
            respond(PagePartsResponse(query.request, []))
            return
        self._scans.append(_Scan(query, RequestSettings(table), respond, request))
        self._core.background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        if not self._scans:
            return 0
        scan = self._scans.popleft()
        try:
            cost = self._advance(scan, allowance)
        except Exception as error:
            cost, text = None, self._requests.contain(error)
            if scan.request is not None:
                scan.request.fail(text)
        if cost is None:
            scan.respond(PagePartsResponse(scan.query.request, []))
            return allowance
        if scan.is_done:
            scan.respond(PagePartsResponse(scan.query.request, scan.parts, scan.cost))
        else:
            self._scans.appendleft(scan)
        return max(cost, 1)  # A cost of 0 would mean that no scan is left.

    @override
    def on_error(self, error: Exception) -> None:
        self._requests.fail_all(error)
        self._scans.clear()

    def _advance(self, scan: _Scan, allowance: int) -> int | None:
        """Read one chunk and return its cost, or None if the scan cannot count toward a quorum."""
        core, query = self._core, scan.query
        if scan.pending is None:
            first, last = query.parts[0][0], query.parts[-1][1]
            scan.pending = pending_writes(core, query.table_id, first, last)
            if scan.pending is None:
                return allowance
        if scan.scanner is None:
            start, end, _ = query.parts[len(scan.parts)]
            stats = core.records.table_stats
            scan.scanner = TableScanner(core.store, stats, query.table_id, start, end)
            scan.parts.append(ScannedPart(start, [], [], []))
        scanner, part = scan.scanner, scan.parts[-1]
        if not scanner.prefetch():
            return allowance
        start, _, replica_ids = query.parts[len(scan.parts) - 1]
        records = min(allowance // (RECORD_READ + ROW_COST) + 1, ROWS_MAX)
        stored_records = read_chunk(core, scanner, query.table_id, records, query.epoch)
        if stored_records is None or not scan.pending.unknown.isdisjoint(
            partitions_between(core.ring, start, scanner.at)
        ):
            return None
        rows_before = len(part.rows)
        for record_hash, row in rows_of(core, scan.table, query, replica_ids, stored_records):
            part.hashes.append(record_hash)
            part.rows.append(row)
            scan.size += sum(map(len, row))
        part.pending += pending_keys(scan.pending, query.prefix, part.end, scanner.at)
        part.end = scanner.at
        if scanner.done:
            scan.scanner = None
        scan.cost += scanner.cost
        return scanner.cost + (len(part.rows) - rows_before) * ROW_COST

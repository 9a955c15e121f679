"""Reads the records of a table page by page, so that a listing needs no get for each key.

An owner scans a range of its replica, and sends the hashes of the records to ``r - 1`` other
owners. If they all store the same record, a get from these owners would return exactly that record,
so the page contains the response of that get. For any other record, and for a large one, the page
contains only the key. The client reads such a record with a get, which also repairs it. The other
owners also name the keys that only they have, and these are added to the page in the same way.

A range whose partitions have different owners is instead gathered from all of them
(``gathered_pages.py``).

On an atomic table, all owners in the primary region must have the same record, and none may have an
unapplied write of its key in the Raft log.

This module handles only the case in which enough owners are available, have caught up, and have no
damaged record in the range. In every other case the node declines the page, and the client lists
the keys (``list_keys.py``) and gets each record.

Scanning is background work and shares that budget. No state is kept between pages, so a restore or
a dropped table simply affects the next page. A page whose partitions move is declined. Clocks
matter only for values that expire.
"""

from collections import deque
from collections.abc import Mapping
from functools import partial
from typing import Final

from kvorum.base.durations import CHECK_TIMEOUT
from kvorum.base.overrides import override
from kvorum.base.thresholds import RECORD_PAGE_BYTES
from kvorum.errors import BadRequest
from kvorum.features.listing.gathered_pages import GatheredPage, gathered_partitions
from kvorum.features.listing.local_replica import partition_at, pending_keys, pending_writes
from kvorum.features.listing.page_parts import PageParts
from kvorum.features.listing.page_rows import (
    PAGES_MAX,
    ROW_COST,
    SCAN_COST_MAX,
    counts_for_reads,
    leave_to_gets,
    needs_gets,
    owners_needed,
    read_chunk,
    rows_of,
)
from kvorum.model.key_hashing import SORT_KEY_OFFSET, SPACE_HINTS, SPACE_RECORDS
from kvorum.model.merkle import entry_hash
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import HEAD_BYTES, record_offset
from kvorum.model.request_settings import RequestSettings
from kvorum.protocol.background.scheduler import RECORD_READ, Task
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature, MessageHandler, PendingWrites
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.protocol.request_handlers import RequestHandler, readers
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.listing import KeyPair, Standing
from kvorum.wire.messages.record_pages import (
    FULL_PAGE,
    PageCheckQuery,
    PageCheckResponse,
    PagePartsQuery,
    PagePartsResponse,
    RecordPageAnswer,
    RecordPageQuery,
    RecordRow,
)

# A check is refused at this cost. It can cost more than the page did, because the checking owner
# may have more records in the range.
CHECK_COST_MAX: Final = 2 * SCAN_COST_MAX
# A check is also refused when the keys that the page lacks exceed this many bytes.
OTHER_BYTES_MAX: Final = 128 << 10


class _Page:
    """One attempt to read a page for a client, with a fixed choice of other owners."""

    def __init__(
        self,
        request: OpenRequest,
        query: RecordPageQuery,
        table: RequestSettings,
        scanner: TableScanner,
        epoch: int,
    ) -> None:
        self.request = request
        self.query = query
        self.table = table
        self.scanner = scanner
        self.epoch = epoch  # The version of the topology under which the owners were chosen.
        self.peers: list[int] = []  # The other owners that check the page.
        self.pending: PendingWrites | None = None  # None until it has been looked up.
        self.refused_by: list[int] = []  # The owners that refused to check an earlier attempt.
        self.replica_ids = b""  # The encoded ids of this node and the other chosen owners.
        self.rows: list[RecordRow] = []
        # The index of each row, by the hash of its record.
        self.row_of_hash: dict[int, int] = {}
        self.size = 0
        self.cost = 0

    @property
    def fill(self) -> int:
        """How full the page is, in thousandths."""
        RECORD_PAGE_BYTES.note(self.size >= RECORD_PAGE_BYTES.value)
        return max(
            self.size * FULL_PAGE // RECORD_PAGE_BYTES.value, self.cost * FULL_PAGE // SCAN_COST_MAX
        )


class _Check:
    """A comparison of another owner's page with this node's records."""

    def __init__(self, member: int, query: PageCheckQuery, scanner: TableScanner) -> None:
        self.member = member
        self.query = query
        self.scanner = scanner
        self.unmatched = dict.fromkeys(query.hashes)
        self.pending: PendingWrites | None = None  # None until it has been looked up.
        self.others: list[KeyPair] = []  # The keys of the values that the page lacks.
        self.size = 0
        self.cost = 0


class RecordPages(Task, Feature):
    """Reads pages of records for this node's clients, and checks the pages of other owners."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._scans: deque[_Page] = deque()  # The pages that are being scanned, oldest first.
        self._checks: deque[_Check] = deque()
        self.requests = OpenRequests(core, "a listing of records")
        self._parts = PageParts(core, self.requests)

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {
            RecordPageQuery: RequestHandler(
                self.on_query, readers, is_counted=True, needs_time=True
            )
        }

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        return {
            PageCheckQuery: self.on_check_query,
            PageCheckResponse: self._core.queries.on_response,
            PagePartsQuery: self._parts.on_query,
            PagePartsResponse: self._core.queries.on_response,
        }

    @override
    def work_for(self, allowance: int) -> int:
        """Read one chunk. Checks come first, because they complete pages."""
        waiting = self._checks or self._scans
        if waiting and not waiting[0].scanner.prefetch():
            # A second read keeps the disk busy while the result of the first is processed.
            if len(waiting) > 1:
                waiting[1].scanner.prefetch()
            elif self._checks and self._scans:
                self._scans[0].scanner.prefetch()
            return allowance
        if self._checks:
            check = self._checks.popleft()
            try:
                return self._advance_check(check, min(allowance // RECORD_READ + 1, ROWS_MAX))
            except Exception as error:
                self.requests.contain(error)
                self._core.env.send(check.member, PageCheckResponse(check.query.request, None))
        elif self._scans:
            page = self._scans.popleft()
            records = min(allowance // (RECORD_READ + ROW_COST) + 1, ROWS_MAX)
            with page.request:
                return self._advance_scan(page, records)
        else:
            return 0
        return allowance  # The cost of a step that has failed is unknown.

    @override
    def on_error(self, error: Exception) -> None:
        self.requests.fail_all(error)
        self._scans.clear()
        self._checks.clear()

    # Client requests.

    def on_query(self, client: ClientChannel, query: RecordPageQuery) -> None:
        """Validate a client's query and start reading its page."""
        table = RequestSettings(self._core.tables.live(query.table_id))
        if not SPACE_RECORDS < query.start < query.end <= SPACE_HINTS:
            raise BadRequest("the start and end of a page must be ring positions, in this order")
        self.requests.make_room(client, PAGES_MAX, "pages of records")
        with self.requests.admit(client, query.request, query.table_id) as request:
            if partitions := gathered_partitions(self._core, query):
                GatheredPage(self._core, self._parts, request, query, table, partitions).begin()
            else:
                self._begin(request, query, table, [])

    def _begin(
        self,
        request: OpenRequest,
        query: RecordPageQuery,
        table: RequestSettings,
        refused_by: list[int],
    ) -> None:
        """Choose the other owners and queue the scan, or decline the page."""
        core = self._core
        end = self._readable_end(query, table)
        scanner = TableScanner(core.store, core.records.table_stats, table.id, query.start, end)
        page = _Page(request, query, table, scanner, core.ring.epoch)
        peers = None if scanner.done else self._choose_peers(query, table, refused_by)
        if peers is None:
            self._decline(page)
            return
        replicas = core.requests.replica_sets.of(query.start.ljust(3, b"\0"))
        page.peers, page.refused_by = peers, refused_by
        page.replica_ids = replicas.encoded_ids(
            sum(replicas.bits[member] for member in (core.me, *peers))
        )
        self._scans.append(page)
        core.background.wake(self)

    def _readable_end(self, query: RecordPageQuery, table: RequestSettings) -> bytes:
        """Return the position up to which this node can read with one choice of other owners."""
        core = self._core
        ring, partitions = core.ring, core.partitions
        first = partition_at(ring, query.start)
        owners = sorted(ring.owners(first))
        for partition in range(first, ring.partitions):
            start = ring.partition_range(partition)[0]
            if (
                start >= query.end
                or partitions.standing(partition) is not Standing.COMPLETE
                or sorted(ring.owners(partition)) != owners
                or needs_gets(core, table, partition)
            ):
                return min(start, query.end)
        return query.end

    def _choose_peers(
        self, query: RecordPageQuery, table: RequestSettings, refused_by: list[int]
    ) -> list[int] | None:
        """Return the other owners that must check a page, or None if the page must be declined."""
        core = self._core
        replicas = core.requests.replica_sets.of(query.start.ljust(3, b"\0"))
        needed = owners_needed(core, query, table, replicas.n) - 1
        if needed < 0:
            return None
        if replicas.can_be_replaced and replicas.is_isolated():
            return None  # The other nodes may have replaced this node without its knowledge.
        able = [
            owner
            for owner in replicas.other_owners
            if owner.link.is_preferred
            and owner.member not in refused_by
            and core.peer_features.handles(owner.member, PageCheckQuery)
        ]
        # Within a zone, each owner prefers the one with the next higher id, so that all owners
        # check equally many pages.
        able.sort(key=lambda owner: (owner.zone_penalty_us, owner.member < core.me, owner.member))
        return [owner.member for owner in able[:needed]] if len(able) >= needed else None

    def _advance_scan(self, page: _Page, records: int) -> int:
        """Read up to ``records`` records for the oldest page, and return the cost."""
        scanner, rows_before = page.scanner, len(page.rows)
        if page.pending is None:
            page.pending = pending_writes(self._core, page.table.id, scanner.at, scanner.end)
            if page.pending is None:
                self._scans.appendleft(page)
                return records * RECORD_READ
        stored_records = None
        if page.request.is_awaited and not page.pending.unknown:
            stored_records = read_chunk(self._core, scanner, page.table.id, records, page.epoch)
        if stored_records is None:
            self._decline(page)
            return max(scanner.cost, 1)  # A cost of 0 would mean that no page is left.
        self._add_rows(page, stored_records)
        page.cost += scanner.cost
        cost = scanner.cost + (len(page.rows) - rows_before) * ROW_COST
        if scanner.done or page.fill >= min(page.query.wanted_fill or FULL_PAGE, FULL_PAGE):
            self._request_checks(page, page.pending)
        else:
            self._scans.appendleft(page)
        return cost

    def _add_rows(self, page: _Page, stored_records: list[tuple[bytes, bytes]]) -> None:
        rows = page.rows
        for record_hash, row in rows_of(
            self._core, page.table, page.query, page.replica_ids, stored_records
        ):
            page.row_of_hash[record_hash] = len(rows)
            rows.append(row)
            page.size += len(row[0]) + len(row[1]) + len(row[2])

    def _request_checks(self, page: _Page, pending: PendingWrites) -> None:
        """Send the hashes of a scanned page to the other owners, even if the page is empty."""
        query, end, hashes = page.query, page.scanner.at, list(page.row_of_hash)
        check = PageCheckQuery(
            0,
            page.table.id,
            query.start,
            end,
            page.epoch,
            hashes,
            query.prefix,
            query.with_sort_keys,
        )
        on_done = partial(
            self._on_checked, page, pending_keys(pending, query.prefix, query.start, end)
        )
        checks = dict.fromkeys(page.peers, check)
        self._core.queries.ask_all(checks, PageCheckResponse, on_done, CHECK_TIMEOUT.us)

    def _on_checked(
        self,
        page: _Page,
        disputed: list[KeyPair],
        results: dict[int, PageCheckResponse | NoResponse],
    ) -> None:
        """Send the page, without the values that an owner has not confirmed."""
        with page.request:
            if NoResponse.TIMED_OUT in results.values():
                self._decline(page)
                return
            for member, result in results.items():
                if (
                    isinstance(result, NoResponse)
                    or result.unmatched is None
                    or result.others is None
                ):
                    # Read the page again, because its rows name the owners that were chosen.
                    self._begin(page.request, page.query, page.table, [*page.refused_by, member])
                    return
                indexes = map(page.row_of_hash.get, result.unmatched)
                disputed += [page.rows[index][:2] for index in indexes if index is not None]
                disputed += result.others
            if disputed:
                page.rows = leave_to_gets(self._core, page.query, page.rows, disputed)
            self._deliver(page)

    def _deliver(self, page: _Page) -> None:
        query, end = page.query, page.scanner.at
        table_exists = self._core.registry.live(query.table_id) is not None
        if table_exists and counts_for_reads(self._core, query.start, end, page.epoch):
            self._respond(page, RecordPageAnswer(query.request, page.rows, end, page.fill))
        else:
            self._decline(page)

    def _decline(self, page: _Page) -> None:
        self._respond(page, RecordPageAnswer(page.query.request, [], page.query.start))

    def _respond(self, page: _Page, answer: RecordPageAnswer) -> None:
        page.request.respond(encode(answer))

    # Checks for other owners.

    def on_check_query(self, member: int, query: PageCheckQuery) -> None:
        """Queue a check for another owner, or refuse it."""
        core = self._core
        if (
            len(self._checks) >= PAGES_MAX
            or not SPACE_RECORDS < query.start < query.end <= SPACE_HINTS
        ):
            core.env.send(member, PageCheckResponse(query.request, None))
            return
        stats = core.records.table_stats
        scanner = TableScanner(core.store, stats, query.table_id, query.start, query.end)
        self._checks.append(_Check(member, query, scanner))
        core.background.wake(self)

    def _advance_check(self, check: _Check, records: int) -> int:
        """Compare up to ``records`` records for the oldest check, and return the cost."""
        core, query, scanner = self._core, check.query, check.scanner
        if check.pending is None:
            check.pending = pending_writes(core, query.table_id, query.start, query.end)
            if check.pending is None:
                self._checks.appendleft(check)
                return records * RECORD_READ
        stored_records = read_chunk(core, scanner, query.table_id, records, query.epoch)
        self._compare(check, stored_records or [])
        check.cost += scanner.cost
        is_too_large = check.cost >= CHECK_COST_MAX or check.size > OTHER_BYTES_MAX
        if stored_records is None or check.pending.unknown or is_too_large:
            core.env.send(check.member, PageCheckResponse(query.request, None))
        elif scanner.done:
            check.others += pending_keys(check.pending, query.prefix, query.start, query.end)
            response = PageCheckResponse(query.request, list(check.unmatched), check.others)
            core.env.send(check.member, response)
        else:
            self._checks.appendleft(check)
        return scanner.cost

    def _compare(self, check: _Check, stored_records: list[tuple[bytes, bytes]]) -> None:
        query, unmatched, wall = check.query, check.unmatched, self._core.peer_clocks.wall
        for key, stored in stored_records:
            record_hash = entry_hash(key, stored)
            if record_hash in unmatched:
                del unmatched[record_hash]
                continue
            offset = record_offset(stored)
            partition_key, sort_key = stored[HEAD_BYTES:offset], key[SORT_KEY_OFFSET:]
            if (
                (query.with_sort_keys or not sort_key)
                and partition_key.startswith(query.prefix)
                and is_live(stored, offset, wall)
            ):
                check.others.append((partition_key, sort_key))
                check.size += len(partition_key) + len(sort_key)

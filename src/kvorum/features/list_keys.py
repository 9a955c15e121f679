"""Lists the keys of a table, page by page, in ring order.

Each part of the ring is read from one replica, so a listing is not a quorum read. The replica is
chosen in this order:

1. an owner in this region that has caught up, preferably this node;
2. an owner in another region that has caught up;
3. an owner in this region that is still catching up, unless it has never been complete and another
   region may have more. In that case the listing fails, because it could omit any number of keys.

A page ends when it is full, or when many records have been examined for it, so that the client sees
progress. Reading is background work and shares that budget.

No state is kept between pages, so a restore, a dropped table or a moved partition simply affects
the next page. The order of a listing does not depend on any clock.
"""

from collections import deque
from collections.abc import Mapping
from functools import partial
from typing import Final

from kvorum.errors import BadRequest, Overloaded
from kvorum.model.key_hashing import SORT_KEY_OFFSET, SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.record import holds_value
from kvorum.model.records.stored_record import partition_key_of, record_offset
from kvorum.overrides import override
from kvorum.protocol.background_scheduler import RECORD_READ, Task
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel, first_request_number
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.replicas.partition_state import ANY_COMPLETE_REPLICA
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.protocol.request_handlers import RequestHandler, readers
from kvorum.storage.engine import EngineFailed
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.listing import (
    CATCHING_UP,
    KeyPair,
    KeysAnswer,
    KeysQuery,
    LocalKeysQuery,
    LocalKeysResponse,
)

PAGE_KEYS_MAX: Final = 1000
PAGE_BYTES_MAX: Final = 256 << 10  # Maximum total size of the keys on one page.
# Approximate maximum number of records that one owner examines for one page.
EXAMINED_MAX: Final = 4096
OWNER_TIMEOUT_US: Final = 3_000_000  # How long to wait for an owner's response.
# Maximum number of pages of keys that this node collects for its clients at the same time. Scans on
# behalf of other members have a separate limit of the same size.
LISTINGS_MAX: Final = 64
NOT_SERVED: Final = "not served here"


class _Scan:
    """A scan of one range of this node's records, on behalf of this node or another member."""

    __slots__ = ("examined", "keys", "member", "query", "scanner", "size")

    def __init__(self, member: int, query: LocalKeysQuery, walk: TableScanner) -> None:
        self.member = member  # The member that requested the scan.
        self.query = query
        self.scanner = walk
        self.keys: list[KeyPair] = []
        self.size = 0
        self.examined = 0

    @property
    def done(self) -> bool:
        return (
            self.scanner.done
            or len(self.keys) >= self.query.limit
            or self.size > PAGE_BYTES_MAX
            or self.examined >= EXAMINED_MAX
        )


class _Page:
    """A page that a client has requested and that is still being filled."""

    __slots__ = ("catching_up", "end", "keys", "query", "request", "size", "start", "tried")

    def __init__(self, request: OpenRequest, query: KeysQuery) -> None:
        self.request = request
        self.query = query
        self.keys: list[KeyPair] = []
        self.size = 0
        self.start = query.start or SPACE_RECORDS
        # The end of the key range that the current owner was asked to list.
        self.end = b""
        self.tried: dict[int, None] = {}  # The owners that have already been asked for this range.
        # The owners that refused to list this key range because they may still be missing writes.
        self.catching_up: list[int] = []


class KeyListing(Task, Feature):
    """Coordinates key listings for this node's clients, and scans keys for other members."""

    __slots__ = ("_core", "_number", "_pending", "_scans", "requests")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._number = first_request_number(core.env)
        # The page that each outstanding query belongs to, by request number.
        self._pending: dict[int, _Page] = {}
        self._scans: deque[_Scan] = deque()
        self.requests = OpenRequests(core, "a listing of keys")

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {KeysQuery: RequestHandler(self.on_query, readers, is_counted=True)}

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        return {LocalKeysQuery: self.on_local_keys, LocalKeysResponse: self.on_local_answer}

    # Client requests.

    def on_query(self, client: ClientChannel, query: KeysQuery) -> None:
        """Validate a client's query and start filling its page."""
        self._core.tables.live(query.table_id)
        if not 1 <= query.limit <= PAGE_KEYS_MAX:
            raise BadRequest(
                f"the limit must be between 1 and {PAGE_KEYS_MAX}, but it is {query.limit}"
            )
        if query.start and not SPACE_RECORDS < query.start < SPACE_HINTS:
            raise BadRequest(
                "the start position must be empty, or the position that an earlier page returned"
            )
        if len(self.requests) >= LISTINGS_MAX:
            raise Overloaded(
                f"this node is already running {len(self.requests)} listings, which is its limit; "
                "retry later"
            )
        with self.requests.admit(client, query.request) as request:
            self._request_next_range(_Page(request, query))

    def _request_next_range(self, page: _Page) -> None:
        """Request the page's next range from an owner that has not been tried yet."""
        core = self._core
        if not page.request.is_awaited:
            page.request.abandon()
            return
        partition = core.ring.partition_of_engine_key(page.start.ljust(3, b"\0"))
        local = sorted(core.ring.owners(partition), key=lambda owner: owner != core.me)
        remote = [owner for owner in core.ring.all_owners(partition) if owner not in local]
        for owner in local + remote:
            if owner not in page.tried:
                page.tried[owner] = None
                if self._ask_for_page(page, partition, owner, caught_up_only=True):
                    return
        while page.catching_up:
            owner = page.catching_up.pop(0)
            if owner in local and self._ask_for_page(page, partition, owner, caught_up_only=False):
                return
        # The position from which the client will request its next page. For the first page the
        # position is empty, so use the lowest valid position.
        position = max(page.start, SPACE_RECORDS + b"\0")
        self._finish(page, position, f"no owner of partition {partition} can list its keys")

    def _range_end(self, partition: int, owner: int) -> bytes:
        """Return the key at which ``owner``'s run of consecutive partitions ends.

        The run begins at ``partition``.
        """
        ring = self._core.ring
        while partition + 1 < ring.partitions and owner in ring.all_owners(partition + 1):
            partition += 1
        return ring.partition_range(partition)[1]

    def _ask_for_page(self, page: _Page, partition: int, owner: int, caught_up_only: bool) -> bool:
        """Ask an owner for the page's next key range.

        Return False if the owner is not connected.
        """
        core = self._core
        query = page.query
        limit = query.limit - len(page.keys)
        page.end = self._range_end(partition, owner)
        self._number += 1
        local_query = LocalKeysQuery(
            self._number, query.table_id, query.prefix, page.start, page.end, limit, caught_up_only
        )
        if owner == core.me:
            self._pending[local_query.request] = page
            self._serve(owner, local_query)
            return True
        if not core.env.send(owner, local_query):
            return False
        self._pending[local_query.request] = page
        core.timers.at(
            core.env.now + OWNER_TIMEOUT_US, partial(self._on_timeout, local_query.request)
        )
        return True

    def _on_timeout(self, request: int) -> None:
        """Try another owner, because this request has timed out."""
        page = self._pending.pop(request, None)
        if page is not None:
            with page.request:
                self._request_next_range(page)

    def on_local_answer(self, member: int, answer: LocalKeysResponse) -> None:
        """Handle an owner's response with keys."""
        page = self._pending.pop(answer.request, None)
        if page is None:
            return
        if answer.text == CATCHING_UP:
            page.catching_up.append(member)
        with page.request:
            if not page.start < answer.start <= page.end:
                self._request_next_range(page)  # The owner could not read its records.
            else:
                self._add_keys(page, answer.keys, answer.start)

    def _add_keys(self, page: _Page, keys: list[KeyPair], start: bytes) -> None:
        """Add keys to a page, and send the page to the client once the page is complete."""
        page.tried.clear()
        page.catching_up.clear()
        page.keys += keys
        page.size += sum(len(key) + len(sort_key) for key, sort_key in keys)
        at_end = start == SPACE_HINTS
        if (
            at_end
            # The owner stopped before the end of the requested range, so send the page now. The
            # next page continues where the owner stopped.
            or start < page.end
            or len(page.keys) >= page.query.limit
            or page.size > PAGE_BYTES_MAX
        ):
            self._finish(page, b"" if at_end else start, "")
        else:
            page.start = start
            self._request_next_range(page)

    def _finish(self, page: _Page, start: bytes, text: str) -> None:
        page.request.respond(encode(KeysAnswer(page.query.request, page.keys, start, text)))

    # Queries from other members.

    def on_local_keys(self, member: int, message: LocalKeysQuery) -> None:
        """Start a scan for another member, or refuse it."""
        if len(self._scans) >= LISTINGS_MAX or not 1 <= message.limit <= PAGE_KEYS_MAX:
            self._respond(member, LocalKeysResponse(message.request, [], message.start, NOT_SERVED))
        else:
            self._serve(member, message)

    def _serve(self, member: int, query: LocalKeysQuery) -> None:
        """Scan as much of the requested range as this node may list, or refuse."""
        ring = self._core.ring
        start = max(query.start, SPACE_RECORDS)
        end = min(query.end, SPACE_HINTS)
        partition = ring.partition_of_engine_key(start.ljust(3, b"\0"))
        refusal = self._refusal(partition, query.caught_up_only)
        if refusal:
            self._respond(member, LocalKeysResponse(query.request, [], query.start, refusal))
            return
        while (
            ring.partition_range(partition)[1] < end
            and partition + 1 < ring.partitions
            and not self._refusal(partition + 1, query.caught_up_only)
        ):
            partition += 1
        self._scan(member, query, start, min(end, ring.partition_range(partition)[1]))

    def _refusal(self, partition: int, caught_up_only: bool) -> str:
        """Return why this node refuses to list a partition's keys, or "" if it can list them."""
        partitions = self._core.partitions
        if (
            partitions.owned[partition] < 0
            or ANY_COMPLETE_REPLICA in partitions.get(partition).awaited
        ):
            return NOT_SERVED
        return CATCHING_UP if caught_up_only and partitions.behind[partition] else ""

    def _respond(self, member: int, answer: LocalKeysResponse) -> None:
        if member == self._core.me:
            self.on_local_answer(member, answer)
        else:
            self._core.env.send(member, answer)

    # Scanning.

    def _scan(self, member: int, query: LocalKeysQuery, start: bytes, end: bytes) -> None:
        inventory = self._core.records.table_stats
        walk = TableScanner(self._core.store, inventory, query.table_id, start, end)
        self._scans.append(_Scan(member, query, walk))
        self._core.background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        """Advance the next scan by one chunk, round-robin."""
        if not self._scans:
            return 0
        scan = self._scans.popleft()
        problem = ""
        try:
            self._read_chunk(scan, min(allowance // RECORD_READ + 1, ROWS_MAX))
        except EngineFailed as error:
            problem = str(error) or "the storage engine has failed"
        except Exception as error:
            problem = self.requests.contain(error)
            if scan.member == self._core.me and (page := self._pending.get(scan.query.request)):
                page.request.fail(problem)
        if problem or scan.done:
            self._end_scan(scan, problem)
        else:
            self._scans.append(scan)
        return max(scan.scanner.cost, 1)  # A cost of 0 would mean that no scan is left.

    @override
    def on_error(self, error: Exception) -> None:
        self.requests.fail_all(error)
        self._scans.clear()
        self._pending.clear()

    def _read_chunk(self, scan: _Scan, records: int) -> None:
        """Read up to ``records`` records of a scan."""
        wall = self._core.clocks.wall
        query = scan.query
        rows = scan.scanner.read(records)
        # Derive the number of examined records from the scan's cost, so that skipped records of
        # other tables are counted too.
        scan.examined += scan.scanner.cost // RECORD_READ
        for key, copy in rows:
            partition_key = partition_key_of(copy)
            if partition_key.startswith(query.prefix) and holds_value(
                copy, record_offset(copy), wall
            ):
                sort_key = key[SORT_KEY_OFFSET:]
                scan.keys.append((partition_key, sort_key))
                scan.size += len(partition_key) + len(sort_key)
                if len(scan.keys) >= query.limit:
                    scan.scanner.at = key + b"\0"  # The next page begins here.
                    break

    def _end_scan(self, scan: _Scan, problem: str) -> None:
        """Send the result of a scan. After an error, report that nothing was scanned."""
        query = scan.query
        answer = LocalKeysResponse(query.request, scan.keys, scan.scanner.at)
        if problem:
            answer = LocalKeysResponse(query.request, [], query.start, problem)
        self._respond(scan.member, answer)

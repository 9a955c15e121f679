"""Serves whole records to clients that take a backup.

A client asks the owners of some partitions for their Merkle leaf hashes, and then reads the leaves
that it lacks, page by page. If the hashes are unchanged afterwards, the records it has read form a
consistent snapshot of those leaves. Reading records is background work and shares that budget. Hash
queries are answered immediately. Both kinds of response say what the records may lack, so that the
client can turn to another node, wait, or mark its backup as incomplete.

In a restore, a client writes the records (``run_writer.py``). Restored values keep their original
expiry times, so a wrong clock cannot extend their life.
"""

import zlib
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from kvorum.base.overrides import override
from kvorum.base.thresholds import BACKUP_PAGE_ROWS
from kvorum.errors import WAITING_FOR_CLOCKS, BadRequest, Overloaded
from kvorum.features.backup.last_backup import LastBackup
from kvorum.features.backup.last_restorable import LastRestorable
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.keyspace import BEYOND_HINTS
from kvorum.model.merkle import LEAVES, NO_LEAF, leaf_start, spans_of
from kvorum.model.records.hint import stored_record_of_hint
from kvorum.model.records.stored_record import NO_LOCAL_DOT, with_local_dot
from kvorum.protocol.background.scheduler import RECORD_READ, Task
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.health.synced_writes import has_synced_writes
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.replicas.partition_state import ReplicaUse
from kvorum.protocol.replicas.scanner import ROWS_MAX, BoundedScanner
from kvorum.protocol.request_handlers import RequestHandler
from kvorum.storage.engine import EngineFailed
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message, StatusAnswer, TablesUpdate
from kvorum.wire.messages.backup import (
    BackupQuery,
    CopyAnswer,
    CopyQuery,
    HashesAnswer,
    HashesQuery,
    NodeCatalog,
    RestorableNews,
)
from kvorum.wire.messages.listing import Standing

PAGE_BYTES_MAX: Final = 512 << 10
PAGES_MAX: Final = 64  # Maximum number of pages that are being read at the same time.
BACKUPS_MAX: Final = 16  # The number of recent backups whose ids are remembered.
BACKUP_ID_BYTES_MAX: Final = 16
# The cost of adding one record to a page and encoding it, in units of the background budget.
RECORD_COPIED: Final = 2


class BackupReader(Task, Feature):
    """Responds to the queries of clients that take a backup."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.requests = OpenRequests(core, "a backup")
        # One ``_read`` generator for each page of records that is being read for a backup.
        self._pages: deque[tuple[OpenRequest, Iterator[int]]] = deque()
        # How much work the current step may do, in units of the background budget (about one
        # microsecond each).
        self._allowance = 0
        self._last = LastBackup(core)
        self.restorable = LastRestorable(core)
        # For each recent backup, the results of ``Feature.drain_writes`` that are still pending.
        self._drains: dict[bytes, list[Callable[[], list[int]]]] = {}

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {
            HashesQuery: RequestHandler(self.on_query),
            CopyQuery: RequestHandler(self.on_query),
        }

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        return {TablesUpdate: self._last.on_report, RestorableNews: self.restorable.on_news}

    @override
    def on_connected(self, member: int) -> None:
        self._last.send_report(member)
        self.restorable.send_report(member)

    @override
    def describe(self, status: StatusAnswer) -> None:
        self._last.describe(status)
        status.restorable = self.restorable.period

    def on_query(self, client: ClientChannel, query: BackupQuery) -> None:
        """Respond to a hash query, or start reading a page of records."""
        if isinstance(query, HashesQuery):
            if self._core.peer_clocks.is_waiting and not query.partitions:
                raise Overloaded(WAITING_FOR_CLOCKS)  # Such a query reads or stores the time.
            if query.ended or query.incomplete_ended:
                self._last.on_backup(query)
            if query.restorable is not None:
                self.restorable.on_service_report(query.restorable, query.keep_seconds)
            client.send(encode(self._hashes(query)))
            return
        leaves = query.leaves
        if leaves != sorted(set(leaves)) or not leaves or not 0 <= leaves[0] <= leaves[-1] < LEAVES:
            raise BadRequest(
                "the backup client sent an invalid request (the list of key ranges must be "
                f"non-empty and ascending, with numbers below {LEAVES}); use the same kvorum "
                "version as the nodes"
            )
        if len(self._pages) >= PAGES_MAX:
            raise Overloaded(
                f"this node is already serving its limit of {PAGES_MAX} concurrent backup "
                "requests; retry later"
            )
        request = self.requests.admit(client, query.request)
        self._pages.append((request, self._read(request, query)))
        self._core.background.wake(self)

    def _hashes(self, query: HashesQuery) -> HashesAnswer:
        core = self._core
        trees, partitions = core.records.trees, core.partitions
        shift = partitions.ring.shift
        use = ReplicaUse.COPY if query.backup else ReplicaUse.OWNER_READ
        known = [
            number
            for number in query.partitions
            if partitions.serves(number, use)
            and trees.first_stale(number << shift, number + 1 << shift) == NO_LEAF
        ]
        hashes = b"".join([trees.encoded(number << shift, number + 1 << shift) for number in known])
        behind = [
            number for number in known if partitions.standing(number, use) < Standing.COMPLETE
        ]
        answer = HashesAnswer(query.request, known, hashes, behind, core.env.wall)
        if query.backup:
            answer.epoch = core.ring.epoch
            answer.has_no_older_writes = core.rollbacks.older_writes.report()
            answer.is_draining = self._is_draining(query.backup[:BACKUP_ID_BYTES_MAX])
            lost = {leaf >> shift for leaf in core.records.lost_leaves.numbers}
            answer.damaged = sorted(self._damaged(SPACE_RECORDS) | lost)
            if behind:
                answer.restarted = [number for number in behind if has_synced_writes(core, number)]
                answer.awaited = core.catch_up.unreachable_awaited
                answer.nonce = core.store.nonce
            for number in query.partitions:
                if partitions.serves(number, ReplicaUse.HINTS):
                    has_hints = core.hints.may_hold_any(number)
                    (answer.with_hints if has_hints else answer.without_hints).append(number)
            answer.catalog = self._catalog() if query.wants_catalog else None
            # Only the hashes of empty leaves can be compressed. In a small cluster, they would be
            # most of a backup's traffic.
            if query.accepts_compressed and 4 * hashes.count(0) > 3 * len(hashes):
                answer.hashes, answer.is_compressed = zlib.compress(hashes, 1), True
        return answer

    def _is_draining(self, backup: bytes) -> bool:
        """Return whether writes from before a backup's first query are still not in the records."""
        pending = self._drains.pop(backup, None)
        if pending is None:
            pending = [feature.drain_writes() for feature in self._core.features]
        if len(self._drains) >= BACKUPS_MAX:
            del self._drains[next(iter(self._drains))]
        self._drains[backup] = [remaining for remaining in pending if remaining()]
        return bool(self._drains[backup])

    def _damaged(self, space: bytes) -> set[int]:
        """Return the partitions that have a damaged entry in a key space."""
        keys = self._core.store.buffer.quarantined()
        return {self._core.ring.partition_of_engine_key(key) for key in keys if key[:1] == space}

    def _catalog(self) -> NodeCatalog:
        core = self._core
        tables = core.registry.all_settings()
        stored = [table_id for table_id, _, _ in core.records.table_stats.sizes() or ()]
        return NodeCatalog(tables, core.tables.limits_of(tables), stored)

    @override
    def work_for(self, allowance: int) -> int:
        """Advance the pages in progress by one chunk each, round-robin."""
        cost = 0
        while self._pages and cost < allowance:
            self._allowance = allowance - cost
            request, page = self._pages.popleft()
            with request:
                if spent := next(page, 0):
                    self._pages.append((request, page))
                    cost += spent
        return cost

    @override
    def on_error(self, error: Exception) -> None:
        self.requests.fail_all(error)
        self._pages.clear()

    def _read(self, request: OpenRequest, query: CopyQuery) -> Iterator[int]:
        """Read one page of records and send it to the client. Yields the cost of each chunk."""
        scanner = BoundedScanner(self._core.store)
        rows: list[tuple[bytes, bytes]] = []
        size = 0
        # Collected during the read, because a partition can be repaired before the page is sent.
        unreliable = set() if query.hints else set(self._core.partitions.awaiting)
        for first, end in spans_of(query.leaves, 0):
            low, high = max(leaf_start(first), query.start), leaf_start(end)
            if query.hints:
                low = SPACE_HINTS + low[1:]
                high = SPACE_HINTS + high[1:] if end < LEAVES else BEYOND_HINTS
            scanner.begin(low, high)
            while not scanner.done:
                if BACKUP_PAGE_ROWS.is_reached_by(len(rows)) or size >= PAGE_BYTES_MAX:
                    self._send_page(
                        request, query, rows, SPACE_RECORDS + scanner.at[1:], unreliable
                    )
                    return
                if not request.is_awaited:
                    request.abandon()
                    return
                if not scanner.prefetch():
                    yield self._allowance
                    continue
                try:
                    chunk = scanner.read(min(self._allowance // RECORD_READ + 1, ROWS_MAX))
                except EngineFailed as error:
                    problem = Overloaded(str(error) or "the storage engine has failed")
                    request.refuse(problem)
                    return
                unreliable |= self._damaged(low[:1])
                if query.hints:
                    chunk = [
                        (SPACE_RECORDS + key[1:], stored_record_of_hint(hint))
                        for key, hint in chunk
                    ]
                for key, copy in chunk:
                    rows.append((key, with_local_dot(copy, NO_LOCAL_DOT)))
                    size += len(key) + len(copy)
                yield scanner.cost + len(chunk) * RECORD_COPIED
        self._send_page(request, query, rows, b"", unreliable)

    def _send_page(
        self,
        request: OpenRequest,
        query: CopyQuery,
        rows: list[tuple[bytes, bytes]],
        next_start: bytes,
        unreliable: set[int],
    ) -> None:
        """Send a page, unless this node stopped serving one of its partitions during the read."""
        partitions = self._core.partitions
        shift = partitions.ring.shift
        numbers = {leaf >> shift for leaf in query.leaves}
        use = ReplicaUse.HINTS if query.hints else ReplicaUse.COPY
        for number in sorted(numbers):
            if not partitions.serves(number, use):
                problem = Overloaded(f"this node does not serve partition {number} at the moment")
                request.refuse(problem)
                return
        answer = CopyAnswer(query.request, rows, next_start, sorted(unreliable & numbers))
        request.respond(encode(answer))

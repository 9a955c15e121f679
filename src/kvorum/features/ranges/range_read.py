"""Range reads: return the records between two sort keys of a partition key, page by page.

A page is read as a sequence of chunks (``protocol/requests/range_chunks.py``). Reading a chunk
works like a get of up to 64 records at once. The coordinator reads its local chunk, asks as many
other owners as ``r`` requires to compare it with theirs, merges the results, and repairs any
differences. Each row is therefore as fresh as a get with the same ``r``, and is read from another
region whenever that get would be. A page is not a snapshot, because its chunks are read at
different times.

An owner that has the same records responds with only a few bytes, so a range read causes little
more network traffic than the values that the client receives.

Long runs of tombstones are skipped by a *probe*, which is a chunk without records. It ends at the
first record that is live on any replica of the quorum, so no merged record before it is live.

The chunks of an atomic table are read from the Raft leader instead, as its gets are
(``features/atomic/leader_scan.py``).

Range reads are foreground work, but have their own limits. A node starts at most one chunk per
event loop iteration, however many range reads are in progress, and a page ends at ``PAGE_ROWS_MAX``
rows or ``RANGE_PAGE_BYTES`` bytes.

No storage state is kept between two chunks. If the table is dropped, the next chunk is refused.
Restored records are read like any others, and clocks matter only for values that expire.
"""

from collections import deque
from collections.abc import Mapping
from typing import Final

from kvorum.base.durations import PEER_WAIT
from kvorum.base.overrides import override
from kvorum.base.probes import probe
from kvorum.base.thresholds import RANGE_PAGE_BYTES
from kvorum.errors import (
    TOO_MANY_IN_FLIGHT,
    BadRequest,
    Overloaded,
    QuorumNotMet,
    Refused,
    error_of,
)
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.quorum import Resolution
from kvorum.model.records.liveness import is_live
from kvorum.model.records.merge import merge
from kvorum.model.records.record import RecordInvalid, check_layout, supersedes
from kvorum.model.records.stored_record import record_of
from kvorum.model.request_settings import RequestSettings
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel, count_duration, record_latency
from kvorum.protocol.feature import Feature
from kvorum.protocol.health.synced_writes import has_kept_data
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.outcomes import count_refused_query
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION, ReplicaUse
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.protocol.request_handlers import RequestHandler, readers
from kvorum.protocol.requests.get import ABSENT, response_frame
from kvorum.protocol.requests.local_get import GetResult, local_get
from kvorum.protocol.requests.quorum_read import (
    RESPONSE_FLAGS,
    SLOPPY_ADVICE,
    LocalState,
    RestartableRead,
    reads_substitutes,
)
from kvorum.protocol.requests.range_chunks import RangeChunk, end_of_key
from kvorum.protocol.requests.replica_set import ReplicaSet
from kvorum.protocol.requests.validation import bad_get
from kvorum.protocol.timers import Timer
from kvorum.storage.engine import EngineFailed
from kvorum.storage.prefetch import Wait
from kvorum.wire.batch_client import MALFORMED, RESPONSIVE, Link, ReplyHandler, pack_range
from kvorum.wire.client_frames import LEADER_SCAN, WHOLE_RECORD, get_frame
from kvorum.wire.codec import encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import Message
from kvorum.wire.messages.listing import Standing
from kvorum.wire.messages.ranges import (
    RangeAnswer,
    RangeChunkInvalid,
    RangeChunkQuery,
    RangeChunkResponse,
    RangeQuery,
    RangeRow,
    decode_chunk_query,
    decode_chunk_response,
    encode_chunk_message,
)
from kvorum.wire.scan_result import decode_scan_result

PAGE_ROWS_MAX: Final = 1000
# Maximum number of records that are read for one page, including deleted records.
RECORDS_EXAMINED_MAX: Final = 4096


class RangePage:
    """A client's range query, and the rows that have been collected for its response."""

    __slots__ = (
        "end", "examined", "flags", "generation", "has_connected", "may_retry",
        "prefix", "probe_at", "query", "ranges", "received_at", "request", "rows", "size", "start",
    )  # fmt: skip

    def __init__(
        self, ranges: "RangeReads", request: OpenRequest, query: RangeQuery, prefix: bytes
    ) -> None:
        self.ranges = ranges
        self.request = request
        self.query = query
        # The common prefix of the records' engine keys: everything except the sort key.
        self.prefix = prefix
        # The engine keys from ``start`` (inclusive) to ``end`` (exclusive) remain to be read.
        self.start = prefix + query.start
        self.end = end_of_key(prefix) if query.end is None else prefix + query.end
        # The highest reap generation seen while reading this page. This is a per-partition number
        # that increases before tombstones are removed. Records that were read under a lower number
        # are refused.
        self.generation = FIRST_GENERATION
        self.rows: list[RangeRow] = []
        self.received_at = 0
        self.size = 0
        self.examined = 0
        self.flags = 0
        # Whether this page has already asked for connections to the owners that were not connected
        # (see ``OwnerConnections``).
        self.has_connected = False
        # Whether to try once more if too few owners are available. This is set if the node's own
        # replica is new, because new owners refuse reads until they have heard from each other.
        self.may_retry = False
        # If the next chunk is a probe, the wall time at which it looks for live records, or else 0.
        self.probe_at = 0

    def plan_probe(self, core: Core, is_among_tombstones: bool) -> None:
        """Decide whether the next chunk is a probe."""
        query, wall = self.query, core.peer_clocks.wall
        table = core.registry.live(query.table_id)
        # Only its merged record shows whether a counter is cleared.
        if self.probe_at or table is None or table.resolution is Resolution.COUNTER:
            self.probe_at = 0
            return
        dead_ranges = core.replica_handler.chunks.dead_ranges
        start, end = dead_ranges.skip(query.table_id, self.start, self.end, query.reverse, wall)
        if is_among_tombstones or start != self.start or end != self.end:
            self.probe_at = wall

    def retry(self) -> None:
        """Read the current chunk again."""
        with self.request:
            self.ranges.advance(self)

    def on_prefetched(self) -> None:
        with self.request:
            self.ranges.enqueue(self)

    def add_chunk(self, read: "RangeChunkCoordinator", flags: int, replica_ids: bytes) -> None:
        """Add the rows of a chunk, then respond to the client or read the next chunk."""
        reverse = self.query.reverse
        wall = read.core.peer_clocks.wall
        keys = [key for key in read.merged_keys() if read.low <= key < read.high]
        keys.sort(reverse=reverse)
        self.start, self.end = (self.start, read.low) if reverse else (read.high, self.end)
        self.examined += len(keys)
        row_count = len(self.rows)
        self.flags |= flags
        for key in keys:
            record = read.merged_record(key)
            if not is_live(record, 0, wall):
                continue
            payload = (
                read.row_payload(flags, replica_ids, key, record) if self.query.values else b""
            )
            self.add_row(key, payload)
            if self.is_full:
                break
        self.plan_probe(read.core, len(self.rows) == row_count)
        self.ranges.advance(self)

    def add_row(self, key: bytes, payload: bytes) -> None:
        """Add a row. If that fills the page, the next page continues after this row."""
        self.rows.append((key[SORT_KEY_OFFSET:], payload))
        self.size += len(key) + len(payload)
        if self.is_full:
            if self.query.reverse:
                self.end = key
            else:
                self.start = key + b"\0"

    @property
    def chunk_rows(self) -> int:
        """How many records to read for the next chunk of a non-atomic table."""
        if self.examined > len(self.rows):
            return ROWS_MAX  # Among tombstones, small chunks would take many round trips.
        return min(self.query.limit - len(self.rows), ROWS_MAX)

    @property
    def is_full(self) -> bool:
        """Whether no further row fits on the page."""
        return len(self.rows) >= self.query.limit or RANGE_PAGE_BYTES.is_exceeded_by(self.size)

    @property
    def done(self) -> bool:
        """Whether the page is ready to be sent."""
        return self.start >= self.end or self.is_full or self.examined >= RECORDS_EXAMINED_MAX

    def response(self) -> RangeAnswer:
        """Return the response with all rows that have been read."""
        resume = None
        if self.start < self.end:
            resume = (self.end if self.query.reverse else self.start)[SORT_KEY_OFFSET:]
        return RangeAnswer(self.query.request, self.rows, resume, self.flags)


class LeaderChunkRead:
    """Reads one chunk of an atomic table from the leader of its partition."""

    __slots__ = ("_core", "_page", "_table")

    def __init__(self, core: Core, page: RangePage, table: RequestSettings) -> None:
        self._core = core
        self._page = page
        self._table = table

    def start(self) -> None:
        page, flags = self._page, LEADER_SCAN | WHOLE_RECORD
        reverse = int(page.query.reverse)
        most = min(page.query.limit - len(page.rows), ROWS_MAX)
        frame = get_frame(0, flags, self._table.id, page.start, page.end, reverse, most)
        local_get(self._core, frame, self._on_result)

    def _on_result(self, result: GetResult | Refused) -> None:
        page = self._page
        with page.request:
            if isinstance(result, Refused):
                page.ranges.refuse(page, result)
            else:
                self._add_rows(result)
                page.ranges.advance(page)

    def _add_rows(self, result: GetResult) -> None:
        page, chunk = self._page, decode_scan_result(result.values[0].data)
        if page.query.reverse:
            page.end = chunk.start
        else:
            page.start = chunk.end
        page.examined += ROWS_MAX  # The leader does not say how many deleted records it skipped.
        flags = RESPONSE_FLAGS[Resolution.ATOMIC]
        page.flags |= flags
        for key, record in chunk.rows:
            # The response would hide a value that has expired by this node's clock.
            if not is_live(record, 0, self._core.peer_clocks.wall):
                continue
            frame = b""
            if page.query.values:
                frame = response_frame(
                    self._core, self._table, 0, flags, result.replica_ids, key, record
                )
            page.add_row(key, frame[LENGTH_BYTES:])
            if page.is_full:
                break


class OwnerConnections(ReplyHandler):
    """Delays a page until the connections to its owners are open or have failed.

    In a large cluster, a node connects to most other nodes only on demand. Without this delay, the
    read would treat unconnected owners as unavailable.
    """

    __slots__ = ("_page", "_pending")

    def __init__(self, page: RangePage, pending: int) -> None:
        self.wants_disk = False
        self._page = page
        self._pending = pending

    @override
    def on_ok(self, peer: int) -> None:
        self._pending -= 1
        if not self._pending:
            self._page.ranges.advance(self._page)

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        self.on_ok(peer)

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        self.on_ok(peer)

    @override
    def on_lost(self, peer: int) -> None:
        self.on_ok(peer)


class RangeChunkCoordinator(RestartableRead):
    """Coordinates the quorum read and the read repair of one chunk (a part of the range).

    ``base`` holds this node's records, whose hashes were sent to the peers. ``changed`` holds the
    merged record of each key for which a peer had newer or additional data. Together they cover all
    keys from ``low`` to ``high``.
    """

    __slots__ = (
        "_encoded_query",
        "_first",
        "_last",
        "_probe_at",
        "_repaired",
        "_unrepaired_responses",
        "base",
        "changed",
        "high",
        "low",
        "page",
    )  # fmt: skip

    def __init__(
        self,
        core: Core,
        page: RangePage,
        chunk: RangeChunk,
        replicas: ReplicaSet,
        table: RequestSettings,
        generation: int,
    ) -> None:
        query = page.query
        super().__init__(
            core,
            page.request.client,
            query.request,
            table,
            page.start,
            query.partition_key,
            replicas,
        )
        self.set_quorum(query.r, query.sloppy)
        self.generation = generation
        self.page = page
        self._probe_at = page.probe_at
        self.low = self._first = chunk.start
        self.high = self._last = chunk.end
        self.base = {key: record_of(copy) for key, copy in chunk.stored_records.items()}
        self.changed: dict[bytes, bytes] = {}
        # The records that have already been written to the local replica by read repair.
        self._repaired: dict[bytes, bytes] = {}
        # The peers' responses that have not been used for read repair yet. None means that the peer
        # has the same records as this node.
        self._unrepaired_responses: list[tuple[int, RangeChunkResponse | None]] = []
        self._encoded_query = encode_chunk_message(
            RangeChunkQuery(chunk.end, query.reverse, chunk.hashes(), page.probe_at)
        )

    @override
    def send_read(self, link: Link) -> bool:
        entry = pack_range(self._first, self._encoded_query, self.replicas.epoch, self.generation)
        return link.send_op(entry, self)

    @override
    def send_remote_read(self, link: Link, epoch: int, handler: ReplyHandler) -> bool:
        # This node usually has none of the records, so the response is a whole chunk and often too
        # large for the ordinary connection. Being redirected would take a second round trip between
        # the regions, and the read could time out where a get succeeds.
        large_link = self.env.large_links[link.peer]
        if large_link.state == RESPONSIVE:
            link = large_link
        elif large_link.on_demand and not large_link.connected:
            probe("range.connects_to_other_region")
            large_link.request_connection()  # Open it meanwhile, in case the read is redirected.
        return link.connect_across_regions(handler, self.env.now) or link.send_op(
            pack_range(self._first, self._encoded_query, epoch, self.generation), handler
        )

    @override
    def merge_remote(self, generation: int, record: bytes) -> bool:
        """Merge a chunk that does not count toward ``r``. Return False if it may lack records."""
        try:
            answer = decode_chunk_response(record)
            self._merge_rows(answer)
        except (RangeChunkInvalid, RecordInvalid):
            return False
        return not answer.catching_up

    @override
    def merge_local(self, hinted: bool) -> None:
        chunks, query = self.core.replica_handler.chunks, decode_chunk_query(self._encoded_query)
        try:
            self._merge_rows(chunks.compare(self._first, query, False, hinted))
        except EngineFailed:
            self.local_state = LocalState.UNUSABLE

    # Responses of peers.

    @override
    def on_ok(self, peer: int) -> None:
        """Count the response of a peer that has the same records as this node."""
        self._count(peer, None)

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        """Merge the records that differ between a peer and this node, and count the response."""
        with self.page.request:
            try:
                answer = decode_chunk_response(record)
                self._merge_rows(answer)
            except (RangeChunkInvalid, RecordInvalid):
                self.on_refusal(peer, MALFORMED, b"")
                return
            self._count(peer, answer)

    @override
    def on_catching_up(self, peer: int, generation: int, record: bytes) -> None:
        """Treat the response as malformed. Only single-key reads may return this status."""
        self.on_refusal(peer, MALFORMED, b"")

    def _merge_rows(self, answer: RangeChunkResponse) -> None:
        """Merge a peer's records. Raises ``RangeChunkInvalid`` if they are outside this chunk."""
        reverse = self.page.query.reverse
        overlaps = answer.start < self._last if reverse else answer.end > self._first
        if not (overlaps or self._probe_at) or (
            answer.end < self._last if reverse else answer.start > self._first
        ):
            raise RangeChunkInvalid(
                "a replica's response to a range read does not cover the start of the requested "
                "range; check that all nodes run compatible kvorum versions"
            )
        rows: list[tuple[bytes, bytes]] = []
        for sort_key, record in answer.rows:
            key = self.page.prefix + sort_key
            check_layout(record, 0)
            if not self._first <= key < self._last:
                raise RangeChunkInvalid(
                    "a replica's response to a range read contains a record outside the "
                    "requested range; check that all nodes run compatible kvorum versions"
                )
            rows.append((key, record))
        for key, record in rows:
            current = self.merged_record(key)
            if not current or supersedes(record, current):
                self.changed[key] = record
            elif not supersedes(current, record):
                self.changed[key] = merge(current, record)
        if not self.answered:
            self.low = max(self.low, answer.start)
            self.high = min(self.high, answer.end)

    def _count(self, peer: int, answer: RangeChunkResponse | None) -> None:
        """Count a peer's response, and finish the read if the quorum is now reached."""
        self._unrepaired_responses.append((peer, answer))
        if self.answered:
            self.repair_replicas()
        if answer is not None and answer.catching_up:
            if answer.is_incomplete:
                self.incomplete |= self.replicas.bits[peer]
            self.count_catching_up(self.replicas.bits[peer])
        else:
            self.count_response(self.replicas.bits[peer])

    def merged_keys(self) -> list[bytes]:
        """Return the keys of all records that were found, unsorted."""
        if not self.changed:
            return list(self.base)
        return list(self.base | self.changed)

    def merged_record(self, key: bytes) -> bytes:
        """Return the merged record of a key, or ``ABSENT`` if no replica has one."""
        return self.changed.get(key) or self.base.get(key, ABSENT)

    def row_payload(self, flags: int, replica_ids: bytes, key: bytes, record: bytes) -> bytes:
        """Return the payload of the response that a get of ``key`` would receive."""
        frame = response_frame(self.core, self.table, self.request, flags, replica_ids, key, record)
        return frame[LENGTH_BYTES:]

    # Finishing the read.

    @override
    def deliver(self) -> None:
        record_latency(self.env, self.env.now - self.started_at)
        with self.page.request:
            self.page.add_chunk(self, self.response_flags(), self.responder_ids())
            self.repair_replicas()

    @override
    def refuse(self, why: str) -> None:
        self.answered = True
        if self.page.may_retry:
            self.page.may_retry = False
            self.core.timers.at(self.env.now + PEER_WAIT.us, self.page.retry)
            return
        text = self.refusal_text(why) + (f". {SLOPPY_ADVICE}" if self.is_exact else "")
        with self.page.request:
            self.page.ranges.refuse(self.page, QuorumNotMet(text))
            self.repair_replicas()

    @override
    def on_stale_generation(self, stale: bytes) -> None:
        """Read the chunk again, because a peer reports that tombstones may have been removed.

        The new read uses the peer's higher reap generation.
        """
        generations = self.core.reap_generations
        _, generation = generations.read_again(self.key, stale, self.replicas.hinted)
        if generation > self.generation:
            self.page.generation = generation
            self.restart()

    @override
    def restart(self) -> None:
        """Abandon this read, and let the page read the same chunk again."""
        self.answered = True
        self.page.ranges.advance(self.page)

    # Read repair.

    def repair_replicas(self) -> None:
        """Send the merged records to all replicas whose responses were out of date."""
        changed = self.changed
        if changed and self.replicas.my_bit and self.local_state is not LocalState.UNUSABLE:
            for key, record in changed.items():
                if self._repaired.get(key) != record:
                    self._repaired[key] = record
                    self.repair_local(key, record)
        for peer, answer in self._unrepaired_responses:
            self._repair_rows_of(peer, answer)
        self._unrepaired_responses = []

    def _repair_rows_of(self, peer: int, answer: RangeChunkResponse | None) -> None:
        peer_records: dict[bytes, bytes] = {}
        lacking: dict[bytes, None] = {}
        start, end = self._first, self._last
        if answer is not None:
            start, end = answer.start, answer.end
            peer_records = {self.page.prefix + sort_key: record for sort_key, record in answer.rows}
            keys = list(self.base)
            lacking = {keys[index]: None for index in answer.missing if 0 <= index < len(keys)}
        for key in self.changed | lacking:
            if start <= key < end:
                record = self.merged_record(key)
                peer_record = peer_records.get(key, ABSENT)
                if not peer_record and key not in lacking:
                    peer_record = self.base.get(key, ABSENT)
                if peer_record != record:
                    self.repair_peer(peer, key, record)


class RangeReads(Feature):
    """The node feature that serves range queries."""

    __slots__ = ("_core", "_read_at", "_timer", "_waiting", "requests")

    def __init__(self, core: Core) -> None:
        self._core = core
        # Pages that are waiting to read their next chunk.
        self._waiting: deque[RangePage] = deque()
        # The time of the event loop iteration in which the last chunk was started.
        self._read_at = -1
        self._timer = Timer(core.timers, self._on_timer)
        self.requests = OpenRequests(core, "a range read", in_flight=True)

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {
            RangeQuery: RequestHandler(self.on_query, readers, is_counted=True, needs_time=True)
        }

    @property
    @override
    def has_pending_requests(self) -> bool:
        return bool(self.requests)

    @override
    def on_sweep(self) -> bool:
        return bool(self.requests)

    def on_query(self, client: ClientChannel, query: RangeQuery) -> None:
        """Start reading a page. Raises ``Refused``."""
        try:
            self._check(client, query)
        except Refused:
            self._core.env.counters.range_pages_refused += 1
            raise
        key = self._core.requests.locator.engine_key(query.table_id, query.partition_key, b"")
        with self.requests.admit(client, query.request, query.table_id) as request:
            page = RangePage(self, request, query, key)
            page.received_at = self._core.env.now
            partition = self._core.ring.partition_of_engine_key(key)
            page.may_retry = partition in self._core.partitions.initializing
            page.plan_probe(self._core, False)
            self.advance(page)
        self._core.schedule_sweep()

    def _check(self, client: ClientChannel, query: RangeQuery) -> None:
        """Raise ``Refused`` if the query is invalid or the node is overloaded."""
        core = self._core
        requests = core.requests
        config = requests.config
        key_length = len(query.partition_key)
        # Allow one byte more than the maximum length of a sort key, because a follow-up page starts
        # at the previous page's last sort key with one byte appended.
        sort_length = max(len(query.start), len(query.end or b"")) - 1
        core.tables.live(query.table_id)
        if (
            not 0 < key_length <= config.partition_key_bytes_max
            or sort_length > config.sort_key_bytes_max
            or not 0 <= query.r <= core.ring.n
        ):
            raise error_of(*bad_get(config, core.ring.n, key_length, max(sort_length, 0), query.r))
        if not 1 <= query.limit <= PAGE_ROWS_MAX:
            raise BadRequest(f"limit must be between 1 and {PAGE_ROWS_MAX}, but is {query.limit}")
        if requests.is_full(client):
            raise Overloaded(TOO_MANY_IN_FLIGHT)

    def advance(self, page: RangePage) -> None:
        """Send the page if it is complete, and otherwise schedule the read of its next chunk."""
        if not page.request.is_open:
            return  # The request has failed with an internal error.
        if page.done or not page.request.is_awaited:
            self._core.env.counters.range_pages += 1
            self._succeed(page)
            return
        core = self._core
        if not core.store.buffer.is_cold or core.replica_handler.chunks.prefetch(
            page.start, page.end, page.query.reverse, Wait(page.on_prefetched), page.probe_at
        ):
            self.enqueue(page)

    def enqueue(self, page: RangePage) -> None:
        """Schedule the read of a page's next chunk."""
        self._waiting.append(page)
        if self._read_at == self._core.env.now:
            self._timer.start_within(1)
        elif not self._timer.is_running:
            self._read_next()

    def _on_timer(self) -> None:
        """Start one chunk in this event loop iteration."""
        self._read_next()
        if self._waiting:
            self._timer.start_within(1)

    def _read_next(self) -> None:
        """Read the next chunk of the page that has waited longest."""
        page = self._waiting.popleft()
        self._read_at = self._core.env.now
        with page.request:
            self._read_chunk(page)

    def _read_chunk(self, page: RangePage) -> None:
        core = self._core
        requests = core.requests
        query = page.query
        try:
            if not requests.has_capacity:
                raise Overloaded(TOO_MANY_IN_FLIGHT)
            table = core.tables.live(query.table_id)
        except Refused as error:
            self.refuse(page, error)
            return
        if table.resolution is Resolution.ATOMIC:
            LeaderChunkRead(core, page, RequestSettings(table)).start()
            return
        partition = core.ring.partition_of_engine_key(page.start)
        replicas = requests.replica_sets.of(page.start)
        if core.env.on_demand and not page.has_connected and self._connect(page, replicas):
            return
        if core.ring.remote_entries and not replicas.regions:
            # Look up the owners in other regions. A node that does not own the partition normally
            # skips this lookup, because it forwards gets to an owner. Range reads are not
            # forwarded, so the lookup is needed here.
            requests.replica_sets.add_remote_owners(replicas, partition)
        settings = RequestSettings(table)
        sloppy = reads_substitutes(settings, query.sloppy, replicas)
        fallback_view = replicas.fallback_view
        standing = core.partitions.standing(partition)
        is_substitute = fallback_view is not None or core.partitions.writable[partition] >= 0
        if standing is Standing.UNUSABLE and sloppy and is_substitute:
            # As in a get, a fallback node reads its hints, and a future or former owner reads its
            # replica. Both count toward the quorum only if too few owners respond.
            standing = core.partitions.standing(partition, ReplicaUse.HINTS)
            replicas = fallback_view or replicas
        generation = max(page.generation, core.partitions.current[partition])
        local_state = LocalState.UNUSABLE
        chunk = RangeChunk(page.start, page.end, {})
        if standing is not Standing.UNUSABLE and core.partitions.current[partition] == generation:
            try:
                chunk = self._read_local(page, replicas.as_fallback)
            except EngineFailed:
                # The storage engine has failed. Leave the local replica marked as unusable, so that
                # the read relies on the other owners.
                pass
            else:
                local_state = self._local_state(partition, standing, chunk)
        read = RangeChunkCoordinator(core, page, chunk, replicas, settings, generation)
        requests.open.append(read)
        read.start(local_state)

    def _local_state(self, partition: int, standing: Standing, chunk: RangeChunk) -> LocalState:
        if chunk.damaged:
            # A read accepts incomplete replicas if all owners respond, but one of them must then
            # have the records that are missing here.
            is_alone = self._core.ring.owners(partition) == (self._core.me,)
            return LocalState.UNUSABLE if is_alone else LocalState.INCOMPLETE
        if standing is Standing.COMPLETE:
            return LocalState.COMPLETE
        is_kept = has_kept_data(self._core, partition)
        return LocalState.CATCHING_UP if is_kept else LocalState.INCOMPLETE

    def _read_local(self, page: RangePage, hinted: bool) -> RangeChunk:
        """Read this node's version of a page's next chunk. Raises ``EngineFailed``."""
        chunks, reverse = self._core.replica_handler.chunks, page.query.reverse
        if page.probe_at:
            chunk = chunks.probe(page.start, page.end, reverse, hinted, page.probe_at)
            if chunk.start < chunk.end:
                return chunk
            page.probe_at = 0
        return chunks.read(page.start, page.end, reverse, hinted, page.chunk_rows)

    def _connect(self, page: RangePage, replicas: ReplicaSet) -> bool:
        """Open any missing connections to the owners. Return whether the page must wait."""
        page.has_connected = True
        links = [owner.link for owner in replicas.other_owners]
        links = [link for link in links if link.on_demand and not link.connected]
        connections = OwnerConnections(page, len(links))
        for link in links:
            link.wait(connections, self._core.env.now)
        return bool(links)

    def refuse(self, page: RangePage, error: Refused) -> None:
        """Send the rows that the page already has, or refuse the request if there are none."""
        if page.rows:
            self._succeed(page)
        else:
            count_refused_query(self._core, page.query)
            self._core.env.counters.range_pages_refused += 1
            page.request.refuse(error)

    def _succeed(self, page: RangePage) -> None:
        env = self._core.env
        count_duration(env.counters.tables[page.query.table_id].range, env.now - page.received_at)
        page.request.respond(encode(page.response()))

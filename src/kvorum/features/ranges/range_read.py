"""Reads the records between two sort keys of one partition key, page by page.

A page is read in slices (``features/atomic/leader_scan.py``), one after the other. Each slice is a get of up to 64
records at once: the coordinator reads its own slice, asks as many of the other owners as ``r``
needs to compare theirs, merges, and repairs what differs. So each row is as fresh as a get with the
same ``r``, and is read from another region whenever the get would be. The page as a whole is not a
snapshot, because its slices are read at different times.

Equal owners answer with a few bytes, so a range costs the network little more than the values that
the client receives.

Ranges are foreground work with bounds of their own: a node reads one slice of its own in a turn,
whatever the number of ranges under way, and a page ends at ``PAGE_ROWS_MAX`` rows or
``PAGE_BYTES_MAX``.

Nothing is kept between two slices. So a table that was dropped is refused from the next slice on,
restored records are there like all others, and clocks matter only for values that expire.
"""

from collections import deque
from collections.abc import Mapping
from typing import Final

from kvorum.errors import BadRequest, Overloaded, QuorumNotMet, Refused, error_of
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.quorum import RequestSettings
from kvorum.model.records.merge import merge
from kvorum.model.records.record import RecordInvalid, check_layout, holds_value, supersedes
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort, count_duration, record_latency, refused
from kvorum.protocol.feature import Feature
from kvorum.protocol.outcomes import count_refused_query
from kvorum.protocol.replicas.partition_state import FIRST
from kvorum.protocol.request_handlers import Question, readers
from kvorum.protocol.requests.get import EMPTY, GetCoordinator
from kvorum.protocol.requests.range_chunks import Slice, end_of_key
from kvorum.protocol.requests.replica_set import ReplicaSet
from kvorum.protocol.requests.validation import FULL, bad_get
from kvorum.storage.engine import EngineFailed
from kvorum.wire.batch_client import MALFORMED, Link, ReplyHandler, pack_range
from kvorum.wire.client_frames import DEFAULT
from kvorum.wire.codec import encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import Message
from kvorum.wire.messages.ranges import (
    RangeAnswer,
    RangeQuery,
    RangeRow,
    SliceAnswer,
    SliceInvalid,
    SliceQuery,
    decode_slice_answer,
    encode_slice,
)

PAGE_ROWS_MAX: Final = 1000
PAGE_BYTES_MAX: Final = 1 << 20  # a page ends with the row that brings it past this size
EXAMINED_MAX: Final = 4096  # records read for one page, deleted ones included


class RangePage:
    """One query of a client, until its page is complete."""

    __slots__ = (
        "client", "end", "examined", "flags", "generation", "has_connected", "prefix", "query",
        "ranges", "received_at", "rows", "size", "start",
    )  # fmt: skip

    def __init__(
        self, ranges: "Ranges", client: ClientPort, query: RangeQuery, prefix: bytes
    ) -> None:
        self.ranges = ranges
        self.client = client
        self.query = query
        self.prefix = prefix  # the engine key of all records, without their sort keys
        self.start = prefix + query.start  # what is left to be read: from here ...
        self.end = end_of_key(prefix) if query.end is None else prefix + query.end  # ... to here
        self.generation = FIRST  # the highest reap generation met so far
        self.rows: list[RangeRow] = []
        self.received_at = 0
        self.size = 0
        self.examined = 0
        self.flags = 0
        self.has_connected = False  # see ``OwnerConnections``

    def add_slice(self, read: "SliceRead", flags: int, names: bytes) -> None:
        """Add the rows of a slice; answer the client if that completes the page."""
        reverse = self.query.reverse
        wall = read.core.clocks.wall
        keys = [key for key in read.merged_keys() if read.low <= key < read.high]
        keys.sort(reverse=reverse)
        self.start, self.end = (self.start, read.low) if reverse else (read.high, self.end)
        self.examined += len(keys)
        self.flags |= flags
        for key in keys:
            record = read.merged_record(key)
            if not holds_value(record, 0, wall):
                continue
            answer = read.answer_for(flags, names, key, record) if self.query.values else b""
            self.rows.append((key[SORT_KEY_OFFSET:], answer))
            self.size += len(key) + len(answer)
            if self.is_full:
                if reverse:
                    self.end = key
                else:
                    self.start = key + b"\0"
                break
        self.ranges.go_on(self)

    @property
    def is_full(self) -> bool:
        """Whether no further row fits on the page."""
        return len(self.rows) >= self.query.limit or self.size > PAGE_BYTES_MAX

    @property
    def done(self) -> bool:
        """Whether nothing more is read for the page."""
        return self.start >= self.end or self.is_full or self.examined >= EXAMINED_MAX

    def answer(self) -> RangeAnswer:
        """Return the answer with all rows that have been read."""
        resume = None
        if self.start < self.end:
            resume = (self.end if self.query.reverse else self.start)[SORT_KEY_OFFSET:]
        return RangeAnswer(self.query.request, self.rows, resume, self.flags)


class OwnerConnections(ReplyHandler):
    """Delays a page until the connections to its owners are open, or have failed.

    In a large cluster, a node connects to most other nodes only on demand. A read that started at
    once would take those owners for unavailable, and return the empty results of fallback nodes.
    """

    __slots__ = ("_page", "_pending")

    def __init__(self, page: RangePage, pending: int) -> None:
        self.wants_disk = False
        self._page = page
        self._pending = pending

    def on_ok(self, peer: int) -> None:
        self._pending -= 1
        if not self._pending:
            self._page.ranges.go_on(self._page)

    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        self.on_ok(peer)

    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        self.on_ok(peer)

    def on_lost(self, peer: int) -> None:
        self.on_ok(peer)


class SliceRead(GetCoordinator):
    """The read of one slice: a get of several records, until all that were asked have answered.

    ``base`` are this node's records, whose hashes the peers were sent. ``changed`` are those that
    peers know better or alone, merged. Both are complete from ``low`` to ``high``.
    """

    __slots__ = (
        "_first", "_heard", "_last", "_question", "_repaired", "base", "changed", "high", "low",
        "page",
    )  # fmt: skip

    is_of_page = True

    def __init__(
        self,
        core: Core,
        page: RangePage,
        found: Slice,
        replicas: ReplicaSet,
        table: RequestSettings,
        generation: int,
    ) -> None:
        query = page.query
        super().__init__(
            core, page.client, query.request, table, page.start, query.partition_key, replicas
        )
        self.want(query.r, query.sloppy)
        self.generation = generation
        self.page = page
        self.low = self._first = found.start
        self.high = self._last = found.end
        self.base = {key: record_of(copy) for key, copy in found.copies.items()}
        self.changed: dict[bytes, bytes] = {}
        self._repaired: dict[bytes, bytes] = {}  # what this node's own copy was brought to
        self._heard: list[tuple[int, SliceAnswer | None]] = []  # peers still to be repaired
        self._question = encode_slice(SliceQuery(found.end, query.reverse, found.hashes()))

    def _ask_replica(self, link: Link) -> bool:
        replicas = self.replicas
        if not link.ranges:  # It is away, or an older version, which would close the connection.
            if link.alive:
                self.refused |= replicas.bits[link.peer]
            return False
        entry = pack_range(self._first, self._question, replicas.epoch, self.generation)
        return link.ask_entry(entry, self)

    def ask_far(self, link: Link, epoch: int, handler: ReplyHandler) -> bool:
        if link.on_call and not link.connected:
            # Only the handshake tells whether the peer can read ranges.
            link.wait(handler, self.env.now)
            return True
        if not link.ranges:
            return False
        return link.ask_entry(
            pack_range(self._first, self._question, epoch, self.generation), handler
        )

    def merge_remote(self, generation: int, record: bytes) -> bool:
        """Merge the slice of an owner in another region; return False if it may be incomplete."""
        try:
            answer = decode_slice_answer(record)
            self._merge_rows(answer)
        except (SliceInvalid, RecordInvalid):
            return False
        return not answer.behind

    # Answers.

    def on_ok(self, peer: int) -> None:
        """Count a peer that has the same records."""
        self._count(peer, None)

    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        """Merge what a peer holds differently, and count it."""
        try:
            answer = decode_slice_answer(record)
            self._merge_rows(answer)
        except (SliceInvalid, RecordInvalid):
            self.on_refusal(peer, MALFORMED, b"")
            return
        self._count(peer, answer)

    def on_behind(self, peer: int, generation: int, record: bytes) -> None:
        """Refuse the answer to a get, which nobody has asked for."""
        self.on_refusal(peer, MALFORMED, b"")

    def _merge_rows(self, answer: SliceAnswer) -> None:
        """Merge a peer's records. Raises ``SliceInvalid`` if they are not of this slice."""
        reverse = self.page.query.reverse
        reached = answer.start < self._last if reverse else answer.end > self._first
        if not reached or (answer.end < self._last if reverse else answer.start > self._first):
            raise SliceInvalid("the answer leaves out the beginning of the slice")
        rows: list[tuple[bytes, bytes]] = []
        for sort_key, record in answer.rows:
            key = self.page.prefix + sort_key
            check_layout(record, 0)
            if not self._first <= key < self._last:
                raise SliceInvalid("a record is not of this slice")
            rows.append((key, record))
        for key, record in rows:
            held = self.merged_record(key)
            if not held or supersedes(record, held):
                self.changed[key] = record
            elif not supersedes(held, record):
                self.changed[key] = merge(held, record)
        if not self.answered:
            self.low = max(self.low, answer.start)
            self.high = min(self.high, answer.end)

    def _count(self, peer: int, answer: SliceAnswer | None) -> None:
        """Count a peer's answer; end the read if that makes ``r``."""
        self._heard.append((peer, answer))
        bit = self.replicas.bits[peer]
        behind = answer is not None and answer.behind
        if behind:
            self.behind |= bit
        else:
            self.answered_mask |= bit
        if self.answered:
            self._repair_replicas()
        elif self.answered_mask.bit_count() >= self.r:
            self._answer()
        else:
            if behind and not self._ask_next() and not self._reached:
                self._ask_fallback()
            if not self.answered and (self.failed or self.behind):
                self._judge()

    def merged_keys(self) -> list[bytes]:
        """Return the keys of all records that were found, in no order."""
        if not self.changed:
            return list(self.base)
        return list(self.base | self.changed)

    def merged_record(self, key: bytes) -> bytes:
        """Return the merged record of a key; empty if none was found."""
        return self.changed.get(key) or self.base.get(key, EMPTY)

    def answer_for(self, flags: int, names: bytes, key: bytes, record: bytes) -> bytes:
        """Return the payload with which a get of one of the keys would be answered."""
        return self._frame(flags, names, key, record)[LENGTH_BYTES:]

    # Ends.

    def _deliver(self) -> None:
        record_latency(self.env, self.env.now - self.started_at)
        flags = self._judge_answer()
        answered = self.answered_mask
        if answered.bit_count() < self.r:
            answered |= self.behind
        self.page.add_slice(self, flags, self.replicas.names(answered))
        self._repair_replicas()

    def _refuse(self, why: str) -> None:
        self.answered = True
        text = f"{why}: {self.answered_mask.bit_count()} of r={self.r} did"
        if not all(owner.link.ranges for owner in self.replicas.readers if owner.link.alive):
            text += "; some run an older version of kvorum, which cannot read ranges"
        self.page.ranges.refuse(self.page, QuorumNotMet(text))
        self._repair_replicas()

    def _restart(self, stale: bytes) -> None:
        """Read the slice again under a higher generation."""
        generations = self.core.generations
        _, generation = generations.read_again(self.key, stale, self.replicas.hinted)
        if generation > self.generation:
            self.page.generation = generation
            self.read_again()

    def read_again(self) -> None:
        """End this read, and begin anew with the same slice."""
        self.answered = True
        self.page.ranges.go_on(self.page)

    # Repair.

    def _repair_replicas(self) -> None:
        """Send the merged records to all nodes that have answered with less."""
        changed = self.changed
        if changed and self.replicas.my_bit and self.own is None:
            for key, record in changed.items():
                if self._repaired.get(key) != record:
                    self._repaired[key] = record
                    self._repair_own(key, record)
        for peer, answer in self._heard:
            self._repair_peer(peer, answer)
        self._heard = []

    def _repair_peer(self, peer: int, answer: SliceAnswer | None) -> None:
        theirs: dict[bytes, bytes] = {}
        lacking: dict[bytes, None] = {}
        start, end = self._first, self._last
        if answer is not None:
            start, end = answer.start, answer.end
            theirs = {self.page.prefix + sort_key: record for sort_key, record in answer.rows}
            keys = list(self.base)
            lacking = {keys[place]: None for place in answer.lacking if 0 <= place < len(keys)}
        for key in self.changed | lacking:
            if start <= key < end:
                record = self.merged_record(key)
                held = theirs.get(key, EMPTY)
                if not held and key not in lacking:
                    held = self.base.get(key, EMPTY)
                if held != record:
                    self._repair(peer, key, record)


class Ranges(Feature):
    """Takes the range queries of clients for one node."""

    __slots__ = ("_armed", "_core", "_read_at", "_waiting", "open")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._waiting: deque[RangePage] = deque()  # for their next slice
        self._read_at = -1  # the turn in which this node has last read a slice of its own
        self._armed = False
        self.open = 0  # pages that have no answer yet

    def request_handlers(self) -> Mapping[type[Message], Question]:
        return {RangeQuery: Question(self.on_query, readers, is_counted=True)}

    @property
    def has_pending_requests(self) -> bool:
        return self.open > 0

    def on_sweep(self) -> bool:
        return self.open > 0

    def on_query(self, client: ClientPort, query: RangeQuery) -> None:
        """Start a page."""
        try:
            self._check(client, query)
        except Refused:
            self._core.env.counters.range_pages_refused += 1
            raise
        client.in_flight += 1
        self.open += 1
        key = self._core.requests.locator.engine_key(query.table_id, query.partition_key, b"")
        page = RangePage(self, client, query, key)
        page.received_at = self._core.env.now
        self.go_on(page)
        self._core.schedule_sweep()

    def _check(self, client: ClientPort, query: RangeQuery) -> None:
        """Raise ``Refused`` for a query that cannot be answered."""
        core = self._core
        requests = core.requests
        config = requests.config
        key_length = len(query.partition_key)
        # A page can begin right behind the longest sort key.
        sort_length = max(len(query.start), len(query.end or b"")) - 1
        core.tables.live(query.table_id)
        if (
            not 0 < key_length <= config.partition_key_bytes_max
            or sort_length > config.sort_key_bytes_max
            or not 0 <= query.r <= core.ring.n
        ):
            raise error_of(*bad_get(config, core.ring.n, key_length, max(sort_length, 0), query.r))
        if not 1 <= query.limit <= PAGE_ROWS_MAX:
            raise BadRequest(f"limit {query.limit}: must lie between 1 and {PAGE_ROWS_MAX}")
        if requests.is_full(client):
            raise Overloaded(FULL)

    def go_on(self, page: RangePage) -> None:
        """Answer a page that is complete; read the next slice of another, perhaps next turn."""
        if page.done or page.client.closed:
            self._core.env.counters.range_pages += 1
            self._succeed(page)
            return
        self._waiting.append(page)
        if self._read_at != self._core.env.now and not self._armed:
            self._read_next()
        elif not self._armed:
            self._arm()

    def _arm(self) -> None:
        self._armed = True
        self._core.timers.at(self._core.env.now + 1, self._on_turn)

    def _on_turn(self) -> None:
        """Read one slice in this turn."""
        self._armed = False
        self._read_next()
        if self._waiting and not self._armed:
            self._arm()

    def _read_next(self) -> None:
        """Read the next slice of the page that has waited longest."""
        core = self._core
        page = self._waiting.popleft()
        self._read_at = core.env.now
        requests = core.requests
        query = page.query
        try:
            if not requests.has_room:
                raise Overloaded(FULL)
            table = core.tables.live(query.table_id)
        except Refused as error:
            self.refuse(page, error)
            return
        partition = core.ring.partition_of_engine_key(page.start)
        replicas = requests.replica_sets.of(page.start)
        if core.env.on_demand and not page.has_connected and self._connect(page, replicas):
            return
        if core.ring.far and not replicas.regions:
            # Unlike a get, a range is not forwarded, so any node may have to read another region.
            requests.replica_sets.add_remote_owners(replicas, partition)
        sloppy = table.sloppy if query.sloppy == DEFAULT else query.sloppy != 0
        standing = replicas.fallback_view
        reads = core.partitions.owned[partition] >= 0
        if not reads and sloppy and standing is not None:
            reads = core.partitions.current[partition] >= 0
            replicas = standing  # The hints here count if too few owners answer.
        generation = max(page.generation, core.partitions.current[partition])
        own: bytes | None = EMPTY
        found = Slice(page.start, page.end, {})
        if reads and core.partitions.current[partition] == generation:
            try:
                found = core.replica.slices.read(
                    page.start, page.end, query.reverse, replicas.as_fallback
                )
                own = None
            except EngineFailed:
                pass  # As if the copy here were damaged: other owners are asked instead.
        read = SliceRead(core, page, found, replicas, RequestSettings(table), generation)
        requests.open.append(read)
        read.start(own, core.replica.behind[partition] != 0 or found.damaged)

    def _connect(self, page: RangePage, replicas: ReplicaSet) -> bool:
        """Open the missing connections to the owners; return whether the page must wait."""
        page.has_connected = True
        links = [owner.link for owner in replicas.readers]
        links = [link for link in links if link.on_call and not link.connected]
        connections = OwnerConnections(page, len(links))
        for link in links:
            link.wait(connections, self._core.env.now)
        return bool(links)

    def refuse(self, page: RangePage, error: Refused) -> None:
        """Refuse a page, or answer it with the rows that it has already."""
        if page.rows:
            self._succeed(page)
        else:
            count_refused_query(self._core, page.query)
            self._core.env.counters.range_pages_refused += 1
            self._finish(page, refused(page.query.request, error))

    def _succeed(self, page: RangePage) -> None:
        env = self._core.env
        count_duration(env.counters.tables[page.query.table_id].range, env.now - page.received_at)
        self._finish(page, encode(page.answer()))

    def _finish(self, page: RangePage, frame: bytes) -> None:
        self.open -= 1
        page.client.answer(frame)

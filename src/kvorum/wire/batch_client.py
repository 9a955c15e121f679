"""The format of batches between nodes, and the side that sends them.

All operations that a node sends to a peer in one event loop iteration travel as one *batch*. The
peer responds with one frame at the end of its own iteration, after it has written to its
write-ahead log (WAL), so an ack has the durability level ``os``. The responses are in the same
order as the operations, so operations need no ids. Batches are numbered from 1 on each connection.
A response repeats the number and the operation count of its batch, and a mismatch closes the
connection.

When the peer has synced its WAL, it sends a *sync ack* with a batch number, which confirms that the
writes of all batches up to that number are on disk. Sync acks are sent only if a request is waiting
for one.

A response can be much larger than its batch. Once a response frame has reached
``RESPONSE_BYTES_MAX``, the remaining gets receive the status ``LATER``, and the sender retries
them.

    BATCH           u8 kind | u8 flags | u16 count | u32 number | operations
    operation       u8 op | u8 zero | u16 key length | u32 body length | u32 epoch |
                    u64 generation | engine key | body
    body of a hint  u16 owner | u8 w | u8 disks | stored record
    body of a run   a sequence of records (see ``record_runs.py``)
    BATCH_RESPONSE  u8 kind | u8 flags | u16 count | u32 number | one status byte per operation |
                    for each status other than OK: u32 length | u64 generation | payload
    SYNC_ACK        u8 kind | u8 zero | u16 zero | u32 number

``Link`` sends batches, and ``BatchServer`` in ``batch_server.py`` responds to them. Neither class
does any I/O, so both the server and the simulator can drive them. Batch numbers wrap around, so
they are compared by their difference.
"""

from abc import abstractmethod
from collections import deque
from struct import Struct
from typing import Final

from librt.strings import BytesWriter, read_i32_le, write_i32_le, write_i64_le
from mypy_extensions import i64, mypyc_attr
from xxhash import xxh3_128_digest

from kvorum.base.durations import HANDSHAKE_TIMEOUT, PEER_WAIT, STALLED_AFTER, UNRESPONSIVE_AFTER
from kvorum.base.overrides import override
from kvorum.model.binary import Unpack, u32, u64
from kvorum.model.latency_estimator import TIMEOUT_MAX_US, IntervalMean, LatencyEstimator
from kvorum.model.records.stored_record import HEAD_BYTES as COPY_HEAD_BYTES
from kvorum.model.records.stored_record import NO_LOCAL_DOT, with_local_dot
from kvorum.wire.framing import BATCH, FrameInvalid, pack_length
from kvorum.wire.progress import PeerProgress

# The types of operation in a batch.
OP_PUT: Final = 1  # Merge the stored record in the body into the receiver's record.
# Return the receiver's record. The body is empty, or is the digest of a record that the sender
# already has (see ``RECORD_EQUAL``).
OP_GET: Final = 2
OP_HINT: Final = 3  # Keep the record in the body as a hint for an unreachable owner.
# Merge all records in the body, which belong to one partition and are sorted by key.
OP_RUN: Final = 4
OP_RANGE: Final = 5  # Compare a range of records. The body is a ``RangeChunkQuery``.
# Operation 6 is retired, and its number must not be reused.
# Raft's AppendEntries for the partition's log (``features/atomic/raft/``).
OP_APPEND_ENTRIES: Final = 7
# A put from another region, which the receiver also replicates within its own region.
OP_CROSS_REGION_PUT: Final = 8

# Flag of a batch: the sender wants a second acknowledgment (sync ack) once the writes are on disk.
WANTS_SYNC_ACK: Final = 1
# The flag 2 of a batch is retired, and must not be reused.
# Flag of a response: the receiver will not send the requested acknowledgment that the writes are on
# disk.
NO_SYNC_ACK: Final = 1

# The status codes in the response to a batch.
OK: Final = 0  # A put was stored, or a get found no record.
RECORD: Final = 1  # A get found a record, which is the payload.
LATER: Final = 2  # The operation was postponed, and the sender should retry it.
RECORD_DAMAGED: Final = 3  # A get found that the receiver's record is damaged.
OVERLOADED: Final = 4  # The receiver has reached a resource limit.
UNWRITABLE: Final = 5  # The receiver's disk is full or has failed.
# The sender has missed a round of tombstone removal, so its record might contain deleted values.
# The payload has two u64 numbers that identify such rounds: the receiver's latest round (its reap
# generation), and the last round that removed data.
STALE_GENERATION: Final = 6
# The sender's topology is out of date. The payload is the topology version (epoch, u32) in which
# the partition's assignment last changed, according to the receiver.
OTHER_EPOCH: Final = 7
NOT_ASSIGNED: Final = 8  # The partition is not assigned to the receiver, or the table was dropped.
# The record is large, so the get must be repeated on the connection for large records.
USE_LARGE_CONNECTION: Final = 9
MALFORMED: Final = 10
NOT_READY: Final = 11  # The receiver does not serve the partition yet. Try another replica.
# A get found a record, but the receiver is still catching up on missed writes, so the record may be
# outdated.
RECORD_CATCHING_UP: Final = 12
# A get found no record, but the receiver is still catching up on missed writes, so the record may
# exist elsewhere.
NO_RECORD_CATCHING_UP: Final = 13
# The receiver's records in the requested key range differ from the sender's. The payload is a
# ``RangeChunkResponse`` with the differences. If there are none, the status is ``OK``.
RANGE_CHUNK: Final = 14
# Status 15 is retired, and its number must not be reused.
# Like the two statuses of a receiver that is catching up, but this one may also lack writes that it
# had synced, for example because its disk is new. The payload is the record, or empty.
RECORD_INCOMPLETE: Final = 16
# Like ``RECORD``, but without a payload, because the record has the digest in the get's body.
RECORD_EQUAL: Final = 17

# The states of a link, from worst to best. They are plain integers because every put and get
# compares them, and mypyc inlines such constants.
DISCONNECTED: Final = 0
# The peer has sent nothing for ``UNRESPONSIVE_AFTER``, so this node treats it as down.
UNRESPONSIVE: Final = 1
# A response has exceeded the peer's adaptive timeout, so other replicas should be tried first.
OVERDUE: Final = 2
RESPONSIVE: Final = 3

COUNT_MAX: Final = 65_535
# No more records are added to a response frame once it has reached this size.
RESPONSE_BYTES_MAX: Final = 8 << 20
# A batch of this size is not overdue while its connection advances, because sending it to another
# node would be expensive. Smaller batches are, so that requests avoid a peer behind a full link.
LARGE_BATCH_BYTES: Final = 64 << 10
# Hints and missed Raft entries wait while this many bytes are unanswered, so that requests do not
# queue behind all of them. On a slow link, the limit is what the link carries in one second.
BACKGROUND_BYTES_MAX: Final = 4 << 20
BATCH_NUMBER_MASK: Final = 0xFFFFFFFF
SLOW_PENALTY_US: Final = 20_000  # Added to the latency of a slow peer when peers are ranked.

_head: Final = Struct("<BBHI")
pack_head: Final = _head.pack
unpack_head: Final[Unpack[tuple[int, int, int, int]]] = _head.unpack_from
HEAD_BYTES: Final = _head.size
_op_header: Final = Struct("<BBHIIQ")
pack_op_header: Final = _op_header.pack
unpack_op_header: Final[Unpack[tuple[int, int, int, int, int, int]]] = _op_header.unpack_from
OP_HEADER_BYTES: Final = _op_header.size
_hint: Final = Struct("<HBB")
_pack_hint: Final = _hint.pack
unpack_hint: Final[Unpack[tuple[int, int, int]]] = _hint.unpack_from
HINT_BYTES: Final = _hint.size
# The size of the two fields that precede each payload in a response: the payload's length, and the
# partition's reap generation.
PAYLOAD_HEADER_BYTES: Final = 12


def pack_put(key: bytes, copy: bytes, epoch: int, generation: int, op: int = OP_PUT) -> bytes:
    """Encode a put of a stored record as a batch operation.

    A stored record has a header field that identifies this node's own last write of the key. That
    field is cleared, because it is private to this node's store.
    """
    writer = _start_op(op, key, len(copy), epoch, generation)
    write_i32_le(writer, read_i32_le(copy, 0))
    writer.write(NO_LOCAL_DOT)
    writer.write(copy[COPY_HEAD_BYTES:])
    return writer.getvalue()


def _start_op(op: int, key: bytes, body_length: i64, epoch: int, generation: i64) -> BytesWriter:
    """Return a writer that contains the header and the key of an operation.

    The header is the same as that of ``pack_op_header``, but this is faster for puts and gets.
    """
    key_length: i64 = len(key)
    writer = BytesWriter()
    write_i64_le(writer, op | key_length << 16 | body_length << 32)
    write_i32_le(writer, epoch)
    write_i64_le(writer, generation)
    writer.write(key)
    return writer


def pack_hint(
    key: bytes, owner: int, w: int, disks: int, copy: bytes, epoch: int, generation: int
) -> bytes:
    """Encode a hint as a batch operation.

    ``w`` is the write quorum of the original put, and ``disks`` is the number of replicas that had
    to have the put on disk.
    """
    size = HINT_BYTES + len(copy)
    head = pack_op_header(OP_HINT, 0, len(key), size, epoch, generation)
    return b"".join((head, key, _pack_hint(owner, w, disks), with_local_dot(copy, NO_LOCAL_DOT)))


def digest_for_get(record: bytes) -> bytes:
    """Return the digest by which a get names a record that its sender already has."""
    return xxh3_128_digest(record)


def pack_get_unless_equal(key: bytes, digest: bytes, epoch: int, generation: int) -> bytes:
    """Encode a get to which a peer responds with ``RECORD_EQUAL`` if its record has this digest."""
    return pack_op_header(OP_GET, 0, len(key), len(digest), epoch, generation) + key + digest


def pack_range(key: bytes, query: bytes, epoch: int, generation: int) -> bytes:
    """Encode a query for the range that starts at ``key`` as a batch operation."""
    return pack_op_header(OP_RANGE, 0, len(key), len(query), epoch, generation) + key + query


def pack_append_entries(key: bytes, body: bytes, epoch: int) -> bytes:
    """Encode a Raft AppendEntries request as a batch operation.

    ``key`` identifies the partition.
    """
    return _start_op(OP_APPEND_ENTRIES, key, len(body), epoch, 0).getvalue() + body


# This is no ``ABC``, because compiled ones share a cache that makes ``isinstance`` confuse them.
@mypyc_attr(allow_interpreted_subclasses=True)
class ReplyHandler:
    """Callbacks that receive the outcome of a batch operation. There is one object per request.

    For each operation, exactly one of ``on_ok``, ``on_record``, ``on_equal_record``,
    ``on_catching_up``, ``on_incomplete``, ``on_refusal``, ``on_later`` and ``on_lost`` is called.
    ``on_slow``, ``on_overdue`` and ``on_unresponsive`` may be called earlier. If ``wants_disk`` is
    set, ``on_ok`` is followed by ``on_disk``, or by ``on_lost`` if the connection closes before the
    sync ack arrives.
    """

    __slots__ = ("wants_disk",)

    def __init__(self) -> None:
        self.wants_disk = False

    @abstractmethod
    def on_ok(self, peer: int) -> None:
        """Called when the peer has stored a put, or has found no record for a get."""

    @abstractmethod
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        """Called with the peer's record, or with its response to a range comparison.

        ``generation`` identifies the latest round of tombstone removal that the peer had joined
        when it read the data.
        """

    @abstractmethod
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        """Called when the peer has refused the operation. ``status`` gives the reason."""

    def on_equal_record(self, peer: int, generation: int) -> None:
        """Called when the peer's record has the digest that was sent with the get."""
        self.on_refusal(peer, RECORD_EQUAL, b"")

    def on_catching_up(self, peer: int, generation: int, record: bytes) -> None:
        """Called with the record of a peer that is catching up and may lack acknowledged writes.

        ``record`` is empty if the peer has no record.
        """
        self.on_refusal(peer, RECORD_CATCHING_UP, record)

    def on_incomplete(self, peer: int, generation: int, record: bytes) -> None:
        """Like ``on_catching_up``, for a peer that has not kept its data."""
        self.on_catching_up(peer, generation, record)

    def on_later(self, peer: int) -> None:
        """Called when it is time to retry an operation that was postponed."""
        self.on_refusal(peer, LATER, b"")

    def on_disk(self, peer: int) -> None:
        """Called when the peer has synced the stored record to disk."""

    def on_slow(self, peer: int) -> None:
        """Called when the response is taking longer than the peer's 95th percentile latency."""

    def on_overdue(self, peer: int) -> None:
        """Called when the peer's adaptive timeout has expired. The response may still arrive."""

    def on_unresponsive(self, peer: int) -> None:
        """Called when the peer has not responded for ``UNRESPONSIVE_AFTER``.

        The response can still arrive later.
        """

    def on_lost(self, peer: int) -> None:
        """Called when the connection is lost, so no response or disk confirmation will arrive."""


class _Unanswered(ReplyHandler):
    """Waits for a peer without a request, so that the outcome does not matter."""

    @override
    def on_ok(self, peer: int) -> None:
        return

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        return

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        return


class Batch:
    """A sent batch that awaits its response, or the confirmation that its writes are on disk."""

    __slots__ = ("abandoned", "handlers", "hedged", "number", "sent_at", "size", "wants_sync_ack")

    def __init__(
        self, number: int, handlers: list[ReplyHandler], size: int, wants_sync_ack: bool
    ) -> None:
        self.number = number
        self.handlers = handlers
        self.size = size
        self.wants_sync_ack = wants_sync_ack
        self.sent_at = 0
        self.hedged = False
        self.abandoned = False


class Link:
    """Sends this node's puts and gets to one peer, over one connection at a time.

    A link outlives its connections. While its ``state`` is ``DISCONNECTED``, no operation can be
    sent. The first operation of an event loop iteration adds the link to the driver's list of dirty
    links. At the end of the iteration, the driver calls ``take_frames`` and writes all the frames
    together.

    The first operation also adds the peer to ``in_use``. The node checks only those links for
    timeouts, so idle links cost nothing, however many there are.
    """

    __slots__ = (
        "_bytes",
        "_capacity",
        "_dirty",
        "_frames",
        "_handlers",
        "_in_use",
        "_late_until",
        "_number",
        "_parts",
        "_transfer",
        "_unsent",
        "_wants_sync_ack",
        "_was_overdue",
        "awaiting_sync_ack",
        "batch_bytes_max",
        "down_since",
        "fastest_us",
        "finds_us_slow_until",
        "has_newer_topology",
        "hints_refused_until",
        "in_flight",
        "is_slow",
        "last_response_at",
        "latency",
        "missed_puts",
        "on_demand",
        "opened_at",
        "peer",
        "progress",
        "queue_bytes_max",
        "response_times",
        "state",
        "sync_times",
        "sync_us",
        "to_retry",
        "waiters",
    )  # fmt: skip

    def __init__(
        self,
        peer: int,
        dirty: list["Link"],
        in_use: dict[int, None],
        batch_bytes_max: int,
        queue_bytes_max: int,
        progress: PeerProgress | None = None,
        is_large: bool = False,
    ) -> None:
        self.peer = peer
        self.batch_bytes_max = batch_bytes_max
        self.queue_bytes_max = queue_bytes_max
        self.latency = LatencyEstimator()
        # The measurements and results of ``features/slow_peers.py``.
        self.response_times = IntervalMean()
        self.sync_times = IntervalMean()
        # The moving average of the time from sending a batch to its sync ack, or 0 at first.
        self.sync_us = 0
        # The fastest response on the current connection.
        self.fastest_us = TIMEOUT_MAX_US
        # Whether the peer is persistently much slower than the other peers.
        self.is_slow = False
        # Until this time, the peer considers this node slow.
        self.finds_us_slow_until = 0
        self.state = DISCONNECTED
        # When the peer last became unresponsive or its connection closed, or 0.
        self.down_since = 0
        # Whether responses were overdue when the last connection closed.
        self._was_overdue = False
        self.opened_at = 0
        # Whether the connection is opened only when it is needed. If so, a missing connection does
        # not mean that the peer is down.
        self.on_demand = False
        # When a response, or evidence of progress, last arrived.
        self.last_response_at = 0
        # The slow transfers on all connections with the peer, and those on this connection.
        self.progress = progress or PeerProgress()
        self._transfer = self.progress.large_batches if is_large else self.progress.batches
        # For each owner: the time until which this peer is sent no hints for that owner, because
        # the peer has refused such hints for lack of space.
        self.hints_refused_until: dict[int, int] = {}
        # The maximum size of the current batch, which is the queue limit minus the size of all
        # batches without a response. It is -1 while there is no connection.
        self._capacity = -1
        self.in_flight: deque[Batch] = deque()
        self.awaiting_sync_ack: deque[Batch] = deque()
        # The handlers whose operations the peer postponed. The next periodic call of ``sweep``
        # tells these handlers to retry.
        self.to_retry: list[ReplyHandler] = []
        # The handlers that are waiting for the peer to become reachable again, each with the time
        # at which the handler began to wait.
        self.waiters: deque[tuple[int, ReplyHandler]] = deque()
        # The peer may have missed puts, because the queue was full or the peer was unresponsive.
        self.missed_puts = False
        # The peer has refused an operation because it has a newer topology.
        self.has_newer_topology = False
        # Batches that were sent before this time are left out of the latency statistics. One long
        # delay holds up all batches in flight, and should be counted only once.
        self._late_until = 0
        self._dirty = dirty
        self._in_use = in_use
        self._number = 0
        self._unsent: list[Batch] = []
        self._frames: list[bytes] = []
        self._parts: list[bytes] = []
        self._handlers: list[ReplyHandler] = []
        self._bytes = 0
        self._wants_sync_ack = False

    @property
    def unanswered_bytes(self) -> int:
        """The total size of the operations that are queued or waiting for a response."""
        return self.queue_bytes_max - self._capacity + self._bytes if self.connected else 0

    def open(self, now: int) -> None:
        """Reset the state that belongs to a connection, because a new one has been opened."""
        assert not self.connected
        self._capacity = self.queue_bytes_max
        self.state = RESPONSIVE
        self.opened_at = now
        self.last_response_at = now
        self.hints_refused_until = {}
        self._number = 0
        self.missed_puts = False

    @property
    def expected_us(self) -> int:
        """The latency by which peers are ranked. A slow peer comes last even between its pauses."""
        return self.latency.mean + (SLOW_PENALTY_US if self.is_slow else 0)

    def expected_sync_us(self, now: int) -> int:
        """Return how soon the peer will have a new write on disk. A stall raises this at once."""
        expected = max(self.sync_us, self.expected_us)
        unsynced = self.awaiting_sync_ack or self.in_flight
        return max(expected, now - unsynced[0].sent_at) if unsynced else expected

    @property
    def is_reachable(self) -> bool:
        """Whether the peer may be asked, because it can be expected to respond."""
        return self.state >= OVERDUE or (self.on_demand and self.state == DISCONNECTED)

    @property
    def is_preferred(self) -> bool:
        """Whether the peer is reachable and can be expected to respond promptly."""
        return self.state == RESPONSIVE or (self.on_demand and self.state == DISCONNECTED)

    def is_long_down(self, now: int, started_at: int) -> bool:
        """Return whether the peer has been down for longer than a reconnection takes.

        ``started_at`` is the start of this node, which may never have been connected to the peer.
        """
        if self.down_since:
            return not self.is_reachable and self.down_since < now - PEER_WAIT.us
        return not self.is_reachable and started_at < now - HANDSHAKE_TIMEOUT.us

    @property
    def connected(self) -> bool:
        return self.state != DISCONNECTED

    @property
    def is_overdue(self) -> bool:
        """Whether the peer's responses are overdue, or were when its connection closed."""
        return self._was_overdue if self.state == DISCONNECTED else self.state != RESPONSIVE

    @property
    def is_only_probed(self) -> bool:
        """Whether nothing is waiting for the peer, except possibly an empty test batch."""
        return not (
            self.to_retry or self.waiters or any(batch.handlers for batch in self.in_flight)
        )

    @property
    def is_idle(self) -> bool:
        """Whether nothing is pending for this peer, so that its timeouts need not be checked."""
        return not (
            self.in_flight
            or self._handlers
            or self._unsent
            or self.to_retry
            or self.waiters
            or self.missed_puts
            or self.has_newer_topology
        )

    def is_stalled(self, now: int) -> bool:
        """Return whether the peer has been overdue for so long that reconnecting may help."""
        if self.state == RESPONSIVE or not self.in_flight:
            return False
        return self._is_quiet_for(STALLED_AFTER.us, now)

    def _is_quiet_for(self, limit_us: int, now: int) -> bool:
        """Return whether the peer has been quiet for this long, and no slow link explains that."""
        any_connection = self.progress.any_connection
        if any_connection.is_advancing(now):
            limit_us = max(limit_us, any_connection.pause_us)
        quiet_us = now - max(self.last_response_at, self.in_flight[0].sent_at)
        return quiet_us >= limit_us and not self._transfer.is_advancing(now)

    def on_progress(self, bytes_per_second: int, now: int) -> None:
        """Record that a part of a batch or of a response has crossed this connection."""
        if self.state == UNRESPONSIVE:
            self.state = OVERDUE
        self.last_response_at = now
        self._transfer.record(bytes_per_second, now)

    def is_advancing(self, now: int) -> bool:
        """Return whether a slow transfer on this connection is making progress."""
        return self._transfer.is_advancing(now) and len(self.in_flight) > 0

    def is_backed_up(self, now: int) -> bool:
        """Return whether background work should wait before it sends more."""
        limit = BACKGROUND_BYTES_MAX
        if self._transfer.is_advancing(now):
            limit = min(limit, max(self._transfer.bytes_per_second, LARGE_BATCH_BYTES))
        return self.unanswered_bytes >= limit

    def check_recovered(self) -> bool:
        """Return whether a peer that might have missed puts can now accept puts again.

        The peer can accept puts when it is responding and at least half of its queue is free. Each
        recovery is reported only once.
        """
        if (
            not self.missed_puts
            or self.state < OVERDUE
            or 2 * self.unanswered_bytes > self.queue_bytes_max
        ):
            return False
        self.missed_puts = False
        return True

    def on_hint_refused(self, owner: int, now: int, until: int) -> None:
        """Record that the peer has no space for hints for ``owner``.

        The peer is sent no hints for that owner before ``until``.
        """
        refused = {other: end for other, end in self.hints_refused_until.items() if end > now}
        refused[owner] = until
        self.hints_refused_until = refused

    def refuses_hints(self, owner: int, now: int) -> bool:
        """Return whether the peer recently refused a hint for ``owner``."""
        return self.hints_refused_until.get(owner, 0) > now

    def put(
        self, key: bytes, copy: bytes, epoch: int, generation: int, handler: ReplyHandler
    ) -> bool:
        """Queue a put of a stored record. Return False if disconnected or the queue is full."""
        writer = _start_op(OP_PUT, key, len(copy), epoch, generation)
        writer.write(copy)
        return self.send_put_op(writer.getvalue(), handler)

    def send_put_op(self, entry: bytes, handler: ReplyHandler) -> bool:
        """Queue an encoded write operation. Return False if disconnected or the queue is full."""
        size = self._bytes + len(entry)
        if size > self._capacity:
            self.missed_puts = True
            self._in_use[self.peer] = None
            return False
        self._add(entry, handler, size)
        return True

    def send_op(self, entry: bytes, handler: ReplyHandler) -> bool:
        """Queue an encoded operation. Return False if disconnected or the queue is full.

        Unlike ``send_put_op``, this method does not record a failure as a put that the peer has
        missed.
        """
        size = self._bytes + len(entry)
        if size > self._capacity:
            return False
        self._add(entry, handler, size)
        return True

    def _add(self, entry: bytes, handler: ReplyHandler, size: int) -> None:
        """Add an operation to the current batch. ``size`` is the new total size of the batch."""
        handlers = self._handlers
        if not handlers:
            self._dirty.append(self)
            self._in_use[self.peer] = None
        self._parts.append(entry)
        handlers.append(handler)
        if handler.wants_disk:
            self._wants_sync_ack = True
        self._bytes = size
        if size >= self.batch_bytes_max or len(handlers) >= COUNT_MAX:
            self._close_batch()

    def get(self, key: bytes, epoch: int, generation: int, handler: ReplyHandler) -> bool:
        """Queue a get of the peer's record. Return False if disconnected or the queue is full."""
        return self.send_op(_start_op(OP_GET, key, 0, epoch, generation).getvalue(), handler)

    def wait(self, handler: ReplyHandler, now: int) -> None:
        """Wait briefly for an unreachable peer, while the driver tries to connect to it.

        The handler receives ``on_later`` if the peer comes back in time, and otherwise ``on_lost``.
        All waiting handlers share the same connection attempt.
        """
        self.waiters.append((now, handler))
        self._dirty.append(self)
        self._in_use[self.peer] = None

    def reconnect(self, now: int) -> None:
        """Have the driver try to reach an unreachable peer, as if a request waited for it."""
        if not self.is_reachable and not self.waiters:
            self.wait(_Unanswered(), now)

    def connect_on_demand(self, handler: ReplyHandler, now: int) -> bool:
        """``wait`` and return True if the connection is opened on demand and is not open yet."""
        if self.connected or not self.on_demand:
            return False
        self.wait(handler, now)
        return True

    def connect_across_regions(self, handler: ReplyHandler, now: int) -> bool:
        """Like ``connect_on_demand``, but allow for the two slow round trips of a new connection.

        Each may take as long as a response does before its peer counts as down.
        """
        return self.connect_on_demand(handler, now + 2 * UNRESPONSIVE_AFTER.us - PEER_WAIT.us)

    def request_connection(self) -> None:
        """Ask the event loop to connect to a peer that has no permanent connection.

        Use this method to open the connection before any operation is queued.
        """
        self._dirty.append(self)

    def divert(self, handler: ReplyHandler, to: ReplyHandler) -> bool:
        """Redirect the responses to all unsent operations of ``handler`` to the handler ``to``.

        Returns False if ``handler`` has no unsent operations.
        """
        diverted = False
        for handlers in (self._handlers, *(batch.handlers for batch in self._unsent)):
            for index, other in enumerate(handlers):
                if other is handler:
                    handlers[index] = to
                    diverted = True
        return diverted

    def probe(self) -> None:
        """Send an empty batch to an idle peer, to test the connection and measure its latency."""
        if self.connected and not self.in_flight and not self._handlers and not self._unsent:
            self._dirty.append(self)
            self._in_use[self.peer] = None
            self._close_batch()

    def _close_batch(self) -> None:
        """Turn the operations that have been collected so far into a frame."""
        count = len(self._handlers)
        self._number = (self._number + 1) & BATCH_NUMBER_MASK
        flags = WANTS_SYNC_ACK if self._wants_sync_ack else 0
        batch = Batch(self._number, self._handlers, self._bytes, self._wants_sync_ack)
        head = pack_head(BATCH, flags, count, self._number)
        self._frames.append(b"".join([pack_length(HEAD_BYTES + self._bytes), head, *self._parts]))
        self._unsent.append(batch)
        self._capacity -= self._bytes
        self._parts = []
        self._handlers = []
        self._bytes = 0
        self._wants_sync_ack = False

    def take_frames(self, now: int) -> list[bytes]:
        """Remove and return the queued frames, for sending at the end of a loop iteration."""
        if self._handlers:
            self._close_batch()
        for batch in self._unsent:
            batch.sent_at = now
            self.in_flight.append(batch)
        frames = self._frames
        if frames:
            self._unsent = []
            self._frames = []
        return frames

    def on_responses(self, payload: bytes, now: int) -> None:
        """Pass the responses in a ``BATCH_RESPONSE`` frame to their handlers.

        Raises ``FrameInvalid`` if the frame does not match the oldest batch in flight.
        """
        if len(payload) < HEAD_BYTES or not self.in_flight:
            raise FrameInvalid(
                "received a batch response that is truncated or was not requested; check "
                "that all nodes run compatible kvorum versions"
            )
        _, flags, count, number = unpack_head(payload, 0)
        batch = self.in_flight.popleft()
        handlers = batch.handlers
        statuses = payload[HEAD_BYTES : HEAD_BYTES + count]
        if number != batch.number or count != len(handlers) or len(statuses) != count:
            self.in_flight.appendleft(batch)
            raise FrameInvalid(
                f"received a response to batch {number} ({count} operations), but expected batch "
                f"{batch.number} ({len(handlers)} operations); the other node is faulty or runs "
                "an incompatible kvorum version"
            )
        self._capacity += batch.size
        self.state = RESPONSIVE
        self.last_response_at = now
        elapsed = now - batch.sent_at
        self.response_times.add(elapsed)
        if elapsed < self.fastest_us:
            self.fastest_us = elapsed
        if batch.sent_at >= self._late_until and self.latency.observe(elapsed, count):
            self._late_until = now  # Count only one of several batches that were delayed together.
        batch.wants_sync_ack = batch.wants_sync_ack and not flags & NO_SYNC_ACK
        if batch.wants_sync_ack:
            self.awaiting_sync_ack.append(batch)
        peer = self.peer
        if statuses.count(0) == count:
            for handler in handlers:
                handler.on_ok(peer)
            return
        self._on_mixed_responses(payload, batch, statuses)

    def _on_mixed_responses(self, payload: bytes, batch: Batch, statuses: bytes) -> None:
        """Dispatch the responses of a batch in which some statuses are not ``OK``."""
        peer = self.peer
        handlers = batch.handlers
        position = HEAD_BYTES + len(statuses)
        size = len(payload)
        # The handlers of the successful writes. They might still be waiting for the confirmation
        # that their writes are on disk.
        acked: list[ReplyHandler] = []
        index = 0
        for status in statuses:
            handler = handlers[index]
            index += 1
            if status == OK:
                acked.append(handler)
                handler.on_ok(peer)
                continue
            end = position + PAYLOAD_HEADER_BYTES
            if end <= size:
                generation = u64(payload, position + 4)
                end += u32(payload, position)
            if end > size:
                self._put_back(batch, acked, index - 1)
                raise FrameInvalid("another node sent invalid data: a batch response is truncated")
            position += PAYLOAD_HEADER_BYTES
            if status in (RECORD, RANGE_CHUNK):
                handler.on_record(peer, generation, payload[position:end])
            elif status == LATER:
                self.to_retry.append(handler)
            elif status in (RECORD_CATCHING_UP, NO_RECORD_CATCHING_UP):
                handler.on_catching_up(peer, generation, payload[position:end])
            elif status == RECORD_INCOMPLETE:
                handler.on_incomplete(peer, generation, payload[position:end])
            elif status == RECORD_EQUAL:
                handler.on_equal_record(peer, generation)
            else:
                self.has_newer_topology = self.has_newer_topology or status == OTHER_EPOCH
                handler.on_refusal(peer, status, payload[position:end])
            position = end
        batch.handlers = acked
        if position != size:
            raise FrameInvalid(
                "another node sent invalid data: a batch response has trailing bytes"
            )

    def _put_back(self, batch: Batch, acked: list[ReplyHandler], first: int) -> None:
        """Put a batch back in the list of batches in flight, after a malformed response.

        ``close`` then finds the batch there, and notifies the handlers that are still waiting for a
        response or a disk confirmation.
        """
        if batch.wants_sync_ack:
            self.awaiting_sync_ack.pop()
        batch.handlers = [handler for handler in acked if handler.wants_disk] + batch.handlers[
            first:
        ]
        self._capacity -= batch.size
        self.in_flight.appendleft(batch)

    def on_sync_ack(self, payload: bytes, now: int) -> None:
        """Handle the peer's confirmation that all batches up to some number are on its disk."""
        if len(payload) != HEAD_BYTES:
            raise FrameInvalid(
                "another node sent invalid data: its confirmation that writes are on disk "
                "has the wrong length"
            )
        number = int(unpack_head(payload, 0)[3])
        unmarked = self.awaiting_sync_ack
        peer = self.peer
        while unmarked and ((number - unmarked[0].number) & BATCH_NUMBER_MASK) < 0x80000000:
            batch = unmarked.popleft()
            elapsed = now - batch.sent_at
            self.sync_times.add(elapsed)
            self.sync_us += (elapsed - self.sync_us) >> 3 if self.sync_us else elapsed
            for handler in batch.handlers:
                if handler.wants_disk:
                    handler.on_disk(peer)

    def sweep(self, now: int) -> None:
        """Notify the handlers of slow and overdue batches. This runs every few milliseconds."""
        if self.waiters:
            self._check_waiters(now)
        if self.to_retry:
            postponed, self.to_retry = self.to_retry, []
            for handler in postponed:
                handler.on_later(self.peer)
        if not self.in_flight:
            return
        hedge_after = self.latency.hedge_after
        timeout = self.latency.timeout
        for batch in list(self.in_flight):
            elapsed = now - batch.sent_at
            if elapsed < hedge_after:
                return
            if not batch.hedged:
                batch.hedged = True
                for handler in batch.handlers:
                    handler.on_slow(self.peer)
            if (
                self.state >= OVERDUE
                and elapsed >= UNRESPONSIVE_AFTER.us
                and self._is_quiet_for(UNRESPONSIVE_AFTER.us, now)
            ):
                self.down_since = now
                self._mark_unresponsive()
            is_under_way = batch.size >= LARGE_BATCH_BYTES and self._transfer.is_advancing(now)
            if elapsed >= timeout and not batch.abandoned and not is_under_way:
                batch.abandoned = True
                self.state = min(self.state, OVERDUE)
                for handler in batch.handlers:
                    handler.on_overdue(self.peer)

    def discount_pause(self, pause_us: int, now: int) -> None:
        """Keep a pause of this node from counting as the peer's silence.

        The node could not have read a response meanwhile, and the peer may share its host.
        """
        for batch in self.in_flight:
            batch.sent_at = min(batch.sent_at + pause_us, now)
        self.waiters = deque(
            [(max(min(at + pause_us, now), at), handler) for at, handler in self.waiters]
        )

    def _check_waiters(self, now: int) -> None:
        """Notify the waiting handlers if the peer is back or their wait has timed out."""
        if self.state >= OVERDUE:
            awaiting, self.waiters = self.waiters, deque()
            for _, handler in awaiting:
                handler.on_later(self.peer)
            return
        self.end_waits(now - PEER_WAIT.us)
        if self.waiters:
            self._dirty.append(self)

    def end_waits(self, since: int) -> None:
        """Call ``on_lost`` for the handlers that began to wait at or before ``since``."""
        awaiting = self.waiters
        while awaiting and awaiting[0][0] <= since:
            awaiting.popleft()[1].on_lost(self.peer)

    def _mark_unresponsive(self) -> None:
        self.state = UNRESPONSIVE
        self.missed_puts = True
        for batch in list(self.in_flight):
            for handler in batch.handlers:
                handler.on_unresponsive(self.peer)

    def close(self) -> None:
        """Handle a closed connection: notify all handlers that are still waiting for a response.

        This includes handlers that only wait for the confirmation that their write is on disk.
        """
        if not self.connected:
            return
        self._was_overdue = self.is_overdue
        self.state = DISCONNECTED
        self.is_slow = False
        self._transfer.end()
        self.fastest_us = TIMEOUT_MAX_US
        batches = [*self.awaiting_sync_ack, *self.in_flight, *self._unsent]
        handlers = self.to_retry + self._handlers
        self.to_retry = []
        self.awaiting_sync_ack.clear()
        self.in_flight.clear()
        self._unsent = []
        self._frames = []
        self._parts = []
        self._handlers = []
        self._bytes = 0
        self._wants_sync_ack = False
        self._capacity = -1
        handlers = [handler for batch in batches for handler in batch.handlers] + handlers
        waiting = {handler for _, handler in self.waiters}
        for handler in handlers:
            # Do not report the lost connection to a handler that is waiting for the peer to become
            # reachable again. That handler retries its operation on the next connection.
            if handler not in waiting:
                handler.on_lost(self.peer)

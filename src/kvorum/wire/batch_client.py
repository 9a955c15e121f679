"""Puts and gets between two nodes, in batches.

All that a node asks of a peer in one turn travels as one *batch*. The peer answers it by one frame
at the end of its own turn, after that turn's write to the log, so an ack has the durability level
``os``. The answers are in the order of the batch, so entries need no ids. Batches are numbered from
1 on each connection. An answer repeats number and count of its batch; a mismatch ends the
connection.

When the log is on disk the peer sends a *durability mark*: everything that batches up to this
number have stored is on disk now. Marks are sent only if a request waits for one.

Answers can be far longer than what was asked. Once a frame of answers has ``ANSWER_BYTES_MAX``, the
remaining gets are answered with ``LATER`` and asked again.

    BATCH    u8 kind | u8 flags | u16 count | u32 number | entries
    entry    u8 op | u8 zero | u16 key length | u32 body length | u32 epoch | u64 generation |
             engine key | body
    hint     u16 owner | u8 w | u8 disks | copy                  (the body of a hint)
    run      records, one after the other                        (``record_runs.py``)
    ANSWERS  u8 kind | u8 zero | u16 count | u32 number | one status byte per entry |
             for each status but OK, in order: u32 length | u64 generation | payload
    MARK     u8 kind | u8 zero | u16 zero | u32 number

``Link`` is the asking end, ``BatchServer`` in ``batch_server.py`` the answering one. Neither has a
socket: server and simulator both drive them. Batch numbers wrap around, so only their distance is
compared.
"""

from abc import ABC, abstractmethod
from collections import deque
from struct import Struct
from typing import Final

from librt.strings import BytesWriter, read_i32_le, write_i32_le, write_i64_le
from mypy_extensions import i64, mypyc_attr

from kvorum.model.binary import Unpack, u32, u64
from kvorum.model.latency_estimator import Latency
from kvorum.model.records.stored_record import HEAD_BYTES as COPY_HEAD_BYTES
from kvorum.model.records.stored_record import NO_OWN, with_own
from kvorum.wire.framing import BATCH, FrameInvalid, pack_length

# Operations of an entry.
OP_PUT: Final = 1  # merge the stored entry in the body into the receiver's
OP_GET: Final = 2  # return the receiver's record; no body
OP_HINT: Final = 3  # keep the stored entry in the body for an owner that does not answer
OP_RUN: Final = 4  # merge all entries in the body, which are of one partition and in order
OP_RANGE: Final = 5  # compare a range of records; the body is a ``SliceQuery``
OP_BULK: Final = 6  # as ``OP_RUN``, from older nodes, which are told that records may differ
OP_LOG: Final = 7  # take rows of the partition's change log (``features/atomic``)
OP_CROSSING: Final = 8  # as ``OP_PUT``, from another region: pass the result on in this one

WANTS_MARK: Final = 1  # batch flag: a request waits for the durability mark
NO_MARK: Final = 1  # answers flag: a mark was wanted, but none will come

# Statuses of an answer.
OK: Final = 0  # put: stored. get: the receiver has no record
RECORD: Final = 1  # get: the payload is the record, read under the generation
LATER: Final = 2  # not possible in this turn; ask again
FAILED_HERE: Final = 3  # get: the receiver's record is damaged
OVERLOADED: Final = 4  # the receiver has reached a limit
UNWRITABLE: Final = 5  # the receiver's disk is full or has failed
STALE_GENERATION: Final = 6  # payload u64, u64: the receiver's higher generation, its last drop
OTHER_EPOCH: Final = 7  # payload u32: the receiver's epoch of the partition, which is newer
NOT_TAKEN: Final = 8  # the receiver does not hold the partition, or the table was dropped
ELSEWHERE: Final = 9  # get: the record is large; ask on the large connection
MALFORMED: Final = 10
NOT_READY: Final = 11  # the receiver does not serve the partition yet; ask others
RECORD_BEHIND: Final = 12  # as ``RECORD``, but the receiver may lack acknowledged writes
NOTHING_BEHIND: Final = 13  # as ``OK`` of a get, but the receiver may lack acknowledged writes
SLICE: Final = 14  # range: the payload is a ``SliceAnswer``; without differences it is ``OK``
DIFFERS: Final = 15  # bulk: stored, but perhaps merged with other values

COUNT_MAX: Final = 65_535
ANSWER_BYTES_MAX: Final = 8 << 20  # a frame of answers takes no further record beyond this
UNRESPONSIVE_AFTER: Final = 500_000  # without an answer for so long a peer counts as dead here
HANGS_AFTER: Final = 250_000  # without one for so long the connection may be what a cut has left
# A request waits for so long for a peer without which it must be refused. If a path is back, the
# next attempt to connect has begun by then, and has succeeded (``BACKOFF_LIMIT_MIN_US`` in the driver).
AWAITED_FOR: Final = 150_000
NUMBERS: Final = 0xFFFFFFFF

_head: Final = Struct("<BBHI")
pack_head: Final = _head.pack
unpack_head: Final[Unpack[tuple[int, int, int, int]]] = _head.unpack_from
HEAD_BYTES: Final = _head.size
_entry: Final = Struct("<BBHIIQ")
pack_entry: Final = _entry.pack
unpack_entry: Final[Unpack[tuple[int, int, int, int, int, int]]] = _entry.unpack_from
ENTRY_BYTES: Final = _entry.size
_hint: Final = Struct("<HBB")
_pack_hint: Final = _hint.pack
unpack_hint: Final[Unpack[tuple[int, int, int]]] = _hint.unpack_from
HINT_BYTES: Final = _hint.size
EXTRA_BYTES: Final = 12  # length and generation before a payload


def pack_put(key: bytes, copy: bytes, epoch: int, generation: int, op: int = OP_PUT) -> bytes:
    """Return a put of this node's copy as an entry of a batch, without the local actor."""
    made = _begun(op, key, len(copy), epoch, generation)
    write_i32_le(made, read_i32_le(copy, 0))
    made.write(NO_OWN)
    made.write(copy[COPY_HEAD_BYTES:])
    return made.getvalue()


def _begun(op: int, key: bytes, body_length: i64, epoch: int, generation: i64) -> BytesWriter:
    """Begin an entry as ``pack_entry`` does; this is the fast way for puts and gets."""
    key_length: i64 = len(key)
    made = BytesWriter()
    write_i64_le(made, op | key_length << 16 | body_length << 32)
    write_i32_le(made, epoch)
    write_i64_le(made, generation)
    made.write(key)
    return made


def pack_hint(
    key: bytes, owner: int, w: int, disks: int, copy: bytes, epoch: int, generation: int
) -> bytes:
    """Return a hint as an entry of a batch; ``w`` and ``disks`` are what its put has asked for."""
    size = HINT_BYTES + len(copy)
    head = pack_entry(OP_HINT, 0, len(key), size, epoch, generation)
    return b"".join((head, key, _pack_hint(owner, w, disks), with_own(copy, NO_OWN)))


def pack_range(key: bytes, query: bytes, epoch: int, generation: int) -> bytes:
    """Return a query about the range that begins with ``key`` as an entry of a batch."""
    return pack_entry(OP_RANGE, 0, len(key), len(query), epoch, generation) + key + query


def pack_log(key: bytes, body: bytes, epoch: int) -> bytes:
    """Return rows of a change log as an entry of a batch; ``key`` begins with the partition."""
    return _begun(OP_LOG, key, len(body), epoch, 0).getvalue() + body


@mypyc_attr(allow_interpreted_subclasses=True)
class ReplyHandler(ABC):
    """Receives what becomes of an entry of a batch; one object per request.

    For each entry exactly one of ``on_ok``, ``on_record``, ``on_behind``, ``on_refusal``,
    ``on_later`` and ``on_lost`` is called. ``on_slow``, ``on_silence`` and ``on_unresponsive`` can
    come before that. If ``wants_disk`` is set, ``on_ok`` is followed by ``on_disk``, or by
    ``on_lost`` if the connection ends before the mark.
    """

    __slots__ = ("wants_disk",)

    def __init__(self) -> None:
        self.wants_disk = False

    @abstractmethod
    def on_ok(self, peer: int) -> None:
        """The peer has stored the record; or, for a get, it has none."""

    @abstractmethod
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        """The peer has returned its record, or a ``SliceAnswer``, read under ``generation``."""

    @abstractmethod
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        """The peer has refused, with one of the statuses above."""

    def on_behind(self, peer: int, generation: int, record: bytes) -> None:
        """The peer has returned its record (empty: none), but may lack acknowledged writes."""
        self.on_refusal(peer, RECORD_BEHIND, record)

    def on_later(self, peer: int) -> None:
        """The peer could not answer in its turn. Ask it again now."""
        self.on_refusal(peer, LATER, b"")

    def on_disk(self, peer: int) -> None:
        """The record that the peer has stored is on its disk."""

    def on_slow(self, peer: int) -> None:
        """The peer takes longer than in 95 of 100 cases."""

    def on_silence(self, peer: int) -> None:
        """The peer's adaptive timeout has passed; its answer may still come."""

    def on_unresponsive(self, peer: int) -> None:
        """Nothing has come from the peer for ``UNRESPONSIVE_AFTER``; the answer may still come."""

    def on_lost(self, peer: int) -> None:
        """The connection has ended: no answer, or no mark, will come."""


class Batch:
    """One batch, until it is answered and, if that is wanted, marked."""

    __slots__ = ("abandoned", "handlers", "hedged", "number", "sent_at", "size", "wants_mark")

    def __init__(
        self, number: int, handlers: list[ReplyHandler], size: int, wants_mark: bool
    ) -> None:
        self.number = number
        self.handlers = handlers
        self.size = size
        self.wants_mark = wants_mark
        self.sent_at = 0
        self.hedged = False
        self.abandoned = False


class Link:
    """Sends this node's puts and gets to one peer, over one connection at a time.

    A link outlives its connections. Between two of them ``connected`` is False, and nothing can be
    asked. The first entry of a turn puts the link on the driver's list of dirty links. At the end
    of the turn the driver takes its frames (``take_frames``) and writes them at once.

    It also enters the peer in ``in_use``. The node looks after no other links than those, so idle
    ones cost nothing, however many there are.
    """

    __slots__ = (
        "_bytes", "_dirty", "_frames", "_handlers", "_in_use", "_late_until", "_number", "_parts",
        "_room", "_unsent", "_wants_mark", "again", "ahead", "alive", "awaiting",
        "batch_bytes_max", "connected", "heard_at", "hints_refused_until", "in_flight", "latency",
        "on_call", "peer", "queue_bytes_max", "ranges", "silent", "turned_away", "unmarked",
    )  # fmt: skip

    def __init__(
        self,
        peer: int,
        dirty: list["Link"],
        in_use: dict[int, None],
        batch_bytes_max: int,
        queue_bytes_max: int,
    ) -> None:
        self.peer = peer
        self.batch_bytes_max = batch_bytes_max
        self.queue_bytes_max = queue_bytes_max
        self.latency = Latency()
        self.connected = False
        self.silent = False  # the peer has exceeded its adaptive timeout: ask others first
        self.alive = False  # connected, and not silent for ``UNRESPONSIVE_AFTER``
        # A connection is opened when there is something to ask: to have none says nothing.
        self.on_call = False
        self.heard_at = 0  # when the last answer came
        # Owner -> end of the time in which the peer is sent no hints for it, as it has no room.
        self.hints_refused_until: dict[int, int] = {}
        # Bytes that this turn's batch may have: the limit of the queue less all unanswered batches.
        # -1 while there is no connection.
        self._room = -1
        self.in_flight: deque[Batch] = deque()
        self.unmarked: deque[Batch] = deque()
        self.again: list[ReplyHandler] = []  # answered ``LATER``: to ask again at the next sweep
        self.awaiting: deque[tuple[int, ReplyHandler]] = deque()  # since when, and who: ``wait``
        self.turned_away = False  # a put has found no room, or the peer was unresponsive
        self.ahead = False  # the peer has refused something because it knows a newer topology
        self.ranges = False  # the peer takes ``OP_RANGE`` and ``OP_BULK``
        self._late_until = 0  # batches sent before were held up with one that has been noted
        self._dirty = dirty
        self._in_use = in_use
        self._number = 0
        self._unsent: list[Batch] = []
        self._frames: list[bytes] = []
        self._parts: list[bytes] = []
        self._handlers: list[ReplyHandler] = []
        self._bytes = 0
        self._wants_mark = False

    @property
    def unanswered_bytes(self) -> int:
        """Size of the entries without an answer."""
        return self.queue_bytes_max - self._room + self._bytes if self.connected else 0

    def open(self, now: int) -> None:
        """Begin a new connection."""
        assert not self.connected
        self._room = self.queue_bytes_max
        self.connected = True
        self.alive = True
        self.silent = False
        self.heard_at = now
        self.hints_refused_until = {}
        self._number = 0
        self.turned_away = False

    @property
    def in_reach(self) -> bool:
        """Whether the peer can be expected to answer, as far as this node knows."""
        return self.alive or (self.on_call and not self.connected)

    @property
    def is_only_probed(self) -> bool:
        """Whether no request waits for the peer, but perhaps an answer to ``probe`` is due."""
        return not (self.again or self.awaiting or any(batch.handlers for batch in self.in_flight))

    @property
    def rests(self) -> bool:
        """Whether there is nothing to look after."""
        return not (
            self.in_flight
            or self._handlers
            or self._unsent
            or self.again
            or self.awaiting
            or self.turned_away
            or self.ahead
        )

    def hangs(self, now: int) -> bool:
        """Return whether the peer is silent for so long that another connection may be better."""
        if not self.silent or not self.in_flight:
            return False
        return now - max(self.heard_at, self.in_flight[0].sent_at) >= HANGS_AFTER

    def has_room_again(self) -> bool:
        """Return True once when the peer takes puts again that it was not asked to take before.

        That is when it has answered after it was unresponsive, and half of the queue is free.
        """
        if (
            not self.turned_away
            or not self.alive
            or 2 * self.unanswered_bytes > self.queue_bytes_max
        ):
            return False
        self.turned_away = False
        return True

    def on_hint_refused(self, owner: int, now: int, until: int) -> None:
        """Send the peer no hints for ``owner`` before ``until``: it has no room for them."""
        refused = {each: end for each, end in self.hints_refused_until.items() if end > now}
        refused[owner] = until
        self.hints_refused_until = refused

    def refuses_hints(self, owner: int, now: int) -> bool:
        """Return whether the peer has refused a hint for ``owner`` a short time ago."""
        return self.hints_refused_until.get(owner, 0) > now

    def put(
        self, key: bytes, copy: bytes, epoch: int, generation: int, handler: ReplyHandler
    ) -> bool:
        """Ask the peer to store ``copy`` as it is; return False if it can take nothing now."""
        made = _begun(OP_PUT, key, len(copy), epoch, generation)
        made.write(copy)
        return self.put_entry(made.getvalue(), handler)

    def put_entry(self, entry: bytes, handler: ReplyHandler) -> bool:
        """Ask the peer to store a packed entry; return False if it can take nothing now."""
        size = self._bytes + len(entry)
        if size > self._room:
            self.turned_away = True
            self._in_use[self.peer] = None
            return False
        self._add(entry, handler, size)
        return True

    def ask_entry(self, entry: bytes, handler: ReplyHandler) -> bool:
        """Ask what an entry says, and change nothing; return False as ``get`` does."""
        size = self._bytes + len(entry)
        if size > self._room:
            return False
        self._add(entry, handler, size)
        return True

    def _add(self, entry: bytes, handler: ReplyHandler, size: int) -> None:
        """Add an entry to this turn's batch, which has ``size`` bytes with it."""
        handlers = self._handlers
        if not handlers:
            self._dirty.append(self)
            self._in_use[self.peer] = None
        self._parts.append(entry)
        handlers.append(handler)
        if handler.wants_disk:
            self._wants_mark = True
        self._bytes = size
        if size >= self.batch_bytes_max or len(handlers) >= COUNT_MAX:
            self._close_batch()

    def get(self, key: bytes, epoch: int, generation: int, handler: ReplyHandler) -> bool:
        """Ask for the peer's record; return False if there is no connection or no room."""
        return self.ask_entry(_begun(OP_GET, key, 0, epoch, generation).getvalue(), handler)

    def wait(self, handler: ReplyHandler, now: int) -> None:
        """Wait for a peer that is not alive: ``on_later`` follows if it soon is, else ``on_lost``.

        Meanwhile the driver tries to connect to it, once for all who wait.
        """
        self.awaiting.append((now, handler))
        self._dirty.append(self)
        self._in_use[self.peer] = None

    def call(self) -> None:
        """Have the driver connect to a peer that is on call, though nothing is asked yet."""
        self._dirty.append(self)

    def divert(self, handler: ReplyHandler, to: ReplyHandler) -> bool:
        """Have ``to`` receive the answers to all that ``handler`` has asked in this turn.

        Returns False if that is nothing.
        """
        found = False
        for handlers in (self._handlers, *(batch.handlers for batch in self._unsent)):
            for index, each in enumerate(handlers):
                if each is handler:
                    handlers[index] = to
                    found = True
        return found

    def probe(self) -> None:
        """Send an empty batch over an idle link, to test the connection and measure its latency."""
        if self.connected and not self.in_flight and not self._handlers and not self._unsent:
            self._dirty.append(self)
            self._in_use[self.peer] = None
            self._close_batch()

    def _close_batch(self) -> None:
        """Make a frame of the entries collected so far."""
        count = len(self._handlers)
        self._number = (self._number + 1) & NUMBERS
        flags = WANTS_MARK if self._wants_mark else 0
        batch = Batch(self._number, self._handlers, self._bytes, self._wants_mark)
        head = pack_head(BATCH, flags, count, self._number)
        self._frames.append(b"".join([pack_length(HEAD_BYTES + self._bytes), head, *self._parts]))
        self._unsent.append(batch)
        self._room -= self._bytes
        self._parts = []
        self._handlers = []
        self._bytes = 0
        self._wants_mark = False

    def take_frames(self, now: int) -> list[bytes]:
        """Return the frames of this turn, at its end; the driver writes them to the connection."""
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

    def on_answers(self, payload: bytes, now: int) -> None:
        """Hand the answers to a batch to its handlers.

        Raises ``FrameInvalid`` if they do not fit the oldest batch without an answer.
        """
        if len(payload) < HEAD_BYTES or not self.in_flight:
            raise FrameInvalid("answers came that were not asked for")
        _, flags, count, number = unpack_head(payload, 0)
        batch = self.in_flight.popleft()
        handlers = batch.handlers
        statuses = payload[HEAD_BYTES : HEAD_BYTES + count]
        if number != batch.number or count != len(handlers) or len(statuses) != count:
            self.in_flight.appendleft(batch)
            raise FrameInvalid(
                f"answers to batch {number} ({count}) came where batch {batch.number} "
                f"({len(handlers)}) was due"
            )
        self._room += batch.size
        self.alive = True
        self.silent = False
        self.heard_at = now
        if batch.sent_at >= self._late_until and self.latency.observe(now - batch.sent_at, count):
            self._late_until = now  # Of those that were held up together one counts.
        batch.wants_mark = batch.wants_mark and not flags & NO_MARK
        if batch.wants_mark:
            self.unmarked.append(batch)
        peer = self.peer
        if statuses.count(0) == count:
            for handler in handlers:
                handler.on_ok(peer)
            return
        self._on_mixed_answers(payload, batch, statuses)

    def _on_mixed_answers(self, payload: bytes, batch: Batch, statuses: bytes) -> None:
        """Hand out answers of which some are not ``OK``."""
        peer = self.peer
        handlers = batch.handlers
        position = HEAD_BYTES + len(statuses)
        size = len(payload)
        acked: list[ReplyHandler] = []  # those whose mark may still come
        index = 0
        for status in statuses:
            handler = handlers[index]
            index += 1
            if status == OK:
                acked.append(handler)
                handler.on_ok(peer)
                continue
            end = position + EXTRA_BYTES
            if end <= size:
                generation = u64(payload, position + 4)
                end += u32(payload, position)
            if end > size:
                self._put_back(batch, acked, index - 1)
                raise FrameInvalid("answers are cut short")
            position += EXTRA_BYTES
            if status in (RECORD, SLICE):
                handler.on_record(peer, generation, payload[position:end])
            elif status == LATER:
                self.again.append(handler)
            elif status in (RECORD_BEHIND, NOTHING_BEHIND):
                handler.on_behind(peer, generation, payload[position:end])
            else:
                self.ahead = self.ahead or status == OTHER_EPOCH
                handler.on_refusal(peer, status, payload[position:end])
            position = end
        batch.handlers = acked
        if position != size:
            raise FrameInvalid("bytes follow the last of a batch's answers")

    def _put_back(self, batch: Batch, acked: list[ReplyHandler], first: int) -> None:
        """Keep the batch until ``close``, for the handlers without a valid answer or a mark."""
        if batch.wants_mark:
            self.unmarked.pop()
        batch.handlers = [handler for handler in acked if handler.wants_disk] + batch.handlers[
            first:
        ]
        self._room -= batch.size
        self.in_flight.appendleft(batch)

    def on_mark(self, payload: bytes) -> None:
        """Take a durability mark: what the peer has stored up to a batch is on its disk."""
        if len(payload) != HEAD_BYTES:
            raise FrameInvalid("a mark has the wrong length")
        number = int(unpack_head(payload, 0)[3])
        unmarked = self.unmarked
        peer = self.peer
        while unmarked and ((number - unmarked[0].number) & NUMBERS) < 0x80000000:
            for handler in unmarked.popleft().handlers:
                if handler.wants_disk:
                    handler.on_disk(peer)

    def sweep(self, now: int) -> None:
        """Inform the handlers of slow and overdue batches. Runs every few milliseconds."""
        if self.awaiting:
            self._look_after_waits(now)
        if self.again:
            put_off, self.again = self.again, []
            for handler in put_off:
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
                self.alive
                and elapsed >= UNRESPONSIVE_AFTER
                and now - self.heard_at >= UNRESPONSIVE_AFTER
            ):
                self._note_unresponsive()
            if elapsed >= timeout and not batch.abandoned:
                batch.abandoned = True
                self.silent = True
                for handler in batch.handlers:
                    handler.on_silence(self.peer)

    def _look_after_waits(self, now: int) -> None:
        """Inform those that wait for the peer: it is alive again, or their time is up."""
        if self.alive:
            awaiting, self.awaiting = self.awaiting, deque()
            for _, handler in awaiting:
                handler.on_later(self.peer)
            return
        self.end_waits(now - AWAITED_FOR)
        if self.awaiting:
            self._dirty.append(self)

    def end_waits(self, since: int) -> None:
        """Inform those that have waited for the peer since then: it is not back."""
        awaiting = self.awaiting
        while awaiting and awaiting[0][0] <= since:
            awaiting.popleft()[1].on_lost(self.peer)

    def _note_unresponsive(self) -> None:
        self.alive = False
        self.turned_away = True
        for batch in list(self.in_flight):
            for handler in batch.handlers:
                handler.on_unresponsive(self.peer)

    def close(self) -> None:
        """End the connection; every handler that waits for an answer or a mark is informed."""
        if not self.connected:
            return
        self.connected = False
        self.alive = False
        batches = [*self.unmarked, *self.in_flight, *self._unsent]
        handlers = self.again + self._handlers
        self.again = []
        self.unmarked.clear()
        self.in_flight.clear()
        self._unsent = []
        self._frames = []
        self._parts = []
        self._handlers = []
        self._bytes = 0
        self._wants_mark = False
        self._room = -1
        handlers = [handler for batch in batches for handler in batch.handlers] + handlers
        waiting = {handler for _, handler in self.awaiting}
        for handler in handlers:
            if handler not in waiting:  # Else it asks again on the next connection.
                handler.on_lost(self.peer)

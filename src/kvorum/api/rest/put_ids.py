"""Put ids for writes over HTTP, and the rules for when a coordinator may forget them.

A coordinator remembers every put id that may still be retried (see
``protocol/requests/deduplication.py``). An id is "settled" when it will never be retried.

If the HTTP client supplies the id, it may retry at any time, so such an id is never reported as
settled. For all other puts, the API generates ids from a counter and a client id that all its
connections share. Each put carries the lowest counter that is not yet settled. If the outcome of a
put is unknown, the HTTP client receives the id and may retry with it. The API then switches to a
new client id, so that the id of that put is never settled.

An HTTP library or proxy may repeat a PUT or DELETE whose response was lost, and the repeated
request gets a new id. Generated ids therefore come from the counter range for repeatable puts.

A client that gives up may write a newer value through another node. Each attempt of a put
therefore has a short deadline (``wire/put_deadlines.py``), and after missing it the put is sent
again only if its client is still connected. A put with a supplied id may also be a retry, so nodes
still search for its other attempts (``protocol/requests/duplicate_search.py``).
"""

from collections.abc import Callable
from typing import Final

from kvorum.api.rest.headers import PutId
from kvorum.api.rest.query_options import Options
from kvorum.errors import EXPIRED, NOT_OWNER, OVERLOADED, QUORUM_NOT_MET
from kvorum.model.records.record import REPEATABLE
from kvorum.protocol.node import Node
from kvorum.protocol.outcomes import allowing_for_write
from kvorum.wire.client_frames import (
    CODE_OFFSET,
    REPORT_READ,
    RESENT,
    TABLE_TTL_FIRST,
    TOUCH,
    delayed_by,
    put_frame,
)
from kvorum.wire.framing import LENGTH_BYTES, REFUSED, UNKNOWN
from kvorum.wire.put_deadlines import EXPIRED_TEXT, code_at_most

CLIENT_ID_BYTES: Final = 8
# The refusal codes that map to HTTP status 503.
UNAVAILABLE: Final = (OVERLOADED, QUORUM_NOT_MET, NOT_OWNER, EXPIRED)
# The time that nodes get to start the first attempt of a put, unless the table's writes are slow.
START_WITHIN_US: Final = 100_000
START_WITHIN_US_PER_BYTE: Final = 1
START_WITHIN_GROWTH: Final = 3  # Each further attempt gets this many times as long.
_EXPIRED_TEXT: Final = EXPIRED_TEXT.partition(";")[0].encode()


class SentPut:
    """A put in flight, from when it is sent to the node until the client gets its outcome."""

    __slots__ = (
        "_began_at", "_clock_offset", "_ids", "_in_doubt", "_open", "_sent_at", "_start_within",
        "_table", "put_id",
    )  # fmt: skip

    def __init__(
        self,
        ids: "PutIdGenerator",
        put_id: PutId,
        open_ids: dict[int, None] | None,
        clock_offset: int,
    ) -> None:
        self._clock_offset = clock_offset
        self._ids = ids
        # Each generated put id is a client id plus a counter. These are the counters, under this
        # put's client id, of the puts that can still be retried. None if the HTTP client supplied
        # this put's id.
        self._open = open_ids
        self.put_id = put_id
        self._in_doubt = open_ids is None  # Whether an earlier attempt may have been applied.
        self._table = b""
        # When the current attempt was sent, on the node's steady clock, and how much later it
        # expires. Both are 0 until ``set_deadline``, which must precede each attempt.
        self._sent_at = self._start_within = 0
        self._began_at = 0  # When this request's first attempt was sent.

    def set_deadline(self, node: Node, table: bytes) -> None:
        """Give the next attempt a deadline."""
        self._table, self._sent_at = table, node.handshakes.steady
        if not self._start_within:
            self._began_at = self._sent_at
        self._start_within = START_WITHIN_GROWTH * self._start_within or max(
            START_WITHIN_US, 2 * self._ids.usual_us.get(table, 0)
        )

    def may_send_again(self, node: Node, frame: bytes) -> bool:
        """Note a response, and return whether the put has only missed its attempt's deadline."""
        kind, now = frame[LENGTH_BYTES], node.handshakes.steady
        self._ids.note_duration(self._table, min(now - self._sent_at, self._start_within))
        if kind == UNKNOWN and self._table not in node.registry.plain:
            # Text as a code: a forwarding node removes the code if another attempt is unanswered.
            # The Raft log recognizes the put if that attempt was applied.
            has_expired = _EXPIRED_TEXT in frame
            self._in_doubt = True
        else:
            has_expired = kind == REFUSED and frame[LENGTH_BYTES + CODE_OFFSET] == EXPIRED
        return has_expired and now - self._began_at < 2 * node.requests.timeout_us

    @property
    def _first_sent(self) -> int:
        return max(self.put_id.first_sent + self._clock_offset, 0)

    @property
    def lowest_open(self) -> int:
        """The counter of the oldest put that can still be retried. Nodes can forget older puts."""
        return 0 if self._open is None else next(iter(self._open))

    def frame(
        self,
        number: int,
        flags: int,
        table: bytes,
        key: bytes,
        sort_key: bytes,
        context: bytes,
        value: bytes,
        content_type: bytes,
        options: Options,
    ) -> bytes:
        """Return the put as a native client would send it."""
        client, counter, _ = self.put_id
        first_sent, lowest_open = self._first_sent, self.lowest_open
        delay = self._sent_at - first_sent
        allowed = self._start_within + len(value) * START_WITHIN_US_PER_BYTE
        if self._open is None:
            lowest_open, lifetime = delayed_by(delay), code_at_most(allowed)
        else:
            lifetime = code_at_most(delay + allowed)
        return put_frame(
            number,
            flags | REPORT_READ,
            table,
            key,
            sort_key,
            context,
            value,
            content_type,
            client,
            counter,
            first_sent,
            lowest_open,
            options.w,
            options.durability,
            options.sloppy,
            options.ttl or (TABLE_TTL_FIRST if flags & TOUCH else 0),
            RESENT if self._in_doubt else 0,
            lifetime,
        )

    def conclude(self, frame: bytes) -> bytes:
        """Finish the put with the node's response, and return the response for the client.

        A put with a client-supplied id may be a retry of a put that was already applied. If the
        cluster is unavailable, that cannot be ruled out, so the refusal becomes an unknown outcome.
        """
        is_unavailable = (
            frame[LENGTH_BYTES] == REFUSED and frame[LENGTH_BYTES + CODE_OFFSET] in UNAVAILABLE
        )
        if self._in_doubt and (is_unavailable or self._open is not None):
            frame = allowing_for_write(frame)
        self.end(frame[LENGTH_BYTES] != UNKNOWN)
        return frame

    def end(self, settled: bool) -> None:
        """Finish the put. ``settled`` is False if the client may still retry with this id."""
        open_ids, self._open = self._open, None
        if open_ids is None:
            return
        if settled:
            open_ids.pop(self.put_id.counter, None)
        else:
            self._ids.retire_client_id(open_ids)


class PutIdGenerator:
    """Generates put ids for one REST API server."""

    def __init__(self, entropy: Callable[[int], bytes]) -> None:
        self._entropy = entropy
        self.usual_us: dict[bytes, int] = {}  # The mean duration of an attempt, by table id.
        self._switch_client_id()

    def note_duration(self, table: bytes, duration_us: int) -> None:
        usual_us = self.usual_us.get(table, 0)
        self.usual_us[table] = usual_us + (duration_us - usual_us) // 8

    def _switch_client_id(self) -> None:
        """Switch to a new random client id, and restart the counter."""
        self._client = self._entropy(CLIENT_ID_BYTES)
        self._last = REPEATABLE
        # The counters of the puts that may still be retried, in increasing order.
        self._open: dict[int, None] = {}

    def send(self, supplied_id: PutId | None, wall: int, steady: int) -> SentPut:
        """Register a put under the id that the client supplied, or under a newly generated id.

        Ids contain the wall time, but the node measures a put's age on its steady clock, which
        stays as wrong as the machine's clock was at the start.
        """
        if supplied_id is not None:
            return SentPut(self, supplied_id, None, steady - wall)
        self._last = counter = self._last + 1
        self._open[counter] = None
        return SentPut(self, PutId(self._client, counter, wall), self._open, steady - wall)

    def retire_client_id(self, open_ids: dict[int, None]) -> None:
        """Switch to a new client id, because a put in ``open_ids`` has an unknown outcome.

        Nodes are then never told to forget that put, so the HTTP client can safely retry it.
        """
        if open_ids is self._open:
            self._switch_client_id()

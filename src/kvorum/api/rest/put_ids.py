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
"""

from collections.abc import Callable
from typing import Final

from kvorum.api.rest.headers import PutId
from kvorum.api.rest.url_parsing import Options
from kvorum.errors import NOT_OWNER, OVERLOADED, QUORUM_NOT_MET
from kvorum.model.records.record import REPEATABLE
from kvorum.protocol.outcomes import allowing_for_write
from kvorum.wire.client_frames import CODE_OFFSET, REPORT_READ, RESENT, put_frame
from kvorum.wire.framing import LENGTH_BYTES, REFUSED, UNKNOWN

CLIENT_ID_BYTES: Final = 8
# The refusal codes that map to HTTP status 503.
UNAVAILABLE: Final = (OVERLOADED, QUORUM_NOT_MET, NOT_OWNER)


class SentPut:
    """A put in flight, from when it is sent to the node until the client gets its outcome."""

    __slots__ = ("_clock_offset", "_ids", "_open", "put_id")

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
        client, counter, first_sent = self.put_id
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
            max(first_sent + self._clock_offset, 0),
            self.lowest_open,
            options.w,
            options.durability,
            options.sloppy,
            options.ttl_seconds * 1_000_000,
            RESENT if self._open is None else 0,
        )

    def conclude(self, frame: bytes) -> bytes:
        """Finish the put with the node's response, and return the response for the client.

        A put with a client-supplied id may be a retry of a put that was already applied. If the
        cluster is unavailable, that cannot be ruled out, so the refusal becomes an unknown outcome.
        """
        is_unavailable = (
            frame[LENGTH_BYTES] == REFUSED and frame[LENGTH_BYTES + CODE_OFFSET] in UNAVAILABLE
        )
        if is_unavailable and self._open is None:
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
        self._switch_client_id()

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

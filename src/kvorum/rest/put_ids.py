"""Ids for puts that come over HTTP, and when a coordinator may forget them.

A coordinator remembers every id that may still be asked for again
(``protocol/requests/deduplication.py``). Whoever brings an id may always ask again, so nothing is said to
be settled. For all others the API counts under a client id of its own, shared by all its
connections, and says with every put which is the lowest that is still open. An id whose outcome
stayed unknown was told to its caller, who may ask again: then the API goes on under another client
id, and the old one is never settled.

A client library or a proxy may repeat a PUT or DELETE whose answer it has missed, and such a repeat
gets an id of its own. So these ids are from the range of puts that may be repeated.
"""

from collections.abc import Callable
from typing import Final

from kvorum.errors import NOT_OWNER, OVERLOADED, QUORUM_NOT_MET
from kvorum.model.records.record import REPEATABLE
from kvorum.protocol.outcomes import allowing_for_write
from kvorum.rest.headers import PutId
from kvorum.rest.url_parsing import Options
from kvorum.wire.client_frames import AGAIN, CODE_OFFSET, put_frame
from kvorum.wire.framing import LENGTH_BYTES, REFUSED, UNKNOWN

CLIENT_ID_BYTES: Final = 8
UNAVAILABLE: Final = (OVERLOADED, QUORUM_NOT_MET, NOT_OWNER)  # the refusals with status 503


class SentPut:
    """One put over HTTP, from its sending until its caller knows what became of it."""

    __slots__ = ("_ids", "_open", "put_id")

    def __init__(self, ids: "PutIds", put_id: PutId, open_ids: dict[int, None] | None) -> None:
        self._ids = ids
        self._open = open_ids  # counters of the same client; None: the caller brought the id
        self.put_id = put_id

    @property
    def lowest_open(self) -> int:
        """The counter below which all ids of the same client are settled."""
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
            flags,
            table,
            key,
            sort_key,
            context,
            value,
            content_type,
            client,
            counter,
            first_sent,
            self.lowest_open,
            options.w,
            options.durability,
            options.sloppy,
            options.ttl_seconds * 1_000_000,
            AGAIN if self._open is None else 0,
        )

    def conclude(self, frame: bytes) -> bytes:
        """End the put with the node's response, and return the response to give to the caller.

        A put with the caller's own id may be the retry of one that was applied. If the cluster is
        unavailable, nobody can rule that out, so the outcome is unknown.
        """
        is_unavailable = (
            frame[LENGTH_BYTES] == REFUSED and frame[LENGTH_BYTES + CODE_OFFSET] in UNAVAILABLE
        )
        if is_unavailable and self._open is None:
            frame = allowing_for_write(frame)
        self.end(frame[LENGTH_BYTES] != UNKNOWN)
        return frame

    def end(self, settled: bool) -> None:
        """Forget the id if nobody will ask for it again; else its outcome is unknown."""
        open_ids, self._open = self._open, None
        if open_ids is None:
            return
        if settled:
            open_ids.pop(self.put_id.counter, None)
        else:
            self._ids.doubt(open_ids)


class PutIds:
    """Gives out ids."""

    __slots__ = ("_client", "_entropy", "_last", "_open")

    def __init__(self, entropy: Callable[[int], bytes]) -> None:
        self._entropy = entropy
        self._begin()

    def _begin(self) -> None:
        """Count under a new client id from now on."""
        self._client = self._entropy(CLIENT_ID_BYTES)
        self._last = REPEATABLE
        self._open: dict[int, None] = {}  # counters, in their order

    def send(self, given: PutId | None, now: int) -> SentPut:
        """Return a put under the id that its caller has given, or one that no put had before."""
        if given is not None:
            return SentPut(self, given, None)
        self._last = counter = self._last + 1
        self._open[counter] = None
        return SentPut(self, PutId(self._client, counter, now), self._open)

    def doubt(self, open_ids: dict[int, None]) -> None:
        """Let nobody forget these ids, as the outcome of one is unknown."""
        if open_ids is self._open:
            self._begin()

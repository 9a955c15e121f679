"""Finds out whether another node has already written a put that has no deadline.

HTTP clients with a put id and native clients of earlier releases may retry on another node at any
time, so their attempts cannot expire (``wire/put_deadlines.py``). If such an attempt looks delayed,
the coordinator first fixes what the put replaces and its timestamp, and then asks the key's other
nodes for the put id. If one knows it, that node responds to the put. If none does, the put had not
been acknowledged when its meaning was fixed, so it cannot replace a write that follows it.

The client's clock only decides whether to ask. It cannot serve as the put's timestamp, because a
client with a slow clock would then silently lose its writes.

A node that does not respond is ignored, because its failure is the usual reason for a retry. But if
the coordinator itself has been frozen, the attempt is probably abandoned, and is not written.
"""

from collections.abc import Callable, Iterable
from typing import Final

from kvorum.protocol.peer_queries import NoResponse
from kvorum.protocol.requests.deduplication import PUT_FORWARDED, PutIds
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.client_frames import REPEATABLE, PutRequest
from kvorum.wire.messages.retries import PutIdQuery, PutIdResponse

# Native clients of earlier releases move a put to another node after 120 ms.
DELAYED_AFTER_US: Final = 100_000
QUERY_TIMEOUT_US: Final = 250_000
# The timeout for a put that such a client has already moved, and will soon move again.
MOVED_TIMEOUT_US: Final = 50_000
# The results of a search that are not member ids.
NOT_FOUND: Final = 0
UNDECIDED: Final = -1


class DuplicateSearch:
    """Asks other members for put ids, and responds to their queries."""

    def __init__(self, shared: SharedState, put_ids: PutIds) -> None:
        self._shared = shared
        self._put_ids = put_ids
        self._running_at = shared.env.now
        self._resumed_at: int | None = None  # The end of this process's last freeze.

    def note_running(self) -> None:
        """Detect a freeze of this process. Must be called at least once per probe interval."""
        now = self._shared.env.now
        if now - self._running_at > 2 * self._shared.config.probe_interval_ms * 1000:
            self._resumed_at = now
        self._running_at = now

    def search(
        self, put: PutRequest, age_us: int, members: Iterable[int], on_done: Callable[[int], None]
    ) -> None:
        """Call ``on_done`` with a member that knows the put, ``NOT_FOUND`` or ``UNDECIDED``."""
        shared = self._shared
        first_sent_at = shared.env.now - age_us

        def conclude(results: dict[int, PutIdResponse | NoResponse]) -> None:
            self.note_running()
            was_frozen = self._resumed_at is not None and self._resumed_at > first_sent_at
            found = NOT_FOUND
            for member, result in results.items():
                if isinstance(result, PutIdResponse) and result.is_known:
                    found = member
                    break
                if isinstance(result, NoResponse) and was_frozen:
                    found = UNDECIDED
            on_done(found)

        has_moved = put.retry_flags and put.flags & REPEATABLE
        timeout_us = MOVED_TIMEOUT_US if has_moved else QUERY_TIMEOUT_US
        query = PutIdQuery(0, put.client_id, put.counter)
        # Compatibility with 4d77673: its nodes do not support ``PutIdQuery``.
        asked = [member for member in members if shared.peer_features.handles(member, PutIdQuery)]
        shared.queries.ask_all(dict.fromkeys(asked, query), PutIdResponse, timeout_us, conclude)

    def on_query(self, member: int, query: PutIdQuery) -> PutIdResponse:
        known = (
            self._put_ids.recall(query.client_id, query.counter, 0) if query.counter >= 0 else None
        )
        return PutIdResponse(query.request, known is not None and known is not PUT_FORWARDED)

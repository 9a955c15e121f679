"""Finds out whether another node has already written a put that may be retried at any time.

HTTP clients with a put id and native clients that set no deadline may retry on another node without
waiting for an attempt to expire (``wire/put_deadlines.py``). If such an attempt looks delayed,
the coordinator first fixes what the put replaces and its timestamp, and then asks the key's other
nodes for the put id. If one knows it, that node responds to the put. If none does, the put had not
been acknowledged when its meaning was fixed, so it cannot replace a write that follows it.

The client's clock only decides whether to ask. It cannot serve as the put's timestamp, because a
client with a slow clock would then silently lose its writes.

A node that does not respond is ignored, because its failure is the usual reason for a retry. But if
the coordinator itself has been frozen, the attempt is probably abandoned, and is not written.

An add to a counter is stricter, because a duplicate would count twice. It is not written while a
node that may have applied it cannot say so: one that does not respond, or has restarted since. A
node that was already down when the add was first sent is ignored, so counters remain available.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from typing import Final

from kvorum.base.durations import FREEZE_BACKLOG
from kvorum.model.cluster.member_status import MemberState
from kvorum.model.dynamodb_names import FUNCTION_PREFIX
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.requests.deduplication import PUT_FORWARDED, PutIds
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.client_frames import REPEATABLE, PutRequest
from kvorum.wire.messages.retries import PutIdQuery, PutIdResponse

# A client may move a put to another node after about 120 ms, as the Python client does.
DELAYED_AFTER_US: Final = 100_000
SEARCH_TIMEOUT_US: Final = 250_000
# The timeout for a put that such a client has already moved, and will soon move again.
MOVED_TIMEOUT_US: Final = 50_000
# How far a client's clock may be ahead when it decides whether a node was down before an add.
CLIENT_LEAD_MAX_US: Final = 250_000
ADD_UNDECIDED: Final = (
    "a node that may have applied an earlier attempt of this add cannot confirm that it has not; "
    "retry with the same put id"
)
# The results of a search that are not member ids.
NOT_FOUND: Final = 0
UNDECIDED: Final = -1


class DuplicateSearch:
    """Asks other members for put ids, and responds to their queries."""

    def __init__(self, shared: SharedState, put_ids: PutIds) -> None:
        self._shared = shared
        self._put_ids = put_ids
        self._running_at = shared.env.now
        # The time at which this process last resumed after a freeze, if it was ever frozen.
        self._resumed_at: int | None = None
        self._started_at = shared.env.now
        self._lost_at: dict[int, int] = {}  # When each member's connection last closed.
        # The number of running searches for each put id.
        self._searches: Counter[tuple[bytes, int]] = Counter()

    def on_lost(self, member: int) -> None:
        self._lost_at[member] = self._shared.env.now

    def note_running(self) -> None:
        """Detect a freeze of this process. Must be called at least once per probe interval."""
        now = self._shared.env.now
        if now - self._running_at > 2 * self._shared.config.probe_interval_ms * 1000:
            self._resumed_at = now
        self._running_at = now

    def is_abandoned(self, put: PutRequest, is_forwarded: bool) -> bool:
        """Return whether a put that is older than the request timeout has waited through a freeze.

        A node that forwarded it has then given up, and the SDK of a DynamoDB call may have too.
        Other puts have a deadline, or come from a client that is known to be waiting.
        """
        self.note_running()
        return (
            self._resumed_at is not None
            and self._shared.env.now < self._resumed_at + FREEZE_BACKLOG.us
            and not put.lifetime
            and (is_forwarded or put.content_type.startswith(FUNCTION_PREFIX))
        )

    def has_lost_any(self, members: Iterable[int], age_us: int) -> bool:
        """Return whether one of the members may have applied an add, and has disconnected since."""
        return any(
            not self._shared.env.reaches(member) and not self._was_down(member, age_us)
            for member in members
            if member != self._shared.me
        )

    def _was_down(self, member: int, age_us: int) -> bool:
        """Return whether a member has been down ever since a put was first sent."""
        env, status = self._shared.env, self._shared.members.of(member)
        link = env.links.get(member)
        if status is None or link is None or link.on_demand:
            return True  # The member does not share the put's partition with this node anymore.
        down_us = env.now - self._lost_at.get(member, self._started_at)
        return (
            not link.connected
            and status.state != MemberState.ALIVE
            and down_us > age_us + CLIENT_LEAD_MAX_US
        )

    def _may_have_added(self, member: int, result: PutIdResponse | NoResponse, age_us: int) -> bool:
        if isinstance(result, NoResponse):
            return not self._was_down(member, age_us)
        return result.certain_us <= max(age_us, 0)

    def search(
        self,
        put: PutRequest,
        age_us: int,
        members: Collection[int],
        is_add: bool,
        on_done: Callable[[int], None],
    ) -> None:
        """Call ``on_done`` with a member that knows the put, ``NOT_FOUND`` or ``UNDECIDED``."""
        shared = self._shared
        first_sent_at = shared.env.now - age_us
        put_id = put.client_id, put.counter
        self._searches[put_id] += 1
        # Do not wait for members that this node has never connected to.
        asked = [member for member in members if shared.peer_features.handles(member, PutIdQuery)]
        unasked = [member for member in members if member not in asked]
        may_be_forgotten = is_add and (
            self._started_at > first_sent_at or self.has_lost_any(unasked, age_us)
        )

        def conclude(results: dict[int, PutIdResponse | NoResponse]) -> None:
            self._searches[put_id] -= 1
            if not self._searches[put_id]:
                del self._searches[put_id]
            self.note_running()
            was_frozen = self._resumed_at is not None and self._resumed_at > first_sent_at
            found = UNDECIDED if may_be_forgotten else NOT_FOUND
            for member, result in results.items():
                if isinstance(result, PutIdResponse) and result.is_known:
                    found = member
                    break
                if (isinstance(result, NoResponse) and was_frozen) or (
                    is_add and self._may_have_added(member, result, shared.env.now - first_sent_at)
                ):
                    found = UNDECIDED
            on_done(found)

        has_moved = put.retry_flags and put.flags & REPEATABLE
        timeout_us = MOVED_TIMEOUT_US if has_moved else SEARCH_TIMEOUT_US
        query = PutIdQuery(0, put.client_id, put.counter)
        queries = dict.fromkeys(asked, query)
        shared.queries.ask_all(queries, PutIdResponse, conclude, timeout_us, has_fallback=True)

    def on_query(self, member: int, query: PutIdQuery) -> PutIdResponse:
        known = (
            self._put_ids.recall(query.client_id, query.counter, 0) if query.counter >= 0 else None
        )
        is_searching = (query.client_id, query.counter) in self._searches
        certain_us = 0 if is_searching else self._shared.env.now - self._started_at
        is_known = known is not None and known is not PUT_FORWARDED
        return PutIdResponse(query.request, is_known, certain_us)

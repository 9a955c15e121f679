"""Slows down the change feeds of a user who has exceeded a limit on bytes or work.

A request waits for the user's debt as it would wait for a change, and about as long at most, so
that its client does not time out. If the limit on work is still exceeded then, the request is
refused, and the consumer retries. A limit on bytes never refuses a feed, because programs that were
written when it did not apply to feeds must keep working.
"""

from functools import partial
from typing import Final

from kvorum.base.durations import LONG_POLL
from kvorum.model.rate_limits import BYTES, WORK
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.node import Node
from kvorum.wire.codec import encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages.changes import ChangesQuery

DELAY_MIN_MS: Final = 200  # Even a request that does not want to wait may be delayed this long.
REQUESTS_MAX: Final = 4096
# With a limit on work, a page has a twentieth of a second's worth of changes. A full page would
# stall the node for other users, and put its own user into a long debt.
PAGES_PER_SECOND: Final = 20
PAGE_CHANGES_MIN: Final = 16
RELEASE_INTERVAL_US: Final = 2000  # Lets one response be charged before the next request starts.


class FeedPacer:
    """The change feed requests that wait for their users' limits at one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._requests = OpenRequests(node, "a throttled change feed")
        # Each user's requests with their arrival times, oldest first. Every queue has one timer.
        self._queues: dict[str, dict[OpenRequest, tuple[ChangesQuery, int]]] = {}
        self._is_releasing = False

    def postpones(self, client: ClientChannel, user: str, query: ChangesQuery) -> bool:
        """Queue a request if its user is in debt, and return whether it is. Raises ``Refused``."""
        node = self._node
        if self._is_releasing or not (self._queues.get(user) or self._debt_us(user)):
            if throttled := node.rate_limiter.count(user, user, (WORK,)):
                raise throttled
            if work := node.tables.users.limit(user, WORK):
                query.changes_max = max(work // PAGES_PER_SECOND, PAGE_CHANGES_MIN)
            return False
        self._requests.make_room(client, REQUESTS_MAX, "throttled change feed requests")
        request = self._requests.admit(client, query.request)
        if user not in self._queues:
            self._queues[user] = {}
            self._schedule(user)
        self._queues[user][request] = query, node.env.now
        delay_ms = min(max(query.wait_ms, DELAY_MIN_MS), LONG_POLL.us // 1000)
        node.timers.at(node.env.now + delay_ms * 1000, partial(self._release, user, request))
        return True

    def _debt_us(self, user: str) -> int:
        return max(self._node.rate_limiter.wait_us(user, kind) for kind in (BYTES, WORK))

    def _schedule(self, user: str) -> None:
        # Check again soon even if the debt is large, because the limit may be raised.
        delay = min(max(self._debt_us(user), RELEASE_INTERVAL_US), DELAY_MIN_MS * 1000)
        self._node.timers.at(self._node.env.now + delay, partial(self._on_timer, user))

    def _on_timer(self, user: str) -> None:
        queue = self._queues[user]
        if queue and not self._debt_us(user):
            self._release(user, next(iter(queue)))
        if queue:
            self._schedule(user)
        else:
            del self._queues[user]

    def _release(self, user: str, request: OpenRequest) -> None:
        """Pass a request to the node again, with what remains of its wait."""
        queued, is_awaited = self._queues.get(user, {}).pop(request, None), request.is_awaited
        request.abandon()
        if queued is None or not is_awaited:
            return
        query, arrived = queued
        query.wait_ms = max(query.wait_ms - (self._node.env.now - arrived) // 1000, 0)
        self._is_releasing = True
        try:
            self._node.on_client(request.client, encode(query)[LENGTH_BYTES:])
        finally:
            self._is_releasing = False

"""Decides when a request that has no response yet is also sent to another node.

``LateResponses.repeat_time`` asks three questions in order:

1. Does a slow link explain the delay (``transfers.py``)? Then the response is not late.
2. Is the attempt within its timeout? Then only a get is repeated, and only if its node is much
   slower than the others (``slow_nodes.py``). Such a repeat is a *hedge*.
3. Otherwise the response is overdue, and the node is probed. The request is repeated as soon as
   that is safe and useful, and the budget has room (``repeat_budget.py``).

A late response is still accepted after a repeat, if it is the first to arrive.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.core.routing import Routes
from kvorum.client.core.slow_nodes import BACKLOG_MIN, DELAY_MAX_US, HEDGE_AFTER_US
from kvorum.client.core.transfers import Transfers
from kvorum.client.ops.requests import RETRY_ATTEMPT_TIMEOUT_US, Get, Put, Request

# If the budget has no room for a repeat, the request is checked again after a pause that grows with
# the number of open requests.
HEDGE_RECHECK_US: Final = 10_000
HEDGE_RECHECK_PER_REQUEST_US: Final = 20


class LateResponses:
    """One session's decisions about requests whose current attempt has no response."""

    def __init__(
        self,
        routes: Routes,
        transfers: Transfers,
        open_requests: dict[int, Request[Any]],
        on_overdue: Callable[[Request[Any], NodeConnection, int], None],
    ) -> None:
        self._routes = routes
        self._transfers = transfers
        self._open = open_requests
        self._on_overdue = on_overdue

    def repeat_time(self, request: Request[Any], connection: NodeConnection, now: int) -> int:
        """Return ``now`` if the request must be repeated, and otherwise when to ask again."""
        until = self._transfers.explained_until(request, connection, now)
        if now < until:
            return until
        if now < request.state_until:
            return self._hedge_time(request, connection, now)
        self._on_overdue(request, connection, now)
        routes = self._routes
        until = self._held_until(request, connection, now)
        if until <= now and not routes.budget.has_room(now):
            until = now + HEDGE_RECHECK_US + len(self._open) * HEDGE_RECHECK_PER_REQUEST_US
        if now < until:
            request.state_until = until
            return until
        routes.budget.on_repeat(request)
        if request.__class__ is Get and routes.can_hedge(request):
            # A late response is not measured, so the node would otherwise seem fast.
            routes.slow.on_delay(connection, request.sent_at, now)
        return now

    def _hedge_time(self, request: Request[Any], connection: NodeConnection, now: int) -> int:
        """Decide about an attempt that has not timed out. A put can only mark its node as slow."""
        routes = self._routes
        is_get = request.__class__ is Get
        if (
            not (is_get or request.__class__ is Put)
            or request.failures.tried
            or not routes.can_hedge(request)
            or (is_get and routes.own_writes.connection_for(request, now) is connection)
        ):
            return request.state_until
        if not (routes.budget.has_room(now) and routes.slow.on_late(request, connection, now)):
            return min(now + HEDGE_AFTER_US, request.state_until)
        if not is_get:
            return request.state_until
        routes.budget.on_hedge(request)
        return now

    def _held_until(self, request: Request[Any], connection: NodeConnection, now: int) -> int:
        """Return the time before which repeating an overdue request is unsafe or useless."""
        if not request.repeatable:
            return request.deadline
        is_responsive = connection.last_received_at > request.sent_at
        earliest = request.sent_at + (request.hedge_delay_us >> (0 if is_responsive else 3))
        # A put waits until its attempt has expired, so that the attempt cannot follow a later put.
        earliest = max(earliest, request.harmless_at)
        if now < earliest:
            return earliest
        if (
            request.harmless_at
            and len(connection.in_flight) >= BACKLOG_MIN
            and now - connection.last_received_at < RETRY_ATTEMPT_TIMEOUT_US
            and now - request.harmless_at < DELAY_MAX_US
        ):
            # The node is working through this client's backlog, and will soon respond or refuse.
            return connection.last_received_at + RETRY_ATTEMPT_TIMEOUT_US
        if (
            isinstance(request, Put)
            and request.may_be_duplicated
            and not self._has_alternative(request, connection, now)
        ):
            return now + RETRY_ATTEMPT_TIMEOUT_US
        return now

    def _has_alternative(self, put: Put[Any], connection: NodeConnection, now: int) -> bool:
        """Return whether moving an unanswered put could help. If not, it would only add doubt."""
        failures = put.failures
        if not put.to_owner and failures.refusal is None:
            return True  # Even the same node would now forward the put to another owner.
        # A responsive node that has forwarded the put may be waiting for an unreachable owner.
        may_never_respond = connection.is_overdue(now) or not put.to_owner
        for other in self._routes.candidates(put):
            if other is connection:
                continue
            if other.is_healthy(now) and (other not in failures.tried or failures.refusal is None):
                return True
            if failures.offers.get(other) and other.ready and may_never_respond:
                return True  # That node has offered a partial read.
            if other in failures.timed_out and other.is_healthy(now) and connection.is_overdue(now):
                return True  # That node has not refused the put, and is reachable again.
        # The client may have to connect to another region first.
        return len(self._routes.remote_members) > 0 and failures.refusal is None

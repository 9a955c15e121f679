"""Decides when a write may go ahead with too few owners, which is its last resort.

A node can serve a write although it reaches too few owners: with fallback nodes, or with a partial
read if ``w`` is below ``r`` (``protocol/requests/quorum_read.py``). But the node may merely be cut
off from the others, and then no reader sees the write until the network has healed.

A request therefore first demands the owners. A node that could serve it only without them refuses,
and *offers* that, stating how many owners and nodes it reaches. The request returns to the best
offer once no other node of the client's region is left to try.

Asking every node for every write would slow down a long outage, so the result holds for a table's
partitions with the same owners, for as long as routing remembers that a node lacks a quorum. For
the same reason, a request without any offer gives up early once an earlier search has failed.
"""

from __future__ import annotations

from typing import Any

from kvorum.client.core.node_connection import (
    OVERDUE_AFTER_US,
    QUORUM_FAILURE_PENALTY_US,
    NodeConnection,
)
from kvorum.client.core.routing import FAILOVER_WAIT_US, Routes
from kvorum.client.ops.requests import Request


class PartialReads:
    """One session's decisions about partial reads."""

    def __init__(self, routes: Routes) -> None:
        self._routes = routes
        # By table id and owners: the nodes with the best offers, and until when writes may use them
        # at once.
        self._accepted: dict[tuple[bytes, tuple[int, ...]], tuple[list[NodeConnection], int]] = {}
        self.active_until = 0  # After this time, no offer is remembered.

    def on_refusal(
        self, request: Request[Any], connection: NodeConnection, offer: int, now: int
    ) -> None:
        """Record that a node lacks a quorum. ``offer`` is 0 if a partial read would not help."""
        failures = request.own_failures()
        failures.offers[connection] = offer
        if offer and not failures.offered_at:
            failures.offered_at = now
            self._routes.want_untried(request, now)

    def allows(self, request: Request[Any], connection: NodeConnection, now: int) -> bool:
        """Return whether the attempt that is being sent may have a partial read."""
        if request.is_pinned:
            return True  # No other node may be tried.
        # A request that is still asking the nodes must not stay on the one that it has just reached
        # when another request accepts the offers. It would miss the earlier writes of its key.
        is_passing = request.failures.offered_at > 0 and connection not in request.failures.offers
        if connection in self._accepted_for(request, now) and not is_passing:
            return True
        if connection not in self.best_offers(request, now) or self.has_alternative(request, now):
            return False
        self.accept(request, now)
        return True

    def _accepted_for(self, request: Request[Any], now: int) -> list[NodeConnection]:
        accepted = self._accepted.get((request.table_id, self._routes.owner_set(request)))
        return accepted[0] if accepted and now < accepted[1] else []

    def choose_accepted(self, write: Request[Any], now: int) -> NodeConnection | None:
        """Route a write to a node whose offer an earlier write has accepted, if there is one."""
        accepted = self._accepted_for(write, now)
        usable = [one for one in accepted if one.ready and not one.is_overdue(now)]
        return self._routes.choose_among(write, usable, now) if usable else None

    def is_hopeless(self, request: Request[Any], now: int) -> bool:
        """Return whether a refused request should fail, although it has not asked every node.

        In a known outage, it asks all owners that respond, and other nodes only for a moment.
        """
        routes, failures = self._routes, request.failures
        if not routes.is_in_outage(request, now) or not failures.offers or failures.offered_at:
            return False
        owners = routes.owner_set(request)
        is_early = now - request.submitted_at < OVERDUE_AFTER_US
        for other in routes.candidates(request):
            if other in failures.offers or not other.ready or is_silent(other, now):
                continue
            if other.member in owners or (is_early and not other.is_overdue(now)):
                return False
        return not routes.may_be_reached(request, now)

    def is_in_use(self, connection: NodeConnection, now: int) -> bool:
        """Return whether the writes of any table may use a node's offer at once."""
        for connections, until in self._accepted.values():
            if now < until and connection in connections:
                return True
        return False

    def best_offers(self, request: Request[Any], now: int) -> list[NodeConnection]:
        """Return the responsive nodes that have made the best offer."""
        offers = {
            connection: offer
            for connection, offer in request.failures.offers.items()
            if offer and connection.ready and not is_silent(connection, now)
        }
        most = max(offers.values(), default=0)
        return [connection for connection, offer in offers.items() if offer == most]

    def choose(self, request: Request[Any], now: int) -> NodeConnection | None:
        """Route a request to a node with the best offer, if there is one."""
        offers = self.best_offers(request, now)
        return self._routes.choose_among(request, offers, now) if offers else None

    def has_alternative(self, request: Request[Any], now: int) -> bool:
        """Return whether a node that has not refused the request may yet serve it in time."""
        routes, failures = self._routes, request.failures
        if 2 * now >= request.submitted_at + request.deadline:
            return False  # Keep half of the timeout for the partial read.
        owners = routes.owner_set(request)
        for other in routes.candidates(request):
            # A node does not forward a put again while its first attempt is unanswered
            # (``protocol/requests/forward.py``), so after a timeout only an owner can serve it.
            may_retry = other in failures.timed_out and (
                other.member in owners or not request.is_write
            )
            has_refused = other in failures.offers or (other in failures.tried and not may_retry)
            is_usable = other.ready and not (other.is_fenced or is_silent(other, now))
            if is_usable and not has_refused and other.member not in routes.remote_members:
                return True
        return now < failures.offered_at + FAILOVER_WAIT_US and routes.may_be_reached(request, now)

    def accept(self, request: Request[Any], now: int) -> None:
        """Let the table's writes to the same owners use the request's best offers."""
        offers = self.best_offers(request, now)
        self._routes.note_outage(request, now)
        self.active_until = now + QUORUM_FAILURE_PENALTY_US
        self._accepted = {key: one for key, one in self._accepted.items() if now < one[1]}
        owners = self._routes.owner_set(request)
        self._accepted[request.table_id, owners] = offers, self.active_until
        for connection in offers:
            # These nodes are equally good, so each key must stay with its usual one. On another
            # node, a removal would miss the client's earlier writes.
            connection.quorum_failed_at = -QUORUM_FAILURE_PENALTY_US


def is_silent(connection: NodeConnection, now: int) -> bool:
    """Return whether a node is unreachable, as opposed to distant or briefly stalled."""
    return 0 < (connection.silent_since or connection.awaiting_since) < now - FAILOVER_WAIT_US

"""Decides what a request does when an attempt fails: wait, resend, move or fail.

- A request that a node has shed has written nothing. It is resent with backoff until its timeout.
- A request that a node cannot serve moves to another node. If none serves it, but one has only just
  started, the request begins again after a pause, until its timeout.
- A repeatable request also moves if its response is overdue or its outcome is unknown. A put first
  waits until the abandoned attempt has expired (``wire/put_deadlines.py``).
- Any other put with an unknown outcome is resent only to the same process of the same node, which
  recognizes the put id and applies the put once.

A response is not overdue while a slow link explains the delay (``transfers.py``). ``session.py``
carries out the decisions, and ``routing.py`` chooses the nodes.
"""

from __future__ import annotations

from enum import Enum
from typing import Any, Final

from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.core.repeat_budget import RepeatBudget
from kvorum.client.core.routing import Routes
from kvorum.client.core.slow_nodes import BACKLOG_MIN, HEDGE_AFTER_US
from kvorum.client.core.transfers import longest_wait_us
from kvorum.client.ops.requests import RETRY_ATTEMPT_TIMEOUT_US, Get, Put, Request
from kvorum.errors import (
    CONSUMERS_UNKNOWN,
    EXPIRED,
    NOT_OWNER,
    OVERLOADED,
    QUORUM_NOT_MET,
    TOO_MANY_IN_FLIGHT,
    USERS_UNKNOWN,
    WAITING_FOR_CLOCKS,
)
from kvorum.wire.put_deadlines import time_to_start

RESEND_DELAY_US: Final = 50_000  # The pause before resending a put whose outcome is unknown.
START_POLL_US: Final = 200_000  # The pause of a request that waits for a node to finish its start.
# The pauses of a request that is shed repeatedly double between these bounds.
BACKOFF_FIRST_US: Final = 50_000
BACKOFF_MAX_US: Final = 1_000_000
# How long a node has to start an attempt of a put. A put that may move gets the shortest time that
# suits the node's latency, because it has to wait this long for a frozen node. The time for the
# upload is added to these limits.
LIFETIME_MIN_US: Final = 100_000
LIFETIME_MAX_US: Final = 5_000_000
IDLE_LIFETIME_MAX_US: Final = 1_000_000  # The limit if the client's own backlog is short.
LIFETIME_US_PER_BYTE: Final = 1  # Allows for a node's work on a large value, even on a fast link.
# If the budget has no room for a repeat, the request is checked again after a pause that grows with
# the number of open requests.
HEDGE_RECHECK_US: Final = 10_000
HEDGE_RECHECK_PER_REQUEST_US: Final = 20


class Setback(Enum):
    """The ways in which an attempt can fail. The values are the reasons in the client's log."""

    LATE = "the response is overdue"
    DISCONNECTED = "the connection was lost"
    RECONNECTED = "the connection stopped responding"
    UNKNOWN = "the outcome is unknown"
    SHED = "the node did not start the request in time"
    BUSY = "the node has too many requests in flight"
    UNAVAILABLE = "the node cannot serve the request"
    INVALID = "no node would accept the request"


class Action(Enum):
    WAIT = 0  # Keep waiting for the current attempt.
    RESEND = 1  # Make another attempt, without avoiding the node.
    MOVE = 2  # Make another attempt on a different node.
    FAIL = 3


def setback_of(code: int, text: str, wait_ms: int) -> Setback:
    """Classify a node's refusal."""
    if code == EXPIRED or (code == OVERLOADED and wait_ms > 0):
        return Setback.SHED
    # Text as a code: nodes also report lasting problems, such as a full disk, as ``OVERLOADED``.
    if code == OVERLOADED and text == TOO_MANY_IN_FLIGHT:
        return Setback.BUSY
    if code in (OVERLOADED, QUORUM_NOT_MET, NOT_OWNER):
        return Setback.UNAVAILABLE
    return Setback.INVALID


def is_starting(code: int, text: str) -> bool:
    """Return whether a refusal comes from a node that will serve the request in a moment."""
    return code == OVERLOADED and (
        WAITING_FOR_CLOCKS in text or USERS_UNKNOWN in text or CONSUMERS_UNKNOWN in text
    )


def attempt_lifetime(put: Put[Any], connection: NodeConnection, now: int) -> int:
    """Return how many microseconds a node gets to start the next attempt of a put."""
    upload_us = connection.upload.allowed_us(connection.upload.backlog + len(put.value))
    lifetime = LIFETIME_MAX_US + upload_us
    if put.repeatable and not put.is_idempotent:
        needed = connection.latency.mean * 4
        if len(connection.in_flight) < BACKLOG_MIN:
            needed = max(connection.adaptive_timeout_us, min(needed // 2, IDLE_LIFETIME_MAX_US))
        needed += len(put.value) * LIFETIME_US_PER_BYTE
        lifetime = min(max(max(needed, put.hedge_delay_us), LIFETIME_MIN_US), LIFETIME_MAX_US)
        if upload_us:
            lifetime = max(lifetime, min(LIFETIME_MIN_US + upload_us, longest_wait_us(put, now)))
    if put.failures.shed:
        lifetime <<= min(put.failures.shed, 10)
    return min(lifetime, time_to_start(put.deadline - now))


class RetryPolicy:
    """The retry decisions of one session."""

    def __init__(
        self,
        routes: Routes,
        open_requests: dict[int, Request[Any]],
        budget: RepeatBudget,
        seed: int,
    ) -> None:
        """``seed`` differs between clients, so that they do not resend at the same moments."""
        self._routes = routes
        self._open = open_requests
        self._seed = seed
        self._budget = budget

    def decide(
        self, request: Request[Any], connection: NodeConnection, setback: Setback, now: int
    ) -> tuple[Action, int]:
        """Return what to do and when. For ``WAIT``, the time is that of the next decision."""
        if setback is Setback.LATE:
            hedge_at = self._hedge_time(request, connection, now)
            return (Action.WAIT, hedge_at) if now < hedge_at else (Action.MOVE, now)
        if setback is Setback.INVALID:
            return Action.FAIL, now
        if setback is Setback.SHED or (setback is Setback.BUSY and self._must_queue(request, now)):
            if request.failures.shed and request.deadline - now < BACKOFF_FIRST_US:
                return Action.FAIL, now
            return Action.RESEND, now + self._backoff(request, now)
        if setback is Setback.BUSY or setback is Setback.UNAVAILABLE:
            return Action.FAIL if request.is_pinned else Action.MOVE, now
        # In the remaining cases, the node may have executed the request.
        at = now + RESEND_DELAY_US if setback is Setback.UNKNOWN else now
        if request.repeatable:
            action = Action.RESEND if setback is Setback.RECONNECTED else Action.MOVE
            return action, max(at, request.harmless_at)
        if request.may_resend(now, connection.retry_window):
            return Action.RESEND, at
        return Action.FAIL, now

    def _must_queue(self, request: Request[Any], now: int) -> bool:
        """Return whether a get or put has no alternative to waiting for a busy node."""
        if not isinstance(request, Get | Put):
            return False
        local = [
            other
            for other in self._routes.candidates(request)
            if other.is_healthy(now) and other.member not in self._routes.remote_members
        ]
        return request.is_pinned or len(request.failures.tried) > 0 or len(local) < 2

    def _has_alternative(self, put: Put[Any], connection: NodeConnection, now: int) -> bool:
        """Return whether moving an unanswered put could help. If not, it would only add doubt."""
        failures = put.failures
        if not put.to_owner and failures.refusal is None:
            return True  # Even the same node would now forward the put to another owner.
        for other in self._routes.candidates(put):
            if (
                other is not connection
                and other.is_healthy(now)
                and (other not in failures.tried or failures.refusal is None)
            ):
                return True
        # The client may have to connect to another region first.
        return len(self._routes.remote_members) > 0 and failures.refusal is None

    def _backoff(self, request: Request[Any], now: int) -> int:
        """Return a pause with jitter, which leaves time for the next attempt."""
        shed = request.failures.shed
        longest = min(BACKOFF_FIRST_US << min(shed, 10), BACKOFF_MAX_US)
        half = max(min(longest, (request.deadline - now) // 2) // 2, 1)
        jitter = (self._seed + request.sequence + shed) * 2_654_435_761 % half
        # The first refusal may only have corrected the client's clock, so its pause is short.
        return half + jitter if shed else jitter // 8

    def _hedge_time(self, request: Request[Any], connection: NodeConnection, now: int) -> int:
        """Return ``now`` if an unanswered request moves, and otherwise when to check it again."""
        routes = self._routes
        if now < request.state_until:
            # The attempt has not timed out, but its node may be much slower than the others.
            is_get = request.__class__ is Get
            if not (is_get or request.__class__ is Put):
                return request.state_until
            if request.failures.tried or not routes.can_hedge(request):
                return request.state_until
            if is_get and routes.own_writes.connection_for(request, now) is connection:
                return request.state_until
            if self._budget.has_room(now) and routes.slow.on_late(request, connection, now):
                if not is_get:
                    return request.state_until
                self._budget.on_repeat(request)
                return now
            return min(now + HEDGE_AFTER_US, request.state_until)
        if not request.repeatable:
            return request.deadline
        is_responsive = connection.last_received_at > request.sent_at
        earliest = request.sent_at + (request.hedge_delay_us >> (0 if is_responsive else 3))
        earliest = max(earliest, request.harmless_at)
        if now < earliest:
            return earliest
        if (
            request.harmless_at
            and len(connection.in_flight) >= BACKLOG_MIN
            and now - connection.last_received_at < RETRY_ATTEMPT_TIMEOUT_US
            and now - request.harmless_at < BACKOFF_MAX_US
        ):
            # The node is working through this client's backlog, and will soon respond or refuse.
            return connection.last_received_at + RETRY_ATTEMPT_TIMEOUT_US
        if (
            isinstance(request, Put)
            and request.retries_by_default
            and not self._has_alternative(request, connection, now)
        ):
            return now + RETRY_ATTEMPT_TIMEOUT_US
        if not self._budget.has_room(now):
            return now + HEDGE_RECHECK_US + len(self._open) * HEDGE_RECHECK_PER_REQUEST_US
        self._budget.on_repeat(request)
        if request.__class__ is Get and routes.can_hedge(request):
            # A late response is not measured, so the node would otherwise seem fast.
            routes.slow.on_delay(connection, request.sent_at, now)
        return now

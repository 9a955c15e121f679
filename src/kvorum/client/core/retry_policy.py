"""Decides what a request does when an attempt fails: resend, move or fail.

- A request that a node has shed has written nothing. It is resent with backoff until its timeout.
- A request that a node cannot serve moves to another node. If none serves it, but one has only just
  started, or lacks disk space only until a flush has finished, the request begins again after a
  pause, until its timeout.
- A read fails once all connected nodes have said that they lack a quorum, even if each refusal
  arrives after the read has moved on.
- A repeatable request also moves if its response is overdue or its outcome is unknown. A put first
  waits until the abandoned attempt has expired (``wire/put_deadlines.py``).
- Any other put with an unknown outcome is resent only to the same process of the same node, which
  recognizes the put id and applies the put once.

``late_responses.py`` decides when a missing response counts as a failure. ``session.py`` carries
out the decisions, and ``routing.py`` chooses the nodes.
"""

from __future__ import annotations

from enum import Enum
from typing import Any, Final

from kvorum.base.backoff import LONGEST_PAUSE_US, doubled_pause_us
from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.core.routing import Routes
from kvorum.client.core.slow_nodes import BACKLOG_MIN
from kvorum.client.core.transfers import longest_wait_us
from kvorum.client.ops.requests import Get, Put, Request
from kvorum.errors import (
    CONSUMERS_UNKNOWN,
    EXPIRED,
    NOT_OWNER,
    OUT_OF_ORDER,
    OVERLOADED,
    QUORUM_NOT_MET,
    TOO_MANY_IN_FLIGHT,
    USERS_UNKNOWN,
    WAITING_FOR_CLOCKS,
    WAITING_FOR_FLUSH,
)
from kvorum.model.quorum import Resolution
from kvorum.wire.client_frames import READ_FIRST
from kvorum.wire.put_deadlines import YIELD_AFTER_US, time_to_start

START_POLL_US: Final = 200_000  # The pause of a request that waits for a node to become ready.
# The pause before a request is resent. It doubles for a request that is shed repeatedly.
BACKOFF_FIRST_US: Final = 50_000
# How long a node has to start an attempt of a put. A put that may move gets the shortest time that
# suits the node's latency, because it has to wait this long for a frozen node. The time for the
# upload is added to these limits.
LIFETIME_MIN_US: Final = 100_000
# The minimum for a put that never moves. Only a later write of its key has to wait for this
# deadline (``key_order.py``). Under overload, a shorter one makes nodes discard most of their work,
# so a put gets the maximum if it has expired once, or if this many requests are ahead of it.
WAITING_LIFETIME_MIN_US: Final = YIELD_AFTER_US
WAITING_BACKLOG_MAX: Final = 8
LIFETIME_MAX_US: Final = 5_000_000
IDLE_LIFETIME_MAX_US: Final = 1_000_000  # The limit if the client's own backlog is short.
LIFETIME_US_PER_BYTE: Final = 1  # Allows for a node's work on a large value, even on a fast link.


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
    RESEND = 1  # Make another attempt, without avoiding the node.
    MOVE = 2  # Make another attempt on a different node.
    FAIL = 3


def setback_of(code: int, text: str, wait_ms: int) -> Setback:
    """Classify a node's refusal."""
    if code in (EXPIRED, OUT_OF_ORDER) or (code == OVERLOADED and wait_ms > 0):
        return Setback.SHED
    # Text as a code: nodes also report lasting problems, such as a full disk, as ``OVERLOADED``.
    if code == OVERLOADED and text == TOO_MANY_IN_FLIGHT:
        return Setback.BUSY
    if code in (OVERLOADED, QUORUM_NOT_MET, NOT_OWNER):
        return Setback.UNAVAILABLE
    return Setback.INVALID


def is_ready_soon(code: int, text: str) -> bool:
    """Return whether a refusal comes from a node that will serve the request in a moment."""
    return code == OVERLOADED and (
        WAITING_FOR_CLOCKS in text
        or USERS_UNKNOWN in text
        or CONSUMERS_UNKNOWN in text
        or WAITING_FOR_FLUSH in text
    )


def lacks_quorum(code: int, text: str) -> bool:
    """Return whether a node has refused a request because other nodes are unreachable."""
    # Text as a code: a node that has only run out of time may be waiting for an election.
    return code == QUORUM_NOT_MET and " in time" not in text


def can_yield(put: Put[Any]) -> bool:
    """Return whether the next attempt can have the flag ``YIELDS`` instead of a short deadline.

    In other tables, a later write may leave no value. A put that has expired does not yield again,
    because other clients could keep it from ever writing a busy key.
    """
    return (
        put.resolution is Resolution.SIBLINGS
        and put.flags & READ_FIRST != 0
        and put.to_owner
        and not (put.repeatable or put.failures.shed)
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
    elif (
        put.can_undo_later_write
        and not (put.yields or put.failures.shed)
        and len(connection.in_flight) < WAITING_BACKLOG_MAX
    ):
        needed = max(WAITING_LIFETIME_MIN_US, connection.latency.mean * 8)
        lifetime = min(needed + len(put.value) * LIFETIME_US_PER_BYTE, LIFETIME_MAX_US) + upload_us
    if put.failures.shed:
        lifetime <<= min(put.failures.shed, 10)
    return min(lifetime, time_to_start(put.deadline - now))


class RetryPolicy:
    """The retry decisions of one session."""

    def __init__(self, routes: Routes, seed: int) -> None:
        """``seed`` differs between clients, so that they do not resend at the same moments."""
        self._routes = routes
        self._seed = seed

    def decide(
        self, request: Request[Any], connection: NodeConnection, setback: Setback, now: int
    ) -> tuple[Action, int]:
        """Return what to do and when."""
        if setback is Setback.LATE:
            return Action.MOVE, now
        if setback is Setback.INVALID:
            return Action.FAIL, now
        if setback is Setback.SHED or (setback is Setback.BUSY and self._must_queue(request, now)):
            if request.failures.shed and request.deadline - now < BACKOFF_FIRST_US:
                return Action.FAIL, now
            return Action.RESEND, now + self._backoff(request, now)
        if setback is Setback.BUSY or setback is Setback.UNAVAILABLE:
            return Action.FAIL if request.is_pinned else Action.MOVE, now
        # In the remaining cases, the node may have executed the request.
        at = now + BACKOFF_FIRST_US if setback is Setback.UNKNOWN else now
        if request.repeatable:
            action = Action.RESEND if setback is Setback.RECONNECTED else Action.MOVE
            return action, max(at, request.harmless_at)
        if request.may_resend(now, connection.retry_window):
            return Action.RESEND, at
        return Action.FAIL, now

    def is_refused_by_all(self, read: Request[Any]) -> bool:
        """Return whether no connected node is left that might serve a read."""
        failures = read.failures
        for other in self._routes.candidates(read):
            is_asked = other is read.connection or other in failures.timed_out
            is_eligible = is_asked or other.member not in self._routes.remote_members
            if other.ready and is_eligible and other not in failures.without_quorum:
                return False
        return True

    def has_one_connection(self, put: Put[Any], connection: NodeConnection) -> bool:
        """Return whether the next attempt of a put gets the flag ``ONLY_CONNECTION``."""
        for other in self._routes.candidates(put):
            if other.ready and other is not connection:
                return False
        return True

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

    def _backoff(self, request: Request[Any], now: int) -> int:
        """Return a pause with jitter, which leaves time for the next attempt."""
        shed = request.failures.shed
        longest = doubled_pause_us(BACKOFF_FIRST_US, LONGEST_PAUSE_US, shed)
        half = max(min(longest, (request.deadline - now) // 2) // 2, 1)
        jitter = (self._seed + request.sequence + shed) * 2_654_435_761 % half
        # The first refusal may only have corrected the client's clock, so its pause is short.
        return half + jitter if shed else jitter // 8

"""Finds the nodes that are alive but much slower than the others, so that requests avoid them.

A coordinator hides a slow replica, but only the client can avoid a slow coordinator. All thresholds
are multiples of the delay of a typical *other* node. If a node's own latency counted, its threshold
would grow until it had no effect. If all nodes are equally slow, nothing changes.

- **Hedging.** A get that exceeds the threshold is also sent to another node, within a budget.
  After such a get or put, new requests avoid the node until it responds again.
- **Avoiding.** A node that has exceeded it on two recent occasions is *slow*, and requests prefer
  the key's other owners. Only owners are chosen, so version vectors gain no further actors.
- **Recovering.** In the second half of that period, an occasional get goes to the slow node as a
  *trial*, and a delay renews the period. Writes are no trials, because most cannot be hedged.
  The period ends early if another node is constantly about as slow, but not if it only stalls.

Requests also avoid a node during a slow upload to it, because they would wait behind that upload.
"""

from __future__ import annotations

from typing import Any, Final

from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.core.repeat_budget import RepeatBudget
from kvorum.client.core.upload_meter import SMALL_BYTES
from kvorum.client.ops.requests import Get, Request

DELAY_MIN_US: Final = 5_000  # A faster response is not a delay, and costs no bookkeeping.
# A longer delay counts as this long, so that a single outage is soon forgotten.
DELAY_MAX_US: Final = 1_000_000
HALF_LIFE_US: Final = 2_000_000  # The remembered delay of a node halves in this time.
SLOW_FACTOR: Final = 3
HEDGE_AFTER_US: Final = SLOW_FACTOR * DELAY_MIN_US  # The lowest possible threshold.
AVOID_US: Final = 10_000_000
# A node is as slow as an avoided one only after this many delays without a prompt response between
# them. Fewer can result from a single stall.
DELAYS_IN_A_ROW: Final = 3
TRIAL_INTERVAL_US: Final = 50_000
# With this many requests in flight to a node, the client's own backlog may explain a delay.
BACKLOG_MIN: Final = 32


class SlowNodes:
    """One session's judgement of which nodes are slow."""

    def __init__(self, connections: list[NodeConnection], budget: RepeatBudget) -> None:
        self._connections = connections
        self.active_until = 0  # After this time, ``order`` need not be called.
        self._budget = budget
        self._trial_at = 0
        # By member, the latest delays since the node was last seen to respond promptly.
        self._delays_in_a_row: dict[int, list[int]] = {}

    # Measuring.

    def on_delay(self, connection: NodeConnection, sent_at: int, now: int) -> None:
        """Record a response that took longer than ``DELAY_MIN_US``."""
        if sent_at < connection.delayed_at:
            return  # One pause delays all requests in flight, and counts once.
        delay, age = min(now - sent_at, DELAY_MAX_US), now - connection.delayed_at
        earlier = _decayed(connection.delay_us, age)
        connection.repeated_delay_us = max(
            min(delay, earlier), _decayed(connection.repeated_delay_us, age)
        )
        connection.delay_us, connection.delayed_at = max(delay, earlier), now
        in_a_row = self._delays_in_a_row.setdefault(connection.member, [])
        in_a_row.append(delay)
        del in_a_row[:-DELAYS_IN_A_ROW]
        is_slow = now < connection.slow_until
        repeated = delay if is_slow else min(delay, earlier)
        if repeated <= DELAY_MIN_US:
            return
        if self._is_outlier(connection, repeated, SLOW_FACTOR, now):
            connection.slow_until = now + AVOID_US
            self.active_until = max(self.active_until, connection.slow_until)
        elif now < self.active_until and not is_slow and len(in_a_row) == DELAYS_IN_A_ROW:
            # Avoiding a node does not help if the nodes that take its requests are as slow.
            steady = min(in_a_row)
            for other in self._connections:
                if other.delay_us <= steady + steady // 2:
                    other.slow_until = 0

    def on_hedged_response(self, connection: NodeConnection, now: int) -> None:
        """Record that a node responds again after a request was unusually late."""
        self.on_delay(connection, connection.hedged_since, now)
        connection.hedged_since = 0

    def on_slow_upload(self, connection: NodeConnection) -> None:
        """Record that a node has reported the progress of an upload (``transfers.py``)."""
        self.active_until = max(self.active_until, connection.advanced_at + connection.pause_us)

    def _note_prompt_responses(self) -> None:
        """End the series of delays of the nodes that have responded promptly since.

        The requests that were in flight during a delay are answered within its length. Any later
        response was prompt, because ``on_delay`` would otherwise have recorded it.
        """
        for connection in self._connections:
            if connection.last_received_at > connection.delayed_at + connection.delay_us:
                self._delays_in_a_row.pop(connection.member, None)

    def _is_outlier(self, connection: NodeConnection, delay: int, factor: int, now: int) -> bool:
        """Return whether a delay is ``factor`` times the median delay of the other nodes in use."""
        if len(connection.in_flight) >= BACKLOG_MIN:
            return False
        delays = sorted(
            [
                max(
                    _decayed(other.repeated_delay_us, now - other.delayed_at),
                    now - (other.awaiting_since or now),
                    DELAY_MIN_US,
                )
                for other in self._connections
                if other is not connection and other.ready
                if now - other.last_received_at < HALF_LIFE_US
            ]
        )
        return len(delays) > 0 and delay >= factor * delays[len(delays) // 2]

    # Hedging.

    def on_late(self, request: Request[Any], connection: NodeConnection, now: int) -> bool:
        """Return whether an unanswered request shows that its node is slow. If so, hedge a get."""
        factor = 1 if now < connection.slow_until else SLOW_FACTOR
        if (
            connection.last_received_at > request.sent_at  # The request is slow, and not the node.
            or not self._is_outlier(connection, now - request.sent_at, factor, now)
            or not (request.is_write or self._budget.allows_hedge(request))
        ):
            return False
        connection.hedged_since = connection.hedged_since or request.sent_at
        self.active_until = max(self.active_until, now + DELAY_MAX_US)
        return True

    # Routing.

    def order(
        self,
        request: Request[Any],
        owners: tuple[int, ...],
        by_member: dict[int, NodeConnection],
        can_hedge: bool,
        now: int,
    ) -> tuple[int, ...]:
        """Return the owners of a request's key in the order in which to try them."""
        if self._delays_in_a_row:
            self._note_prompt_responses()
        first = by_member[owners[0]]
        if not _is_avoided(first, now) or (can_hedge and self._begin_trial(request, first, now)):
            return owners
        healthy = [owner for owner in owners if not _is_avoided(by_member[owner], now)]
        return *healthy, *[owner for owner in owners if owner not in healthy]

    def _begin_trial(self, request: Request[Any], connection: NodeConnection, now: int) -> bool:
        if (
            request.__class__ is not Get
            or connection.in_flight
            or now < max(connection.slow_until - AVOID_US // 2, self._trial_at + TRIAL_INTERVAL_US)
            or not self._budget.allows_hedge(request)
        ):
            return False
        self._trial_at = now
        return True


def _is_avoided(connection: NodeConnection, now: int) -> bool:
    """Return whether a node is slow, receives a slow upload, or is silent after a late request."""
    if (
        connection.upload.backlog > SMALL_BYTES
        and now < connection.advanced_at + connection.pause_us
    ):
        return True
    return now < connection.slow_until or connection.hedged_since >= connection.last_received_at > 0


def _decayed(delay: int, age: int) -> int:
    """Return a remembered delay, reduced according to its age."""
    halvings, rest = divmod(max(age, 0), HALF_LIFE_US)
    delay >>= min(halvings, 32)
    return delay - delay * rest // (2 * HALF_LIFE_US)

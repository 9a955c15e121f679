"""The budget for all attempts that a session makes only because a response is late.

Repeating a request helps if its node has failed. It harms if the cluster is overloaded or the link
is full, because every copy makes the other requests later still. The budget therefore limits the
number of repeats at a time, the share of the requests that are hedged before their timeout, and the
bytes that repeats may waste.

A repeat has wasted its bytes if both attempts are answered. A frozen node answers nothing, so
leaving it costs nothing, however large the requests are.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from kvorum.client.ops.requests import RETRY_ATTEMPT_TIMEOUT_US, Request

HEDGED_REQUESTS_MAX: Final = 64
# Hedges add at most 3% to the cluster's load.
REQUESTS_PER_HEDGE: Final = 33
HEDGE_BURST: Final = 10
# Waste is paid off by this many times its size in other traffic.
BYTES_PER_WASTED_BYTE: Final = 16
WASTE_BURST_BYTES: Final = 64 << 10
# Unpaid waste is forgotten after this time, so that a quiet client fails over quickly again.
WASTE_MEMORY_US: Final = 30_000_000


class RepeatBudget:
    """One session's repeats in progress, and the bytes that earlier repeats have wasted."""

    def __init__(self) -> None:
        # The session adds all bytes that it sends and receives.
        self.carried_bytes = 0
        # All waste is paid off when ``carried_bytes`` reaches this value.
        self._paid_at_bytes = 0
        self._forgotten_at = 0
        self._hedged: deque[Request[Any]] = deque()
        # The requests up to this sequence number have paid for earlier hedges.
        self._spent_to = 0

    def on_wasted(self, size: int, now: int) -> None:
        if now >= self._forgotten_at or self._paid_at_bytes < self.carried_bytes:
            self._paid_at_bytes = self.carried_bytes
        self._paid_at_bytes += size * BYTES_PER_WASTED_BYTE
        self._forgotten_at = now + WASTE_MEMORY_US

    def is_overdrawn(self, now: int) -> bool:
        unpaid = (self._paid_at_bytes - self.carried_bytes) // BYTES_PER_WASTED_BYTE
        return unpaid > WASTE_BURST_BYTES and now < self._forgotten_at

    def has_room(self, now: int) -> bool:
        """Return whether few enough repeats are in progress to begin another."""
        hedged = self._hedged
        while hedged and (hedged[0].done or hedged[0].sent_at + RETRY_ATTEMPT_TIMEOUT_US <= now):
            hedged.popleft()
        return len(hedged) < HEDGED_REQUESTS_MAX

    def on_repeat(self, request: Request[Any]) -> None:
        self._hedged.append(request)

    def allows_hedge(self, request: Request[Any]) -> bool:
        return self._spent_to + REQUESTS_PER_HEDGE <= request.sequence

    def on_hedge(self, request: Request[Any]) -> None:
        oldest = request.sequence - REQUESTS_PER_HEDGE * HEDGE_BURST
        self._spent_to = max(self._spent_to, oldest) + REQUESTS_PER_HEDGE
        self.on_repeat(request)

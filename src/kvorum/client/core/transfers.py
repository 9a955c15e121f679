"""Decides whether a slow link explains why a response is late (see ``wire/progress.py``).

As long as it does, the session neither repeats the request nor suspects the connection.
"""

from __future__ import annotations

from typing import Any, Final

from kvorum.base.durations import TRANSFER_PAUSE
from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.core.repeat_budget import RepeatBudget
from kvorum.client.core.upload_meter import SMALL_BYTES
from kvorum.client.ops.requests import Request
from kvorum.wire.progress import PAUSE_MIN_US, pause_allowed_us

# After this many responses that are all small, the client expects the next one to be small too.
SMALL_RESPONSES_MIN: Final = 4
READ_REPEATS_MAX: Final = 8  # After this many, a read only waits for the attempts that it has made.
FIRST_REPORT_US: Final = 1_000_000  # How long a node may take to report progress on a long upload.


def longest_wait_us(request: Request[Any], since: int) -> int:
    """Return how long an attempt may take, so that there is still time to try another node."""
    return (request.deadline - since) * 7 // 8


class Transfers:
    """What one session knows about the slow transfers on all its connections."""

    def __init__(self, budget: RepeatBudget) -> None:
        self.budget = budget
        self.advanced_at = 0  # When a slow transfer last advanced on any connection.
        self._piece_at = 0  # When a read last completed no frame.
        self._pause_us = 0  # The pause that is allowed at the rate of that transfer.
        self._small_responses = SMALL_RESPONSES_MIN  # Counted from the last large response.

    def on_progress(self, connection: NodeConnection, bytes_per_second: int, now: int) -> None:
        """Record that a slow upload or download has advanced."""
        self.advanced_at = connection.advanced_at = now
        self._pause_us = connection.pause_us = pause_allowed_us(bytes_per_second)

    def on_read(
        self, connection: NodeConnection, size: int, frames: int, is_partial: bool, now: int
    ) -> None:
        """Watch for a slow download, with the arguments of ``TransferWatch.on_read``."""
        if not frames:
            self._piece_at = now
        bytes_per_second = connection.download.on_read(size, frames, is_partial, now)
        if bytes_per_second:
            self._small_responses = 0
            self.on_progress(connection, bytes_per_second, now)

    def on_response(self, size: int) -> None:
        self.budget.carried_bytes += size
        self._small_responses = self._small_responses + 1 if size <= SMALL_BYTES else 0

    def is_advancing(self, request: Request[Any], connection: NodeConnection, now: int) -> bool:
        """Return whether a request, its response, or the data ahead of either is on its way."""
        return now < _advancing_until(request, connection)

    def may_repeat_on_same_node(self, request: Request[Any]) -> bool:
        """Return whether to send a request to a node that has not answered an earlier attempt.

        That helps after a network partition has begun, because the node may have passed the earlier
        attempt to a peer that it now knows to be unreachable.
        """
        if request.harmless_at:
            return True  # The earlier attempt has expired.
        if request.target or self._seems_large(request):
            return False
        return request.is_write or request.failures.unanswered <= READ_REPEATS_MAX

    def _seems_large(self, request: Request[Any]) -> bool:
        if request.frame_bytes > SMALL_BYTES:
            return True
        return not request.is_write and self._small_responses < SMALL_RESPONSES_MIN

    def explained_until(self, request: Request[Any], connection: NodeConnection, now: int) -> int:
        """Return the time until which it is normal that the current attempt has no response."""
        # If a much later request has been answered, this one is held up in the node.
        is_overtaken = connection.answered_sent_at > request.sent_at + PAUSE_MIN_US
        until = 0 if is_overtaken else _advancing_until(request, connection)
        wait_us = 0
        if connection.upload.is_pending(request.upload_end):
            wait_us = min(connection.upload.allowed_us(request.upload_bytes), FIRST_REPORT_US)
        if request.waits_for_link and self._piece_at > request.sent_at:
            # A bulk call has begun to receive a large response, whose rate is not known yet.
            wait_us = max(wait_us, PAUSE_MIN_US)
        if self._seems_large(request):
            # A repeat would be expensive, and the other connections probably share the link.
            if self.budget.is_overdrawn(now):
                wait_us = max(wait_us, TRANSFER_PAUSE.us)
            elif self.advanced_at > request.sent_at:
                wait_us = max(wait_us, self._pause_us)
        return max(until, request.sent_at + min(wait_us, longest_wait_us(request, request.sent_at)))


def _advancing_until(request: Request[Any], connection: NodeConnection) -> int:
    if connection.advanced_at > request.sent_at:
        return connection.advanced_at + connection.pause_us
    if connection.download.pieces:
        is_same_transfer = connection.last_received_at - connection.advanced_at < PAUSE_MIN_US
        return connection.last_received_at + (
            connection.pause_us if is_same_transfer else PAUSE_MIN_US
        )
    return 0

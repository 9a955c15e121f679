"""Limits the gets and puts that a session has in progress, so that a burst waits in the client.

Waiting there costs the nodes nothing, and a request that runs out of time is known to have written
nothing. Long polls and requests to unresponsive nodes take no room, because they could otherwise
hold up the requests for healthy nodes.

The window also counts bytes. A large put that has been routed waits until the earlier uploads have
nearly finished, and gets its deadline only then. Small requests do not wait for it, except later
writes of its key (``key_order.py``).
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

from kvorum.client.core.node_connection import OVERDUE_AFTER_US, NodeConnection
from kvorum.client.core.upload_meter import SMALL_BYTES
from kvorum.client.ops.requests import Put, Request

REQUESTS_MAX: Final = 2048
# Smaller values are limited well enough by their number.
UPLOAD_BYTES_MIN: Final = 256
# Small single puts are counted only if more than this many requests are open, so that they do not
# wait for the whole of a bulk call.
BURST_REQUESTS_MIN: Final = 512
# A large put waits while the backlog of its connection, or of all connections, would take this long
# to upload. A short backlog never counts, because its time is mostly the node's latency.
BACKLOG_US_MAX: Final = 1_000_000
ALL_BACKLOGS_US_MAX: Final = 2_000_000
SHORT_BACKLOG_BYTES: Final = 32 << 10
SILENT_US: Final = 300_000  # After this long without input, a backlog no longer holds up others.


class SendWindow:
    """Divides a session's open requests into queued, exempt and admitted ones."""

    def __init__(self, open_requests: dict[int, Request[Any]]) -> None:
        self.size = REQUESTS_MAX
        self._open = open_requests
        self._queued: OrderedDict[int, Request[Any]] = OrderedDict()
        self._exempt: dict[int, None] = {}
        self._examined_at = 0
        # The admitted puts that wait for earlier uploads, oldest first.
        self._uploads: OrderedDict[int, Request[Any]] = OrderedDict()
        self.has_uploads = False

    @property
    def has_queue(self) -> bool:
        return len(self._queued) > 0

    def admit(self, request: Request[Any]) -> bool:
        """Return whether a request that has just been opened may start, and otherwise queue it."""
        if not self.has_queue and len(self._open) - len(self._exempt) <= self.size:
            return True
        self.enqueue(request)
        return False

    def enqueue(self, request: Request[Any]) -> None:
        self._queued[request.sequence] = request

    def take_next(self) -> Request[Any] | None:
        """Admit and return the oldest queued request, if there is room for it."""
        admitted = len(self._open) - len(self._queued) - len(self._exempt)
        if not self.has_queue or admitted >= self.size:
            return None
        return self._queued.popitem(last=False)[1]

    def counts_bytes_of(self, put: Put[Any]) -> bool:
        """Return whether a put needs room on the link. A retry has already had its turn."""
        size = len(put.value)
        if size < UPLOAD_BYTES_MIN or put.sent_at >= 0:
            return False
        return size > SMALL_BYTES or put.waits_for_link or len(self._open) > BURST_REQUESTS_MIN

    def admit_upload(
        self, put: Request[Any], chosen: NodeConnection, connections: list[NodeConnection], now: int
    ) -> bool:
        """Return whether a large put may be sent on ``chosen`` now, and otherwise queue it."""
        is_next = not self.has_uploads or self.next_upload() is put
        if is_next and _has_room(chosen, connections, now):
            return True
        self._uploads[put.sequence] = put
        self.has_uploads = True
        return False

    def next_upload(self) -> Request[Any]:
        return next(iter(self._uploads.values()))

    def remove_upload(self, put: Request[Any]) -> None:
        self._uploads.pop(put.sequence, None)
        self.has_uploads = len(self._uploads) > 0

    def exempt(self, request: Request[Any]) -> None:
        self._exempt[request.sequence] = None

    def exempt_stalled(self, connections: list[NodeConnection], now: int) -> None:
        """Exempt the requests to nodes that have fallen silent, if any other node has room."""
        since = now - OVERDUE_AFTER_US
        if since < self._examined_at:
            return
        self._examined_at = now
        if not any(one.ready and not one.in_flight for one in connections):
            return
        for connection in connections:
            if connection.last_received_at <= since:
                for request in connection.in_flight.values():
                    if request is not None and not request.done:
                        self.exempt(request)

    def remove(self, request: Request[Any]) -> None:
        if len(self._exempt):
            self._exempt.pop(request.sequence, None)
        if self.has_queue:
            self._queued.pop(request.sequence, None)
        if self.has_uploads:
            self.remove_upload(request)


def _has_room(chosen: NodeConnection, connections: list[NodeConnection], now: int) -> bool:
    total_us = 0
    for connection in connections:
        backlog = connection.upload.backlog
        if backlog <= SHORT_BACKLOG_BYTES or not connection.in_flight:
            continue
        expected_us = connection.upload.expected_us(backlog)
        if connection is chosen and expected_us >= BACKLOG_US_MAX:
            return False
        is_heard = now - max(connection.last_received_at, connection.awaiting_since) < SILENT_US
        if is_heard or now < connection.advanced_at + connection.pause_us:
            total_us += expected_us
    return total_us < ALL_BACKLOGS_US_MAX

"""Limits the gets and puts that a session has in progress, so that a burst waits in the client.

Waiting there costs the nodes nothing, and a request that runs out of time is known to have written
nothing. Long polls and requests to unresponsive nodes take no room, because they could otherwise
hold up the requests for healthy nodes.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

from kvorum.client.core.node_connection import OVERDUE_AFTER_US, NodeConnection
from kvorum.client.ops.requests import Request

REQUESTS_MAX: Final = 2048


class SendWindow:
    """Divides a session's open requests into queued, exempt and admitted ones."""

    def __init__(self, open_requests: dict[int, Request[Any]]) -> None:
        self.size = REQUESTS_MAX
        self._open = open_requests
        self._queued: OrderedDict[int, Request[Any]] = OrderedDict()
        self._exempt: dict[int, None] = {}
        self._examined_at = 0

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

"""A session's pending requests: their timers, and their completion."""

from __future__ import annotations

from collections import OrderedDict
from heapq import heappush
from typing import Any, Final

from kvorum.base.overrides import override
from kvorum.client.core.connection_pool import NEVER, ConnectionPool, IoAdapter
from kvorum.client.core.doubtful_writes import DoubtfulWrites
from kvorum.client.core.key_order import KeyOrder
from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.core.send_window import SendWindow
from kvorum.client.core.upload_meter import SMALL_BYTES
from kvorum.client.net.addresses import Address
from kvorum.client.ops.request_state import State
from kvorum.client.ops.requests import RETRY_ATTEMPT_TIMEOUT_US, Put, Request
from kvorum.errors import KvorumError, OutcomeUnknown, Refused

# Latencies below this value are not tracked. They cannot affect a node's adaptive timeout, because
# the minimum timeout is much longer.
LATENCY_FLOOR_US: Final = RETRY_ATTEMPT_TIMEOUT_US // 5


class PendingRequests(ConnectionPool):
    """The requests that one client is waiting for.

    ``_timers`` is a heap of the times at which requests must be checked next, so that requests
    waiting for an unreachable node cost nothing until they are due. Timers of finished requests are
    removed lazily, when they reach the top of the heap.
    """

    def __init__(
        self, io: IoAdapter, addresses: list[Address], software: str, request_timeout: int
    ) -> None:
        ConnectionPool.__init__(self, io, addresses, software, request_timeout)
        self._open: dict[int, Request[Any]] = {}  # All unfinished requests, by sequence number.
        self._window = SendWindow(self._open)
        self._order = KeyOrder()
        self._doubts = DoubtfulWrites()
        # The requests that are waiting to be sent, and are examined when a connection changes.
        self._waiting: dict[int, Request[Any]] = {}
        self._timers: list[tuple[int, int]] = []  # Pairs of time and sequence number.
        # The puts that can still be resent, keyed by the counter in their put ids. The client often
        # needs the first item. A plain dict would scan all its deleted slots to find that item,
        # whereas an OrderedDict does not.
        self._open_puts: OrderedDict[int, Put] = OrderedDict()

    def release(self, put: Put) -> None:
        """Forget a put that was kept for resending, because it will not be sent again."""
        put.held = False
        if put.done:
            self._end_put(put)

    def _end_put(self, put: Put[Any]) -> None:
        """Unregister a put that is done and will not be resent."""
        if put.error is not None:
            window = max([one.retry_window for one in self.routes.connections], default=0)
            self._doubts.note(put, self.io.now, window)
        self._open_puts.pop(put.counter, None)

    def is_idle(self) -> bool:
        """Return whether no request is open, and no connection is being opened or probed."""
        if self._open:
            return False
        if self._wake_at == NEVER:
            return True
        return self.io.now < self._wake_at and all(
            connection.ready and not connection.probed_at for connection in self._channels.values()
        )

    @override
    def next_deadline(self) -> int:
        due = self._timers[0][0] if self._timers else NEVER
        if self._wake_at < due:
            due = self._wake_at
        return due if due != NEVER else -1

    def abandon(self, request: Request[Any]) -> None:
        """Forget a request whose caller has stopped waiting. A node may still execute it."""
        if not request.done:
            request.on_done = None
            request.fail(
                OutcomeUnknown("the caller stopped waiting for the request", request.put_id)
            )
            self._forget(request)

    def _schedule_check(self, request: Request[Any], time: int) -> None:
        """Make sure that the request is checked no later than ``time``."""
        if time < request.check_at:
            request.check_at = time
            heappush(self._timers, (time, request.sequence))

    def _park(self, request: Request[Any], state: State, until: int) -> None:
        """Let a request wait in one of the states in which it has no current attempt."""
        self._waiting[request.sequence] = request
        request.state, request.state_until = state, until
        request.connection = None
        self._schedule_check(request, min(until, request.deadline))

    def _unregister_answered(self, request: Request[Any], connection: NodeConnection) -> None:
        """Unregister a request whose current attempt has succeeded, and record its latency."""
        del connection.in_flight[request.number]
        connection.failures = 0
        connection.on_answered(request, self.io.now)
        elapsed = self.io.now - request.sent_at
        if elapsed > LATENCY_FLOOR_US or connection.latency.mean > LATENCY_FLOOR_US:
            # The time of a slow transfer says nothing about how long a small request should take.
            is_small_write = request.is_write and request.frame_bytes <= SMALL_BYTES
            if is_small_write or connection.advanced_at <= request.sent_at:
                connection.latency.observe(elapsed)
        if request.__class__ is Put:
            self._open_puts.pop(request.counter, None)
            if request.order_key:
                self._order.remove(request)
        self._window.remove(request)
        del self._open[request.sequence]
        if not self._open:
            self._timers.clear()

    def _give_up(self, request: Request[Any], text: str, error_type: type[KvorumError]) -> None:
        """Fail a request that got no usable response.

        The error is ``OutcomeUnknown`` for a write that a node may have applied. Otherwise it is
        the last refusal, or an error of the given type.
        """
        if request.connection is not None:
            request.in_doubt = True
        if request.is_write and request.in_doubt:
            self.fail_request(request, OutcomeUnknown(text, request.put_id))
        elif request.failures.refusal is not None and error_type is not Refused:
            self.fail_request(request, request.failures.refusal)
        else:
            self.fail_request(request, error_type(text))

    def fail_request(self, request: Request[Any], error: KvorumError) -> None:
        """Fail a request with an error, and unregister it."""
        request.fail(error)
        if isinstance(request, Put) and request.order_key:
            self._order.note_abandoned(request, self.io.now)
        self._forget(request)

    def _forget(self, request: Request[Any]) -> None:
        """Unregister a request that is done. Calling this more than once is harmless.

        The request must be marked as done first, because an asynchronous exception such as Ctrl-C
        can strike between the two steps. The caller of a request that is unregistered but not done
        would wait forever.
        """
        connection = request.connection
        if connection is not None and connection.in_flight.get(request.number) is request:
            connection.in_flight[request.number] = None
        self._waiting.pop(request.sequence, None)
        self._window.remove(request)
        if isinstance(request, Put):
            if request.order_key:
                self._order.remove(request)
            if not request.held:
                self._end_put(request)
        self._open.pop(request.sequence, None)

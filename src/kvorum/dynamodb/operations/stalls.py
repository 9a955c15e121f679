"""Detects that this process was frozen, so that requests sent during the freeze count as old.

While a process is stopped, the kernel still accepts connections and buffers their requests. The
clients time out and retry at another node. When the process resumes, the buffered requests look
new, although the cluster may have applied the retries and already forgotten their ids.
"""

from typing import Final

from kvorum.base.durations import FREEZE_BACKLOG
from kvorum.dynamodb.operations.runtime import ApiRuntime

TICK_SECONDS: Final = 1.0


class StallDetector:
    """Detects a frozen event loop, if the freeze outlasts the request timeout."""

    def __init__(self, runtime: ApiRuntime) -> None:
        self._runtime = runtime
        self._env = runtime.node.env
        config, tick_us = runtime.node.config, int(TICK_SECONDS * 1_000_000)
        # A stall beyond this limit outlasts the nodes' memory of write ids.
        self._limit_us = config.retry_window_ms * 1000 + tick_us
        self._short_limit_us = max(config.request_timeout_ms * 1000, 2 * tick_us)
        self._is_started = False
        self._seen_now = 0
        self._seen_wall = 0
        self._stall_us = 0  # Length of the last stall, in microseconds.
        self._drained_at = 0
        # When the requests from the last stall beyond the short limit had all been read, if ever.
        self._short_drained_at: int | None = None

    def start(self) -> None:
        """Start watching the event loop."""
        env = self._env
        self._is_started = True
        self._seen_now, self._seen_wall = env.now, env.system_wall
        self._runtime.call_later(TICK_SECONDS, self._tick)

    def possible_wait(self) -> int:
        """Return how many microseconds a new request may have waited in the kernel's buffers."""
        if not self._is_started:
            return 0
        self._check_for_stall()
        return self._stall_us if self._env.now < self._drained_at else 0

    def may_have_delayed(self, arrived: int) -> bool:
        """Return whether a request from this time may have waited for a whole request timeout."""
        if self._is_started:
            self._check_for_stall()
        return self._short_drained_at is not None and arrived < self._short_drained_at

    def _tick(self) -> None:
        self._check_for_stall()
        self._runtime.call_later(TICK_SECONDS, self._tick)

    def _check_for_stall(self) -> None:
        env = self._env
        # Use the wall clock too, because the monotonic clock stops while the machine is suspended.
        gap = max(env.now - self._seen_now, env.system_wall - self._seen_wall)
        self._seen_now, self._seen_wall = env.now, env.system_wall
        if gap > self._short_limit_us:
            self._short_drained_at = env.now + FREEZE_BACKLOG.us
        if gap > self._limit_us:
            self._stall_us, self._drained_at = gap, env.now + FREEZE_BACKLOG.us

"""The deadline of a call that waits for a lock or a change, and sends requests meanwhile.

The call's timeout covers its requests too. So the wait ends a few round trips early, and the call
uses that time for a last attempt. If that attempt fails, the call sleeps for the rest of its
timeout, because callers rely on it not giving up early.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from kvorum.client.ops.requests import Request
    from kvorum.client.runtime.base import BaseRuntime

UNLIMITED_US: Final = 1 << 62
# The requests of a call get this long even if its timeout is shorter. Otherwise a short timeout
# would not only limit the wait, but also keep the call from acquiring a free lock or reading a key.
SHORTEST_LIMIT_US: Final = 2_000_000
# The last attempt gets the time of this many reads, and a margin for a sync and for jitter.
LAST_ATTEMPT_READS: Final = 4
LAST_ATTEMPT_MARGIN_US: Final = 50_000
# A response that is overdue for this long indicates an outage, and not just a slow moment.
OUTAGE_AFTER_US: Final = SHORTEST_LIMIT_US // 2


class CallDeadline:
    """The time that is left of one call. All values are in microseconds."""

    def __init__(
        self,
        runtime: BaseRuntime,
        timeout_us: int | None,
        shortest_limit_us: int = SHORTEST_LIMIT_US,
    ) -> None:
        """The requests end after ``timeout_us`` or ``shortest_limit_us``, whichever is longer."""
        self._runtime = runtime
        self.began = runtime.now()
        self._is_endless = timeout_us is None
        self._timeout_at = self.began + (UNLIMITED_US if timeout_us is None else timeout_us)
        self._limit = max(self._timeout_at, self.began + shortest_limit_us)
        self._fastest_read_us: int | None = None
        # When the first request that has been sent since the last response should have ended.
        self._response_due_at: int | None = None

    @classmethod
    def of_consumer(cls, runtime: BaseRuntime, timeout_us: int | None) -> CallDeadline:
        """Return the deadline for a consumer's next change.

        Its timeout is a period without changes, and only a response after that period can show
        that there were none. The requests therefore get the client's timeout in addition.
        """
        return cls(runtime, timeout_us, (timeout_us or 0) + runtime.timeout_us)

    @property
    def timeout_at(self) -> int | None:
        return None if self._is_endless else self._timeout_at

    @property
    def _last_attempt_us(self) -> int:
        needed_us = LAST_ATTEMPT_READS * (self._fastest_read_us or 0) + LAST_ATTEMPT_MARGIN_US
        return min(needed_us, OUTAGE_AFTER_US)

    def wait_left_us(self, at_most_us: int = UNLIMITED_US) -> int:
        """Return how long the call may still wait before its last attempt."""
        end = min(self._timeout_at, self._limit - self._last_attempt_us)
        return max(0, min(at_most_us, end - self._runtime.now()))

    @property
    def wait_timeout_us(self) -> int | None:
        """Like ``wait_left_us``, but None if the call has no timeout."""
        return None if self._is_endless else self.wait_left_us()

    @property
    def timeout_left_us(self) -> int:
        """How long a call that has given up must still sleep."""
        return max(0, self._timeout_at - self._runtime.now())

    @property
    def limit_left_us(self) -> int:
        """How long the call's requests may still take."""
        return max(0, self._limit - self._runtime.now())

    def apply(self, request: Request[Any], wait_us: int = 0) -> None:
        """Shorten the timeout of a request. A node may hold the request back for ``wait_us``."""
        usual_us = request.timeout or self._runtime.timeout_us
        request.timeout = max(1, min(usual_us, self.limit_left_us))
        self.note_request(wait_us)

    def note_request(self, wait_us: int = 0) -> None:
        if self._response_due_at is None:
            self._response_due_at = self._runtime.now() + wait_us

    def note_response(self) -> None:
        self._response_due_at = None

    def note_read(self, duration_us: int) -> None:
        """Learn from a successful read how much time the last attempt needs."""
        if self._fastest_read_us is None or duration_us < self._fastest_read_us:
            self._fastest_read_us = duration_us

    def note_progress(self) -> None:
        """Give the following requests a full timeout, because the call has advanced."""
        self._limit = max(self._limit, self._runtime.now() + self._runtime.timeout_us)

    @property
    def has_cut_last_attempt(self) -> bool:
        """Whether the request that has just failed may only have lacked time.

        The call then ends as it does at any timeout, and not with that request's error.
        """
        due_at = self._response_due_at
        is_outage = due_at is not None and self._runtime.now() >= due_at + OUTAGE_AFTER_US
        has_waited = self._timeout_at > self.began
        return has_waited and self.limit_left_us <= self._last_attempt_us and not is_outage

"""Ends a bulk call or a listing once no node has responded for the client's timeout.

Such a call may take any time while it advances, and a failed request says little about the next
one, which may go to another node or partition. If the whole cluster is unreachable, however, each
further batch of requests would only add another timeout.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from kvorum.errors import NoNodeReachable

if TYPE_CHECKING:
    from kvorum.client.ops.requests import Request
    from kvorum.client.runtime.base import BaseRuntime


class OutageLimit:
    """Watches the requests of one call."""

    def __init__(self, runtime: BaseRuntime) -> None:
        self._runtime = runtime
        # When the first request was submitted that has failed since the last round without errors.
        # Like the times of requests and connections, it is on the session's clock.
        self._failing_since: int | None = None

    def note_round(self, failed: list[Request[Any]]) -> None:
        """Note that some requests have finished, of which those in ``failed`` have an error."""
        if not failed:
            self._failing_since = None
        elif self._failing_since is None:
            self._failing_since = min(request.submitted_at for request in failed)

    def note_delay(self, delay_us: int) -> None:
        """Note that the call has had to wait for other requests before it could send any."""
        self._failing_since = self._runtime.session().io.now - delay_us

    def time_left_us(self) -> int | None:
        """Return the time that the next requests have, or None if there is no outage."""
        if self._failing_since is None:
            return None
        runtime = self._runtime
        now, connections = runtime.session().io.now, list(runtime.routes.connections)
        if any(each.ready and not each.is_overdue(now) for each in connections):
            return None
        silent_since = max([self._failing_since, *(each.last_received_at for each in connections)])
        return max(0, silent_since + runtime.timeout_us - now)

    def error(self) -> NoNodeReachable:
        return NoNodeReachable(
            "the request was not sent, because no node has responded for "
            f"{self._runtime.timeout_us / 1_000_000:g} s. Try again when the cluster is reachable"
        )

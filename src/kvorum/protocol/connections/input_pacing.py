"""Spreads the expensive frames of other members over several event loop iterations.

Runs of records and control messages can take a millisecond each, and arrive in bursts from several
members at once. An iteration handles such frames only until they have used the time of a background
step. The connections that have more of them then wait for the next iteration, so that clients and
the other connections are served in between. The frames of each connection stay in order.

If requests make the iterations long, the waiting frames get as much time as the requests have
taken. Otherwise a saturated node would hardly receive records, and the requests that are queued
behind them would time out.

The simulator does not measure CPU time, so its frames never wait here. To the protocol, the wait is
the same as a delay in the network.
"""

from typing import Final

from kvorum.protocol.background.scheduler import STEP_US
from kvorum.protocol.connections.session import SessionConnection
from kvorum.protocol.timers import Timer, Timers

# A smaller batch has too few records to be worth a wait, and is usually that of a request.
PACED_BATCH_BYTES_MIN: Final = 8 << 10


class InputPacing:
    """The time that the expensive frames of all connections may still take in this iteration."""

    __slots__ = (
        "_cpu_us",
        "_env",
        "_has_waited",
        "_iteration_at",
        "_left_us",
        "_timer",
        "_waiting",
    )

    def __init__(self, timers: Timers) -> None:
        self._env = timers.env
        self._iteration_at = -1
        self._left_us = 0
        self._cpu_us = 0  # The CPU time when a frame last began or ended.
        self._has_waited = False  # Whether the last iteration with such frames has left some.
        self._waiting: dict[SessionConnection, None] = {}
        self._timer = Timer(timers, self._resume)

    def may_begin(self, connection: SessionConnection) -> bool:
        """Return whether a frame may be handled now. If not, the connection is resumed later."""
        cpu_us = self._env.cpu_time()
        if self._iteration_at != self._env.now:
            self._iteration_at = self._env.now
            self._left_us = max(STEP_US, cpu_us - self._cpu_us if self._has_waited else 0)
            self._has_waited = False
        self._cpu_us = cpu_us
        if self._left_us > 0:
            return True
        self._has_waited = True
        self._waiting[connection] = None
        self._timer.start_within(1)
        return False

    def charge(self) -> None:
        """Count the time of the frame that ``may_begin`` has last allowed."""
        cpu_us = self._env.cpu_time()
        self._left_us -= cpu_us - self._cpu_us
        self._cpu_us = cpu_us

    def _resume(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for connection in waiting:
            if not connection.closed:
                connection.schedule_held_frames()

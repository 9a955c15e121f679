"""Compares the clock that dates backups with other clocks, so that pruning need not trust it."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from statistics import median_high
from typing import Final

from kvorum.backup.continuous.periods import MICROSECOND, time_of
from kvorum.backup.repository import Clock
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.model.cluster.machines import FailureDomains
from kvorum.wire.messages.backup import HashesAnswer, HashesQuery

# Smaller differences between clocks are not reported.
CLOCK_TOLERANCE: Final = timedelta(seconds=5)
TIMEOUT_US: Final = 500_000
MACHINES_COMPARED: Final = 3


def clock_lead(client: Client, now: Clock, members: Sequence[int] = ()) -> timedelta:
    """Return how far the local clock is ahead of the median of a few machines' clocks.

    The duration of the requests does not count as a difference. Raises if no node responds.
    ``members`` are the nodes that are known to respond, if there are any.
    """
    members = members or [member.id for member in client.topology.members]
    # The nodes of a machine share a clock, and must not outvote the other machines.
    machines = FailureDomains(client.topology.members)
    compared = list({machines.of(member): member for member in members}.values())
    requests = [
        ControlRequest(HashesQuery(0, []), HashesAnswer, target=member)
        for member in compared[:MACHINES_COMPARED]
    ]
    for request in requests:
        request.timeout = TIMEOUT_US
    began = now()
    responses: list[HashesAnswer | KvorumError] = client.runtime.run_many([*requests], True)
    answers = [each for each in responses if isinstance(each, HashesAnswer)] or [
        client.runtime.run(ControlRequest(HashesQuery(0, []), HashesAnswer))
    ]
    ended = now()
    times = [time_of(answer.wall) for answer in answers]
    return median_high([min(max(time, began), ended) - time for time in times])


class JumpDetector:
    """Notices jumps of the local clock, even if the nodes' clocks jump with it."""

    def __init__(self, client: Client, now: Clock) -> None:
        self._client = client
        self._now = now
        # The wall time at which the monotonic clock was zero. It changes only in a jump.
        self._first_origin = self._last_origin = self._origin()

    def _origin(self) -> datetime:
        return self._now() - self._client.runtime.now() * MICROSECOND

    def has_jumped(self) -> bool:
        """Return whether the clock has jumped since the previous call."""
        previous, self._last_origin = self._last_origin, self._origin()
        return abs(self._last_origin - previous) > CLOCK_TOLERANCE

    def read(self) -> tuple[datetime, timedelta]:
        """Return the time, and how far the clock has jumped ahead in total."""
        now = self._now()
        return now, now - self._client.runtime.now() * MICROSECOND - self._first_origin

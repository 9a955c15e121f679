"""Tracks the members that join while their cluster's logs are being followed.

A member is in the topology before its node runs. Its first response tells when it has started, and
thus which earlier polls could do without it.
"""

from collections import deque
from typing import Final

from kvorum.features.rebalancing.transitions import next_member_id
from kvorum.model.cluster.topology import Topology
from kvorum.wire.messages.backup_log import LogAnswer

# The verdicts on restore points wait for this many polls until a new member responds.
START_POLLS_MAX: Final = 20


class Newcomers:
    """The members that have joined since the first poll."""

    def __init__(self) -> None:
        self._next_member = 0
        self._began_at: deque[tuple[int, int]] = deque(maxlen=START_POLLS_MAX + 2)
        # For the members whose logs are not being fetched yet, the last poll that lacked them.
        self.joined_after: dict[int, int] = {}
        # For the members that have responded, the last poll that began before they had started.
        self.started_after: dict[int, int] = {}

    def on_poll(
        self, number: int, began_at: int, topology: Topology, answers: dict[int, LogAnswer]
    ) -> None:
        self._began_at.append((number, began_at))
        next_member = next_member_id(topology)
        for member in range(self._next_member or next_member, next_member):
            self.joined_after[member] = number - 1
        self._next_member = max(self._next_member, next_member)
        for member, answer in answers.items():
            if member in self.joined_after and member not in self.started_after:
                earlier = [poll for poll, at in self._began_at if at <= began_at - answer.age_us]
                self.started_after[member] = max(earlier, default=0) if answer.origin else 0

    def starting(self, number: int) -> frozenset[int]:
        """Return the new members whose first response is still expected at a poll."""
        return frozenset(
            member
            for member, joined in self.joined_after.items()
            if member not in self.started_after and number - joined <= START_POLLS_MAX
        )

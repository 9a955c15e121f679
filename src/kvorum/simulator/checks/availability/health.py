"""Finds the nodes that were healthy throughout a period, from the simulator's record of troubles.

A trouble lasts until the cluster has had time to recover from it, for example to connect again.
"""

from collections.abc import Callable, Collection, Iterator
from typing import Final

from kvorum.base.durations import STALLED_AFTER
from kvorum.simulator.checks.availability.judged_world import JudgedWorld
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.troubles import Period, Trouble, TroubleLog

# The time that nodes and clients need to notice that a node is available again.
RECOVERY_US: Final = SECOND
# The time for the end of any other trouble to take effect.
BRIEF_RECOVERY_US: Final = SECOND // 10
# The troubles that need the full recovery. A node with a bad disk aborts its connections.
OUTAGES: Final = (
    Trouble.DOWN,
    Trouble.CUT,
    Trouble.RESET,
    Trouble.WRONG_CLOCK,
    Trouble.BAD_DISK,
    Trouble.FULL_DISK,
)
DELAYS: Final = (Trouble.LATE_DELIVERY, Trouble.LATE_SYNC, Trouble.GLITCH)


def is_long(delay: Period) -> bool:
    """Return whether a delay is so long that nodes may take it for a failure."""
    return delay.ended - delay.began >= STALLED_AFTER.us


class Health:
    """The troubles of a cluster between the time ``since`` and now."""

    def __init__(self, world: JudgedWorld, since: int, pause_us: int = 0) -> None:
        """``pause_us`` prolongs the recovery from every trouble but the cluster's first start."""
        self._world = world
        self._since = since
        self._pause_us = pause_us
        self._recovery_us = world.plan.stretched(RECOVERY_US)
        self._of_links: dict[tuple[int, int], list[Period]] = {}
        self._of_nodes = {
            member: self._recent(machine.troubles) for member, machine in world.all_machines.items()
        }

    def _recent(self, log: TroubleLog) -> list[Period]:
        return [one for one in log.periods if one.ended + self._recovery_of(one) >= self._since]

    def _recovery_of(self, period: Period) -> int:
        if period.began == 0:
            return 0  # Requests wait for the nodes of a new cluster.
        looks_down = period.trouble in DELAYS and is_long(period)
        is_outage = looks_down or period.trouble in OUTAGES
        return self._pause_us + (self._recovery_us if is_outage else BRIEF_RECOVERY_US)

    def of_node(self, member: int) -> list[Period]:
        """A member that has joined but has never started has been down all the time."""
        return self._of_nodes.get(member, [Period(Trouble.DOWN, 0, self._world.schedule.now)])

    def of_link(self, host: int, other: int) -> list[Period]:
        """Return the troubles of both paths between two hosts."""
        if host == other:
            return []
        key = min(host, other), max(host, other)
        if key not in self._of_links:
            path = self._world.network.path
            logs = path(host, other).troubles, path(other, host).troubles
            self._of_links[key] = [period for log in logs for period in self._recent(log)]
        return self._of_links[key]

    def among(self, members: Collection[int], client: int) -> list[Period]:
        """Return all troubles of some members, of their links, and of their links to a client."""
        periods = [period for member in members for period in self.of_node(member)]
        for member in members:
            for other in (client, *(one for one in members if one < member)):
                periods += self.of_link(member, other)
        return periods

    def groups(self, counts: Callable[[Period], bool]) -> Iterator[frozenset[int]]:
        """Yield the largest sets of members with no trouble that counts, also between them."""
        members = [one for one in self._of_nodes if not any(map(counts, self.of_node(one)))]
        neighbors = {
            member: frozenset(
                other
                for other in members
                if other != member and not any(map(counts, self.of_link(member, other)))
            )
            for member in members
        }
        return _cliques(neighbors, frozenset(), frozenset(members), frozenset())


def _cliques(
    neighbors: dict[int, frozenset[int]],
    chosen: frozenset[int],
    candidates: frozenset[int],
    excluded: frozenset[int],
) -> Iterator[frozenset[int]]:
    """The algorithm of Bron and Kerbosch, with a pivot."""
    if not (candidates or excluded):
        yield chosen
        return
    pivot = max(candidates | excluded, key=lambda one: len(neighbors[one] & candidates))
    for member in sorted(candidates - neighbors[pivot]):
        near = neighbors[member]
        yield from _cliques(neighbors, chosen | {member}, candidates & near, excluded & near)
        candidates, excluded = candidates - {member}, excluded | {member}

"""Keeps a plan that disregards machines from putting a partition on fewer machines than before.

Such plans are made until ``kvorum spread`` has run (``machine_spread.py``). They need not improve a
placement. But a join could otherwise move a partition's last replica to the machine with the other
two, and the loss of that machine would then lose the data.
"""

from collections.abc import Sequence

from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.member import Member


class SpanFloor:
    """The number of machines that the owners of each partition must keep spanning."""

    def __init__(
        self,
        members: Sequence[Member],
        staying: Sequence[int],
        n: int,
        present: Sequence[Sequence[int]],
    ) -> None:
        """``present`` has the ids of each partition's owners, and ``staying`` all possible ones."""
        self._machines = FailureDomains(members)
        self._staying = staying
        self._wanted = min(n, len(staying))
        most = min(n, self._machines.count(staying))
        self._floors = [min(self._machines.count(owners), most) for owners in present]
        self._on_machine: dict[int, list[int]] = {}
        for index, member in enumerate(staying):
            self._on_machine.setdefault(self._machines.of(member), []).append(index)

    def is_kept(self, partition: int, owners: Sequence[int]) -> bool:
        """Return whether the owners with these ids span enough machines."""
        return self._machines.count(owners) >= self._floors[partition]

    def excluded(self, partition: int, others: list[int]) -> list[int]:
        """Return the members that may not join ``others``. Both are indexes into ``staying``."""
        used = dict.fromkeys([self._machines.of(self._staying[owner]) for owner in others])
        later_slots = self._wanted - len(others) - 1
        if len(used) + later_slots >= self._floors[partition]:
            return []
        return [member for machine in used for member in self._on_machine[machine]]

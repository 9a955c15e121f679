"""Remembers the members' machines since the starting point of a base, for rule 5.

The current topology is not enough. It lacks the members that were force-removed, and a write may
have been acknowledged while its owners spanned fewer machines than they do now.
"""

from collections.abc import Collection

import msgspec

from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.regions import entries_of
from kvorum.model.cluster.topology import Topology


class MachineHistory(msgspec.Struct):
    """Part of a ``Base`` whose cluster has had several nodes on one machine."""

    machine_of: dict[int, int] = {}
    # By region, the fewest machines that the owners of any partition have spanned.
    fewest: dict[str, int] = {}
    # The members that have shared their machine with another owner of one of their partitions.
    crowded: list[int] = []
    # The members that had no older writes when they were last polled.
    cleared: list[int] = msgspec.field(default_factory=list, name="vouched")

    def on_topology(self, topology: Topology, machines: FailureDomains) -> None:
        self.machine_of |= machines.by_member
        crowded = set(self.crowded)
        for region in topology.regions:
            entries = entries_of(topology, region)
            for owners in {one for entry in entries for one in (entry.owners, entry.others) if one}:
                spanned = machines.count(owners)
                self.fewest[region] = min(spanned, self.fewest.get(region, spanned))
                if spanned < len(owners):
                    places = [machines.of(owner) for owner in owners]
                    crowded.update(one for one in owners if places.count(machines.of(one)) > 1)
        self.crowded = sorted(crowded)

    def on_poll(self, topology: Topology, cleared: frozenset[int]) -> None:
        self.cleared = sorted(self.cleared_at(topology, cleared))

    def cleared_at(self, topology: Topology, cleared: frozenset[int]) -> set[int]:
        """The history may already include later polls, so it decides only for removed members."""
        return set(self.cleared).difference(member.id for member in topology.members) | cleared

    def count(self, members: Collection[int]) -> int:
        return len({self.machine_of.get(member, member) for member in members})

    def most_owners_among(self, members: Collection[int]) -> int:
        """Return how many owners of one partition can have been among these members at once."""
        crowded = set(self.crowded).intersection(members)
        return len(crowded) + self.count(set(members) - crowded)

"""Decides whether the initial topology may get a successor without the risk of a fork.

A node with a new disk starts from the initial topology, and cannot tell whether the cluster has
replaced that topology long ago. If all voters got new disks, they could choose a second successor.
Later topologies name the voters' disks, so that new disks cannot vote on them (``paxos.py``).

A member that would have survived the voters' disks must therefore confirm that it knows no newer
topology. The wait has no timeout, because an outage can last for any time.

| Disks that may have been replaced  | Who must confirm                |
| ---------------------------------- | ------------------------------- |
| Those of a region                  | A member of every region        |
| Those of a machine with all voters | A member on another machine     |
| Those of any other machine         | Nobody: all voters have to vote |

**The exception** is a cluster of two machines in one region. If the second machine is lost or has
another address, it cannot confirm the change that says so, and no third machine could. Such a
change does not wait, so it can fork the topology if the first machine has new disks too.
"""

from collections.abc import Collection

from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.topology import Member, Topology
from kvorum.protocol.replicas.partition_state import is_agreed


def awaited_members(
    topology: Topology, voters: Collection[int], confirming: Collection[int], gone: Collection[int]
) -> list[Member]:
    """Return members of which one must still confirm the topology, or none if it may be replaced.

    ``confirming`` are the members that know no newer topology, including the caller. ``gone`` are
    the members that the change declares lost or gives another address.
    """
    if is_agreed(topology):
        return []
    members, machines = topology.members, FailureDomains(topology.members)
    groups = [[one for one in members if one.region == region] for region in topology.regions]
    if machines.count(voters) == 1 < machines.total:
        others = [one for one in members if machines.are_apart(one.id, min(voters))]
        if machines.total > 2 or not any(one.id in gone for one in others):
            groups.append(others)
    return next((group for group in groups if not any(one.id in confirming for one in group)), [])


def lost_or_moved(topology: Topology, successor: Topology) -> list[int]:
    """Return the members that a successor declares lost or gives another address."""
    addresses = {member.id: member.address for member in topology.members}
    return [
        member.id
        for member in successor.members
        if member.state == "lost" or addresses.get(member.id, member.address) != member.address
    ]

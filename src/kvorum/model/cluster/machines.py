"""Groups the members of a cluster into machines, whose nodes fail together.

A *machine* is the set of nodes that have the same host in the topology. Hosts are compared as
text and never resolved, because every node must reach the same result.

- A node with a loopback address is a machine of its own, so that a local cluster behaves like one
  with a server for each node.
- A Kubernetes pod has its own host name, and is therefore a machine of its own.
- If all nodes share one other host, they are one machine. No placement survives the loss of that
  machine, so the safety rules count its nodes instead (``failure_domains``).

**A rule that relies on several nodes not failing together must count machines.** Such rules are
quorums, and any decision that takes another node's word for something, because the nodes of a
machine are cut off, lose their disks and are rolled back together. They use ``FailureDomains``,
which a node finds in ``Ring.machines``. A rule about work, such as the number of connections,
counts nodes. ``tests/tidy/test_member_counts.py`` lists every place that counts members instead.
"""

import re
from collections.abc import Container, Iterable, Sequence
from typing import Final, NamedTuple

from kvorum.model.cluster.host_checks import is_loopback
from kvorum.model.cluster.member import Member
from kvorum.model.cluster.node_names import number_of

# ``kvorum serve --name m1 --cores 2`` names its nodes m1-1 and m1-2.
_NUMBERED_NAME: Final = re.compile(r"(.+)-[0-9]+")


class Machine(NamedTuple):
    """The nodes that share a host."""

    # The name for users: "m1" if the nodes are m1-1, m1-2 and so on, or m1, m1-2 and so on, the
    # node's name if there is only one node, and otherwise the host. It is never the name of a node
    # on another machine.
    name: str
    host: str
    members: tuple[Member, ...]  # Ordered by id. Includes members that are leaving or lost.


def machine_key(member: Member) -> str:
    """Return a text that is equal for two members exactly if they are on the same machine."""
    return member.address if is_loopback(member.host) else _normalized(member.host)


def has_same_host(member: Member, other: Member) -> bool:
    """Return whether two members have the same host, even if that is a loopback address."""
    return _normalized(member.host) == _normalized(other.host)


def machines_of(members: Iterable[Member]) -> list[Machine]:
    """Return the machines of these members, ordered by their lowest member id.

    Pass all members of the topology, because a machine's name depends on the other names in use.
    """
    groups = _grouped(members)
    stems = _unambiguous_stems(groups)
    names = {member.name: None for group in groups.values() for member in group}
    machines = []
    for key, group in groups.items():
        first = group[0]
        shortest = min((member.name for member in group), key=len)
        if all(number_of(member.name, shortest) for member in group):
            name = shortest
        else:
            # No node's name contains a colon.
            name = stems.get(key) or (f"{key}:*" if key in names else key)
        machines.append(Machine(name, first.host, tuple(group)))
    return machines


def machines_by_member(members: Iterable[Member]) -> dict[int, Machine]:
    """Return the machine of each member, by member id."""
    return {member.id: machine for machine in machines_of(members) for member in machine.members}


def names_of(members: Iterable[Member], ids: Container[int]) -> list[str]:
    """Return the names of some members, with a machine's name in place of all of its nodes."""
    names: list[str] = []
    for machine in machines_of(members):
        named = [member.name for member in machine.members if member.id in ids]
        names += [machine.name] if len(named) == len(machine.members) > 1 else named
    return names


def machine_named(members: Sequence[Member], name: str) -> Machine | None:
    """Return the machine that a user means by ``name``, or None.

    Besides ``Machine.name``, this accepts the machine's host, and "m1" for a machine whose only
    node is m1-1. The name of a node selects a machine with other nodes only if the machine began as
    that node (``machine_begun_as``).
    """
    machines = machines_of(members)
    for machine in machines:
        if machine.name == name:
            return machine
    if any(member.name == name for member in members):
        return machine_begun_as(members, name)
    stems = _unambiguous_stems(_grouped(members))
    for machine in machines:
        key = machine_key(machine.members[0])
        is_host = not is_loopback(machine.host) and key == _normalized(name.removesuffix(":*"))
        if is_host or stems.get(key) == name:
            return machine
    return None


def machine_begun_as(members: Sequence[Member], name: str) -> Machine | None:
    """Return the machine that began as the single node ``name`` and has more nodes now, or None.

    ``kvorum serve --name a --cores 2`` keeps the node a and adds a-2. The name "a" then belongs
    both to a node and to the service that runs both nodes.
    """
    for machine in machines_of(members):
        names = [member.name for member in machine.members]
        if name in names and any(number_of(other, name) > 1 for other in names):
            return machine
    return None


def unambiguous_name(members: Sequence[Member], machine: Machine) -> str:
    """Return a name for a machine of several nodes that cannot be taken for a node."""
    names = [member.name for member in members]
    key = machine_key(machine.members[0])
    return next(name for name in (machine.name, key, f"{key}:*") if name not in names)


def failure_domains(members: Iterable[Member]) -> dict[int, int]:
    """Return, for each member id, a number that is equal for the members that count as one.

    These are the members of one machine in one region, and the number is their lowest id. In a
    region that runs on a single machine, each node counts by itself.
    """
    regions: dict[str, list[Member]] = {}
    for member in members:
        regions.setdefault(member.region, []).append(member)
    domains: dict[int, int] = {}
    for in_region in regions.values():
        groups = _grouped(in_region)
        for group in groups.values():
            for member in group:
                domains[member.id] = group[0].id if len(groups) > 1 else member.id
    return domains


def count_sharing_a_machine(members: Sequence[Member], groups: Iterable[Sequence[int]]) -> int:
    """Return how many groups of member ids, such as partitions' owners, have two on one machine.

    Unlike ``failure_domains``, this makes no exception for a region on a single machine.
    """
    keys = {member.id: machine_key(member) for member in members}
    if len(set(keys.values())) == len(keys):
        return 0
    return sum(len({keys[member] for member in group}) < len(group) for group in groups)


class FailureDomains:
    """Counts members as the safety rules do: those of one machine once (``failure_domains``).

    A member that is not in the topology counts by itself.
    """

    def __init__(self, members: Sequence[Member]) -> None:
        self.members = members
        self.by_member = failure_domains(members)
        self.total = len(set(self.by_member.values()))
        self.are_shared = self.total < len(self.by_member)

    def of(self, member: int) -> int:
        """Return a number that is equal for the members of one machine."""
        return self.by_member.get(member, member)

    def count(self, members: Iterable[int]) -> int:
        """Return the number of machines on which these members run."""
        return len({self.of(member) for member in members})

    def are_apart(self, member: int, other: int) -> bool:
        """Return whether two members fail independently of each other."""
        return self.of(member) != self.of(other)

    def spanned_by(self, owners: Sequence[int], others: Sequence[int] = ()) -> int:
        """Return how many machines a partition's owners span. No quorum needs more than that.

        While the partition moves, ``others`` are its next or previous owners, and the lower of the
        two numbers applies.
        """
        return min(self.count(owners), self.count(others or owners))


def zones_by_member(members: Sequence[Member]) -> dict[int, str]:
    """Return the zone in which each member counts, by member id.

    A machine is in one place. If its nodes name different zones, its oldest node decides.
    """
    named = {member.id: member.zone for member in members}
    return {member: named[first] for member, first in failure_domains(members).items()}


def _normalized(host: str) -> str:
    return host.lower().removesuffix(".")


def _grouped(members: Iterable[Member]) -> dict[str, list[Member]]:
    groups: dict[str, list[Member]] = {}
    for member in sorted(members, key=lambda member: member.id):
        groups.setdefault(machine_key(member), []).append(member)
    return groups


def _unambiguous_stems(groups: dict[str, list[Member]]) -> dict[str, str]:
    """Return, by machine key, the name before the number that all nodes of a machine share.

    A stem is left out if it could mean something else: a node, a host, or nodes elsewhere, as with
    the pods kvorum-0 and kvorum-1.
    """
    taken = dict.fromkeys(groups)
    machines_with_stem: dict[str, dict[str, None]] = {}
    shared: dict[str, str] = {}
    for key, group in groups.items():
        stems: dict[str, None] = {}
        for member in group:
            taken[member.name] = None
            match = _NUMBERED_NAME.fullmatch(member.name)
            stem = match[1] if match else ""
            stems[stem] = None
            machines_with_stem.setdefault(stem, {})[key] = None
        if len(stems) == 1 and "" not in stems:
            shared[key] = next(iter(stems))
    return {
        key: stem
        for key, stem in shared.items()
        if len(machines_with_stem[stem]) == 1 and stem not in taken
    }

"""Finds the members that the names in a command stand for. A name is a node's or a machine's."""

from collections.abc import Iterable

from kvorum.errors import BadRequest
from kvorum.model.cluster.machines import machine_named, machines_of
from kvorum.model.cluster.topology import Member, Topology


def members_named(topology: Topology, names: Iterable[str]) -> list[Member]:
    """Return the named nodes, and all nodes of the named machines. Raises ``BadRequest``."""
    members: dict[int, Member] = {}
    for name in names:
        if (node := topology.named(name)) is not None:
            members[node.id] = node
        elif (machine := machine_named(topology.members, name)) is not None:
            members |= {member.id: member for member in machine.members}
        else:
            raise BadRequest(_unknown_name_text(topology, name))
    return list(members.values())


def kind_of(topology: Topology, names: list[str]) -> str:
    """Return "machine" if none of these valid names is a node's, and otherwise "node"."""
    return "node" if any(map(topology.named, names)) else "machine"


def _unknown_name_text(topology: Topology, name: str) -> str:
    nodes = f"the nodes are {', '.join(member.name for member in topology.members)}"
    machines = machines_of(topology.members)
    if len(machines) == len(topology.members):
        return f"there is no node {name!r}; {nodes}"
    known = ", ".join(machine.name for machine in machines)
    return f"there is no node or machine {name!r}; the machines are {known}, and {nodes}"

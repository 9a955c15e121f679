"""Finds the members that the names in a command stand for.

A name is a node's name or address, or a machine's name or host. A machine that began as a single
node shares its name with that node. The name then means the machine, as it does for the service
manager, but commands that remove members refuse it.
"""

import shlex
from collections.abc import Iterable, Sequence

from kvorum.errors import BadRequest
from kvorum.model.cluster.host_checks import is_loopback
from kvorum.model.cluster.machines import (
    machine_begun_as,
    machine_named,
    machines_of,
    unambiguous_name,
)
from kvorum.model.cluster.node_names import number_of
from kvorum.model.cluster.topology import Member, Topology


def members_named(topology: Topology, names: Iterable[str]) -> list[Member]:
    """Return the named nodes, and all nodes of the named machines. Raises ``BadRequest``."""
    members: dict[int, Member] = {}
    for name in names:
        if (node := _node_named(topology, name)) is not None:
            members[node.id] = node
        elif (machine := machine_named(topology.members, name)) is not None:
            members |= {member.id: member for member in machine.members}
        else:
            raise BadRequest(_unknown_name_text(topology, name))
    return list(members.values())


def members_to_remove(topology: Topology, names: Sequence[str]) -> list[Member]:
    """Like ``members_named``, but refuse a name that can mean both a node and its machine.

    Such a name is accepted if the machine's other nodes are named too, because both meanings then
    select the same members.
    """
    machines = {name: machine_begun_as(topology.members, name) for name in names}
    certain = members_named(topology, [name for name in names if machines[name] is None])
    for name, machine in machines.items():
        if machine is None or all(one.name == name or one in certain for one in machine.members):
            continue
        [node] = [member for member in machine.members if member.name == name]
        raise BadRequest(
            f"{name} is the name of both a node and its machine, so nothing was changed. For the "
            f"whole machine ({', '.join(member.name for member in machine.members)}), write "
            f"{shlex.quote(unambiguous_name(topology.members, machine))} in place of {name}. For "
            f"the node {name} alone, write {shlex.quote(node.address)}"
        )
    return members_named(topology, names)


def kind_of(topology: Topology, names: list[str]) -> str:
    """Return "machine" if none of these valid names means a node, and otherwise "node"."""
    return "node" if any(_node_named(topology, name) for name in names) else "machine"


def subject_keys(topology: Topology, names: list[str]) -> dict[str, str]:
    """Return the JSON keys "node" or "machine", or both for a name that belongs to both."""
    kinds = [kind_of(topology, names), *(["node"] if any(map(topology.named, names)) else [])]
    return dict.fromkeys(kinds, " ".join(names))


def _node_named(topology: Topology, name: str) -> Member | None:
    if machine_begun_as(topology.members, name) is not None:
        return None
    return next((one for one in topology.members if name in (one.name, one.address)), None)


def _unknown_name_text(topology: Topology, name: str) -> str:
    nodes = f"the nodes are {', '.join(member.name for member in topology.members)}"
    machines = machines_of(topology.members)
    if any(
        is_loopback(member.host) and (number_of(member.name, name) or member.host == name)
        for member in topology.members
    ):
        return (
            f"{name!r} is not a machine, because each node with a loopback address counts as a "
            f"machine of its own. Name a node instead; {nodes}"
        )
    if len(machines) == len(topology.members):
        return f"there is no node {name!r}; {nodes}"
    known = ", ".join(machine.name for machine in machines)
    return f"there is no node or machine {name!r}; the machines are {known}, and {nodes}"

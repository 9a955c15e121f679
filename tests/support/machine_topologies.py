"""Builds topologies whose machines run several nodes."""

from collections.abc import Sequence

from msgspec.structs import replace

from kvorum.model.cluster.topology import Member, Topology, make_topology
from tests.support.members import ENTROPY


def machines_topology(machines: int, cores: int, zones: Sequence[str] = ()) -> Topology:
    """Return a topology of m1-1, m1-2 and so on. By default, each machine is a zone."""
    members = tuple(
        Member(
            machine * cores + core + 1,
            f"m{machine + 1}-{core + 1}",
            f"10.0.0.{machine + 1}",
            7401 + core,
            zones[machine % len(zones)] if zones else f"m{machine + 1}",
        )
        for machine in range(machines)
        for core in range(cores)
    )
    return make_topology(members, 3, 16, ENTROPY)


def grown_from_single_nodes(topology: Topology) -> Topology:
    """Return the topology with the names m1, m1-2 and so on."""
    members = tuple(replace(one, name=one.name.removesuffix("-1")) for one in topology.members)
    return replace(topology, members=members)


def placed_by_node(topology: Topology) -> Topology:
    """Return the topology with consecutive nodes as owners, even if they share a machine."""
    ids = [member.id for member in topology.members]
    partitions = tuple(
        replace(entry, owners=tuple(ids[(number + step) % len(ids)] for step in range(topology.n)))
        for number, entry in enumerate(topology.partitions)
    )
    return replace(topology, partitions=partitions)

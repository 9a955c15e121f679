"""Builds members and topologies for tests, both initial ones and later epochs."""

from collections.abc import Sequence
from typing import Any

import msgspec

from kvorum.model.cluster.topology import (
    ENTROPY_BYTES,
    Member,
    Topology,
    check_topology,
    make_topology,
    topology_hash,
)
from kvorum.model.placement.rebalance import on_separate_machines
from kvorum.model.quorum import Durability

ENTROPY = bytes(range(ENTROPY_BYTES))


def some_members(
    count: int,
    zones: Sequence[str] = ("",),
    weights: Sequence[int] = (1,),
    regions: Sequence[str] = ("",),
) -> tuple[Member, ...]:
    """Return members 1 to ``count``, named a, b and so on.

    Zones, weights and regions are assigned round-robin.
    """
    return tuple(
        Member(
            id=index + 1,
            name=chr(ord("a") + index) if index < 26 else f"m{index + 1}",
            host="127.0.0.1",
            port=7401 + index,
            zone=zones[index % len(zones)],
            weight=weights[index % len(weights)],
            region=regions[index % len(regions)],
        )
        for index in range(count)
    )


def machine_members(*cores: int, zones: Sequence[str] = ("",)) -> tuple[Member, ...]:
    """Return the members m1-1, m1-2 and so on, for machines with these numbers of nodes.

    Zones are assigned to the machines round-robin. Every member has a disk.
    """
    nodes = [(machine, core) for machine, count in enumerate(cores) for core in range(count)]
    return tuple(
        Member(
            id=number,
            name=f"m{machine + 1}-{core + 1}",
            host=f"10.0.0.{machine + 1}",
            port=7401 + core,
            zone=zones[machine % len(zones)],
            disk=f"{number:02x}",
        )
        for number, (machine, core) in enumerate(nodes, 1)
    )


def some_topology(
    count: int = 3,
    n: int = 3,
    partitions: int = 8,
    zones: Sequence[str] = ("",),
    regions: Sequence[str] = ("",),
) -> Topology:
    """Return a topology of ``count`` members that is the same in every run."""
    return make_topology(
        some_members(count, zones, regions=regions),
        n,
        partitions,
        ENTROPY,
        default_durability=Durability.ONE,
    )


def topology_without_machines(members: tuple[Member, ...], partitions: int = 64) -> Topology:
    """Return a topology as release 0.4.0 created it, without regard to shared hosts."""
    topology = make_topology(tuple(on_separate_machines(members)), 3, partitions, ENTROPY)
    return msgspec.structs.replace(topology, members=members)


def next_epoch(topology: Topology, **changes: Any) -> Topology:
    """Return the next epoch of a topology, with these fields changed."""
    successor = msgspec.structs.replace(
        topology, epoch=topology.epoch + 1, previous=topology_hash(topology), **changes
    )
    check_topology(successor)
    return successor


def with_entry(topology: Topology, partition: int, **changes: Any) -> Topology:
    """Return the next epoch of a topology, with one partition's assignment changed."""
    successor = next_epoch(topology)
    entries = list(successor.partitions)
    entries[partition] = msgspec.structs.replace(
        entries[partition], epoch=successor.epoch, **changes
    )
    successor = msgspec.structs.replace(successor, partitions=tuple(entries))
    check_topology(successor)
    return successor

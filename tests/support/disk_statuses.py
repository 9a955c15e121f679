"""Builds the statuses of nodes whose disks are filled to a given level."""

from typing import Any

from msgspec.structs import replace

from kvorum.model.cluster.topology import Topology
from tests.support.fakes.recording import OneNode

GIGABYTE = 10**9


def statuses_with(topology: Topology, used_gb: int, free_gb: int) -> dict[str, Any]:
    status = OneNode().node.status(0)
    return {
        member.name: replace(
            status,
            member=member.id,
            name=member.name,
            partitions_owned=sum(member.id in entry.owners for entry in topology.partitions),
            records=1000,
            used_bytes=used_gb * GIGABYTE,
            disk_free_bytes=free_gb * GIGABYTE,
        )
        for member in topology.members
    }

"""Decides when a revocation is safe: once a majority of the machines in each region has stored it.

A failover keeps only what the surviving region knows. A revocation that this region has missed
would be undone, and the revoked key or right would work again. The nodes of one machine count once,
because they fail together.
"""

from collections.abc import Container

from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.topology import Topology


def regions_without_majority(topology: Topology, members: Container[int]) -> list[str]:
    """Return the regions in which at most half of the machines run one of these members."""
    lacking = []
    for region in topology.regions:
        nodes = [one for one in topology.members if one.region == region and one.state != "lost"]
        machines = FailureDomains(nodes)
        count = machines.count(one.id for one in nodes if one.id in members)
        if nodes and 2 * count <= machines.total:
            lacking.append(region)
    return lacking

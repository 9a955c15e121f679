"""Which members of a large cluster stay permanently connected to each other."""

from kvorum.model.cluster.peer_selection import on_demand_members
from kvorum.model.cluster.topology import Topology
from tests.support.members import some_topology


def neighbors(topology: Topology, limit: int = 1) -> dict[int, set[int]]:
    member_ids = {member.id for member in topology.members}
    return {
        member: member_ids - {member, *on_demand_members(topology, member, limit)}
        for member in member_ids
    }


def test_cluster_is_fully_connected_up_to_the_size_limit() -> None:
    topology = some_topology(count=20, partitions=1)
    assert not on_demand_members(topology, 1, 20)
    assert on_demand_members(topology, 1, 19)


def test_nodes_that_share_a_partition_are_neighbors_of_each_other() -> None:
    topology = some_topology(count=200, partitions=32)
    graph = neighbors(topology)
    for entry in topology.partitions:
        holders = {*entry.owners, *(entry.fallbacks or ())}
        assert all(holders - {peer} <= graph[peer] for peer in holders)
    assert all(member in graph[other] for member in graph for other in graph[member])


def test_gossip_reaches_all_members_in_few_hops_even_if_most_own_nothing() -> None:
    topology = some_topology(count=1000, partitions=1)
    graph = neighbors(topology)
    assert max(map(len, graph.values())) < 20
    reached = {1}
    for _ in range(8):
        reached |= {peer for member in reached for peer in graph[member]}
    assert len(reached) == 1000

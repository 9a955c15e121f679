"""Which members of a large cluster stay permanently connected to each other."""

from kvorum.model.cluster.peer_selection import on_demand_members
from kvorum.model.cluster.topology import Topology
from tests.support.members import some_topology


def neighbours(topology: Topology, most: int = 1) -> dict[int, set[int]]:
    everybody = {member.id for member in topology.members}
    return {
        member: everybody - {member, *on_demand_members(topology, member, most)}
        for member in everybody
    }


def test_everybody_is_a_neighbour_up_to_the_limit() -> None:
    topology = some_topology(count=20, partitions=1)
    assert not on_demand_members(topology, 1, 20)
    assert on_demand_members(topology, 1, 19)


def test_holders_of_a_partition_are_neighbours_and_so_is_whoever_has_one() -> None:
    topology = some_topology(count=200, partitions=32)
    found = neighbours(topology)
    for entry in topology.partitions:
        holders = {*entry.owners, *(entry.fallbacks or ())}
        assert all(holders - {each} <= found[each] for each in holders)
    assert all(member in found[other] for member in found for other in found[member])


def test_news_reaches_all_in_few_steps_though_most_hold_nothing() -> None:
    topology = some_topology(count=1000, partitions=1)
    found = neighbours(topology)
    assert max(map(len, found.values())) < 20
    reached = {1}
    for _ in range(8):
        reached |= {each for member in reached for each in found[member]}
    assert len(reached) == 1000

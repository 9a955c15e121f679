"""At every step of a rebalance, forgetting a member is either refused or takes no replica away."""

from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from kvorum.features.rebalancing.disk_losses import members_with_lost_disks
from kvorum.features.rebalancing.forgetting import topology_obstacle
from kvorum.features.rebalancing.next_topology import Targets
from kvorum.features.rebalancing.transitions import MoveTransitions, successor_of, transition_error
from kvorum.model.cluster.regions import holders
from kvorum.model.cluster.topology import Member, Topology, Word, make_topology

STEPS = 7  # Enough to finish all moves that can finish.


def step(topology: Topology, targets: Targets, dead: tuple[int, ...]) -> Topology:
    """Return the next topology, after all live members have synced with all live owners."""
    report = Word(topology.epoch, [], [])
    for number, entry in enumerate(topology.partitions):
        missing = [owner for owner in entry.owners if owner in dead]
        if not missing:
            report.ready.append(number)
        elif len(missing) == 1:
            report.nearly.append((number, missing[0]))
    reports = {member.id: report for member in topology.members if member.id not in dead}
    moves = MoveTransitions(reports, (), dead, dead)
    entries = tuple(
        moves.next_entry(number, entry, targets.placed[number], topology.epoch + 1)
        for number, entry in enumerate(topology.partitions)
    )
    return successor_of(topology, 1, partitions=entries)


@given(size=st.integers(3, 8), n=st.integers(1, 3), down=st.sets(st.integers(2, 8), max_size=2))
@example(size=4, n=3, down=set())
def test_member_is_forgotten_only_if_fully_replicated(size: int, n: int, down: set[int]) -> None:
    members = tuple(Member(i, f"n{i}", "127.0.0.1", 7400 + i) for i in range(1, size + 1))
    first = topology = make_topology(members, n, 8, bytes(24))
    dead = (1, *sorted(member for member in down if member < size))
    targets = Targets(topology, dead)
    for _ in range(STEPS):
        topology = step(topology, targets, dead)
        if topology_obstacle(topology, members[0], dead):
            continue
        for old, new in zip(first.partitions, topology.partitions, strict=True):
            if 1 in holders(old):
                assert len({*new.owners} - {*dead}) == n
                assert {*holders(old)} & {*dead} == {1}
        after = successor_of(topology, 2, (replace(members[0], state="lost"), *members[1:]))
        assert transition_error(topology, after) is None
        assert members_with_lost_disks(topology, after) == [members[0]]
    if len(dead) == 1 and 1 < n < size:
        assert not topology_obstacle(topology, members[0], dead)

"""Rebalancing plans are valid and move the fewest replicas, for any change of the members."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.model.cluster.machines import failure_domains
from kvorum.model.cluster.topology import Member
from kvorum.model.placement.rebalance import PartitionPlacement, least_moves, rebalance
from kvorum.model.placement.validate import check_plan


class MembershipChange:
    """A cluster's current placement, and the members after a change."""

    def __init__(
        self,
        n: int,
        present: list[PartitionPlacement],
        members: list[Member],
        gone: tuple[int, ...],
    ) -> None:
        self.n, self.present, self.members, self.gone = n, present, members, gone

    def plan(self, present: list[PartitionPlacement]) -> list[PartitionPlacement]:
        return rebalance(self.members, self.n, present, self.gone)


def draw_member(draw: st.DrawFn, member_id: int, zones: str, hosts: list[str]) -> Member:
    zone, weight = draw(st.sampled_from(zones)), draw(st.sampled_from([1, 1, 1, 2, 5, 1000]))
    host = draw(st.sampled_from(hosts))
    return Member(member_id, f"m{member_id}", host, 7000 + member_id, zone, weight)


@st.composite
def changes(draw: st.DrawFn, by_machine: bool = True) -> MembershipChange:
    """Generate a cluster and simultaneous joins, leaves, zone changes and weight changes."""
    n, count = draw(st.integers(1, 4)), draw(st.integers(1, 8))
    zones = draw(st.sampled_from(["v", "vw", "vwxyz"]))
    hosts = draw(st.sampled_from([["localhost"], list("abc"), list("abcdef")]))
    members = [draw_member(draw, member_id, zones, hosts) for member_id in range(1, count + 1)]
    empty = [PartitionPlacement(())] * (1 << draw(st.integers(0, 6)))
    present = rebalance(members, n, empty, by_machine=by_machine)
    new_members = [
        draw_member(draw, member.id, zones, hosts) if draw(st.booleans()) else member
        for member in members
    ]
    new_members += [
        draw_member(draw, count + more, zones, hosts)
        for more in range(1, draw(st.integers(0, 3)) + 1)
    ]
    gone = draw(st.sets(st.integers(1, count), max_size=len(new_members) - 1))
    return MembershipChange(
        draw(st.sampled_from([n, n, n + 1])), present, new_members, tuple(sorted(gone))
    )


@pytest.mark.long
@settings(max_examples=200)
@given(changes())
def test_rebalancing_plan_is_valid_and_planning_again_changes_nothing(
    change: MembershipChange,
) -> None:
    planned = change.plan(change.present)
    assert check_plan(change.members, change.n, change.present, planned, change.gone) is None
    assert change.plan(planned) == planned
    machine_of = failure_domains([one for one in change.members if one.id not in change.gone])
    machines = len(set(machine_of.values()))
    for owners, fallbacks in planned:
        assert len({machine_of[owner] for owner in owners}) == min(len(owners), machines)
        # Only the first fallback node may be on a used machine while another machine is unused.
        listed = owners + fallbacks
        assert len({machine_of[node] for node in listed}) >= min(
            len(listed) - bool(fallbacks), machines
        )


@pytest.mark.long
@settings(max_examples=300)
@given(changes(by_machine=False))
def test_plan_before_the_spread_keeps_each_partition_on_as_many_machines(
    change: MembershipChange,
) -> None:
    members, n, gone = change.members, change.n, change.gone
    planned = rebalance(members, n, change.present, gone, by_machine=False)
    assert check_plan(members, n, change.present, planned, gone, by_machine=False) is None
    # Shares that are out of reach are rounded differently the second time, but then they stay.
    second = rebalance(members, n, planned, gone, by_machine=False)
    assert rebalance(members, n, second, gone, by_machine=False) == second
    machine_of = failure_domains(members)
    machines = len({machine_of[one.id] for one in members if one.id not in gone})
    for before, after in zip(change.present, planned, strict=True):
        spanned = len({machine_of[owner] for owner in before.owners})
        assert len({machine_of[owner] for owner in after.owners}) >= min(spanned, machines)


@pytest.mark.long
@settings(max_examples=100)
@given(changes(), st.data())
def test_partly_executed_rebalancing_can_be_planned_again_and_completed(
    change: MembershipChange, data: st.DataObject
) -> None:
    planned = change.plan(change.present)
    half = [
        after if data.draw(st.booleans()) else before
        for before, after in zip(change.present, planned, strict=True)
    ]
    finished = change.plan(half)
    assert check_plan(change.members, change.n, half, finished, change.gone) is None
    assert least_moves(change.members, change.n, finished, change.gone) == 0

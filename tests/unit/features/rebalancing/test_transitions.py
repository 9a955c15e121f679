"""Partitions move to new owners in safe steps, and all other topology transitions are rejected."""

from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.features.rebalancing.transitions import (
    RECOVERY_EPOCH_JUMP,
    MoveTransitions,
    choose_voters,
    entries_with_fallbacks,
    gone_members,
    next_member_id,
    recovered,
    successor_of,
    transition_error,
)
from kvorum.model.cluster.topology import Member, PartitionEntry, Topology, Word, skipped_nodes
from kvorum.model.placement.rebalance import PartitionPlacement, rebalance
from tests.support.members import some_members, some_topology

change = msgspec.structs.replace


def after(before: Topology, **changes: Any) -> Topology:
    """Return the next topology, with these changes to the entry of its only partition."""
    (entry,) = entries_with_fallbacks(before)
    return successor_of(before, 1, partitions=(change(entry, epoch=before.epoch + 1, **changes),))


SETTLED = after(some_topology(5, partitions=1), owners=(1, 2, 3), fallbacks=(4, 5))
TRANSFERRING = after(SETTLED, next_owners=(1, 2, 4), fallbacks=(5,))
CUTOVER = after(TRANSFERRING, owners=(1, 2, 4), next_owners=(), last_owners=(1, 2, 3))


# Valid and invalid transitions.


@pytest.mark.parametrize(
    ("before", "proposed", "reason"),
    [
        (SETTLED, change(TRANSFERRING, epoch=9), "does not follow"),
        (SETTLED, change(TRANSFERRING, previous=bytes(16)), "does not follow"),
        (SETTLED, change(TRANSFERRING, n=4), "another cluster"),
        (SETTLED, change(TRANSFERRING, next_member=5), "id of a former member"),
        (SETTLED, after(SETTLED, owners=()), "has no owner"),
        (SETTLED, after(SETTLED, fallbacks=(4,)), "member 5 may still have its records"),
        (SETTLED, after(SETTLED, owners=(1, 2, 4), fallbacks=(3, 5)), "without a transfer of data"),
        (
            SETTLED,
            after(SETTLED, owners=(1, 2, 4), last_owners=(1, 2, 3), fallbacks=(5,)),
            "have not received its data",
        ),
        (
            TRANSFERRING,
            after(TRANSFERRING, owners=(1, 2, 4), next_owners=(), keepers=(3,)),
            "without a transfer of data",
        ),
        (
            CUTOVER,
            after(CUTOVER, owners=(1, 2, 3), last_owners=(), keepers=(4,)),
            "cannot be undone",
        ),
        (CUTOVER, after(CUTOVER, last_owners=(1, 3), keepers=(2,)), "in two lists"),
        (
            CUTOVER,
            after(CUTOVER, last_owners=(1, 2), keepers=(3,)),
            "cannot change during a cutover",
        ),
    ],
)
def test_transition_that_could_lose_writes_is_rejected(
    before: Topology, proposed: Topology, reason: str
) -> None:
    assert reason in str(transition_error(before, proposed))


def test_partition_assignment_cannot_change_without_a_new_epoch() -> None:
    (entry,) = SETTLED.partitions
    proposed = successor_of(SETTLED, 1, partitions=(change(entry, fallbacks=(5, 4)),))
    assert "without a new epoch" in str(transition_error(SETTLED, proposed))


def test_draining_replica_or_lost_member_can_be_removed_from_a_partition() -> None:
    draining = after(CUTOVER, last_owners=(), keepers=(3,))
    assert transition_error(CUTOVER, draining) is None
    assert transition_error(draining, after(draining, keepers=())) is None
    members = [change(member, state="lost" if member.id == 1 else "") for member in SETTLED.members]
    lost = successor_of(SETTLED, 2, members)
    assert transition_error(SETTLED, lost) is None
    assert transition_error(lost, after(lost, owners=(2, 3))) is None


# The steps of a single partition's move.

TARGET = PartitionPlacement((1, 2, 4), (5, 3))


def progress_reports(
    topology: Topology, ready: str, epoch: int = 0, dead: int = 0
) -> dict[int, Word]:
    """Return progress reports of members 1 to 5 at ``epoch``.

    The members in ``ready`` have synced with all owners. If ``dead`` is given, the other members
    have synced with all owners except that one.
    """
    return {
        member: Word(
            epoch or topology.epoch,
            [0] if str(member) in ready else [],
            [(0, dead)] if dead and str(member) not in ready else [],
        )
        for member in range(1, 6)
    }


def step(topology: Topology, reports: dict[int, Word], *dead: int) -> PartitionEntry:
    steps = MoveTransitions(reports, (), dead, dead)
    return steps.next_entry(0, topology.partitions[0], TARGET, topology.epoch + 1)


@pytest.mark.parametrize("ready", ["", "4", "14", "12"])
def test_cutover_waits_until_every_new_owner_has_synced_with_every_current_owner(
    ready: str,
) -> None:
    """This includes owners that stay, because any owner may hold the only replica of a write."""
    (entry,) = TRANSFERRING.partitions
    assert step(TRANSFERRING, progress_reports(TRANSFERRING, ready)) == entry
    # Reports from before the move started do not count.
    assert (
        step(TRANSFERRING, progress_reports(TRANSFERRING, "124", epoch=TRANSFERRING.epoch - 1))
        == entry
    )
    assert step(TRANSFERRING, progress_reports(TRANSFERRING, "124")) == CUTOVER.partitions[0]


@pytest.mark.parametrize("late", [1, 2, 3, 4])
def test_previous_owners_receive_writes_until_all_owners_know_of_the_cutover(late: int) -> None:
    reports = progress_reports(CUTOVER, "")
    settled = step(CUTOVER, reports)
    assert (settled.owners, settled.last_owners, settled.keepers) == ((1, 2, 4), (), (3,))
    reports[late].epoch -= 1
    assert step(CUTOVER, reports) == CUTOVER.partitions[0]


@pytest.mark.parametrize(("dead", "ends"), [((3, 4), True), ((2, 4), True), ((2, 3), False)])
def test_cutover_ends_without_two_dead_nodes_unless_both_are_old_owners(dead, ends) -> None:
    reports = progress_reports(CUTOVER, "")
    for member in dead:
        reports[member].epoch -= 1
    assert (step(CUTOVER, reports, *dead).last_owners == ()) == ends


def test_partition_move_tolerates_one_dead_owner_but_not_two() -> None:
    reports = progress_reports(TRANSFERRING, "", dead=3)
    # Member 3 is only slow, and has not been declared dead.
    assert step(TRANSFERRING, reports) == TRANSFERRING.partitions[0]
    turned = step(TRANSFERRING, reports, 3)
    assert (turned.passed, turned.last_owners) == (3, (1, 2, 3))
    reports[4].nearly = [(0, 2)]
    assert step(TRANSFERRING, reports, 2, 3) == TRANSFERRING.partitions[0]


@pytest.mark.parametrize(
    ("topology", "survivor"),
    [(TRANSFERRING, 2), (after(SETTLED, owners=(1, 5, 3), next_owners=(1, 2, 4), fallbacks=()), 5)],
    ids=["staying", "leaving"],
)
def test_dead_owner_is_skipped_only_if_the_other_owners_report_intact_disks(
    topology: Topology, survivor: int
) -> None:
    reports = progress_reports(topology, "", dead=3)
    assert step(topology, reports, 3).passed == 3
    reports[survivor].incomplete = [0]
    assert step(topology, reports, 3) == topology.partitions[0]
    del reports[survivor]
    assert step(topology, reports, 3) == topology.partitions[0]


@given(st.permutations([4, 5, 6]), st.booleans())
def test_every_skipped_owner_stays_marked_until_it_has_drained_or_is_lost(
    order: list[int], is_lost: bool
) -> None:
    entry = PartitionEntry((1, 2, 4), fallbacks=())
    for dead, successor in ((4, 5), (5, 6), (6, 3)):
        target = PartitionPlacement((1, 2, successor))
        reports = {node: Word(1, nearly=[(0, dead)]) for node in target.owners}
        for _ in ("transfer", "cutover", "settled"):
            entry = MoveTransitions(reports, (), [dead], [dead]).next_entry(0, entry, target, 1)
    assert entry.owners == (1, 2, 3)
    for index, node in enumerate(order):
        assert skipped_nodes(entry) == tuple(sorted(order[index:]))
        reports, lost = ({}, [node]) if is_lost else ({node: Word(1, [0])}, [])
        entry = MoveTransitions(reports, lost, order[index + 1 :]).next_entry(0, entry, target, 1)
    assert not entry.passed


def test_partition_move_always_waits_for_its_only_owner() -> None:
    alone = after(SETTLED, owners=(3,), next_owners=(1, 2, 4), fallbacks=(5,))
    assert step(alone, progress_reports(alone, "", dead=3), 3) == alone.partitions[0]


# Entire clusters.


@st.composite
def clusters(draw: st.DrawFn) -> tuple[Topology, list[Member]]:
    """Generate a cluster and its next member list, in which some members leave and others join."""
    count, n = draw(st.integers(1, 6)), draw(st.integers(1, 3))
    topology = some_topology(count, n, partitions=4)
    members = list(some_members(count + draw(st.integers(0, 2))))
    leaving = draw(st.sets(st.integers(1, count), max_size=len(members) - 1))
    return topology, [
        change(member, state="leaving" * (member.id in leaving)) for member in members
    ]


@pytest.mark.long
@settings(max_examples=60)
@given(clusters(), st.integers(0, 1 << 32))
def test_every_partition_reaches_its_target_through_valid_transitions(
    drawn: tuple[Topology, list[Member]], seed: int
) -> None:
    (topology, members), random = drawn, Random(seed)
    gone = [member.id for member in members if member.state]
    present = [
        PartitionPlacement(member.owners, member.fallbacks or ())
        for member in entries_with_fallbacks(topology)
    ]
    targets = rebalance(members, topology.n, present, gone)
    every = list(range(len(present)))
    for attempt in range(12):
        is_late = attempt < 6  # In later attempts, all members report that they are ready.
        reports = {
            member.id: Word(
                topology.epoch - (is_late and random.random() < 0.3),
                [number for number in every if not is_late or random.random() < 0.7],
            )
            for member in members
        }
        steps = MoveTransitions(reports, (), ())
        entries = tuple(
            steps.next_entry(number, entry, targets[number], topology.epoch + 1)
            for number, entry in enumerate(entries_with_fallbacks(topology))
        )
        proposed = successor_of(topology, 1, members if attempt == 0 else None, entries)
        assert transition_error(topology, proposed) is None
        topology = proposed
    assert [
        PartitionPlacement(member.owners, member.fallbacks or ()) for member in topology.partitions
    ] == targets
    assert not any(member.others or member.keepers for member in topology.partitions)
    assert [member.id for member in topology.members] == [
        member.id for member in members if not member.state
    ]


# Members and voters.


def test_leaving_member_is_removed_once_it_owns_nothing_and_its_id_is_not_reused() -> None:
    members = [
        change(member, state="leaving" if member.id == 5 else "") for member in SETTLED.members
    ]
    leaving = successor_of(SETTLED, 1, members)
    assert len(leaving.members) == 5
    left = after(leaving, fallbacks=(4,))
    assert [member.id for member in left.members] == [1, 2, 3, 4]
    assert next_member_id(left) == next_member_id(SETTLED) == 6


def members_with_disks(disks: str) -> list[Member]:
    """Return members that have a disk (``d``), have no disk (``~``), or have never
    started (``?``).
    """
    return [
        change(member, disk="" if disk == "?" else f"{disk}{member.id}")
        for member, disk in zip(some_members(len(disks)), disks, strict=True)
    ]


def leave(members: list[Member], *ids: int) -> list[Member]:
    return [change(member, state="leaving") if member.id in ids else member for member in members]


@pytest.mark.parametrize(
    ("members", "present", "voters"),
    [
        (members_with_disks("d"), (), (1,)),
        (members_with_disks("dd"), (2,), (2,)),
        (members_with_disks("ddddd"), (), (1, 2, 3)),
        (
            members_with_disks("ddddd"),
            (3, 4, 5),
            (3, 4, 5),
        ),  # Existing voters are kept while they remain members.
        (leave(members_with_disks("ddddd"), 4), (3, 4, 5), (1, 3, 5)),
        # Two voters would both have to be available, so a single voter is chosen.
        (leave(members_with_disks("ddd"), 1), (1, 2, 3), (2,)),
        # Members without a disk forget their votes on restart.
        (members_with_disks("~~ddd"), (1, 2, 3), (3, 4, 5)),
        (members_with_disks("~~dd"), (), (1, 3, 4)),
        (
            members_with_disks("d??"),
            (1,),
            (1,),
        ),  # Members that never start would block Paxos forever.
        (members_with_disks("???"), (), (1, 2, 3)),  # The first topology of a cluster.
    ],
)
def test_voter_selection_prefers_existing_voters_and_members_with_disks(
    members: list[Member], present: tuple[int, ...], voters: tuple[int, ...]
) -> None:
    assert choose_voters(members, present) == voters


def test_dead_voter_is_replaced_if_another_member_is_available() -> None:
    assert choose_voters(members_with_disks("dddd"), (1, 2, 3), absent=(2,)) == (1, 3, 4)
    assert choose_voters(members_with_disks("ddd"), (1, 2, 3), absent=(2,)) == (1, 2, 3)


@pytest.mark.parametrize(
    ("n", "members", "dead", "gone"),
    [
        (3, leave(members_with_disks("dddd"), 4), (), [4]),
        # The leaving member waits, so that three replicas remain.
        (3, leave(members_with_disks("dddd"), 4), (3,), [3]),
        (3, leave(members_with_disks("ddddd"), 4), (3,), [3, 4]),
        (3, leave(members_with_disks("dddd"), 4), (4,), [4]),
        (3, leave(members_with_disks("dddd"), 4), (3, 4), [4]),
        (
            3,
            leave(members_with_disks("ddd"), 3),
            (),
            [3],
        ),  # An operator has allowed fewer replicas.
        (3, leave(members_with_disks("ddd"), 3), (2,), []),
        (
            3,
            [*members_with_disks("ddd"), change(members_with_disks("dddd")[3], state="lost")],
            (),
            [4],
        ),
        (2, leave(members_with_disks("dd"), 1), (2,), []),
        # No member can replace the dead one, and a single replica is too few for w=2.
        (2, members_with_disks("dd"), (2,), []),
        (3, members_with_disks("dddd"), (2,), [2]),
        (3, members_with_disks("dddd"), (2, 4), [4]),
        (3, members_with_disks("ddd"), (1, 2, 3), []),
    ],
)
def test_excluding_members_never_leaves_fewer_replicas_than_allowed(
    n: int, members: list[Member], dead: tuple[int, ...], gone: list[int]
) -> None:
    assert gone_members(change(SETTLED, n=n, members=tuple(members)), dead) == gone


def test_recovery_picks_an_epoch_higher_than_any_the_lost_voters_might_have_used() -> None:
    members = [change(member, state="lost" if member.id < 3 else "") for member in SETTLED.members]
    proposed = recovered(SETTLED, 3, members)
    assert proposed.epoch == SETTLED.epoch + RECOVERY_EPOCH_JUMP + 3
    assert proposed.epoch != recovered(SETTLED, 4, members).epoch, "concurrent recoveries differ"
    assert proposed.voters == (3, 4, 5)
    assert proposed.partitions == SETTLED.partitions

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
from kvorum.model.cluster.topology import Member, PartitionEntry, Topology, Word
from kvorum.model.placement.rebalance import PartitionPlacement, rebalance
from tests.support.members import some_members, some_topology

change = msgspec.structs.replace


def after(before: Topology, **changes: Any) -> Topology:
    """Return the next topology, with these changes to the entry of its only partition."""
    (entry,) = entries_with_fallbacks(before)
    return successor_of(before, 1, partitions=(change(entry, epoch=before.epoch + 1, **changes),))


SETTLED = after(some_topology(5, partitions=1), owners=(1, 2, 3), fallbacks=(4, 5))
FILL = after(SETTLED, next_owners=(1, 2, 4), fallbacks=(5,))
TURN = after(FILL, owners=(1, 2, 4), next_owners=(), last_owners=(1, 2, 3))


# Valid and invalid transitions.


@pytest.mark.parametrize(
    ("before", "made", "reason"),
    [
        (SETTLED, change(FILL, epoch=9), "does not follow"),
        (SETTLED, change(FILL, previous=bytes(16)), "does not follow"),
        (SETTLED, change(FILL, n=4), "another cluster"),
        (SETTLED, change(FILL, next_member=5), "id of a former member"),
        (SETTLED, after(SETTLED, owners=()), "has no owner"),
        (SETTLED, after(SETTLED, fallbacks=(4,)), "member 5 may still have its records"),
        (SETTLED, after(SETTLED, owners=(1, 2, 4), fallbacks=(3, 5)), "without a transfer of data"),
        (
            SETTLED,
            after(SETTLED, owners=(1, 2, 4), last_owners=(1, 2, 3), fallbacks=(5,)),
            "have not received its data",
        ),
        (
            FILL,
            after(FILL, owners=(1, 2, 4), next_owners=(), keepers=(3,)),
            "without a transfer of data",
        ),
        (TURN, after(TURN, owners=(1, 2, 3), last_owners=(), keepers=(4,)), "cannot be undone"),
        (TURN, after(TURN, last_owners=(1, 3), keepers=(2,)), "in two lists"),
        (TURN, after(TURN, last_owners=(1, 2), keepers=(3,)), "cannot change during a cutover"),
    ],
)
def test_a_topology_that_could_lose_writes_may_not_follow(
    before: Topology, made: Topology, reason: str
) -> None:
    assert reason in transition_error(before, made)


def test_an_entry_may_not_change_under_its_old_epoch() -> None:
    (entry,) = SETTLED.partitions
    made = successor_of(SETTLED, 1, partitions=(change(entry, fallbacks=(5, 4)),))
    assert "without a new epoch" in transition_error(SETTLED, made)


def test_a_keeper_and_a_lost_member_may_go() -> None:
    kept = after(TURN, last_owners=(), keepers=(3,))
    assert transition_error(TURN, kept) == ""
    assert transition_error(kept, after(kept, keepers=())) == ""
    members = [change(each, state="lost" if each.id == 1 else "") for each in SETTLED.members]
    lost = successor_of(SETTLED, 2, members)
    assert transition_error(SETTLED, lost) == ""
    assert transition_error(lost, after(lost, owners=(2, 3))) == ""


# The steps of a single partition's move.

TARGET = PartitionPlacement((1, 2, 4), (5, 3))


def says(topology: Topology, ready: str, epoch: int = 0, dead: int = 0) -> dict[int, Word]:
    """Return progress reports of members 1 to 5 at ``epoch``.

    The members in ``ready`` have synced with all owners. If ``dead`` is given, the other members
    have synced with all owners except that one.
    """
    return {
        each: Word(
            epoch or topology.epoch,
            [0] if str(each) in ready else [],
            [(0, dead)] if dead and str(each) not in ready else [],
        )
        for each in range(1, 6)
    }


def step(topology: Topology, words: dict[int, Word], *dead: int) -> PartitionEntry:
    steps = MoveTransitions(words, (), dead, dead)
    return steps.next_entry(0, topology.partitions[0], TARGET, topology.epoch + 1)


@pytest.mark.parametrize("ready", ["", "4", "14", "12"])
def test_owners_change_only_when_all_next_ones_have_exchanged_with_all(ready: str) -> None:
    """This includes owners that stay, because any owner may hold the only replica of a write."""
    (entry,) = FILL.partitions
    assert step(FILL, says(FILL, ready)) == entry
    # Reports from before the move started do not count.
    assert step(FILL, says(FILL, "124", epoch=FILL.epoch - 1)) == entry
    assert step(FILL, says(FILL, "124")) == TURN.partitions[0]


@pytest.mark.parametrize("late", [1, 2, 3, 4])
def test_last_owners_take_writes_until_all_of_both_sets_know_the_next(late: int) -> None:
    words = says(TURN, "")
    settled = step(TURN, words)
    assert (settled.owners, settled.last_owners, settled.keepers) == ((1, 2, 4), (), (3,))
    words[late].epoch -= 1
    assert step(TURN, words) == TURN.partitions[0]


def test_one_dead_owner_is_passed_over_and_not_a_second_one() -> None:
    words = says(FILL, "", dead=3)
    # Member 3 is only slow, and has not been declared dead.
    assert step(FILL, words) == FILL.partitions[0]
    turned = step(FILL, words, 3)
    assert (turned.passed, turned.last_owners) == (3, (1, 2, 3))
    words[4].nearly = [(0, 2)]
    assert step(FILL, words, 2, 3) == FILL.partitions[0]


def test_the_only_owner_is_never_passed_over() -> None:
    alone = after(SETTLED, owners=(3,), next_owners=(1, 2, 4), fallbacks=(5,))
    assert step(alone, says(alone, "", dead=3), 3) == alone.partitions[0]


# Entire clusters.


@st.composite
def clusters(draw: st.DrawFn) -> tuple[Topology, list[Member]]:
    """Generate a cluster and its next member list, in which some members leave and others join."""
    count, n = draw(st.integers(1, 6)), draw(st.integers(1, 3))
    topology = some_topology(count, n, partitions=4)
    members = list(some_members(count + draw(st.integers(0, 2))))
    leaving = draw(st.sets(st.integers(1, count), max_size=len(members) - 1))
    return topology, [change(each, state="leaving" * (each.id in leaving)) for each in members]


@settings(max_examples=60)
@given(clusters(), st.integers(0, 1 << 32))
def test_every_partition_arrives_by_steps_that_voters_allow(
    drawn: tuple[Topology, list[Member]], seed: int
) -> None:
    (topology, members), random = drawn, Random(seed)
    gone = [each.id for each in members if each.state]
    present = [
        PartitionPlacement(each.owners, each.fallbacks or ())
        for each in entries_with_fallbacks(topology)
    ]
    targets = rebalance(members, topology.n, present, gone)
    every = list(range(len(present)))
    for attempt in range(12):
        is_late = attempt < 6  # In later attempts, all members report that they are ready.
        words = {
            each.id: Word(
                topology.epoch - (is_late and random.random() < 0.3),
                [number for number in every if not is_late or random.random() < 0.7],
            )
            for each in members
        }
        steps = MoveTransitions(words, (), ())
        entries = tuple(
            steps.next_entry(number, entry, targets[number], topology.epoch + 1)
            for number, entry in enumerate(entries_with_fallbacks(topology))
        )
        made = successor_of(topology, 1, members if attempt == 0 else None, entries)
        assert transition_error(topology, made) == ""
        topology = made
    assert [
        PartitionPlacement(each.owners, each.fallbacks or ()) for each in topology.partitions
    ] == targets
    assert not any(each.others or each.keepers for each in topology.partitions)
    assert [each.id for each in topology.members] == [each.id for each in members if not each.state]


# Members and voters.


def test_a_member_that_leaves_stays_until_nothing_names_it_and_its_id_is_never_used_again() -> None:
    members = [change(each, state="leaving" if each.id == 5 else "") for each in SETTLED.members]
    leaving = successor_of(SETTLED, 1, members)
    assert len(leaving.members) == 5
    left = after(leaving, fallbacks=(4,))
    assert [each.id for each in left.members] == [1, 2, 3, 4]
    assert next_member_id(left) == next_member_id(SETTLED) == 6


def on(disks: str) -> list[Member]:
    """Return members that have a disk (``d``), have no disk (``~``), or have never
    started (``?``).
    """
    return [
        change(each, disk="" if disk == "?" else f"{disk}{each.id}")
        for each, disk in zip(some_members(len(disks)), disks, strict=True)
    ]


def leave(members: list[Member], *ids: int) -> list[Member]:
    return [change(each, state="leaving") if each.id in ids else each for each in members]


@pytest.mark.parametrize(
    ("members", "present", "voters"),
    [
        (on("d"), (), (1,)),
        (on("dd"), (2,), (2,)),
        (on("ddddd"), (), (1, 2, 3)),
        (on("ddddd"), (3, 4, 5), (3, 4, 5)),  # Existing voters are kept while they remain members.
        (leave(on("ddddd"), 4), (3, 4, 5), (1, 3, 5)),
        # Two voters would both have to be available, so a single voter is chosen.
        (leave(on("ddd"), 1), (1, 2, 3), (2,)),
        # Members without a disk forget their votes on restart.
        (on("~~ddd"), (1, 2, 3), (3, 4, 5)),
        (on("~~dd"), (), (1, 3, 4)),
        (on("d??"), (1,), (1,)),  # Members that never start would block Paxos forever.
        (on("???"), (), (1, 2, 3)),  # The first topology of a cluster.
    ],
)
def test_voters_are_three_that_keep_their_votes(
    members: list[Member], present: tuple[int, ...], voters: tuple[int, ...]
) -> None:
    assert choose_voters(members, present) == voters


def test_the_dead_vote_only_as_long_as_there_are_no_others() -> None:
    assert choose_voters(on("dddd"), (1, 2, 3), absent=(2,)) == (1, 3, 4)
    assert choose_voters(on("ddd"), (1, 2, 3), absent=(2,)) == (1, 2, 3)


@pytest.mark.parametrize(
    ("n", "members", "dead", "gone"),
    [
        (3, leave(on("dddd"), 4), (), [4]),
        # The leaving member waits, so that three replicas remain.
        (3, leave(on("dddd"), 4), (3,), [3]),
        (3, leave(on("ddddd"), 4), (3,), [3, 4]),
        (3, leave(on("dddd"), 4), (4,), [4]),
        (3, leave(on("dddd"), 4), (3, 4), [4]),
        (3, leave(on("ddd"), 3), (), [3]),  # An operator has allowed fewer replicas.
        (3, leave(on("ddd"), 3), (2,), []),
        (3, [*on("ddd"), change(on("dddd")[3], state="lost")], (), [4]),
        (2, leave(on("dd"), 1), (2,), []),
        # No member can replace the dead one, and a single replica is too few for w=2.
        (2, on("dd"), (2,), []),
        (3, on("dddd"), (2,), [2]),
        (3, on("dddd"), (2, 4), [4]),
        (3, on("ddd"), (1, 2, 3), []),
    ],
)
def test_there_are_never_fewer_members_for_copies_than_somebody_has_allowed(
    n: int, members: list[Member], dead: tuple[int, ...], gone: list[int]
) -> None:
    assert gone_members(change(SETTLED, n=n, members=tuple(members)), dead) == gone


def test_a_recovered_topology_wins_against_all_that_lost_voters_may_have_decided() -> None:
    members = [change(each, state="lost" if each.id < 3 else "") for each in SETTLED.members]
    made = recovered(SETTLED, 3, members)
    assert made.epoch == SETTLED.epoch + RECOVERY_EPOCH_JUMP + 3
    assert made.epoch != recovered(SETTLED, 4, members).epoch, "two nodes may do it at once"
    assert made.voters == (3, 4, 5)
    assert made.partitions == SETTLED.partitions

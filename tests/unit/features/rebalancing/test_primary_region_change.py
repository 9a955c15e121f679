"""The steps of a planned change of the primary region, and the rules that voters enforce."""

import msgspec
import pytest

from kvorum.features.rebalancing.primary_region_change import (
    is_promoting,
    next_step,
    start_promotion,
    target_primary_region,
)
from kvorum.features.rebalancing.transitions import recovered, successor_of, transition_error
from kvorum.model.cluster.regions import primary_region_of
from kvorum.model.cluster.topology import Topology, Word, decode_topology, encode_topology
from tests.support.members import some_topology

EU, US = (1, 3, 5), (2, 4, 6)
LOGS = 8  # In a progress report, this number means that the member has received all Raft logs.


def decided(before: Topology, after: Topology) -> Topology:
    """Check that the transition is valid, and return the new topology after an
    encoding round trip.
    """
    assert transition_error(before, after) == ""
    return decode_topology(encode_topology(after))


def begun() -> Topology:
    """Return a topology in which the promotion of region us has just started."""
    named = tuple(
        msgspec.structs.replace(each, disk=f"{each.id:02}")
        for each in some_topology(6, 3, regions=("eu", "us")).members
    )
    founded = successor_of(some_topology(6, 3, regions=("eu", "us")), 1, members=named)
    return decided(founded, start_promotion(founded, 1, "us"))


def said(topology: Topology, *members: int) -> dict[int, Word]:
    """Return progress reports for this epoch, in which only ``members`` have all Raft logs."""
    return {each: Word(topology.epoch, [LOGS] if each in members else []) for each in (*EU, *US)}


def home(topology: Topology) -> str:
    return primary_region_of(topology.members, topology.voters)


def test_another_region_is_home_once_its_owners_have_all_logs_in_both_steps() -> None:
    copying = begun()
    assert next_step(copying, 1, said(copying, 2, 4), ()) is None
    step = next_step(copying, 1, said(copying, *US), ())
    assert step is not None
    joint = decided(copying, step)
    assert (home(joint), target_primary_region(joint)) == ("eu", "us")
    assert next_step(joint, 1, said(copying, *US), ()) is None, "words of the epoch before"
    step = next_step(joint, 1, said(joint, *US), ())
    assert step is not None
    moved = decided(joint, step)
    assert (home(moved), moved.voters, is_promoting(moved)) == ("us", US, False)


def test_one_dead_owner_there_does_not_hold_the_change_up_and_most_of_them_do() -> None:
    copying = begun()
    assert next_step(copying, 1, said(copying, 2, 4), (6,)) is not None
    assert next_step(copying, 1, said(copying, 2), (4, 6)) is None


@pytest.mark.parametrize(
    ("gone", "doubted", "goes_back"),
    [(US, (), True), ((2,), (4,), True), ((), (2, 6), True), ((), (2,), False)],
)
def test_home_goes_on_alone_if_most_of_the_next_one_do_not_answer_in_the_last_step(
    gone: tuple[int, ...], doubted: tuple[int, ...], goes_back: bool
) -> None:
    copying = begun()
    joint = next_step(copying, 1, said(copying, *US), ())
    assert joint is not None
    back = next_step(joint, 1, {}, gone, doubted)
    assert (back is not None) == goes_back
    if back is not None:
        assert back.home_change is not None
        assert not back.home_change.joint


def test_a_change_can_be_taken_back() -> None:
    copying = begun()
    back = decided(copying, start_promotion(copying, 1, None))
    assert (home(back), target_primary_region(back), is_promoting(back)) == ("eu", "eu", False)


@pytest.mark.parametrize("region", ["us", "eu"])
def test_voters_refuse_a_home_without_logs(region: str) -> None:
    copying = begun()
    voters = US if region == "us" else EU
    after = msgspec.structs.replace(successor_of(copying, 1), voters=voters)
    assert ("has not received the Raft logs" in transition_error(copying, after)) == (
        region == "us"
    )


def test_home_stays_where_it_is_when_its_first_member_goes() -> None:
    """This holds even for the first topology, and when the member is removed by a recovery."""
    founded = some_topology(6, 3, regions=("eu", "us"))
    for state, after in (("leaving", successor_of), ("lost", recovered)):
        members = [msgspec.structs.replace(founded.members[0], state=state), *founded.members[1:]]
        assert home(after(founded, 3, members)) == "eu"

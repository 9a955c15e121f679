"""Each region has its own partition owners, and exists as long as it has members."""

from itertools import combinations, pairwise

import msgspec
import pytest

from kvorum.features.rebalancing.transitions import choose_voters, successor_of, transition_error
from kvorum.model.cluster.regions import entries_of, primary_region_of, view_of, working_region
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import (
    REGIONS_FORMAT,
    TOPOLOGY_FORMAT,
    Member,
    Topology,
    TopologyInvalid,
    check_topology,
    decode_topology,
    encode_topology,
)
from kvorum.protocol.topology.diff import apply_change, make_change
from tests.support.members import some_members, some_topology

# Region eu has members 1, 3 and 5. Region us has members 2, 4 and 6.
TWO = some_topology(6, 2, regions=("eu", "us"))


def in_state(topology: Topology, state: str, region: str) -> list[Member]:
    """Return the members, with those of ``region`` set to ``state``."""
    return [
        msgspec.structs.replace(each, state=state) if each.region == region else each
        for each in topology.members
    ]


def test_each_region_has_an_entry_for_each_partition() -> None:
    assert TWO.format == REGIONS_FORMAT
    assert (TWO.regions, TWO.ring_size, len(TWO.partitions)) == (("eu", "us"), 8, 16)
    for region, there in (("eu", {1, 3, 5}), ("us", {2, 4, 6})):
        owners = {owner for entry in entries_of(TWO, region) for owner in entry.owners}
        assert owners == there
    assert decode_topology(encode_topology(TWO)) == TWO


def test_a_member_sees_the_owners_of_its_region() -> None:
    for member in TWO.members:
        ring = Ring(TWO, member.id)
        assert (ring.region, ring.partitions) == (member.region, 8)
        assert ring.entries == entries_of(TWO, member.region)


def test_a_cluster_of_one_region_writes_what_older_software_reads() -> None:
    topology = some_topology()
    assert topology.format == TOPOLOGY_FORMAT
    assert b"region" not in encode_topology(topology)
    assert view_of(topology, "") is topology


def test_the_view_of_a_region_is_a_cluster_of_its_own() -> None:
    view = view_of(TWO, "us")
    check_topology(view)
    assert (view.format, view.regions) == (TOPOLOGY_FORMAT, ("",))
    assert [each.id for each in view.members] == [2, 4, 6]


def test_owners_of_another_region_are_refused() -> None:
    eu, us = TWO.partitions[:8], TWO.partitions[8:]
    with pytest.raises(TopologyInvalid, match="partition 0: unknown owner"):
        check_topology(msgspec.structs.replace(TWO, partitions=us + eu))
    with pytest.raises(TopologyInvalid, match="need format 3"):
        check_topology(msgspec.structs.replace(TWO, format=TOPOLOGY_FORMAT))


def some_epochs() -> list[Topology]:
    """Return successive topologies in which two regions are added, and then leave or are lost."""
    founding = some_topology(3)
    joined = successor_of(
        founding, 1, (*founding.members, Member(4, "d", "127.0.0.1", 7404, region="us"))
    )
    grown = successor_of(
        joined, 1, (*joined.members, Member(5, "e", "127.0.0.1", 7405, region="africa"))
    )
    leaving = successor_of(grown, 1, in_state(grown, "leaving", "us"))
    lost = successor_of(leaving, 1, in_state(leaving, "lost", "africa"))
    forgotten = successor_of(lost, 1)
    entries = [msgspec.structs.replace(each, keepers=(), epoch=7) for each in lost.partitions]
    alone = successor_of(forgotten, 1, partitions=tuple(entries))
    return [founding, joined, grown, leaving, lost, forgotten, alone]


def test_who_leaves_keeps_its_copies_for_another_region_though_its_own_is_founded_anew() -> None:
    leaving = some_epochs()[3]
    (last,) = [each for each in leaving.members if each.id == 4]
    newcomer = msgspec.structs.replace(last, id=6, name="newcomer", port=7999, state="")
    anew = successor_of(leaving, 1, [*leaving.members, newcomer])
    assert anew.regions == ("", "africa", "us")
    assert {entry.keepers for entry in entries_of(anew, "")} == {(4,)}
    assert working_region(anew, 4) == ""
    assert working_region(anew, 6) == "us"


def test_a_region_comes_and_goes_with_its_members() -> None:
    founding, joined, grown, leaving, lost, forgotten, alone = some_epochs()
    assert joined.partitions[:8] == founding.partitions
    assert {entry.owners for entry in entries_of(joined, "us")} == {(4,)}
    assert entries_of(grown, "") == founding.partitions
    assert leaving.regions == ("", "africa")
    # The leaving member keeps its data until the owners of another region have it.
    assert {entry.keepers for entry in entries_of(leaving, "")} == {(4,)}
    assert working_region(leaving, 4) == ""
    assert lost.regions == ("",)
    assert [each.id for each in forgotten.members] == [1, 2, 3, 4]
    assert {entry.keepers for entry in forgotten.partitions} == {(4,)}
    assert alone.removals == ("africa",), "its nodes may come back"
    assert alone.format == REGIONS_FORMAT
    assert [each.id for each in alone.members] == [1, 2, 3]


def test_voters_agree_to_each_such_epoch_and_others_follow_it_by_what_it_changes() -> None:
    epochs = some_epochs()
    for before, after in pairwise(epochs):
        assert transition_error(before, after) == ""
    for before, after in combinations(epochs, 2):
        if after.removals != before.removals and after.epoch > before.epoch + 1:
            continue  # A member that lags this far receives the complete topology when it connects.
        change = make_change(before.epoch, before.members, after)
        assert apply_change(before, change) == after


@pytest.mark.parametrize(
    ("regions", "present", "voters"),
    [
        (("",), (), (1, 2, 3)),
        (("eu", "us"), (), (1, 3, 5)),
        (("eu", "us"), (2, 4, 6), (2, 4, 6)),
        (("eu", "us", "asia"), (), (1, 2, 3)),
        (("eu", "us", "asia"), (5, 6, 7), (5, 6, 7)),
        (("eu", "us", "asia", "africa"), (4,), (4, 1, 2)),
    ],
)
def test_voters_are_at_home_or_each_in_another_region(
    regions: tuple[str, ...], present: tuple[int, ...], voters: tuple[int, ...]
) -> None:
    assert choose_voters(some_members(9, regions=regions), present) == voters


def test_home_stays_where_it_is_when_its_first_voter_leaves() -> None:
    """Otherwise the other region would become primary as soon as its members come first in the
    list.
    """
    members = [
        msgspec.structs.replace(each, state="leaving" if each.id == 2 else "")
        for each in some_members(6, regions=("eu", "us"))
    ]
    assert primary_region_of(members, (2, 4, 6)) == "us"
    assert choose_voters(members, (2, 4, 6)) == (4,)
    assert primary_region_of([each for each in members if each.region == "eu"], (2, 4, 6)) == "eu"

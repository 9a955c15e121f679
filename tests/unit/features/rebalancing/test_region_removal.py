"""Declaring a region lost: which requests are rejected, and what the next topology records."""

import pytest
from msgspec.structs import replace

from kvorum.errors import BadRequest
from kvorum.features.rebalancing.member_changes import Recovery, check_removal
from kvorum.features.rebalancing.transitions import (
    RECOVERY_EPOCH_JUMP,
    successor_of,
    transition_error,
)
from kvorum.model.cluster.lost_regions import extends_removals, is_newer, lineage_id, removal_text
from kvorum.model.cluster.topology import Member, Topology, decode_topology, encode_topology
from kvorum.model.cluster.topology_history import with_note
from kvorum.wire.messages.membership_changes import RecoverQuery
from tests.support.fakes.recording import WALL, RecordingPort
from tests.support.members import some_topology
from tests.support.mentions import assert_mentions

# Region eu has a, c and e. Region us has b, d and f.
TWO = some_topology(6, partitions=1, regions=("eu", "us"))
THREE = some_topology(6, partitions=1, regions=("eu", "us", "asia"))
ONE = some_topology(3, partitions=1)

REFUSED = [
    (TWO, ["us"], (2, 3, 4, 6), ["b, d and f", "us", "respond", "kvorum region remove us"]),
    (TWO, ["us"], (3, 4), ["d of us", "responds", "kvorum region remove us"]),
    (TWO, ["eu"], (), ["to a", "in eu", "--nodes"]),
    (TWO, ["asia"], (), ["no region 'asia'", "eu and us"]),
    (ONE, ["home"], (), ["no region 'home'", "home"]),
    (ONE, [""], (), ["home", "last region"]),
    (THREE, ["us"], (4,), ["asia", "us,asia"]),
]


@pytest.mark.parametrize(("topology", "regions", "answering", "terms"), REFUSED)
def test_invalid_region_removal_is_rejected_with_the_reason(
    topology: Topology, regions: list[str], answering: tuple[int, ...], terms: list[str]
) -> None:
    with pytest.raises(BadRequest) as caught:
        check_removal(topology, regions, 1, answering)
    assert_mentions(str(caught.value), *terms)


def test_region_without_responding_nodes_can_be_declared_lost() -> None:
    check_removal(TWO, ["us"], 1, (3, 5))
    check_removal(THREE, ["us"], 1, (3, 4))
    check_removal(THREE, ["us", "asia"], 1, (4,))


def recovery(*regions: str) -> Recovery:
    return Recovery(RecordingPort(), RecoverQuery(7, [], list(regions)), 0)


def test_region_removal_is_proposed_to_the_voters_as_a_valid_transition() -> None:
    edit = recovery("us")
    after = edit.proposal(TWO, 1)
    assert not edit.is_applied(TWO)
    assert edit.is_applied(after)
    assert transition_error(TWO, after) is None
    assert (after.epoch, after.regions, after.removals) == (2, ("eu",), ("us",))
    assert decode_topology(encode_topology(after)) == after
    assert "current epoch" in str(transition_error(TWO, edit.apply(TWO, 1)))


def test_retried_region_removal_spares_a_node_that_is_still_joining() -> None:
    edit = recovery("us")
    named = [replace(member, disk=f"{member.id:02}") for member in TWO.members]
    topology = edit.proposal(successor_of(TWO, 1, named), 1)
    assert edit.is_applied(topology)
    for disk, is_applied in (("", True), ("7d", False)):
        joined = Member(7, "g", "10.0.0.7", 7401, region="us", disk=disk)
        after = successor_of(topology, 1, members=(*topology.members, joined))
        assert edit.is_applied(after) == is_applied


def test_regions_that_declare_each_other_lost_get_incomparable_topologies() -> None:
    eu, us = recovery("us").proposal(TWO, 1), recovery("eu").apply(TWO, 2)
    assert (us.epoch, us.regions, us.removals) == (1 + RECOVERY_EPOCH_JUMP + 2, ("us",), ("eu",))
    assert not is_newer(us, eu)
    assert not is_newer(eu, us)
    assert is_newer(us, TWO)
    assert is_newer(eu, TWO)
    assert not is_newer(TWO, eu)
    assert lineage_id(us) == TWO.cluster_id + b"eu/"


def test_removal_history_distinguishes_region_names_with_a_common_prefix() -> None:
    assert not extends_removals(("us-east",), ("us",))
    east = some_topology(4, partitions=1, regions=("eu", "us-east"))
    gone = recovery("us-east").proposal(east, 1)
    assert not lineage_id(gone).startswith(lineage_id(recovery("us").proposal(TWO, 1)))


def test_successive_region_removals_accumulate() -> None:
    first = recovery("us").proposal(THREE, 1)
    second = recovery("asia").proposal(first, 1)
    assert second.removals == ("us", "asia")
    assert transition_error(first, second) is None


def test_removal_message_includes_the_time_and_the_surviving_region() -> None:
    after = with_note(TWO, recovery("us").proposal(TWO, 1), WALL)
    [note] = after.history
    assert_mentions(note.why, "region us", "lost")
    assert_mentions(removal_text(after, "us"), "lost by eu", "2023-11-14 22:13 UTC")
    assert removal_text(after, "asia") == "given up as lost by eu", "no history item"

"""Requested membership changes are applied, or rejected with a reason and a remedy."""

import pytest

from kvorum.errors import BadRequest
from kvorum.features.rebalancing.member_changes import (
    JoinChange,
    MemberUpdate,
    Recovery,
    RequestedChange,
)
from kvorum.features.rebalancing.transitions import RECOVERY_EPOCH_JUMP, transition_error
from kvorum.model.cluster.topology import Topology, decode_topology
from kvorum.wire.messages.membership_changes import (
    JoinAnswer,
    JoinQuery,
    MemberChange,
    MemberChanged,
    RecoverQuery,
)
from tests.support.fakes.recording import RecordingPort
from tests.support.members import some_topology

FOUR = some_topology(4, partitions=1)
THREE = some_topology(3, partitions=1)


def join(name: str, port: int = 7500, host: str = "127.0.0.1") -> RequestedChange:
    return JoinChange(RecordingPort(), JoinQuery(7, name, host, port), 0)


def change(
    name: str, action: str, fewer_copies: bool = False, port: int = 0, host: str = ""
) -> RequestedChange:
    wish = MemberChange(7, name, action, host, port, fewer_copies=fewer_copies)
    return MemberUpdate(RecordingPort(), wish, 0)


def recover(*lost: str) -> RequestedChange:
    return Recovery(RecordingPort(), RecoverQuery(7, list(lost)), 0)


def made(edit: RequestedChange, topology: Topology) -> Topology:
    """Apply a change, check that it is complete and a valid transition, and return the new
    topology.
    """
    found = edit.apply(topology, 1)
    assert not edit.is_applied(topology)
    assert edit.is_applied(found)
    assert transition_error(topology, found) == ""
    return found


def states(topology: Topology) -> dict[str, str]:
    return {member.name: member.state for member in topology.members}


def test_a_new_member_is_told_its_id_and_the_topology_to_start_with() -> None:
    edit = join("z")
    topology = made(edit, THREE)
    edit.client.in_flight = 1
    edit.finish(edit.response(topology))
    assert isinstance(edit.client, RecordingPort)
    answer = edit.client.message(JoinAnswer)
    assert (answer.request, answer.member) == (7, 4)
    assert decode_topology(answer.document) == topology
    assert edit.client.in_flight == 0


def test_a_member_that_asks_to_join_again_is_let_in_as_it_is() -> None:
    """The member may have lost the first response, or its disk."""
    assert join("z").is_applied(made(join("z"), THREE))


def test_a_member_leaves_stays_after_all_moves_house_and_is_lost() -> None:
    leaving = made(change("d", "leave"), FOUR)
    assert states(leaving)["d"] == "leaving"
    stays = made(change("d", "stay"), leaving)
    assert states(stays)["d"] == ""
    moved = made(change("d", "set", port=7999), leaving)
    assert (moved.members[3].port, moved.members[3].state) == (7999, "leaving")
    assert states(made(change("d", "lose"), moved))["d"] == "lost"


def test_fewer_copies_must_be_allowed() -> None:
    leaving = made(change("c", "leave", fewer_copies=True), THREE)
    assert states(leaving)["c"] == "leaving"
    assert states(made(change("b", "lose", fewer_copies=True), leaving))["b"] == "lost"


def test_a_member_is_given_up_without_a_question_if_nobody_else_could_stay() -> None:
    assert states(made(change("c", "lose"), THREE))["c"] == "lost"
    leaving = made(change("c", "leave", fewer_copies=True), THREE)
    assert states(made(change("c", "lose"), leaving))["c"] == "lost"


@pytest.mark.parametrize(
    ("edit", "topology", "told"),
    [
        (join("a"), THREE, "Choose another name"),
        (join("z", port=7401), THREE, "member a already has the address .* give z another address"),
        (join("d", port=7404), made(change("d", "leave"), FOUR), "wait until it has been removed"),
        (change("z", "leave"), THREE, "no member 'z'; the members are a, b, c"),
        (change("c", "leave"), THREE, "with only a, b left.* or allow it with --fewer-copies"),
        (
            change("c", "lose"),
            made(change("d", "leave"), FOUR),
            r"with only a, b left.* because d would leave too. Keep d \(kvorum leave d --undo\), or",
        ),
        (
            change("a", "leave", fewer_copies=True),
            some_topology(1),
            "last member of the cluster.*stop it instead",
        ),
        (
            change("d", "stay"),
            made(change("d", "lose"), FOUR),
            "join again as a new node, under a new name",
        ),
        (join("a b"), THREE, "a b"),
        (join("z", host="::"), THREE, "Give the address at which other nodes and clients reach"),
        (change("c", "set", host="0.0.0.0"), THREE, "0.0.0.0 is a wildcard address"),
        (recover("z"), THREE, "no member 'z'"),
        (recover("a", "b", "c"), THREE, "no member would be left"),
    ],
)
def test_what_cannot_be_done_is_refused(
    edit: RequestedChange, topology: Topology, told: str
) -> None:
    with pytest.raises(BadRequest, match=told):
        edit.apply(topology, 1)


def test_a_recovered_cluster_goes_on_without_its_lost_voters() -> None:
    edit = recover("a", "b")
    topology = edit.apply(FOUR, 3)
    assert not edit.is_applied(topology), "it is made at once, or not at all"
    assert states(topology) == {"a": "lost", "b": "lost", "c": "", "d": ""}
    assert topology.voters == (3,)
    assert topology.epoch == FOUR.epoch + RECOVERY_EPOCH_JUMP + 3
    edit.finish(edit.response(topology))
    assert isinstance(edit.client, RecordingPort)
    assert edit.client.message() == MemberChanged(7, topology.epoch)


def test_a_region_leaves_with_all_its_members_and_comes_back() -> None:
    topology = some_topology(6, partitions=1, regions=("", "us"))

    def of_region(name: str, action: str) -> RequestedChange:
        return MemberUpdate(RecordingPort(), MemberChange(7, name, action, of_region=True), 0)

    leaving = made(of_region("us", "leave"), topology)
    assert [name for name, state in states(leaving).items() if state] == ["b", "d", "f"]
    assert leaving.regions == ("",)
    assert made(of_region("us", "stay"), leaving).regions == ("", "us")
    with pytest.raises(BadRequest, match="home is the last region"):
        of_region("home", "leave").apply(leaving, 1)
    with pytest.raises(BadRequest, match="with only d, f left, there would be fewer than n=3"):
        change("b", "leave").apply(topology, 1)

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
from kvorum.model.cluster.topology_history import with_note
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
    request = MemberChange(7, name, action, host, port, fewer_copies=fewer_copies)
    return MemberUpdate(RecordingPort(), request, 0)


def recover(*lost: str) -> RequestedChange:
    return Recovery(RecordingPort(), RecoverQuery(7, list(lost)), 0)


def apply_checked(edit: RequestedChange, topology: Topology) -> Topology:
    """Apply a change, check that it is complete and a valid transition, and return the new
    topology.
    """
    updated = edit.apply(topology, 1)
    assert not edit.is_applied(topology)
    assert edit.is_applied(updated)
    assert transition_error(topology, updated) is None
    return updated


def states(topology: Topology) -> dict[str, str]:
    return {member.name: member.state for member in topology.members}


def test_join_response_contains_member_id_and_topology() -> None:
    edit = join("z")
    topology = apply_checked(edit, THREE)
    edit.client.in_flight = 1
    edit.finish(edit.response(topology))
    assert isinstance(edit.client, RecordingPort)
    response = edit.client.message(JoinAnswer)
    assert (response.request, response.member) == (7, 4)
    assert decode_topology(response.document) == topology
    assert edit.client.in_flight == 0


def test_repeated_join_is_idempotent() -> None:
    """The member may have lost the first response, or its disk."""
    assert join("z").is_applied(apply_checked(join("z"), THREE))


def test_each_kind_of_membership_change_is_applied_to_the_topology() -> None:
    leaving = apply_checked(change("d", "leave"), FOUR)
    assert states(leaving)["d"] == "leaving"
    stays = apply_checked(change("d", "stay"), leaving)
    assert states(stays)["d"] == ""
    moved = apply_checked(change("d", "set", port=7999), leaving)
    assert (moved.members[3].port, moved.members[3].state) == (7999, "leaving")
    assert states(apply_checked(change("d", "lose"), moved))["d"] == "lost"


def test_fewer_copies_option_allows_fewer_members_than_the_replication_factor() -> None:
    leaving = apply_checked(change("c", "leave", fewer_copies=True), THREE)
    assert states(leaving)["c"] == "leaving"
    assert states(apply_checked(change("b", "lose", fewer_copies=True), leaving))["b"] == "lost"


def test_declaring_one_of_three_nodes_lost_needs_no_override_flag() -> None:
    assert states(apply_checked(change("c", "lose"), THREE))["c"] == "lost"
    leaving = apply_checked(change("c", "leave", fewer_copies=True), THREE)
    assert states(apply_checked(change("c", "lose"), leaving))["c"] == "lost"


@pytest.mark.parametrize(
    ("edit", "topology", "message"),
    [
        (join("a"), THREE, "Choose another name"),
        (join("z", port=7401), THREE, "member a .*:7401.* z another address"),
        (
            join("d", port=7404),
            apply_checked(change("d", "leave"), FOUR),
            "wait until it has been removed",
        ),
        (change("z", "leave"), THREE, "no member 'z'.* a, b, c"),
        (change("c", "leave"), THREE, "only a, b .*--fewer-copies"),
        (
            change("c", "lose"),
            apply_checked(change("d", "leave"), FOUR),
            "only a, b .*kvorum leave d --undo",
        ),
        (
            change("a", "leave", fewer_copies=True),
            some_topology(1),
            "last member.*stop",
        ),
        (
            change("d", "stay"),
            apply_checked(change("d", "lose"), FOUR),
            "join .*empty data directory",
        ),
        (join("a b"), THREE, "a b"),
        (join("z", host="::"), THREE, ":: .*wildcard"),
        (change("c", "set", host="0.0.0.0"), THREE, "0.0.0.0 is a wildcard address"),
        (recover("z"), THREE, "no member 'z'"),
        (recover("a", "b", "c"), THREE, "no member would be left"),
    ],
)
def test_invalid_member_change_is_rejected_with_an_explanation(
    edit: RequestedChange, topology: Topology, message: str
) -> None:
    with pytest.raises(BadRequest, match=message):
        edit.apply(topology, 1)


def test_recovery_declares_members_lost_and_removes_them_as_voters() -> None:
    edit = recover("a", "b")
    topology = edit.apply(FOUR, 3)
    assert not edit.is_applied(topology), "a recovery never counts as already applied"
    assert states(topology) == {"a": "lost", "b": "lost", "c": "", "d": ""}
    assert topology.voters == (3,)
    assert topology.epoch == FOUR.epoch + RECOVERY_EPOCH_JUMP + 3
    edit.finish(edit.response(topology))
    assert isinstance(edit.client, RecordingPort)
    assert edit.client.message() == MemberChanged(7, topology.epoch)


def test_leaving_a_region_and_undoing_it_both_apply_to_all_its_members() -> None:
    topology = some_topology(6, partitions=1, regions=("", "us"))

    def of_region(name: str, action: str) -> RequestedChange:
        return MemberUpdate(RecordingPort(), MemberChange(7, name, action, of_region=True), 0)

    leaving = apply_checked(of_region("us", "leave"), topology)
    assert [name for name, state in states(leaving).items() if state] == ["b", "d", "f"]
    assert leaving.regions == ("",)
    assert apply_checked(of_region("us", "stay"), leaving).regions == ("", "us")
    with pytest.raises(BadRequest, match="home is the last region"):
        of_region("home", "leave").apply(leaving, 1)
    with pytest.raises(BadRequest, match=r"only d, f .* n=3"):
        change("b", "leave").apply(topology, 1)


def after_steps(founders: int, steps: str) -> Topology:
    """Return the topology after joins (+x) and leaves (-x), with its history."""
    topology = some_topology(founders, n=3)
    for sign, name in map(tuple, steps.split()):
        edit = join(name, 7500 + ord(name)) if sign == "+" else change(name, "leave")
        topology = with_note(topology, edit.apply(topology, 1), 0)
    return topology


@pytest.mark.parametrize(
    ("founders", "steps"), [(1, "+x -a"), (2, "+x -a +y -b"), (2, "+x +y -a -b")]
)
def test_nodes_of_a_cluster_that_was_created_small_can_be_replaced(
    founders: int, steps: str
) -> None:
    assert len(after_steps(founders, steps).staying) == founders


@pytest.mark.parametrize(("founders", "steps"), [(2, ""), (2, "+x -b"), (1, "+x +y"), (3, "+x -b")])
def test_leave_that_is_no_replacement_must_keep_n_replicas(founders: int, steps: str) -> None:
    topology = after_steps(founders, steps)
    with pytest.raises(BadRequest, match="--fewer-copies"):
        change("a", "leave").apply(topology, 1)

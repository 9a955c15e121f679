"""SWIM member statuses: precedence, refutation, and the status table."""

from kvorum.model.cluster.member_status import (
    MemberState,
    MemberStatus,
    MemberStatusTable,
    accusation,
    make_refutation,
)

ALIVE = MemberStatus(2, MemberState.ALIVE, 5, b"store 02", 3, b"nonce 02")


def test_member_refutes_a_status_left_over_from_its_previous_start() -> None:
    former = MemberStatus(2, MemberState.ALIVE, 5, b"store 02", 2, b"nonce 01")
    assert make_refutation(ALIVE, former) is not None
    assert make_refutation(ALIVE, ALIVE) is None


def test_member_that_has_left_does_not_refute_being_declared_dead() -> None:
    left = accusation(ALIVE, MemberState.LEFT, 0)
    assert make_refutation(left, accusation(ALIVE, MemberState.DEAD, 1)) is None


def test_members_are_assumed_alive_until_a_status_says_otherwise() -> None:
    members = MemberStatusTable([2, 3], 70)
    assert len(members) == 2
    assert members.of(2) == MemberStatus(2)
    assert members.of(9) is None
    assert members.since(2) == 70
    assert members.merge_status(ALIVE, 80)
    assert members.since(2) == 70, "the state did not change"
    assert members.merge_status(accusation(ALIVE, MemberState.DEAD, 3), 90)
    assert members.since(2) == 90
    assert not members.merge_status(ALIVE, 95)
    assert list(members.gone) == [2]
    assert [status.state for status in members.statuses()] == [MemberState.DEAD, MemberState.ALIVE]
    assert members.merge_status(MemberStatus(2, MemberState.ALIVE, 6), 99)
    assert not members.gone

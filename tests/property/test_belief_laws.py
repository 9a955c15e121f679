"""Member statuses merge to the same result in any order, and a refutation always wins."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.cluster.member_status import (
    MemberState,
    MemberStatus,
    MemberStatusTable,
    accusation,
    make_refutation,
    rank,
)

ME = 1
statuses = st.builds(
    MemberStatus,
    member=st.just(ME),
    state=st.sampled_from(MemberState),
    incarnation=st.integers(0, 3),
    store_id=st.sampled_from([b"", b"store 01", b"store 02"]),
    start_count=st.integers(0, 2),
    nonce=st.sampled_from([b"", b"nonce 08"]),
    by=st.integers(0, 3),
)


@given(st.lists(statuses))
def test_incarnation_never_decreases(heard: list[MemberStatus]) -> None:
    members = MemberStatusTable([ME], 0)
    for status in heard:
        before = members.of(ME)
        members.merge_status(status, 5)
        after = members.of(ME)
        assert after.incarnation >= before.incarnation
        assert rank(after) >= rank(before)
        assert (ME in members.gone) == (after.state >= MemberState.DEAD)


@given(st.lists(statuses), st.randoms())
def test_member_status_is_independent_of_update_order(
    heard: list[MemberStatus], random: Random
) -> None:
    first, second = MemberStatusTable([ME], 0), MemberStatusTable([ME], 0)
    for status in heard:
        first.merge_status(status, 0)
    random.shuffle(heard)
    for status in heard:
        second.merge_status(status, 0)
    assert rank(first.of(ME)) == rank(second.of(ME))


@given(statuses, st.lists(statuses))
def test_refutation_overrides_all_earlier_statuses(
    own: MemberStatus, heard: list[MemberStatus]
) -> None:
    own = accusation(own, MemberState.ALIVE, 0)
    for status in heard:
        own = make_refutation(own, status) or own
    members = MemberStatusTable([ME], 0)
    for status in [*heard, own, *heard]:
        members.merge_status(status, 0)
    merged = members.of(ME)
    assert (merged.state, merged.incarnation) == (MemberState.ALIVE, own.incarnation)


@given(statuses)
def test_member_does_not_refute_its_own_or_an_older_status(own: MemberStatus) -> None:
    own = accusation(own, MemberState.ALIVE, 0)
    assert make_refutation(own, own) is None
    older = MemberStatus(ME, MemberState.LEFT, own.incarnation - 1)
    assert make_refutation(own, older) is None

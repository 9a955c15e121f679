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
beliefs = st.builds(
    MemberStatus,
    member=st.just(ME),
    state=st.sampled_from(MemberState),
    incarnation=st.integers(0, 3),
    store_id=st.sampled_from([b"", b"store 01", b"store 02"]),
    start_count=st.integers(0, 2),
    nonce=st.sampled_from([b"", b"nonce 08"]),
    by=st.integers(0, 3),
)


@given(st.lists(beliefs))
def test_incarnations_only_grow(heard: list[MemberStatus]) -> None:
    members = MemberStatusTable([ME], 0)
    for belief in heard:
        before = members.of(ME)
        members.merge_status(belief, 5)
        after = members.of(ME)
        assert after.incarnation >= before.incarnation
        assert rank(after) >= rank(before)
        assert (ME in members.gone) == (after.state >= MemberState.DEAD)


@given(st.lists(beliefs), st.randoms())
def test_whoever_hears_the_same_in_another_order_believes_the_same(
    heard: list[MemberStatus], random: Random
) -> None:
    one, other = MemberStatusTable([ME], 0), MemberStatusTable([ME], 0)
    for belief in heard:
        one.merge_status(belief, 0)
    random.shuffle(heard)
    for belief in heard:
        other.merge_status(belief, 0)
    assert rank(one.of(ME)) == rank(other.of(ME))


@given(beliefs, st.lists(beliefs))
def test_a_refutation_wins_over_all_that_was_said_before(
    own: MemberStatus, heard: list[MemberStatus]
) -> None:
    own = accusation(own, MemberState.ALIVE, 0)
    for belief in heard:
        own = make_refutation(own, belief) or own
    members = MemberStatusTable([ME], 0)
    for belief in [*heard, own, *heard]:
        members.merge_status(belief, 0)
    believed = members.of(ME)
    assert (believed.state, believed.incarnation) == (MemberState.ALIVE, own.incarnation)


@given(beliefs)
def test_a_member_does_not_refute_its_own_word(own: MemberStatus) -> None:
    own = accusation(own, MemberState.ALIVE, 0)
    assert make_refutation(own, own) is None
    older = MemberStatus(ME, MemberState.LEFT, own.incarnation - 1)
    assert make_refutation(own, older) is None

"""Beliefs merge in whatever order they come, and a refutation always wins."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.cluster.member_status import Belief, Members, State, doubted, rank, refuted

ME = 1
beliefs = st.builds(
    Belief,
    member=st.just(ME),
    state=st.sampled_from(State),
    incarnation=st.integers(0, 3),
    store_id=st.sampled_from([b"", b"store 01", b"store 02"]),
    start_count=st.integers(0, 2),
    nonce=st.sampled_from([b"", b"nonce 08"]),
    by=st.integers(0, 3),
)


@given(st.lists(beliefs))
def test_incarnations_only_grow(heard: list[Belief]) -> None:
    members = Members([ME], 0)
    for belief in heard:
        before = members.of(ME)
        members.merge_belief(belief, 5)
        after = members.of(ME)
        assert after.incarnation >= before.incarnation
        assert rank(after) >= rank(before)
        assert (ME in members.gone) == (after.state >= State.DEAD)


@given(st.lists(beliefs), st.randoms())
def test_whoever_hears_the_same_in_another_order_believes_the_same(
    heard: list[Belief], random: Random
) -> None:
    one, other = Members([ME], 0), Members([ME], 0)
    for belief in heard:
        one.merge_belief(belief, 0)
    random.shuffle(heard)
    for belief in heard:
        other.merge_belief(belief, 0)
    assert rank(one.of(ME)) == rank(other.of(ME))


@given(beliefs, st.lists(beliefs))
def test_a_refutation_wins_over_all_that_was_said_before(own: Belief, heard: list[Belief]) -> None:
    own = doubted(own, State.ALIVE, 0)
    for belief in heard:
        own = refuted(own, belief) or own
    members = Members([ME], 0)
    for belief in [*heard, own, *heard]:
        members.merge_belief(belief, 0)
    believed = members.of(ME)
    assert (believed.state, believed.incarnation) == (State.ALIVE, own.incarnation)


@given(beliefs)
def test_a_member_does_not_refute_its_own_word(own: Belief) -> None:
    own = doubted(own, State.ALIVE, 0)
    assert refuted(own, own) is None
    older = Belief(ME, State.LEFT, own.incarnation - 1)
    assert refuted(own, older) is None

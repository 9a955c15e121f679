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
def test_incarnation_never_decreases(updates: list[MemberStatus]) -> None:
    members = MemberStatusTable([ME], 0)
    for status in updates:
        before = members.of(ME)
        members.merge_status(status, 5)
        after = members.of(ME)
        assert after.incarnation >= before.incarnation
        assert rank(after) >= rank(before)
        assert (ME in members.gone) == (after.state >= MemberState.DEAD)


@given(st.lists(statuses), st.randoms())
def test_member_status_is_independent_of_update_order(
    updates: list[MemberStatus], random: Random
) -> None:
    first, second = MemberStatusTable([ME], 0), MemberStatusTable([ME], 0)
    for status in updates:
        first.merge_status(status, 0)
    random.shuffle(updates)
    for status in updates:
        second.merge_status(status, 0)
    assert rank(first.of(ME)) == rank(second.of(ME))


@given(statuses, st.lists(statuses))
def test_refutation_by_a_member_overrides_all_earlier_reports_about_it(
    local: MemberStatus, updates: list[MemberStatus]
) -> None:
    local = accusation(local, MemberState.ALIVE, 0)
    for status in updates:
        local = make_refutation(local, status) or local
    members = MemberStatusTable([ME], 0)
    for status in [*updates, local, *updates]:
        members.merge_status(status, 0)
    merged = members.of(ME)
    assert (merged.state, merged.incarnation) == (MemberState.ALIVE, local.incarnation)


@given(statuses)
def test_member_does_not_refute_a_status_that_is_current_or_outdated(local: MemberStatus) -> None:
    local = accusation(local, MemberState.ALIVE, 0)
    assert make_refutation(local, local) is None
    older = MemberStatus(ME, MemberState.LEFT, local.incarnation - 1)
    assert make_refutation(local, older) is None

"""Merging hints is commutative, associative and idempotent.

The records in the hints come from a single history: they are states that three replicas of a key
can reach by writing and replicating. The laws need not hold for records that cannot coexist, for
example two records that have the same dots but different values.
"""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.records.hint import Hint, decode_hint, merge_hints
from kvorum.model.records.merge import merge
from kvorum.model.records.record import check_record, supersedes
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    encode_stored_record,
    local_dot_of,
    record_of,
)
from tests.support.fakes.replicas import histories
from tests.support.records import dots


def hint(record: bytes, w: int, disks: int, created: int, owners: set[int]) -> Hint:
    return Hint(
        w,
        disks,
        created,
        tuple(sorted(owners)),
        encode_stored_record(NO_LOCAL_DOT, b"alice", record),
    )


@st.composite
def some_hints(draw: st.DrawFn, count: int) -> list[Hint]:
    records = draw(histories())
    return [
        hint(
            draw(st.sampled_from(records)),
            draw(st.integers(1, 5)),
            draw(st.integers(0, 5)),
            draw(st.integers(0, 9)),
            draw(st.sets(st.integers(1, 4), min_size=1, max_size=4)),
        )
        for _ in range(count)
    ]


@given(some_hints(1))
def test_a_hint_is_read_back_as_it_was_written(hints: list[Hint]) -> None:
    (hint,) = hints
    assert decode_hint(hint.encode()).encode() == hint.encode()


@given(some_hints(2))
def test_the_order_of_two_hints_does_not_matter(hints: list[Hint]) -> None:
    one, other = hints
    assert merge_hints(one, other).encode() == merge_hints(other, one).encode()


@given(some_hints(3))
def test_how_three_hints_are_paired_does_not_matter(hints: list[Hint]) -> None:
    a, b, c = hints
    assert merge_hints(merge_hints(a, b), c).encode() == merge_hints(a, merge_hints(b, c)).encode()


@given(some_hints(2))
def test_a_hint_that_comes_twice_changes_nothing_the_second_time(hints: list[Hint]) -> None:
    one, other = hints
    both = merge_hints(one, other)
    assert merge_hints(both, other).encode() == merge_hints(both, one).encode() == both.encode()


@given(some_hints(2))
def test_no_promise_and_no_write_is_made_less(hints: list[Hint]) -> None:
    one, other = hints
    both = merge_hints(one, other)
    record = record_of(both.copy)
    check_record(record)
    for each in (one, other):
        assert both.w >= each.w
        assert both.disks >= each.disks
        assert both.created <= each.created
        assert {*each.owners} <= {*both.owners}
        assert supersedes(record, record_of(each.copy))
    assert record == merge(record_of(one.copy), record_of(other.copy))


@given(some_hints(2), dots)
def test_the_own_actor_stays_whatever_comes(hints: list[Hint], own: bytes) -> None:
    one, other = hints
    one.copy = encode_stored_record(own, b"alice", record_of(one.copy))
    assert local_dot_of(merge_hints(one, other).copy) == own

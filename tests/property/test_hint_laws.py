"""Merging hints is commutative, associative and idempotent.

The records in the hints come from a single history: they are states that three replicas of a key
can reach by writing and replicating. The laws need not hold for records that cannot coexist, for
example two records that have the same dots but different values.
"""

import pytest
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
def hint_lists(draw: st.DrawFn, count: int) -> list[Hint]:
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


@given(hint_lists(1))
def test_hint_encoding_round_trips(hints: list[Hint]) -> None:
    (hint,) = hints
    assert decode_hint(hint.encode()).encode() == hint.encode()


@given(hint_lists(2))
def test_hint_merge_is_commutative(hints: list[Hint]) -> None:
    first, second = hints
    assert merge_hints(first, second).encode() == merge_hints(second, first).encode()


@given(hint_lists(3))
def test_hint_merge_is_associative(hints: list[Hint]) -> None:
    a, b, c = hints
    assert merge_hints(merge_hints(a, b), c).encode() == merge_hints(a, merge_hints(b, c)).encode()


@given(hint_lists(2))
def test_hint_merge_is_idempotent(hints: list[Hint]) -> None:
    first, second = hints
    merged = merge_hints(first, second)
    assert (
        merge_hints(merged, second).encode()
        == merge_hints(merged, first).encode()
        == merged.encode()
    )


@given(hint_lists(2))
def test_hint_merge_keeps_all_writes_and_the_strictest_requirements(hints: list[Hint]) -> None:
    first, second = hints
    merged = merge_hints(first, second)
    record = record_of(merged.copy)
    check_record(record)
    for original in (first, second):
        assert merged.w >= original.w
        assert merged.disks >= original.disks
        assert merged.created <= original.created
        assert {*original.owners} <= {*merged.owners}
        assert supersedes(record, record_of(original.copy))
    assert record == merge(record_of(first.copy), record_of(second.copy))


@pytest.mark.long
@given(hint_lists(2), dots)
def test_hint_merge_keeps_the_id_of_the_local_write(hints: list[Hint], local_dot: bytes) -> None:
    first, second = hints
    first.copy = encode_stored_record(local_dot, b"alice", record_of(first.copy))
    assert local_dot_of(merge_hints(first, second).copy) == local_dot

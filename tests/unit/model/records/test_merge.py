"""Merging records, and which values of a merged record a reader sees."""

import pytest

from kvorum.model.records.merge import (
    dot_set_of,
    encode_visible,
    has_seen_write,
    merge,
    visible_values,
)
from kvorum.model.records.record import (
    PUT_ID_BYTES,
    Value,
    check_record,
    first_record,
    lww_record,
    pack_value,
    split_values,
)
from kvorum.model.records.version_vector import DotSet
from tests.support.records import dot, record_of_dots, value

BOOK, PEN = value(dot(1, 1), b"book"), value(dot(2, 1), b"pen")
BOTH = merge(first_record(BOOK), first_record(PEN))


def test_concurrent_writes_become_siblings() -> None:
    assert split_values(BOTH) == [BOOK, PEN]
    assert merge(first_record(PEN), first_record(BOOK)) == BOTH


def test_last_write_wins_record_counts_every_losing_write_as_seen() -> None:
    """The record holds no trace of losing writes, but delivering them would change nothing."""
    record = lww_record(value(dot(2, 1), clock=5))
    assert has_seen_write(record, dot(9, 9), 4)
    assert has_seen_write(record, dot(1, 1), 5)
    assert has_seen_write(record, dot(2, 1), 5)
    assert not has_seen_write(record, dot(3, 1), 5)
    assert not has_seen_write(record, dot(1, 1), 6)


def test_merging_a_last_write_wins_record_with_a_sibling_record_is_commutative() -> None:
    lww = lww_record(value(dot(3, 1), clock=5))
    assert merge(lww, BOTH) == merge(BOTH, lww) == lww


def test_expired_last_write_wins_value_is_returned_as_deleted() -> None:
    record = lww_record(value(dot(1, 1), b"secret", expiry=100))
    check_record(encode_visible(record, 100))
    assert visible_values(encode_visible(record, 100), 0)[0].data == b""
    assert merge(record, record) == record, "the stored record keeps its data"


def test_different_writes_with_the_same_put_id_are_all_visible() -> None:
    """If one value were hidden, the next put would replace it although no client had seen it."""
    put_id = b"a client" + b"\1" * 8
    written = [
        value(dot(1, 1), b"book", put_id=put_id),
        value(dot(2, 1), b"pen", put_id=put_id),
        value(dot(3, 1), b"", tombstone=True, put_id=put_id),
        value(dot(4, 1), b"", put_id=put_id),
        value(dot(5, 1), b"", content_type=b"text/plain", put_id=put_id, expiry=50),
    ]
    record = first_record(written[0])
    for version in written[1:]:
        record = merge(record, first_record(version))
    assert len(visible_values(record, 0)) == 5
    assert len(split_values(encode_visible(record, 100))) == 5


def test_reading_a_record_without_siblings_skips_the_costly_duplicate_check(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Comparing would hash all bytes of an expiring value on every get."""
    monkeypatch.setattr(Value, "write", property(lambda value: pytest.fail("looked at")))
    record = first_record(value(dot(1, 1), b"book", expiry=100))
    assert [version.data for version in visible_values(record, 50)] == [b"book"]


def test_values_without_a_put_id_are_not_deduplicated() -> None:
    no_put_id = b"\0" * PUT_ID_BYTES
    record = merge(
        first_record(pack_value(dot(1, 1), 1, 0, no_put_id, False, b"", b"a")),
        first_record(pack_value(dot(2, 1), 1, 0, no_put_id, False, b"", b"a")),
    )
    assert len(visible_values(record, 0)) == 2


@pytest.mark.parametrize("other", [BOTH, record_of_dots([], [])])
def test_merge_with_an_empty_record_changes_nothing(other: bytes) -> None:
    empty = record_of_dots([], [])
    assert merge(empty, other) == merge(other, empty) == other
    assert dot_set_of(empty).runs == DotSet().runs


@pytest.mark.parametrize("ends", [(100, 200), (200, 100), (100, 0), (0, 100)])
def test_duplicated_write_is_visible_until_both_values_expire(
    ends: tuple[int, int],
) -> None:
    put_id = b"a client" + b"\1" * 8
    first, second = (
        first_record(value(dot(number, 1), b"book", put_id=put_id, expiry=expiry))
        for number, expiry in enumerate(ends, 1)
    )
    assert [version.data for version in visible_values(merge(first, second), 150)] == [b"book"]

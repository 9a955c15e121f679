"""Reading and validating an encoded record in place."""

import pytest

from kvorum.model.records.liveness import is_live
from kvorum.model.records.merge import encode
from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    LWW,
    RecordInvalid,
    Value,
    assemble,
    check_layout,
    check_record,
    entry_counter,
    first_record,
    head_of,
    highest_clock,
    lww_record,
    pack_value,
    split_values,
)
from kvorum.model.records.version_vector import DotSet, make_dot
from tests.support.records import actor, dot, record_of_dots, seen_of_dots, value

NEW = value(dot(1, 1), b"book")


def record_of(dots: list[bytes], *values: bytes) -> bytes:
    return encode(seen_of_dots(dots), {encoded[:16]: encoded for encoded in values})


def test_value_encoding_round_trips() -> None:
    packed = pack_value(dot(1, 2), 3, 4, b"client 8" + b"\7" * 8, True, b"text/plain", b"gone")
    decoded = Value(packed)
    assert (decoded.dot, decoded.clock, decoded.expiry) == (dot(1, 2), 3, 4)
    assert (decoded.put_id, decoded.tombstone) == (b"client 8" + b"\7" * 8, True)
    assert (decoded.content_type, decoded.data) == (b"text/plain", b"gone")


def test_record_flags_are_derived_from_its_values() -> None:
    assert head_of(first_record(NEW))[1] == 0
    assert head_of(first_record(value(dot(1, 1), expiry=1 << 63)))[1] == EXPIRES
    assert head_of(first_record(value(dot(1, 1), tombstone=True)))[1] == HAS_TOMBSTONE
    assert head_of(lww_record(value(dot(1, 1), tombstone=True)))[1] == HAS_TOMBSTONE | LWW
    both = [value(dot(1, 1), tombstone=True), value(dot(2, 1), expiry=1)]
    assert head_of(record_of([dot(1, 1), dot(2, 1)], *both))[1] == EXPIRES | HAS_TOMBSTONE


def test_highest_clock_is_the_maximum_timestamp_of_the_values() -> None:
    values = [value(dot(1, 1), clock=7), value(dot(2, 1), clock=9), value(dot(3, 1), clock=8)]
    assert highest_clock(record_of([dot(1, 1), dot(2, 1), dot(3, 1)], *values)) == 9
    assert highest_clock(encode(DotSet(), {})) == 0


def test_highest_counter_of_a_writer_is_found_beyond_a_gap() -> None:
    vector = record_of_dots([dot(1, 1), dot(1, 2), dot(2, 1)], [])
    assert [entry_counter(vector, actor(store)) for store in (1, 2, 3)] == [2, 1, 0]
    gaps = record_of_dots([dot(1, 1), dot(1, 2), dot(2, 4), dot(2, 6)], [])
    assert [entry_counter(gaps, actor(store)) for store in (1, 2, 3)] == [2, 6, 0]


VALID = record_of([dot(1, 1), dot(2, 3)], value(dot(1, 1), b"abc"), value(dot(2, 3)))
HEAD, ENTRY, RUN = VALID[:8], VALID[8:24], VALID[24:44]
FIRST, SECOND = split_values(VALID)


def test_uncorrupted_test_fixture_is_a_valid_record() -> None:
    check_record(HEAD + ENTRY + RUN + FIRST + SECOND)
    check_layout(b"before" + VALID, 6)


@pytest.mark.parametrize(
    ("mangled", "problem"),
    [
        (b"", "at least 8 bytes"),
        (VALID[:7], "at least 8 bytes"),
        (b"\x02" + VALID[1:], "format 2 is unknown"),
        (VALID[:30], "causal context is truncated"),
        (HEAD + dot(1, 0) + RUN + FIRST + SECOND, "causal context is not canonical"),
        (HEAD + ENTRY + RUN[:12] + b"\0\0\0\1" * 2 + FIRST + SECOND, "causal context is not canon"),
        (HEAD + ENTRY + RUN + FIRST + SECOND[:50], "value is truncated"),
        (VALID[:-1], "value is truncated"),
        (HEAD + ENTRY + RUN + SECOND + FIRST, "values are not canonical"),
        (HEAD + ENTRY + RUN + FIRST + FIRST, "values are not canonical"),
        (HEAD + ENTRY + RUN + FIRST[:54] + b"\1" + FIRST[55:] + SECOND, "values are not canonical"),
        (HEAD + ENTRY + RUN + FIRST[:52] + b"\2" + FIRST[53:] + SECOND, "values are not canonical"),
        (HEAD + ENTRY + RUN + FIRST + value(dot(3, 1)), "missing from its causal context"),
        (VALID + b"!", "1 bytes follow"),
        (VALID[:1] + bytes((EXPIRES,)) + VALID[2:], "flags do not match"),
        (VALID[:1] + bytes((HAS_TOMBSTONE,)) + VALID[2:], "flags do not match"),
        (VALID[:1] + b"\x80" + VALID[2:], "flags do not match"),
        (VALID[:1] + bytes((LWW,)) + VALID[2:], "record must have one value"),
        (assemble(LWW, 0, 0, b"", [FIRST, SECOND]), "record must have one value"),
        (assemble(LWW, 0, 0, b"", []), "record must have one value"),
    ],
)
def test_record_validation_rejects_a_malformed_record_with_a_reason(
    mangled: bytes, problem: str
) -> None:
    with pytest.raises(RecordInvalid, match=problem):
        check_record(mangled)


@pytest.mark.parametrize(
    "record",
    [
        encode(DotSet(), {}),
        record_of_dots([dot(1, 1)], [dot(1, 4), dot(2, 2)]),
        lww_record(value(dot(1, 1), expiry=3, tombstone=True)),
        record_of([make_dot(b"\xff" * 12, 1)], value(make_dot(b"\xff" * 12, 1), b"x" * 70_000)),
    ],
)
def test_record_validation_accepts_a_valid_record(record: bytes) -> None:
    check_record(record)


@pytest.mark.parametrize(
    ("mangled", "problem"),
    [
        (VALID[:7], "truncated"),
        (b"\x09" + VALID[1:], "format 9"),
        (encode(seen_of_dots([]), {}), "truncated"),
        (VALID[:6] + b"\0\0" + VALID[8:], "do not match its size"),
        (VALID[:1] + bytes((LWW,)) + VALID[2:], "invalid for its kind"),
        (VALID[:60], "truncated"),
        (VALID[:7] + b"\1" + VALID[8:], "truncated"),
        (first_record(NEW)[:-1], "do not match its size"),
        (first_record(NEW)[:4] + b"\3\0" + first_record(NEW)[6:], "truncated"),
        (VALID[:-1], "do not match its size"),
        (VALID + b"!", "do not match its size"),
        (VALID[:6] + b"\1\0" + VALID[8:], "do not match its size"),
    ],
)
def test_layout_validation_rejects_inconsistent_lengths(mangled: bytes, problem: str) -> None:
    with pytest.raises(RecordInvalid, match=problem):
        check_layout(b"key" + mangled, 3)


def test_a_record_holds_a_value_unless_all_are_deleted_or_expired() -> None:
    tombstone = pack_value(dot(1, 1), 1, 0, bytes(16), True, b"", b"")
    expiring = pack_value(dot(1, 2), 1, 50, bytes(16), False, b"text", b"value")
    record = record_of([dot(1, 1), dot(1, 2)], tombstone, expiring)
    assert is_live(b"before" + record, 6, 49)
    assert not is_live(b"before" + record, 6, 50)
    assert not is_live(first_record(tombstone), 0, 49)
    assert is_live(first_record(NEW), 0, 49)

"""Algebraic laws of records, causal contexts and dot sets."""

from itertools import pairwise

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvorum.model.records.causal_context import (
    ContextInvalid,
    check_context,
    context_dots,
    context_of_dot,
    context_of_dots,
    context_of_record,
    has_same_dots,
    has_seen,
)
from kvorum.model.records.merge import (
    context_after_put,
    dot_set_of,
    encode,
    encode_visible,
    merge,
    update,
    update_lww,
    values_by_dot,
    visible_values,
    without_data,
)
from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    RecordInvalid,
    Value,
    check_layout,
    check_record,
    first_record,
    head_of,
    lww_record,
    order_of,
    split_values,
    supersedes,
    supersedes_at,
)
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    encode_stored_record,
    fast_overwrite,
    fast_overwrite_with_new_actor,
    plain_successor,
)
from kvorum.model.records.version_vector import ACTOR_BYTES, DotSet, descends, is_canonical
from tests.support.fakes.replicas import KEY, histories
from tests.support.records import (
    dot,
    dot_lists,
    dots,
    dots_of,
    lww_values,
    records,
    seen_of_dots,
    value,
    value_of,
)

NEW_DOT = dot(7, 1)


def records_of_one_history(count: int) -> st.SearchStrategy[list[bytes]]:
    """Generate ``count`` records that belong to the same history."""
    return histories().flatmap(
        lambda stored: st.lists(st.sampled_from(stored), min_size=count, max_size=count)
    )


@given(records, records)
def test_merge_is_commutative(left: bytes, right: bytes) -> None:
    assert merge(left, right) == merge(right, left)


@given(records, records, records)
def test_merge_is_associative(first: bytes, second: bytes, three: bytes) -> None:
    assert merge(merge(first, second), three) == merge(first, merge(second, three))


@given(records, records)
def test_merge_is_idempotent(left: bytes, right: bytes) -> None:
    merged = merge(left, right)
    assert merge(left, left) == left
    assert merge(merged, left) == merge(right, merged) == merged


@given(records_of_one_history(3))
def test_merge_laws_hold_for_records_of_any_history(three: list[bytes]) -> None:
    left, middle, right = three
    merged = merge(left, right)
    assert merge(right, left) == merged
    assert merge(merged, left) == merged
    assert merge(merge(left, middle), right) == merge(left, merge(middle, right))
    assert supersedes(merged, left)
    assert supersedes(merged, right)


@given(st.lists(records | records.map(without_data), min_size=3, max_size=3))
def test_merge_laws_hold_for_records_without_data(three: list[bytes]) -> None:
    left, middle, right = three
    assert merge(left, right) == merge(right, left)
    assert merge(merge(left, middle), right) == merge(left, merge(middle, right))
    assert merge(without_data(left), left) == merge(left, without_data(left)) == left
    check_record(without_data(left))


@given(records_of_one_history(2))
def test_merge_returns_the_superseding_record(second: list[bytes]) -> None:
    left, right = second
    if supersedes(left, right):
        assert merge(left, right) == merge(right, left) == left
    if supersedes(left, right) and supersedes(right, left):
        assert left == right


@given(records, records)
def test_record_supersedes_another_exactly_when_it_has_seen_all_its_writes(
    left: bytes, right: bytes
) -> None:
    assert supersedes(left, right) == (dots_of(dot_set_of(right)) <= dots_of(dot_set_of(left)))


@given(dot_lists, dot_lists)
def test_encoded_dot_sets_compare_like_decoded_ones(
    first: list[bytes], second: list[bytes]
) -> None:
    newer, older = seen_of_dots(first), seen_of_dots(second)
    newer_entries, newer_runs, newer_bytes = newer.encode()
    older_entries, older_runs, older_bytes = older.encode()
    expected = set(second) <= set(first)
    assert newer.covers_all(older) == expected
    assert expected == descends(
        b"\0" * 5 + newer_bytes,
        5,
        newer_entries,
        newer_runs,
        b"\0" * 9 + older_bytes,
        9,
        older_entries,
        older_runs,
    )


@given(dot_lists, dot_lists, dots)
def test_dot_set_behaves_like_a_python_set(
    first: list[bytes], second: list[bytes], probe: bytes
) -> None:
    seen = seen_of_dots(first)
    assert dots_of(seen) == set(first)
    assert seen.covers(probe) == (probe in first)
    assert dots_of(seen.without(second)) == set(first) - set(second)
    other = seen_of_dots(second)
    other.merge(seen)
    assert dots_of(other) == set(first) | set(second)
    assert other.encode() == seen_of_dots(sorted({*first, *second})).encode()
    entries, runs, body = other.encode()
    assert is_canonical(b"h" + body, 1, entries, runs)
    decoded = DotSet.decode(b"h" + body, 1, entries, runs)
    assert decoded.runs == other.runs
    for actor_runs in decoded.runs.values():
        assert all(low[1] + 1 < high[0] for low, high in pairwise(actor_runs))


@given(records, st.binary(max_size=6))
def test_record_encoding_is_canonical_and_round_trips(record: bytes, before: bytes) -> None:
    check_record(record)
    assert encode(dot_set_of(record), values_by_dot(record)) == record
    if head_of(record)[4]:
        check_layout(before + record, len(before))


@given(st.one_of(records, st.builds(lww_record, lww_values)), st.data())
def test_corrupted_record_is_rejected_or_still_valid(record: bytes, data: st.DataObject) -> None:
    mangled = bytearray(record)
    for _ in range(data.draw(st.integers(1, 3))):
        position = data.draw(st.integers(0, len(mangled) - 1))
        mangled[position] = data.draw(st.integers(0, 255))
    end = data.draw(st.sampled_from([len(mangled), len(mangled) // 2, len(mangled) - 1]))
    check_untrusted_record(bytes(mangled[:end]))


@given(st.binary(max_size=200))
@example(b"\1\0\xff\xff\xff\xff\xff\xff")
@example(b"\1\0\0\0\0\0\xff\xff" + b"\xff" * 56)
def test_random_bytes_are_rejected_or_form_a_valid_record(garbage: bytes) -> None:
    check_untrusted_record(garbage)


def check_untrusted_record(garbage: bytes) -> None:
    """Check that both validators terminate, and that the input they accept is safe to process."""
    valid = first_record(value(NEW_DOT))
    try:
        check_record(garbage)
    except RecordInvalid:
        pass
    else:
        assert merge(valid, garbage) == merge(garbage, valid)
        assert len(visible_values(garbage, 5)) <= head_of(garbage)[4]
        assert merge(garbage, garbage) == garbage
        if not garbage[1] & 1:
            assert encode(dot_set_of(garbage), values_by_dot(garbage)) == garbage
    try:
        check_layout(garbage, 0)
    except RecordInvalid:
        return
    # Only the lengths were validated. That must be enough to keep reads within the buffer.
    assert sum(len(encoded) for encoded in split_values(garbage)) <= len(garbage)
    supersedes(garbage, valid)
    supersedes(valid, garbage)
    merge(garbage, valid)


@given(records, dot_lists)
def test_put_removes_exactly_the_values_that_its_context_covers(
    record: bytes, known: list[bytes]
) -> None:
    updated = update(record, seen_of_dots(known), value(NEW_DOT))
    check_record(updated)
    assert set(values_by_dot(updated)) == (set(values_by_dot(record)) - set(known)) | {NEW_DOT}
    assert dots_of(dot_set_of(updated)) == dots_of(dot_set_of(record)) | set(known) | {NEW_DOT}


@given(records)
def test_put_without_context_removes_no_value(record: bytes) -> None:
    updated = update(record, None, value(NEW_DOT))
    assert values_by_dot(updated) == {**values_by_dot(record), NEW_DOT: value(NEW_DOT)}


@given(st.integers(1, 3), st.binary(max_size=9), st.booleans(), st.integers(0, 3))
def test_creating_a_record_equals_updating_a_missing_record(
    store: int, data: bytes, tombstone: bool, expiry: int
) -> None:
    new = value(dot(store, 1), data, tombstone=tombstone, expiry=expiry)
    assert first_record(new) == update(None, None, new) == update(None, DotSet(), new)


@given(records, dot_lists)
def test_context_returned_by_a_put_excludes_siblings_that_were_not_read(
    record: bytes, known: list[bytes]
) -> None:
    updated = update(record, seen_of_dots(known), value(NEW_DOT))
    claimed = dots_of(context_after_put(updated, NEW_DOT))
    assert not claimed & (set(values_by_dot(updated)) - {NEW_DOT}), "covers unread siblings"
    assert claimed >= set(known) - (set(values_by_dot(updated)) - {NEW_DOT})
    assert claimed == dots_of(dot_set_of(updated)) - (set(values_by_dot(updated)) - {NEW_DOT})


@given(dot_lists, st.integers(0, 2**64 - 1))
def test_context_encoding_round_trips_and_is_valid_only_for_its_key(
    known: list[bytes], clock: int
) -> None:
    context = context_of_dots(KEY, seen_of_dots(known), clock)
    check_context(KEY, context)
    assert dots_of(context_dots(context)) == set(known)
    with pytest.raises(ContextInvalid, match="another key"):
        check_context(KEY + b"!", context)


@given(dot_lists, st.data())
def test_corrupted_context_is_rejected(known: list[bytes], data: st.DataObject) -> None:
    context = context_of_dots(KEY, seen_of_dots(known), 7)
    position = data.draw(st.integers(0, len(context) - 1))
    changed = data.draw(st.integers(0, 255).filter(lambda byte: byte != context[position]))
    with pytest.raises(ContextInvalid):
        check_context(KEY, context[:position] + bytes((changed,)) + context[position + 1 :])


@given(st.binary(max_size=150))
def test_random_bytes_are_rejected_as_context(garbage: bytes) -> None:
    with pytest.raises(ContextInvalid):
        check_context(KEY, garbage)


@given(records, dot_lists)
def test_dot_comparison_agrees_with_set_equality(record: bytes, known: list[bytes]) -> None:
    context = context_of_dots(KEY, seen_of_dots(known), 3)
    assert has_same_dots(context, record) == (set(known) == dots_of(dot_set_of(record)))


@given(st.lists(lww_values, min_size=1, max_size=6))
def test_last_write_wins_in_any_merge_order(values: list[bytes]) -> None:
    # Remove duplicate dots, because a dot identifies a single write.
    written = list({encoded[:16]: encoded for encoded in values}.values())
    winner = max(written, key=lambda encoded: (Value(encoded).clock, encoded[:16]))
    for order in (written, written[::-1], sorted(written)):
        record: bytes | None = None
        merged = lww_record(order[0])
        for encoded in order:
            record = update_lww(record, encoded)
            merged = merge(lww_record(encoded), merged)
        assert record == merged == lww_record(winner)
    assert all(supersedes(merged, lww_record(encoded)) for encoded in written)
    assert all(order_of(merged) >= order_of(lww_record(encoded)) for encoded in written)


@given(lww_values, lww_values, lww_values)
def test_last_write_wins_merge_obeys_the_merge_laws(
    first: bytes, second: bytes, three: bytes
) -> None:
    by_dot = {encoded[:16]: lww_record(encoded) for encoded in (first, second, three)}
    distinct = [by_dot[encoded[:16]] for encoded in (first, second, three)]
    # After the rollback of a disk, different writes can have the same dot and clock.
    tied = [lww_record(first[:24] + encoded[24:]) for encoded in (first, second, three)]
    for a, b, c in (distinct, tied):
        assert merge(a, b) == merge(b, a)
        assert merge(a, merge(b, c)) == merge(merge(a, b), c)
        assert merge(a, a) == a


@given(records, st.sampled_from([0, 1_999, 2_000, 2_001]))
def test_reader_sees_expired_values_as_tombstones(record: bytes, now: int) -> None:
    visible = {version.dot: version for version in visible_values(record, now)}
    assert set(visible) == set(values_by_dot(record))
    for value_dot, encoded in values_by_dot(record).items():
        stored = Value(encoded)
        expired = 0 < stored.expiry <= now
        assert visible[value_dot].tombstone == (stored.tombstone or expired)
        assert visible[value_dot].data == (b"" if expired else stored.data)
    response = encode_visible(record, now)
    check_record(response)
    assert [sibling.data for sibling in visible_values(response, 0)] == [
        sibling.data for sibling in visible_values(record, now)
    ]
    assert dot_set_of(response).runs == dot_set_of(record).runs
    if len(visible) == 1 and not record[1] & EXPIRES:
        assert response == record, "a get can return such a record unchanged"


@given(st.lists(st.tuples(dots, st.integers(0, 2)), max_size=6))
def test_values_with_the_same_put_id_are_returned_once(written: list[tuple[bytes, int]]) -> None:
    """A put that is retried at another node gets a second dot, but readers see only one value."""
    values = {
        value_dot: value(value_dot, b"%d" % put, put_id=b"a client%8d" % put)
        for value_dot, put in written
    }
    record = encode(seen_of_dots(list(values)), values)
    visible = [version.data for version in visible_values(record, 0)]
    assert sorted(visible) == sorted({Value(version).data for version in values.values()})
    response = encode_visible(record, 0)
    check_record(response)
    assert dot_set_of(response).runs == dot_set_of(record).runs


def test_value_generator_produces_every_kind_of_value() -> None:
    kinds = [Value(value_of(dot(store, counter))) for store in (1, 2) for counter in range(1, 10)]
    assert {version.tombstone for version in kinds} == {True, False}
    assert {version.expiry for version in kinds} == {0, 2_000}
    assert {version.content_type for version in kinds} == {b"", b"text/plain"}


@given(records, records, st.binary(max_size=9), st.binary(max_size=9))
def test_supersedes_check_gives_the_same_result_at_any_buffer_offset(
    left: bytes, right: bytes, before: bytes, other: bytes
) -> None:
    expected = supersedes(left, right)
    assert supersedes_at(before + left, len(before), other + right, len(other)) == expected


@given(records, dot_lists, st.integers(0, 1), st.binary(max_size=9))
def test_fast_overwrite_matches_the_slow_path(
    record: bytes, known: list[bytes], start: int, partition_key: bytes
) -> None:
    """``fast_overwrite`` applies only if the context matches the record and the local dot is
    current.
    """
    all_dots = dot_set_of(record)
    for seen in (all_dots, seen_of_dots(known)):
        for actor, runs in sorted(all_dots.runs.items())[start:]:
            last = actor + runs[-1][1].to_bytes(4, "big")
            new = value(actor + (runs[-1][1] + 1).to_bytes(4, "big"), b"new")
            version = Value(new)
            write = (
                version.clock,
                version.expiry,
                version.put_id,
                version.tombstone,
                version.content_type,
                version.data,
            )
            stored = encode_stored_record(last, partition_key, record)
            context = context_of_dots(bytes(33), seen, 0)
            result = fast_overwrite(stored, partition_key, context, *write)
            read = encode(seen, {})
            assert fast_overwrite(stored, partition_key, read, *write, is_record=True) == result
            if result is None:
                assert seen.runs != all_dots.runs or head_of(record)[3]
            else:
                assert result == encode_stored_record(
                    new[:16], partition_key, update(record, seen, new)
                )
                assert fast_overwrite(stored, partition_key + b"x", context, *write) is None
                damaged = context[:-1] + bytes((context[-1] ^ 1,))
                assert fast_overwrite(stored, partition_key, damaged, *write) is None
            stale = actor + (runs[-1][1] + 7).to_bytes(4, "big")
            stored = encode_stored_record(stale, partition_key, record)
            assert fast_overwrite(stored, partition_key, context, *write) is None


new_dots = st.builds(dot, st.integers(0, 4), st.just(1), st.sampled_from((0, 1, 2, 3)))


@given(records, dot_lists, new_dots, st.binary(max_size=9))
def test_fast_overwrite_by_a_new_writer_matches_the_slow_path(
    record: bytes, known: list[bytes], value_dot: bytes, partition_key: bytes
) -> None:
    """``fast_overwrite_with_new_actor`` applies only to a new actor whose context matches the
    record.
    """
    all_dots = dot_set_of(record)
    new = value(value_dot, b"new")
    stored = encode_stored_record(NO_LOCAL_DOT, partition_key, record)
    for seen in (all_dots, seen_of_dots(known)):
        encoded = seen.encode()[2]
        result = fast_overwrite_with_new_actor(stored, partition_key, encoded, 0, new)
        if result is None:
            is_known = value_dot[:ACTOR_BYTES] in all_dots.runs
            assert seen.runs != all_dots.runs or head_of(record)[3] or is_known
        else:
            assert result == encode_stored_record(
                value_dot, partition_key, update(record, seen, new)
            )
            assert (
                fast_overwrite_with_new_actor(stored, partition_key + b"x", encoded, 0, new) is None
            )


@given(records, records, new_dots, st.integers(0, 3), st.binary(max_size=9))
def test_fast_path_for_a_newer_record_agrees_with_the_full_merge(
    record: bytes, other: bytes, value_dot: bytes, writes: int, partition_key: bytes
) -> None:
    """``plain_successor`` accepts a received record only if a merge would give that same record."""
    received = record if writes else other
    for counter in range(1, writes + 1):
        new = value(value_dot[:ACTOR_BYTES] + counter.to_bytes(4, "big"))
        received = update(received, dot_set_of(received), new)
    successor = plain_successor(
        encode_stored_record(NO_LOCAL_DOT, partition_key, record),
        encode_stored_record(NO_LOCAL_DOT, partition_key, received),
    )
    if successor is not None:
        assert successor == encode_stored_record(NO_LOCAL_DOT, partition_key, received)
        assert not received[1] & HAS_TOMBSTONE
        assert merge(record, received) == received != record


@given(records, dot_lists)
def test_record_covers_a_context_exactly_when_it_has_seen_all_its_writes(
    record: bytes, wanted: list[bytes]
) -> None:
    context = context_of_dots(KEY, seen_of_dots(wanted), 1)
    assert has_seen(record, context) == (set(wanted) <= dots_of(dot_set_of(record)))


@given(records, records)
def test_merged_record_covers_the_contexts_of_both_inputs(left: bytes, right: bytes) -> None:
    merged = merge(left, right)
    for record in (left, right):
        context = context_of_record(KEY, record, 1)
        assert has_seen(merged, context)
        assert not has_seen(b"", context)
    assert has_seen(b"", context_of_dots(KEY, DotSet(), 0))


@given(lww_values, lww_values)
def test_last_write_wins_record_covers_every_context_that_is_not_newer(
    left: bytes, right: bytes
) -> None:
    for encoded in (left, right):
        context = context_of_record(KEY, lww_record(encoded), Value(encoded).clock)
        assert has_seen(merge(lww_record(left), lww_record(right)), context)
        other = left if encoded is right else right
        assert has_seen(lww_record(other), context) == (Value(other).clock >= Value(encoded).clock)


@given(dots)
def test_context_built_from_one_dot_equals_context_built_from_a_set_of_that_dot(
    only: bytes,
) -> None:
    context = context_of_dot(KEY, only, 7)
    check_context(KEY, context)
    assert context == context_of_dots(KEY, seen_of_dots([only]), 7)

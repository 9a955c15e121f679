"""The stored form of a record, and the fast paths that replace a record without a full merge."""

import pytest

from kvorum.model.records.merge import dot_set_of, update
from kvorum.model.records.record import RecordInvalid, first_record, lww_record, pack_value
from kvorum.model.records.stored_record import (
    HEAD_BYTES,
    NO_LOCAL_DOT,
    checked_record_offset,
    encode_stored_record,
    fast_overwrite_with_new_actor,
    local_dot_of,
    partition_key_of,
    plain_successor,
    record_of,
    record_offset,
    with_local_dot,
)
from kvorum.model.records.version_vector import make_actor, make_dot
from tests.support.records import dot, record_of_dots

RECORD = record_of_dots([], [dot(1, 1)])
STORED = encode_stored_record(dot(1, 1), b"alice", RECORD)


def test_stored_record_fields_round_trip() -> None:
    assert local_dot_of(STORED) == dot(1, 1)
    assert partition_key_of(STORED) == b"alice"
    assert record_of(STORED) == RECORD
    assert STORED[record_offset(STORED) :] == RECORD


def test_replacing_the_local_write_id_changes_no_other_field() -> None:
    sent = with_local_dot(STORED, NO_LOCAL_DOT)
    assert sent == encode_stored_record(NO_LOCAL_DOT, b"alice", RECORD)
    assert with_local_dot(sent, dot(1, 1)) == STORED


def test_valid_stored_record_is_accepted() -> None:
    assert checked_record_offset(STORED) == HEAD_BYTES + 5
    assert checked_record_offset(encode_stored_record(NO_LOCAL_DOT, b"", RECORD)) == HEAD_BYTES


@pytest.mark.parametrize(
    ("mangled", "problem"),
    [
        (b"", "a stored record is truncated"),
        (STORED[: HEAD_BYTES - 1], "a stored record is truncated"),
        (b"\x02" + STORED[1:], "stored record format 2 is unknown"),
        (STORED[: HEAD_BYTES + 4], "a record is truncated"),
        (STORED[:2] + b"\xff\xff" + STORED[4:], "a record is truncated"),
        (STORED + b"!", "do not match its size"),
    ],
)
def test_malformed_stored_record_is_rejected_with_a_reason(mangled: bytes, problem: str) -> None:
    with pytest.raises(RecordInvalid, match=problem):
        checked_record_offset(mangled)


ONE, TWO = make_actor(b"node-one", 7), make_actor(b"node-two", 9)
FIRST, BETWEEN, LAST = (make_actor(store, 1) for store in (b"node-man", b"node-sea", b"node-zoo"))
KEY_BYTES = b"alice"


def written(actor: bytes, counter: int, data: bytes = b"book") -> bytes:
    return pack_value(make_dot(actor, counter), 1_000, 0, b"p" * 16, False, b"", data)


def deleted(actor: bytes, counter: int) -> bytes:
    return pack_value(make_dot(actor, counter), 1_000, 0, b"p" * 16, True, b"", b"")


def by_both(counter: int) -> bytes:
    """Return a record with writes by two actors, last written by ``ONE`` with this counter."""
    record = first_record(written(TWO, 1))
    for number in range(1, counter + 1):
        record = update(record, dot_set_of(record), written(ONE, number))
    return record


def by_one_more(actor: bytes, counter: int) -> bytes:
    """Return ``by_both(2)`` after a new actor has overwritten it ``counter`` times."""
    record = by_both(2)
    for number in range(1, counter + 1):
        record = update(record, dot_set_of(record), written(actor, number))
    return record


def last_entry_first(record: bytes) -> bytes:
    """Move the last of the three version vector entries to the front."""
    return record[:8] + record[40:56] + record[8:40] + record[56:]


def last_two_swapped(record: bytes) -> bytes:
    return record[:24] + record[40:56] + record[24:40] + record[56:]


def with_value_count_of_two(record: bytes) -> bytes:
    """Change the header to declare two values, although the record has only one."""
    return record[:6] + b"\2" + record[7:]


def expires(actor: bytes) -> bytes:
    return pack_value(make_dot(actor, 1), 1_000, 2_000, b"p" * 16, False, b"", b"book")


EXPIRING = first_record(expires(ONE))


def with_zero_counter(record: bytes) -> bytes:
    """Set the counters of the last vector entry and of the value's dot to zero."""
    return record[:52] + bytes(4) + record[56:68] + bytes(4) + record[72:]


def with_overflowing_length(record: bytes) -> bytes:
    """Change the value's header to declare 2^32 - 5 bytes of data and a 9-byte content type."""
    return record[:88] + b"\xfb\xff\xff\xff\0\x09" + record[94:]


def as_replicated(record: bytes) -> bytes:
    return encode_stored_record(NO_LOCAL_DOT, KEY_BYTES, record)


class TestPlainSuccessor:
    def test_merge_fast_path_accepts_the_next_write_of_a_known_writer(self):
        received = as_replicated(by_both(3))
        assert plain_successor(as_replicated(by_both(2)), received) == received

    def test_merge_fast_path_preserves_the_local_write_id(self):
        local_dot = make_dot(TWO, 1)
        stored = encode_stored_record(local_dot, KEY_BYTES, by_both(2))
        expected = encode_stored_record(local_dot, KEY_BYTES, by_both(3))
        assert plain_successor(stored, as_replicated(by_both(3))) == expected

    def test_newer_write_by_the_local_writer_needs_a_full_merge(self):
        stored = encode_stored_record(make_dot(ONE, 2), KEY_BYTES, by_both(2))
        assert plain_successor(stored, as_replicated(by_both(3))) is None

    @pytest.mark.parametrize("joins", [FIRST, BETWEEN, LAST], ids=["first", "between", "last"])
    @pytest.mark.parametrize("counter", [1, 2])
    def test_merge_fast_path_accepts_a_write_by_one_new_writer(self, joins: bytes, counter: int):
        received = as_replicated(by_one_more(joins, counter))
        assert plain_successor(as_replicated(by_both(2)), received) == received
        local_dot = make_dot(TWO, 1)
        stored = encode_stored_record(local_dot, KEY_BYTES, by_both(2))
        assert plain_successor(stored, received) == with_local_dot(received, local_dot)

    @pytest.mark.parametrize(
        ("stored", "received"),
        [
            (by_both(2), by_one_more(LAST, 1)[:-1]),
            (by_both(2), by_one_more(LAST, 1) + b"?"),
            (by_both(2), by_one_more(LAST, 1)[:30]),
            (by_both(2), by_one_more(LAST, 1)[:76]),
            (by_both(2), by_one_more(LAST, 1)[:90]),
            (by_both(1), by_one_more(LAST, 1)),
            (by_both(2), update(by_both(2), None, written(LAST, 1))),
            (by_both(2), update(by_both(2), dot_set_of(by_both(2)), deleted(LAST, 1))),
            (update(by_both(2), None, written(TWO, 2)), by_one_more(LAST, 1)),
            (lww_record(written(ONE, 2)), by_one_more(LAST, 1)),
            (by_both(2), last_entry_first(by_one_more(LAST, 1))),
            (by_both(2), last_two_swapped(by_one_more(BETWEEN, 1))),
            (by_both(1), by_one_more(FIRST, 1)),
            (EXPIRING, update(EXPIRING, dot_set_of(EXPIRING), expires(LAST))),
            (update(by_both(2), None, written(ONE, 4)), by_one_more(LAST, 1)),
            (by_both(2), by_one_more(LAST, 1)[:2] + b"\4" + by_one_more(LAST, 1)[3:]),
            (by_both(2), with_value_count_of_two(by_one_more(LAST, 1))),
            (by_both(2), with_zero_counter(by_one_more(LAST, 1))),
        ],
        ids=[
            "a byte short", "a byte over", "half a vector", "no value", "half a value",
            "two writes later", "a sibling", "a delete", "over siblings", "over an lww winner",
            "a greater actor first", "a lesser actor last", "a write that was not seen",
            "over what expires", "over a gap", "an entry too many", "a value too few",
            "a counter of nought",
        ],
    )  # fmt: skip
    def test_irregular_write_by_a_new_writer_needs_a_full_merge(
        self, stored: bytes, received: bytes
    ):
        assert plain_successor(as_replicated(stored), as_replicated(received)) is None

    def test_record_with_a_different_partition_key_bypasses_the_merge_fast_path(self):
        received = encode_stored_record(NO_LOCAL_DOT, b"bobby", by_one_more(LAST, 1))
        assert plain_successor(as_replicated(by_both(2)), received) is None

    def test_write_under_another_writer_id_of_this_node_needs_a_full_merge(self):
        stored = encode_stored_record(make_dot(ONE, 2), KEY_BYTES, by_both(2))
        other = make_actor(b"node-one", 8)
        assert plain_successor(stored, as_replicated(by_one_more(other, 1))) is None

    @pytest.mark.parametrize(
        "received",
        [
            as_replicated(by_both(2)),
            as_replicated(by_both(1)),
            as_replicated(first_record(written(ONE, 3))),
            as_replicated(update(by_both(2), None, written(ONE, 3))),
            as_replicated(lww_record(written(ONE, 3))),
            encode_stored_record(NO_LOCAL_DOT, b"bobby", by_both(3)),
            encode_stored_record(make_dot(ONE, 3), KEY_BYTES, by_both(3)),
            as_replicated(by_both(3))[:-1],
            as_replicated(by_both(3))[:70],
            as_replicated(by_both(3))[:90],
            as_replicated(by_both(3)) + b"?",
            as_replicated(with_overflowing_length(by_both(3))),
            b"",
        ],
        ids=[
            "the same", "older", "other actors", "a sibling", "lww", "another key",
            "with an own dot", "a byte short", "no value", "half a value", "a byte over",
            "a length beyond its end", "nothing",
        ],
    )  # fmt: skip
    def test_record_that_does_not_simply_supersede_the_stored_one_needs_a_full_merge(
        self, received: bytes
    ):
        assert plain_successor(as_replicated(by_both(2)), received) is None

    def test_stored_or_incoming_tombstone_needs_a_full_merge(self):
        by_delete = update(by_both(2), dot_set_of(by_both(2)), deleted(ONE, 3))
        assert plain_successor(as_replicated(by_both(2)), as_replicated(by_delete)) is None
        deleted_again = update(by_delete, dot_set_of(by_delete), deleted(ONE, 4))
        assert plain_successor(as_replicated(by_delete), as_replicated(deleted_again)) is None
        rewritten = update(by_delete, dot_set_of(by_delete), written(ONE, 4))
        assert plain_successor(as_replicated(by_delete), as_replicated(rewritten)) is None

    def test_records_with_siblings_or_last_write_wins_need_a_full_merge(self):
        siblings = update(by_both(2), None, written(TWO, 2))
        assert plain_successor(as_replicated(siblings), as_replicated(by_both(3))) is None
        winner = as_replicated(lww_record(written(ONE, 2)))
        assert plain_successor(winner, as_replicated(lww_record(written(ONE, 3)))) is None


class TestFastOverwriteWithNewActor:
    def test_fast_and_general_write_paths_agree_on_a_nodes_first_write(self):
        stored, value = by_both(2), written(LAST, 1)
        vector = stored[8:40]
        result = fast_overwrite_with_new_actor(as_replicated(stored), KEY_BYTES, vector, 0, value)
        assert result == encode_stored_record(
            value[:16], KEY_BYTES, update(stored, dot_set_of(stored), value)
        )

    def test_first_write_fast_path_is_skipped_if_the_node_already_wrote_the_key(self):
        stored = by_both(2)
        assert (
            fast_overwrite_with_new_actor(
                as_replicated(stored), KEY_BYTES, stored[8:40], 0, written(ONE, 3)
            )
            is None
        )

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
COPY = encode_stored_record(dot(1, 1), b"alice", RECORD)


def test_a_copy_gives_back_its_parts() -> None:
    assert local_dot_of(COPY) == dot(1, 1)
    assert partition_key_of(COPY) == b"alice"
    assert record_of(COPY) == RECORD
    assert COPY[record_offset(COPY) :] == RECORD


def test_the_own_dot_changes_alone() -> None:
    sent = with_local_dot(COPY, NO_LOCAL_DOT)
    assert sent == encode_stored_record(NO_LOCAL_DOT, b"alice", RECORD)
    assert with_local_dot(sent, dot(1, 1)) == COPY


def test_a_sound_copy_passes() -> None:
    assert checked_record_offset(COPY) == HEAD_BYTES + 5
    assert checked_record_offset(encode_stored_record(NO_LOCAL_DOT, b"", RECORD)) == HEAD_BYTES


@pytest.mark.parametrize(
    ("mangled", "problem"),
    [
        (b"", "a stored record is truncated"),
        (COPY[: HEAD_BYTES - 1], "a stored record is truncated"),
        (b"\x02" + COPY[1:], "stored record format 2 is unknown"),
        (COPY[: HEAD_BYTES + 4], "a record is truncated"),
        (COPY[:2] + b"\xff\xff" + COPY[4:], "a record is truncated"),
        (COPY + b"!", "do not match its size"),
    ],
)
def test_what_cannot_be_a_copy_is_told_why(mangled: bytes, problem: str) -> None:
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


def said_to_hold_two(record: bytes) -> bytes:
    """Change the header to declare two values, although the record has only one."""
    return record[:6] + b"\2" + record[7:]


def expires(actor: bytes) -> bytes:
    return pack_value(make_dot(actor, 1), 1_000, 2_000, b"p" * 16, False, b"", b"book")


EXPIRING = first_record(expires(ONE))


def never_written(record: bytes) -> bytes:
    """Set the counters of the last vector entry and of the value's dot to zero."""
    return record[:52] + bytes(4) + record[56:68] + bytes(4) + record[72:]


def longer_than_all(record: bytes) -> bytes:
    """Change the value's header to declare 2^32 - 5 bytes of data and a 9-byte content type."""
    return record[:88] + b"\xfb\xff\xff\xff\0\x09" + record[94:]


def travelling(record: bytes) -> bytes:
    return encode_stored_record(NO_LOCAL_DOT, KEY_BYTES, record)


class TestPlainSuccessor:
    def test_the_next_write_of_the_same_actors_is_kept_as_it_came(self):
        received = travelling(by_both(3))
        assert plain_successor(travelling(by_both(2)), received) == received

    def test_the_own_dot_stays(self):
        own = make_dot(TWO, 1)
        held = encode_stored_record(own, KEY_BYTES, by_both(2))
        kept = encode_stored_record(own, KEY_BYTES, by_both(3))
        assert plain_successor(held, travelling(by_both(3))) == kept

    def test_a_later_write_under_the_own_actor_is_looked_at_closely(self):
        held = encode_stored_record(make_dot(ONE, 2), KEY_BYTES, by_both(2))
        assert plain_successor(held, travelling(by_both(3))) is None

    @pytest.mark.parametrize("joins", [FIRST, BETWEEN, LAST], ids=["first", "between", "last"])
    @pytest.mark.parametrize("counter", [1, 2])
    def test_the_first_write_of_one_more_actor_is_kept_as_it_came(self, joins: bytes, counter: int):
        received = travelling(by_one_more(joins, counter))
        assert plain_successor(travelling(by_both(2)), received) == received
        own = make_dot(TWO, 1)
        held = encode_stored_record(own, KEY_BYTES, by_both(2))
        assert plain_successor(held, received) == with_local_dot(received, own)

    @pytest.mark.parametrize(
        ("held", "received"),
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
            (by_both(2), said_to_hold_two(by_one_more(LAST, 1))),
            (by_both(2), never_written(by_one_more(LAST, 1))),
        ],
        ids=[
            "a byte short", "a byte over", "half a vector", "no value", "half a value",
            "two writes later", "a sibling", "a delete", "over siblings", "over an lww winner",
            "a greater actor first", "a lesser actor last", "a write that was not seen",
            "over what expires", "over a gap", "an entry too many", "a value too few",
            "a counter of nought",
        ],
    )  # fmt: skip
    def test_whatever_else_joins_is_looked_at_closely(self, held: bytes, received: bytes):
        assert plain_successor(travelling(held), travelling(received)) is None

    def test_another_key_is_looked_at_closely(self):
        received = encode_stored_record(NO_LOCAL_DOT, b"bobby", by_one_more(LAST, 1))
        assert plain_successor(travelling(by_both(2)), received) is None

    def test_another_actor_of_the_own_store_is_looked_at_closely(self):
        held = encode_stored_record(make_dot(ONE, 2), KEY_BYTES, by_both(2))
        other = make_actor(b"node-one", 8)
        assert plain_successor(held, travelling(by_one_more(other, 1))) is None

    @pytest.mark.parametrize(
        "received",
        [
            travelling(by_both(2)),
            travelling(by_both(1)),
            travelling(first_record(written(ONE, 3))),
            travelling(update(by_both(2), None, written(ONE, 3))),
            travelling(lww_record(written(ONE, 3))),
            encode_stored_record(NO_LOCAL_DOT, b"bobby", by_both(3)),
            encode_stored_record(make_dot(ONE, 3), KEY_BYTES, by_both(3)),
            travelling(by_both(3))[:-1],
            travelling(by_both(3))[:70],
            travelling(by_both(3))[:90],
            travelling(by_both(3)) + b"?",
            travelling(longer_than_all(by_both(3))),
            b"",
        ],
        ids=[
            "the same", "older", "other actors", "a sibling", "lww", "another key",
            "with an own dot", "a byte short", "no value", "half a value", "a byte over",
            "a length beyond its end", "nothing",
        ],
    )  # fmt: skip
    def test_whatever_else_comes_is_looked_at_closely(self, received: bytes):
        assert plain_successor(travelling(by_both(2)), received) is None

    def test_a_delete_is_looked_at_closely_whatever_it_follows(self):
        by_delete = update(by_both(2), dot_set_of(by_both(2)), deleted(ONE, 3))
        assert plain_successor(travelling(by_both(2)), travelling(by_delete)) is None
        again = update(by_delete, dot_set_of(by_delete), deleted(ONE, 4))
        assert plain_successor(travelling(by_delete), travelling(again)) is None
        back = update(by_delete, dot_set_of(by_delete), written(ONE, 4))
        assert plain_successor(travelling(by_delete), travelling(back)) is None

    def test_a_key_of_siblings_or_of_lww_is_looked_at_closely(self):
        siblings = update(by_both(2), None, written(TWO, 2))
        assert plain_successor(travelling(siblings), travelling(by_both(3))) is None
        winner = travelling(lww_record(written(ONE, 2)))
        assert plain_successor(winner, travelling(lww_record(written(ONE, 3)))) is None


class TestExtended:
    def test_the_first_write_of_a_store_makes_what_a_close_look_makes(self):
        held, value = by_both(2), written(LAST, 1)
        vector = held[8:40]
        made = fast_overwrite_with_new_actor(travelling(held), KEY_BYTES, vector, 0, value)
        assert made == encode_stored_record(
            value[:16], KEY_BYTES, update(held, dot_set_of(held), value)
        )

    def test_an_actor_that_has_written_the_key_before_is_looked_at_closely(self):
        held = by_both(2)
        assert (
            fast_overwrite_with_new_actor(
                travelling(held), KEY_BYTES, held[8:40], 0, written(ONE, 3)
            )
            is None
        )

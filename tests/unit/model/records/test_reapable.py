"""When a record can be reaped (removed from the store), and which actors can be retired."""

import pytest

from kvorum.model.records.crdt_counter import clear_counter, increment_counter, total_of
from kvorum.model.records.liveness import NEVER
from kvorum.model.records.merge import dot_set_of, merge, update, values_by_dot
from kvorum.model.records.reapable import (
    is_reapable,
    reap_note,
    reapable_at,
    retired_actors,
    without_actors,
)
from kvorum.model.records.record import first_record, lww_record, pack_value
from tests.support.records import dot, record_of_dots

SKEW = 1_000
CLOCK = 50_000


def value(tombstone: bool = False, expiry: int = 0) -> bytes:
    return pack_value(dot(1, 1), CLOCK, expiry, bytes(16), tombstone, b"", b"")


@pytest.mark.parametrize(
    ("encoded", "at"),
    [(value(tombstone=True), 0), (value(), NEVER), (value(expiry=70_000), 70_000)],
    ids=["deleted", "alive", "expires"],
)
def test_record_without_live_siblings_is_removable_regardless_of_clock_skew(
    encoded: bytes, at: int
) -> None:
    assert reapable_at(first_record(encoded), SKEW) == at


@pytest.mark.parametrize(
    ("encoded", "at"),
    [
        (value(tombstone=True), CLOCK + SKEW + 1),
        (value(), NEVER),
        (value(expiry=70_000), 70_000),
        (value(expiry=CLOCK + 1), CLOCK + SKEW + 1),
    ],
    ids=["deleted", "alive", "expires", "expires soon"],
)
def test_last_write_wins_tombstone_is_removable_once_all_clocks_have_passed_it(
    encoded: bytes, at: int
) -> None:
    """Otherwise a put on a node with a slow clock would get an earlier timestamp, and lose."""
    assert reapable_at(lww_record(encoded), SKEW) == at


def test_last_write_wins_tombstone_removal_allows_for_clock_skew() -> None:
    """A node with a fast clock must allow for a node with a slow clock, twice the
    skew behind it.
    """
    record = lww_record(value(tombstone=True))
    slow = CLOCK + 1
    fast = slow + 2 * SKEW
    assert is_reapable(record, fast - SKEW, SKEW), "the slow clock has also passed it"
    assert not is_reapable(record, fast - 1 - SKEW, SKEW)


def test_last_write_wins_record_has_no_version_vector_entries_to_prune() -> None:
    """An LWW record holds a single write, regardless of which actors wrote the key before."""
    assert retired_actors(lww_record(value()), {}) == []


def test_version_vector_entry_of_a_live_value_is_never_pruned() -> None:
    """A peer's message must not be able to crash a node."""
    record = record_of_dots([dot(1, 1), dot(2, 1)], [dot(2, 1)])
    remaining = without_actors(record, [dot(1, 1)[:12], dot(2, 1)[:12]])
    assert remaining == record_of_dots([dot(2, 1)], [dot(2, 1)])


def test_note_of_a_retired_actor_keeps_its_replaced_value_out_of_a_restore() -> None:
    old = first_record(value())
    new = update(old, dot_set_of(old), pack_value(dot(2, 1), CLOCK, 0, bytes(16), False, b"", b""))
    retired = retired_actors(new, {})
    restored, note = merge(old, without_actors(new, retired)), reap_note(new, retired)
    assert len(values_by_dot(restored)) == 2
    assert not values_by_dot(note)
    assert merge(restored, note) == new


def test_note_of_a_deleted_counter_suits_an_owner_that_missed_the_removal() -> None:
    old = increment_counter(b"", 5, dot(1, 1), CLOCK)
    deleted = clear_counter(old, b"", dot(2, 1), CLOCK)
    for continued in (
        increment_counter(deleted, 1, dot(1, 2), CLOCK),
        increment_counter(b"", 1, dot(3, 1), CLOCK),
    ):
        assert total_of(merge(merge(old, reap_note(deleted, [])), continued)) == 1

"""Dots, encoded version vectors, and dot sets."""

import pytest

from kvorum.model.records.version_vector import (
    COUNTER_MAX,
    DotSet,
    counter_of,
    find_entry,
    is_canonical,
    make_actor,
    make_dot,
)
from tests.support.records import actor, dot, seen_of_dots


def encoded(*dots: bytes) -> tuple[int, int, bytes]:
    return seen_of_dots(list(dots)).encode()


def test_encoded_dots_sort_by_writer_and_then_by_counter() -> None:
    writer = make_actor(b"the shop", 7)
    assert make_dot(writer, 258) == b"the shop" + b"\0\0\0\x07" + b"\0\0\x01\x02"
    assert counter_of(make_dot(writer, COUNTER_MAX)) == COUNTER_MAX
    assert make_dot(writer, 255) < make_dot(writer, 256) < make_dot(make_actor(b"the shop", 8), 1)


def test_filling_a_counter_gap_merges_the_later_dots_into_the_version_vector() -> None:
    assert encoded(dot(1, 1), dot(1, 3)) == (1, 1, dot(1, 1) + actor(1) + b"\0\0\0\x03\0\0\0\x03")
    assert encoded(dot(1, 3), dot(1, 1), dot(1, 2)) == (1, 0, dot(1, 3))


def test_encoding_lists_sorted_vector_entries_and_then_sorted_counter_ranges() -> None:
    entries, runs, body = encoded(dot(3, 1), dot(1, 5), dot(2, 1), dot(1, 7))
    assert (entries, runs) == (2, 2)
    assert body[:32] == dot(2, 1) + dot(3, 1)
    assert body[32:52] == actor(1) + b"\0\0\0\x05" * 2
    assert body[52:] == actor(1) + b"\0\0\0\x07" * 2


def test_version_vector_lookup_ignores_byte_matches_that_span_two_entries() -> None:
    # The end of one entry and the start of the next happen to contain the bytes of an actor.
    spelled = b"\x01" * 12
    vector = b"\0" * 8 + b"\x01" * 8 + b"\x01" * 4 + b"\x02" * 12 + spelled + b"\0\0\0\x09"
    assert find_entry(b"head" + vector, 4, 3, spelled) == 4 + 32
    assert find_entry(b"head" + vector, 4, 2, spelled) == -1
    assert find_entry(b"head" + vector, 4, 3, b"\x03" * 12) == -1


def run(store: int, first: int, last: int) -> bytes:
    return actor(store) + first.to_bytes(4, "big") + last.to_bytes(4, "big")


@pytest.mark.parametrize(
    ("entries", "runs", "body"),
    [
        (1, 0, dot(1, 0)),
        (2, 0, dot(1, 0) + dot(2, 1)),
        (2, 0, dot(2, 1) + dot(1, 1)),
        (2, 0, dot(1, 1) + dot(1, 2)),
        (0, 1, run(1, 1, 4)),
        (0, 1, run(1, 5, 4)),
        (0, 1, run(1, 0, 4)),
        (1, 1, dot(1, 4) + run(1, 5, 6)),
        (1, 1, dot(1, 4) + run(1, 3, 6)),
        (0, 2, run(1, 3, 4) + run(1, 5, 6)),
        (0, 2, run(1, 8, 9) + run(1, 3, 4)),
        (0, 2, run(2, 3, 4) + run(1, 3, 4)),
    ],
)
def test_non_canonical_dot_set_encoding_is_detected(entries: int, runs: int, body: bytes) -> None:
    assert not is_canonical(b"head" + body, 4, entries, runs)


def test_dot_sets_with_many_gaps_are_compared_in_linear_time() -> None:
    """The sets have 30,000 gaps, so comparing every pair of runs would take minutes."""
    many = DotSet()
    many.runs[actor(1)] = [(counter, counter) for counter in range(1, 60_001, 2)]
    assert many.covers_all(many)
    assert many.covers(dot(1, 59_999))
    assert not many.covers(dot(1, 59_998))
    assert many.without([dot(1, counter) for counter in range(1, 60_001, 2)]).runs == {}

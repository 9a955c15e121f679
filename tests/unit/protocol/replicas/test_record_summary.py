"""Tests how dropped ranges and unreadable records change the recovered leaves and statistics."""

import pytest
from msgspec.msgpack import encode

from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.merkle import LEAVES, MerkleTrees, leaf_start
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.replicas.record_summary import is_complete, load_summary, update_summary
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.storage.summary import Amendment, RangeDrop, RecordChange
from tests.support.records import dot, value

RECORD = encode_stored_record(NO_LOCAL_DOT, b"key", first_record(value(dot(8, 1), b"data")))
USED_LEAVES = (1, 2, 3, LEAVES - 1)


def key_in(leaf: int) -> bytes:
    return leaf_start(leaf) + b"\x80" * 30


@pytest.mark.parametrize(
    ("change", "known", "stale", "is_exact"),
    [
        (RangeDrop(leaf_start(4), leaf_start(9)), USED_LEAVES, (), True),
        (RangeDrop(leaf_start(2), leaf_start(4)), (1, LEAVES - 1), (), False),
        (RangeDrop(SPACE_RECORDS, SPACE_HINTS), (), (), False),
        (RangeDrop(key_in(1), key_in(3)), (LEAVES - 1,), (1, 3), False),
        (RangeDrop(key_in(2), key_in(2) + b"\0"), (1, 3, LEAVES - 1), (2,), False),
        (RecordChange(key_in(2), b"", RECORD), (1, 3, LEAVES - 1), (2,), False),
        (Amendment([key_in(2)], encode((1, b"", None))), (1, 3, LEAVES - 1), (2,), False),
    ],
)
def test_summary_marks_as_unknown_what_a_change_does_not_determine(
    change: Amendment | RangeDrop | RecordChange,
    known: tuple[int, ...],
    stale: tuple[int, ...],
    is_exact: bool,
) -> None:
    before = update_summary({}, (RecordChange(key_in(leaf), None, RECORD) for leaf in USED_LEAVES))
    after = update_summary(before, iter([change]))
    trees, table_stats = MerkleTrees(), TableStatsIndex()
    load_summary(after, trees, table_stats)
    assert trees.stale_count == len(stale)
    assert all(trees.stale[leaf] for leaf in stale)
    assert tuple(leaf for leaf in USED_LEAVES if trees.leaves[leaf] and leaf not in stale) == known
    assert table_stats.is_exact == is_complete(after) == is_exact


def test_malformed_record_makes_the_summary_unknown() -> None:
    assert update_summary({}, iter([RecordChange(key_in(1), None, b"too short")])) is None


def test_amendment_of_an_unknown_format_makes_the_summary_unknown() -> None:
    assert update_summary({}, iter([Amendment([], encode((2, b"", [])))])) is None

"""The record of the changes that a Raft log has discarded."""

import pytest

from kvorum.features.atomic.raft.history import (
    HORIZONS_MAX,
    Horizon,
    LogHistory,
    TableHistory,
    decode_history,
    encode_history,
    spared_key,
)
from kvorum.features.atomic.raft.retention import fair_share

STORED = (
    b"\x1a\0\0\0\x96\x09\x92\x01\x02\xc3\x0c\x81\xc4\x08table id\x94\x92\x03\x04\x05\x06\x07\x08"
)
STORED_2 = b"\x1b\0\0\0\x97\x09\x92\1\2\xc3\x0c\x81\xc4\x08table id\x94\x92\3\4\5\6\7\x08\2"
STORED_WAS_VOTING = b"\x1c\0\0\0\x98" + STORED_2[5:] + b"\xc3"


def test_stored_history_is_readable() -> None:
    tables = {b"table id": TableHistory(Horizon(3, 4), 5, 6, 7)}
    history = LogHistory(9, Horizon(1, 2), True, 12, tables, 8)
    assert decode_history(STORED + b"a later field") == history
    history.format = 2
    assert decode_history(STORED_2) == history
    history.was_voting = True
    assert encode_history(history) == STORED_WAS_VOTING
    assert decode_history(STORED_WAS_VOTING) == history
    assert spared_key(1, b"table id", 2) == b"\5\0\1" + 8 * b"\xff" + b"table id\0\0\0\0\0\0\0\2"


def test_forgotten_horizons_still_count_as_gaps() -> None:
    history = LogHistory(is_from_start=True)
    for number in range(1, HORIZONS_MAX.value + 10):
        history.table(b"%d" % number).horizon = Horizon(number, number)
    history.limit_size(5)
    assert history.horizon.log_index == 4, "later horizons have not expired"
    history.limit_size(1_000)
    assert len(history.tables) == HORIZONS_MAX.value
    assert history.horizon_of(b"1").log_index == 9
    assert not history.has_all_changes(b"1")


@pytest.mark.parametrize(
    ("sizes", "share"), [([10, 20], 100), ([10, 500], 90), ([300, 10, 500], 45), ([60, 60], 50)]
)
def test_largest_tables_share_the_space_that_the_others_leave(sizes: list[int], share: int) -> None:
    assert fair_share(sizes, 100) == share

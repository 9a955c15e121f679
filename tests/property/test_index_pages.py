"""A page of an index Query is correct whenever, and wherever, items move."""

from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.dynamodb.operations.items import query
from tests.support.fakes.leaderboard import Leaderboard

PLAYERS = "abcdef"


@pytest.mark.long
@given(
    scores=st.permutations(range(2 * len(PLAYERS))),
    moving=st.integers(1, len(PLAYERS)),
    steps=st.integers(1, 8),
    limit=st.integers(1, 8),
    entries_per_read=st.integers(1, 7),
    sign=st.sampled_from([1, -1]),
)
def test_page_has_each_item_that_stays_in_its_range_once(
    scores, moving, steps, limit, entries_per_read, sign
):
    old = dict(zip(PLAYERS, scores, strict=False))
    moves = list(zip(PLAYERS[:moving], scores[len(PLAYERS) :], strict=False))
    new = old | dict(moves)
    with patch.object(query, "WANTED_MAX", entries_per_read):
        page = Leaderboard(old).read_beside(steps, moves, Limit=limit, ScanIndexForward=sign > 0)
    returned = dict(page.rows)
    assert page.rows == sorted(returned.items(), key=lambda row: sign * row[1])
    assert len(page.rows) <= limit
    assert page.last in (None, page.rows[-1])
    for name in PLAYERS:
        if name in returned:
            assert returned[name] in (old[name], new[name])
        else:
            assert page.last is not None
            assert max(sign * old[name], sign * new[name]) > sign * page.last[1]

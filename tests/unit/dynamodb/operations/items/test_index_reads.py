"""Reads of an index while an item's index key changes."""

from itertools import count

import pytest

from kvorum.dynamodb.operations.items import query
from tests.support.fakes.leaderboard import Leaderboard

SCORES = {"a": 10, "b": 20, "c": 30, "d": 40, "e": 50}


@pytest.mark.parametrize("entries_per_read", [2, 100])
@pytest.mark.parametrize("forward", [True, False])
@pytest.mark.parametrize("move", [("a", 45), ("e", 5), ("c", 31)])
def test_query_returns_a_moving_item_once_and_in_order(
    move, forward, entries_per_read, monkeypatch
):
    monkeypatch.setattr(query, "WANTED_MAX", entries_per_read)
    allowed = [
        sorted(scores.items(), key=lambda row: row[1], reverse=not forward)
        for scores in (SCORES, SCORES | dict([move]))
    ]
    for steps in count(1):
        page = Leaderboard(SCORES).read_beside(steps, [move], ScanIndexForward=forward)
        assert page.rows in allowed
        if not page.was_interrupted:
            break
    assert steps > 2


def test_leader_whose_score_rises_stays_on_a_limited_page():
    page = Leaderboard(SCORES).read_beside(1, [("e", 60)], ScanIndexForward=False, Limit=2)
    assert (page.rows, page.last) == ([("e", 60), ("d", 40)], ("d", 40))


def test_item_that_moves_beyond_a_limited_page_does_not_make_it_skip_others():
    page = Leaderboard(SCORES).read_beside(1, [("a", 45)], Limit=2)
    assert (page.rows, page.last) == ([("b", 20), ("c", 30)], ("c", 30))


def test_item_that_leaves_the_queried_range_is_not_returned():
    page = Leaderboard(SCORES).read_beside(1, [("a", -1)])
    assert [name for name, _ in page.rows] == list("bcde")

"""Compares the backlog of hints for one owner with a sorted list."""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.protocol.hints.hint_store import AGE_SHIFT, Backlog

GROUP = 1 << AGE_SHIFT
SOON_AND_LATE = st.integers(0, 8).map(lambda number: number * GROUP // 2)


@given(st.dictionaries(st.binary(max_size=2), SOON_AND_LATE), st.data())
def test_it_lists_the_oldest_first_whatever_has_come_and_gone(
    since: dict[bytes, int], data: st.DataObject
) -> None:
    backlogs = Backlog()
    for key, moment in since.items():
        backlogs.add(key, moment)
    gone = data.draw(st.sets(st.sampled_from(sorted(since)))) if since else set()
    for key in sorted(gone):
        backlogs.remove(key)
    left = [key for key in since if key not in gone]
    listed = sorted(left, key=lambda key: since[key] >> AGE_SHIFT)
    assert backlogs.oldest_keys(0, len(since) + 1) == listed
    assert len(backlogs) == len(left)
    assert [key in backlogs for key in since] == [key not in gone for key in since]
    begin, count = data.draw(st.integers(0, 9)), data.draw(st.integers(1, 9))
    assert backlogs.oldest_keys(begin, count) == listed[begin : begin + count]
    assert backlogs.oldest == (since[listed[0]] if listed else 0)

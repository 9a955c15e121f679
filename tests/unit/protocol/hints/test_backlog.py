"""Compares the backlog of hints for one owner with a sorted list."""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.protocol.hints.hint_store import AGE_SHIFT, Backlog

GROUP = 1 << AGE_SHIFT
TIMESTAMPS = st.integers(0, 8).map(lambda number: number * GROUP // 2)


@given(st.dictionaries(st.binary(max_size=2), TIMESTAMPS), st.data())
def test_backlog_lists_oldest_hints_first_after_any_additions_and_removals(
    since: dict[bytes, int], data: st.DataObject
) -> None:
    backlog = Backlog()
    for key, moment in since.items():
        backlog.add(key, moment)
    removed = data.draw(st.sets(st.sampled_from(sorted(since)))) if since else set()
    for key in sorted(removed):
        backlog.remove(key)
    remaining = [key for key in since if key not in removed]
    expected = sorted(remaining, key=lambda key: since[key] >> AGE_SHIFT)
    assert backlog.oldest_keys(0, len(since) + 1) == expected
    assert len(backlog) == len(remaining)
    assert [key in backlog for key in since] == [key not in removed for key in since]
    begin, count = data.draw(st.integers(0, 9)), data.draw(st.integers(1, 9))
    assert backlog.oldest_keys(begin, count) == expected[begin : begin + count]
    assert backlog.oldest == (since[expected[0]] if expected else 0)

"""The table of durations derives dependent values, and notices a wrong order."""

from itertools import permutations

import pytest

from kvorum.base.durations import (
    CLIENT_TIMEOUT,
    DURATIONS,
    LONG_POLL,
    LONG_POLL_HEDGE,
    MEMBER_CHANGE_HEDGE,
    MEMBER_CHANGE_TIMEOUT,
    ORDER,
    PEER_WAIT,
    PERCENT_MAX,
    PERCENT_MIN,
    QUERY_TIMEOUT,
    RECONNECT_PAUSE,
    SCALABLE,
    SILENCE_LIMIT,
    WAITING_RETRY,
    broken_rules,
    scaled,
)


def values() -> dict[str, int]:
    return {name: one.us for name, one in DURATIONS.items()}


def test_derived_durations_follow_the_scaled_one() -> None:
    before = values()
    with scaled({"reconnect_pause": 400}):
        changed = {name: us for name, us in values().items() if us != before[name]}
    assert changed == {
        one.name: 4 * before[one.name] for one in (RECONNECT_PAUSE, PEER_WAIT, WAITING_RETRY)
    }


def test_durations_return_to_their_defaults_after_an_exception() -> None:
    before = values()
    with pytest.raises(KeyError, match="misspelled"), scaled({"long_poll": 25, "misspelled": 25}):
        pass
    assert values() == before


@pytest.mark.parametrize("long_poll", [PERCENT_MIN, PERCENT_MAX])
@pytest.mark.parametrize("query_timeout", [PERCENT_MIN, PERCENT_MAX])
def test_clients_outwait_nodes_at_every_scale(long_poll: int, query_timeout: int) -> None:
    with scaled({"long_poll": long_poll, "query_timeout": query_timeout}):
        assert LONG_POLL.us + QUERY_TIMEOUT.us < LONG_POLL_HEDGE.us <= SILENCE_LIMIT.us
        assert 0 < MEMBER_CHANGE_TIMEOUT.us < MEMBER_CHANGE_HEDGE.us < CLIENT_TIMEOUT.us


def test_each_rule_restricts_some_factors() -> None:
    """A rule that no factors can break is either wrong, or already implied by a derivation."""
    broken: set[str] = set()
    for first, second in permutations(SCALABLE, 2):
        for percent in (PERCENT_MIN, PERCENT_MAX):
            with scaled({first: PERCENT_MAX, second: percent}):
                broken.update(broken_rules())
    assert broken == {reason for _, reason in ORDER}

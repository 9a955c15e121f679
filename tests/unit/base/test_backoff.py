"""The pauses between retries, and the retry loops that must honor a rate limit."""

from threading import Event
from unittest.mock import Mock

import pytest

from kvorum.base import retry
from kvorum.base.backoff import Backoff, doubled_pause_us
from kvorum.errors import Overloaded, Throttled
from kvorum.triggers.pacing import Pacing


def test_pauses_double_up_to_the_limit_and_start_over_after_a_success() -> None:
    backoff = Backoff(100, 500)
    assert not backoff.reset()
    assert [backoff.next_pause_us() for _ in range(5)] == [100, 200, 400, 500, 500]
    assert backoff.reset()
    assert not backoff.is_retrying
    assert backoff.next_pause_us() == 100


def test_jitter_shortens_a_pause_but_not_the_wait_of_a_rate_limit() -> None:
    backoff = Backoff(100, 500, lambda bound: 0)
    assert backoff.next_pause_us(Overloaded("")) == 50
    assert backoff.next_pause_us(Throttled("", 7), Throttled("", 3), Overloaded("")) == 7000


@pytest.mark.parametrize(("left", "pause"), [(30, 30), (-5, 0)])
def test_pause_ends_at_the_deadline(left: int, pause: int) -> None:
    assert Backoff(100, 500).next_pause_us(Throttled("", 7), at_most_us=left) == pause


def test_tools_wait_for_a_rate_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    monkeypatch.setattr("time.sleep", pauses.append)
    assert retry.retry_transient(Mock(side_effect=[Throttled("", 9000), "done"])) == "done"
    assert pauses == [9.0]


def test_trigger_waits_for_a_rate_limit() -> None:
    client, stop = Mock(**{"runtime.timeout_us": 10_000_000, "runtime.now": lambda: 0}), Event()
    Pacing(client, stop).despite_outages(Mock(side_effect=[Throttled("", 9000), None]))
    client.runtime.idle_unless.assert_called_once_with(stop, 9_000_000)


def test_doubled_pause_equals_the_pause_of_a_backoff():
    backoff = Backoff(3, 1000)
    assert [doubled_pause_us(3, 1000, n) for n in range(50)] == [
        backoff.next_pause_us() for _ in range(50)
    ]


def test_backoff_knows_when_its_next_pause_is_the_longest():
    backoff = Backoff(10, 30)
    steps = [(backoff.is_at_limit, backoff.next_pause_us()) for _ in range(4)]
    assert steps == [(False, 10), (False, 20), (True, 30), (True, 30)]

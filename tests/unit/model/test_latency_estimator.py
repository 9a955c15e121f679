"""The latency estimator derives timeouts and hedging delays from a peer's response times."""

import random

from kvorum.model.latency_estimator import (
    HEDGE_MIN_US,
    INITIAL_LATENCY_US,
    TIMEOUT_MAX_US,
    TIMEOUT_MIN_US,
    LatencyEstimator,
)


def after(*samples: int) -> LatencyEstimator:
    latency = LatencyEstimator()
    for sample in samples:
        latency.observe(sample)
    return latency


def test_a_stranger_is_given_time() -> None:
    latency = LatencyEstimator()
    assert latency.mean == INITIAL_LATENCY_US
    assert TIMEOUT_MIN_US <= latency.timeout <= TIMEOUT_MAX_US
    assert HEDGE_MIN_US <= latency.hedge_after <= latency.timeout


def test_the_mean_comes_to_rest_at_what_is_usual() -> None:
    latency = after(*[300] * 200)
    assert abs(latency.mean - 300) < 10
    assert latency.deviation < 30


def test_patience_has_a_least_and_a_most() -> None:
    fast = after(*[100] * 20_000)
    assert fast.timeout == TIMEOUT_MIN_US
    assert fast.hedge_after == HEDGE_MIN_US
    slow = after(*[60_000_000] * 500)
    assert slow.timeout == TIMEOUT_MAX_US
    assert slow.hedge_after <= TIMEOUT_MAX_US


def test_one_answer_in_twenty_is_slower_than_the_95th_percentile() -> None:
    dice = random.Random(7)
    latency = LatencyEstimator()
    above = 0
    for number in range(40_000):
        sample = dice.randrange(10_000, 20_000)
        if number >= 20_000 and sample > latency.p95:
            above += 1
        latency.observe(sample)
    assert 700 < above < 1_300


def test_a_batch_counts_for_each_of_its_requests() -> None:
    """Only one batch in 20 is slow, but that batch contains most of the requests."""
    latency = LatencyEstimator()
    for number in range(2_000):
        latency.observe(*((10_000, 50) if number % 20 == 0 else (1_000, 1)))
    assert latency.p95 > 8_000


def test_unsteady_peers_are_given_longer() -> None:
    steady = after(*[100_000] * 300)
    unsteady = after(*[50_000, 150_000] * 150)
    assert unsteady.timeout > steady.timeout


def test_the_first_answer_counts_for_more_than_the_guess() -> None:
    assert after(1_000).timeout == TIMEOUT_MIN_US
    assert after(60_000).timeout > 60_000, "a slow one may have been held up"


def test_an_answer_that_was_held_up_at_most_doubles_the_timeout() -> None:
    latency = after(*[1_000] * 20)
    for _ in range(3):
        before = latency.timeout
        assert latency.observe(5_000_000)
        assert before < latency.timeout <= 2 * before
    assert not latency.observe(1_000)


def test_a_peer_that_stays_slow_is_believed_after_a_few_answers() -> None:
    latency = after(*[1_000] * 20)
    assert [latency.observe(300_000) for _ in range(8)][-3:] == [False] * 3

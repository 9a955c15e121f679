"""The latency estimator derives timeouts and hedging delays from a peer's response times."""

import random

from kvorum.model.latency_estimator import (
    HEDGE_MIN_US,
    INITIAL_LATENCY_US,
    TIMEOUT_MAX_US,
    TIMEOUT_MIN_US,
    LatencyEstimator,
)


def estimator_after(*samples: int) -> LatencyEstimator:
    latency = LatencyEstimator()
    for sample in samples:
        latency.observe(sample)
    return latency


def test_new_peer_starts_with_the_default_latency_estimate() -> None:
    latency = LatencyEstimator()
    assert latency.mean == INITIAL_LATENCY_US
    assert TIMEOUT_MIN_US <= latency.timeout <= TIMEOUT_MAX_US
    assert HEDGE_MIN_US <= latency.hedge_after <= latency.timeout


def test_mean_converges_to_a_constant_latency() -> None:
    latency = estimator_after(*[300] * 200)
    assert abs(latency.mean - 300) < 10
    assert latency.deviation < 30


def test_timeout_and_hedge_delay_are_clamped() -> None:
    fast = estimator_after(*[100] * 20_000)
    assert fast.timeout == TIMEOUT_MIN_US
    assert fast.hedge_after == HEDGE_MIN_US
    slow = estimator_after(*[60_000_000] * 500)
    assert slow.timeout == TIMEOUT_MAX_US
    assert slow.hedge_after <= TIMEOUT_MAX_US


def test_about_five_percent_of_samples_exceed_the_p95_estimate() -> None:
    rng = random.Random(7)
    latency = LatencyEstimator()
    above = 0
    for number in range(40_000):
        sample = rng.randrange(10_000, 20_000)
        if number >= 20_000 and sample > latency.p95:
            above += 1
        latency.observe(sample)
    assert 700 < above < 1_300


def test_latency_estimate_weights_each_batch_by_its_number_of_requests() -> None:
    """Only one batch in 20 is slow, but that batch contains most of the requests."""
    latency = LatencyEstimator()
    for number in range(2_000):
        latency.observe(*((10_000, 50) if number % 20 == 0 else (1_000, 1)))
    assert latency.p95 > 8_000


def test_higher_variance_gives_a_longer_timeout() -> None:
    steady = estimator_after(*[100_000] * 300)
    unsteady = estimator_after(*[50_000, 150_000] * 150)
    assert unsteady.timeout > steady.timeout


def test_first_sample_outweighs_the_initial_estimate() -> None:
    assert estimator_after(1_000).timeout == TIMEOUT_MIN_US
    assert estimator_after(60_000).timeout > 60_000, "the timeout exceeds a slow first sample"


def test_outlier_at_most_doubles_the_timeout() -> None:
    latency = estimator_after(*[1_000] * 20)
    for _ in range(3):
        before = latency.timeout
        assert latency.observe(5_000_000)
        assert before < latency.timeout <= 2 * before
    assert not latency.observe(1_000)


def test_persistently_slow_responses_are_no_longer_treated_as_outliers() -> None:
    latency = estimator_after(*[1_000] * 20)
    assert [latency.observe(300_000) for _ in range(8)][-3:] == [False] * 3

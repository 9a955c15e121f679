"""Requests consume a share of a table's capacity, whatever each of them turns out to cost."""

import pytest

from kvorum.dynamodb.move.remote.pacing import RECOVERY_SECONDS, Pacer, capacity_of


class Clock:
    def __init__(self):
        self.now = 0.0

    def pacer(self, rate):
        return Pacer(rate, self.pass_time, lambda: self.now)

    def pass_time(self, seconds):
        self.now += seconds


@pytest.mark.parametrize("estimate", [1, 16, 64])
def test_rate_follows_the_consumed_units_and_not_the_estimates(estimate):
    pacer = (clock := Clock()).pacer(8)
    clock.pass_time(1000)  # Idle time gives no burst.
    for _ in range(10):
        pacer.wait(estimate)
        pacer.charge(16 - estimate)
    pacer.wait(0)
    assert clock.now == pytest.approx(1020)


def test_throttling_halves_the_rate_once_a_second_and_calm_restores_it():
    pacer = (clock := Clock()).pacer(8)
    assert [pacer.slow_down(), pacer.slow_down(), pacer.rate] == [True, False, 4]
    clock.pass_time(1)
    assert [pacer.slow_down(), pacer.rate] == [False, 2]
    for rate in (4, 8, 8):
        clock.pass_time(RECOVERY_SECONDS)
        assert pacer.rate == rate


@pytest.mark.parametrize(
    ("description", "units"),
    [
        ({"ProvisionedThroughput": {"ReadCapacityUnits": 5}}, 5),
        ({"ProvisionedThroughput": {"ReadCapacityUnits": 0}}, 12_000),
        ({"WarmThroughput": {"ReadUnitsPerSecond": 50_000}}, 50_000),
        ({"OnDemandThroughput": {"MaxReadRequestUnits": 100}}, 100),
        ({"OnDemandThroughput": {"MaxReadRequestUnits": -1}}, 12_000),
    ],
)
def test_capacity_is_the_tightest_limit_of_the_table(description, units):
    assert capacity_of(description, "Read") == units

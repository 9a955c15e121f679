"""An autoscaler that follows the load ratio is stable and economical."""

import pytest

from kvorum.evaluate.daily_cycle import simulate_days
from kvorum.features.load import sizing

pytestmark = pytest.mark.long


@pytest.mark.parametrize("zones", [1, 3])
def test_cluster_follows_a_daily_cycle_without_oscillating(zones):
    outcome = simulate_days(seed=1, zones=zones, days=1)
    assert outcome.reversals == 2
    assert 1 < outcome.cost <= 1.4
    assert outcome.unserved < 0.001


def test_cluster_oscillates_if_the_ratio_is_not_held_during_moves(monkeypatch):
    monkeypatch.setattr(sizing, "is_rebalancing", lambda view, down: False)
    assert simulate_days(seed=1, zones=3, days=1).reversals > 2

"""Tests that the latency benchmark runs, and reports each phase."""

import pytest
from rich.console import Console

from benchmarks.harness.clusters import ClusterFailed
from benchmarks.latency.overload import raise_load
from benchmarks.latency.tail_latency import Plan, run


def test_each_phase_has_latencies_relative_to_rest(tmp_path):
    phases = ("export", "bulk", "overload", "pauses")
    plan = Plan(("dynamodb",), phases, records=100, seconds=0.6, rate=50, partitions=16)
    rows = run(plan, Console(quiet=True), tmp_path)
    assert [row["phase"] for row in rows] == ["rest", *phases]
    assert (rows[0]["failed"], rows[0]["p99_ratio"]) == (0, 1)
    assert all(0 < row["p50_ms"] <= row["p99_ms"] <= row["p99.9_ms"] for row in rows)


def test_capacity_is_the_highest_goodput_even_if_a_fixed_window_reaches_less():
    def goodput(rate):
        """A cluster that serves 400 with a window, up to 1,000 without, and 700 beyond 1,500."""
        return min(rate or 400, 1000) if rate <= 1500 else 700

    steps = raise_load(goodput)
    assert (max(step.served for step in steps), steps[-1]) == (1000, (2000, 700))


@pytest.mark.parametrize("goodput", [lambda rate: 0, lambda rate: rate or 400])
def test_no_capacity_is_reported_for_a_dead_or_never_saturated_cluster(goodput):
    with pytest.raises(ClusterFailed):
        raise_load(goodput)

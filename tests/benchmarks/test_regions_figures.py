"""Test the benchmark that compares two regions with one."""

import pytest

from benchmarks.regions import (
    Plan,
    measure_coordinator,
    measure_cut,
    measure_latency,
    measure_traffic,
)
from tests.support.requirements import requires


def test_write_is_sent_to_the_other_region_only_once() -> None:
    row = measure_traffic(Plan(writes=100), seconds=3)
    assert 1024 < row["bytes_a_put"] < 1300
    assert row["idle_bytes_a_second"] < 4000


@pytest.mark.long
@requires("root", "namespaces", "packet-filter")
def test_regions_benchmark_runs_on_real_nodes() -> None:
    plan = Plan(keys=2000, writes=20.0, seconds=1.0, cut_seconds=3.0, rounds=1)
    one_region, two_regions = measure_coordinator(plan)
    assert one_region["cpu_us"] > 0 < two_regions["cpu_us"]
    assert [row["ratio"] > 0 for row in measure_latency(plan)] == [True] * 4
    assert measure_cut(plan)["writes"] > 0

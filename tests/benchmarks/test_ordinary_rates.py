"""The benchmark of requests at an ordinary rate still works."""

from pathlib import Path

import pytest
from rich.console import Console

import kvorum
from benchmarks.requests import rates
from tests.support.requirements import requires

SOURCE = Path(kvorum.__file__).parents[1]


@requires("linux")
@requires("compiler")
@pytest.mark.timeout(600)
def test_rates_benchmark_measures_native_and_dynamodb_loads():
    loads = ("idle", "get, at 500 a second", "put, saturated", "PutItem")
    plan = rates.Plan({"new": SOURCE}, loads, 1, records=1000, seconds=0.1, warm_seconds=0)

    rows = rates.measure(plan, Console(quiet=True))

    assert tuple(row["load"] for row in rows) == loads
    assert all(row["us"] > 0 for row in rows[1:])


def test_atomic_put_is_compared_with_the_put_of_redis_in_the_same_round():
    samples = {
        "put, saturated": {"Redis": [1.0, 2.0, 4.0]},
        "atomic put, saturated": {"new": [3.0, 8.0, 8.0], "baseline": [6.0, 16.0, 4.0]},
    }
    row = rates.summarize("atomic put, saturated", samples)
    assert (row["us"], row["to_Redis"], row["to_baseline"]) == (8, 3, 0.5)
    assert row["baseline_range"] == "0.50 to 2.00"

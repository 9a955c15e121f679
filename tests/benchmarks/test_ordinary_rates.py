"""The benchmarks of requests at an ordinary rate, alone and beside jobs, still work."""

from collections import defaultdict
from pathlib import Path

import pytest
from rich.console import Console

import kvorum
from benchmarks.iterations import comparison as iterations
from benchmarks.latency import beside_jobs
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


@requires("linux")
@pytest.mark.timeout(600)
def test_jobs_benchmark_measures_a_move_with_and_without_a_client():
    jobs = ("export_nodes_only", "refill")
    plan = beside_jobs.Plan({"new": SOURCE}, jobs, 1, records=500, rate=50, rest_seconds=1)

    rest, export, refill = beside_jobs.measure(plan, Console(quiet=True))

    assert rest["p99_to_rest"] == 1
    assert export["p99_ms"] > 0 < refill["seconds_to_alone"]
    assert export["alone_s"] == ""


def test_jobs_are_compared_with_the_baseline_in_the_same_round():
    samples = defaultdict(lambda: defaultdict(list))
    samples["join", "new"]["p99_ms"] = [3.0, 8.0, 8.0]
    samples["join", "baseline"]["p99_ms"] = [6.0, 16.0, 4.0]
    assert beside_jobs.summarize("join", "new", samples)["p99_to_baseline"] == 0.5
    assert beside_jobs.summarize("join", "baseline", samples)["p99_to_baseline"] == ""


@pytest.mark.parametrize(
    ("notes", "kind"),
    [
        ("", "requests"),
        ("\tScrub\t900\t\t800", "requests"),
        ("\tScrub\t700\ttimers\t800\tScrub\t400", "Scrub"),
    ],
)
def test_iteration_belongs_to_the_work_that_took_most_of_its_time(notes, kind):
    line = f"7000000\t2000\t100\t200\t300{notes}\n"
    assert iterations.parse_iteration(line) == (7, 2, 0.1, 0.2, 0.3, kind)


@requires("linux")
@requires("compiler")
@pytest.mark.timeout(600)
def test_iterations_benchmark_names_the_work_of_a_job():
    plan = iterations.Plan(SOURCE, ("refill",), 1, records=2000, rate=50, rest_seconds=1)

    rows = iterations.measure(plan, Console(quiet=True))

    kinds = {row["kind"]: row for row in rows if row["job"] == "refill"}
    assert {"", "requests", "AntiEntropy", "received runs"} <= set(kinds)
    assert kinds.pop("")["iterations"] == sum(row["iterations"] for row in kinds.values())

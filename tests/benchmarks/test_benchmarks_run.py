"""Run each benchmark briefly to check that it still works. These tests do not check speed."""

import json
import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest
from rich.console import Console
from typer.testing import CliRunner

import kvorum
from benchmarks.__main__ import app_of
from benchmarks.beyond_memory import comparison as beyond_memory
from benchmarks.beyond_memory import nodes as memory_nodes
from benchmarks.beyond_memory import steps as memory_steps
from benchmarks.harness import cpu_time
from benchmarks.harness.results import ROOT
from benchmarks.maintenance import continuous_backup_costs, long_history
from benchmarks.requests import dynamodb_costs, dynamodb_throughput, instructions, many_nodes, peers
from benchmarks.sweep.groups import GROUPS
from tests.support.requirements import requires

KEYS = 2000


@pytest.fixture
def _skip_settling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the wait for idle nodes between loads, because these tests do not need accuracy."""
    monkeypatch.setattr(cpu_time, "SETTLE_SECONDS", 0.0)


@requires("linux", "redis")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("group", GROUPS)
def test_every_job_of_a_group_of_the_sweep_runs(group: str):
    result = CliRunner().invoke(app_of("sweep"), ["--quick", "--json", "--only", group])

    assert result.exit_code == 0, result.output
    rows = [json.loads(line) for line in result.stdout.splitlines()]
    assert len({row["name"] for row in rows}) == len(rows) > 0
    assert all(row["group"] == group and row["client_us"] > 0 for row in rows)


@pytest.mark.parametrize("case", ["puts", "sets", "gets", "atomic_puts", "expiring_puts"])
def test_program_that_instructions_counts_runs_without_valgrind(case: str):
    """The program checks that the nodes respond to every request."""
    subprocess.run([sys.executable, "-c", instructions.PROGRAM, case, "2"], cwd=ROOT, check=True)


def test_benchmark_filter_that_matches_no_case_is_rejected():
    refused = CliRunner().invoke(app_of("peers"), ["--only", "mxi"])

    assert refused.exit_code == 2
    assert "no measurement matches 'mxi'" in refused.output


@requires("linux", "compiler", "redis")
@pytest.mark.usefixtures("_skip_settling")
def test_peers_benchmark_compares_a_set_with_a_put(tmp_path: Path):
    """The load generator checks every value that it reads, and that there are no siblings."""
    only, source = (peers.SET, peers.PUT), Path(kvorum.__file__).parents[1]
    plan = peers.Plan(1, 0.2, 0, connections=6, keys=600, only=only, source=source)

    rows = peers.run(plan, Console(quiet=True), tmp_path)

    _, with_set, with_put = rows
    assert [row["store"] for row in rows] == [peers.REFERENCE, *only]
    assert with_set["relative_to"][peers.PUT]["put"] == with_set["put_us"] / with_put["put_us"]


@pytest.mark.usefixtures("_skip_settling")
@pytest.mark.timeout(600)
def test_continuous_backup_benchmark_reports_each_ratio(tmp_path: Path):
    plan = continuous_backup_costs.Plan(records=1000, rate=200, seconds=1.0, partitions=16)
    *rows, join = continuous_backup_costs.run(plan, Console(quiet=True), tmp_path)

    assert join["value"] <= join["relative_to"] > 0
    assert len(rows) == 6
    # The service's CPU time in one second can be below the resolution of the clock.
    assert all(row["ratio"] > 0 for row in rows if row is not rows[1])


@requires("linux", "compiler")
@pytest.mark.usefixtures("_skip_settling")
def test_many_nodes_benchmark_compares_each_load(tmp_path: Path):
    plan = many_nodes.Plan(groups=2, rate=50, seconds=0.5, rounds=1, partitions=32, keys=400)
    *rows, _ = many_nodes.run(plan, Console(quiet=True), tmp_path)

    assert [row["load"] for row in rows] == list(many_nodes.LOADS)
    assert all(row["ratio"] == row["one_cluster_us"] / row["independent_us"] for row in rows)


@requires("linux")
@pytest.mark.parametrize(("data_set", "engine"), [("small", "rocksdb"), ("items", "lmdb")])
def test_beyond_memory_benchmark_runs_every_step(
    data_set: str, engine: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(memory_nodes, "SETTLE_SECONDS_MAX", 0.0)
    monkeypatch.setattr(memory_steps.Plan, "flush_bytes", 1 << 20)
    plan = memory_steps.Plan(
        5000, 0, data_set, engine, requests=50, partitions=16, sample_seconds=1
    )
    rows = beyond_memory.run(plan, Console(quiet=True), tmp_path)

    assert [row["step"] for row in rows] == list(memory_steps.STEPS)
    assert all(row["cpu_ratio"] > 0 for row in rows)


@requires("wrk")
@pytest.mark.usefixtures("_skip_settling")
def test_dynamodb_benchmark_measures_one_and_three_nodes(tmp_path: Path):
    rows = dynamodb_throughput.run(
        dynamodb_throughput.Plan(1, 1, KEYS), Console(quiet=True), tmp_path
    )

    stores = [(row["store"], row["operation"]) for row in rows if "kvorum" in row["store"]]
    assert stores == list(
        product(("kvorum, 1 node", "kvorum, 3 nodes"), dynamodb_throughput.OPERATIONS)
    )
    assert all(row["a second"] > 0 for row in rows)


def test_dynamodb_cost_benchmark_runs_the_selected_workloads(tmp_path: Path):
    plan = dynamodb_costs.Plan(
        1, "Transaction 2$|counter as|GetRecords|Queue", scale=0.002, partitions=4
    )
    rows = dynamodb_costs.run(plan, Console(quiet=True), tmp_path)

    assert len(rows) == 5
    assert all(row["cost"] > 0 for row in rows)


def test_vector_benchmark_checks_its_results_and_reports_ratios(tmp_path: Path):
    options = ["--vectors=100", "--dimensions=8", "--rounds=1", "--seconds=0.1"]
    result = CliRunner().invoke(app_of("vectors"), [*options, f"--results={tmp_path}"])

    assert result.exit_code == 0, result.output
    rows = [json.loads(line) for line in (tmp_path / "vectors.jsonl").read_text().splitlines()]
    assert all(row["ratio"] > 0 for row in rows if row["unit"] != "MB")


@pytest.mark.usefixtures("_skip_settling")
@pytest.mark.timeout(600)
def test_long_history_benchmark_recovers_from_both_histories(tmp_path: Path):
    plan = long_history.Plan(records=10_000, files_per_day=15, delay_seconds=0, partitions=16)
    rows = long_history.run(plan, Console(quiet=True), tmp_path)

    assert len(rows) >= 8  # The ninth row needs Redis.
    assert all(row["ratio"] > 0 for row in rows)

"""Run each benchmark briefly to check that it still works. These tests do not check speed."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path

import pytest
from rich.console import Console
from typer.testing import CliRunner

from benchmarks import compare, growth, micro, testing
from benchmarks.__main__ import app_of
from benchmarks.beyond_memory import comparison as beyond_memory
from benchmarks.beyond_memory import steps as memory_steps
from benchmarks.harness.clusters import limit_cluster
from benchmarks.harness.load import Load, Step
from benchmarks.harness.micro_case import Case
from benchmarks.harness.results import ROOT, machine
from benchmarks.latency import cold_reads
from benchmarks.maintenance import (
    backups,
    continuous_backup_costs,
    expiry,
    idle,
    importing,
    long_history,
    refill,
    scan,
    small_jobs,
    upkeep,
)
from benchmarks.maintenance import small_table as beside
from benchmarks.requests import (
    atomic,
    clients,
    cold_puts,
    crdts,
    dynamodb_costs,
    dynamodb_start,
    dynamodb_throughput,
    follow,
    http,
    macro,
    many_nodes,
)
from tests.support.requirements import requires

KEYS = 2000
EVERYTHING = (
    ("limit", "memory", "lmdb"),
    ("1x1", "64x1", "256x1", "16x16"),
    ("put", "get", "mix"),
)


@pytest.fixture
def _skip_settling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the wait for idle nodes between loads, because these tests do not need accuracy."""
    monkeypatch.setattr(macro, "SETTLE_SECONDS", 0.0)


@pytest.mark.pure  # Some cases subclass compiled classes.
@pytest.mark.parametrize("case", micro.CASES, ids=lambda case: f"{case.component}, {case.name}")
def test_micro_benchmark_case_reports_a_time(case: Case):
    row = micro.measure(case, 0.01)

    assert row["ns_per_call"] > 0


def test_micro_benchmark_saves_results_with_commit_and_machine(tmp_path: Path):
    micro.run(0.01, ("model", "context"), Console(quiet=True), tmp_path)

    rows = [json.loads(line) for line in (tmp_path / "micro.jsonl").read_text().splitlines()]
    assert {row["component"] for row in rows} == {"model"}
    assert all(row["commit"] and row["machine"] == machine() for row in rows)


@pytest.mark.parametrize("command", [["macro", "--check"], ["micro"], ["compare", "HEAD", "HEAD"]])
def test_benchmark_filter_that_matches_no_case_is_rejected(command: list[str]):
    refused = CliRunner().invoke(app_of(command[0]), [*command[1:], "--only", "mxi"])

    assert refused.exit_code == 2
    assert "no measurement matches 'mxi'" in refused.output


@pytest.mark.parametrize("shape", ["1x1", "64x1", "256x1", "16x16"])
def test_c_baseline_serves_puts_and_gets_correctly(shape: str):
    """The load generator checks every value that it reads, and that there are no siblings."""
    core = min(os.sched_getaffinity(0))
    connections, depth = map(int, shape.split("x"))
    with limit_cluster(core) as cluster, Load(cluster, core, KEYS, 100, 255) as load:
        filled = load.fill()
        mixed = load.run(Step(connections, depth, 50, 0.05, 0.2))
        read = load.run(Step(connections, depth, 0, 0.0, 0.2))

    assert filled["operations"] == filled["puts"] == KEYS
    assert mixed["puts"] > 0
    assert read["operations"] > 0
    assert read["puts"] == 0
    assert mixed["server_cpu_us_per_op"] > 0


@pytest.mark.usefixtures("_skip_settling")
def test_macro_benchmark_measures_every_engine_shape_and_load(tmp_path: Path):
    plan = macro.Plan(seconds=0.15, warm_seconds=0.02, rounds=1, keys=KEYS)

    macro.run(plan, Console(quiet=True), tmp_path)

    rows = [json.loads(line) for line in (tmp_path / "macro.jsonl").read_text().splitlines()]
    measured = [(row["nodes"], row["shape"], row["load"]) for row in rows]
    assert sorted(measured) == sorted(product(*EVERYTHING))
    assert all(row["operations"] > 0 for row in rows)
    assert all(row["ratio"] > 0 for row in rows)


def test_compare_reports_the_cost_ratio_of_two_commits(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
):
    """The working tree stands in for both commits, so the test does not need git history."""

    @contextmanager
    def working_tree(commit: str, checkout: Path) -> Iterator[Path]:
        yield ROOT

    monkeypatch.setattr(compare, "_checked_out", working_tree)
    monkeypatch.setattr(compare, "_git", lambda arguments, commit: commit)
    only = ("memory", "256x1", "mix")
    comparison = compare.Comparison("old", "new", rounds=1, seconds=0.3, keys=KEYS, only=only)

    compare.run(comparison, Console(quiet=True), tmp_path)

    (row,) = (json.loads(line) for line in (tmp_path / "compare.jsonl").read_text().splitlines())
    assert (row["nodes"], row["shape"], row["load"]) == only
    assert (row["old"], row["new"]) == ("old", "new")
    assert row["new_to_old"] == pytest.approx(row["new_us_per_op"] / row["old_us_per_op"], abs=0.01)


def test_compare_names_an_unknown_commit_in_its_error(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
):
    assert compare.main(compare.Comparison("no-such-commit", "HEAD"), False, tmp_path) == 1
    assert "no-such-commit" in capsys.readouterr().err


@pytest.mark.usefixtures("_skip_settling")
def test_idle_benchmark_reports_cpu_time_and_traffic(tmp_path: Path):
    plan = idle.Plan(counts=(3,), keys=KEYS, warm_seconds=1.0, seconds=2.0)

    idle.run(plan, Console(quiet=True), tmp_path)

    rows = [json.loads(line) for line in (tmp_path / "idle.jsonl").read_text().splitlines()]
    assert [(row["nodes"], row["engine"]) for row in rows] == [(3, "memory"), (3, "lmdb")]
    assert all(row["cpu_ms"] > 0 for row in rows)
    assert all(row["bytes"] > 0 for row in rows)


@pytest.mark.usefixtures("_skip_settling")
def test_backups_benchmark_removes_expired_backups(tmp_path: Path):
    plan = backups.Plan(hours=6, kept_hours=3, keys=100)
    (row,) = backups.run(plan, Console(quiet=True), tmp_path)

    assert row["kept"] < row["made"] < row["read_whole"]
    assert 0 < row["times_data_and_changes"] < 2


@pytest.mark.usefixtures("_skip_settling")
@pytest.mark.timeout(600)
def test_continuous_backup_benchmark_reports_each_ratio(tmp_path: Path):
    plan = continuous_backup_costs.Plan(records=1000, rate=200, seconds=1.0, partitions=16)
    *rows, join = continuous_backup_costs.run(plan, Console(quiet=True), tmp_path)

    assert join["value"] <= join["relative_to"] > 0
    assert len(rows) == 6
    # The service's CPU time in one second can be below the resolution of the clock.
    assert all(row["ratio"] > 0 for row in rows if row is not rows[1])


def test_scan_benchmark_compares_two_partition_counts(tmp_path: Path):
    plan = scan.Plan(small=2, large=30, partitions=16, rounds=1, cpu_seconds=0.02)
    rows = scan.run(plan, Console(quiet=True), tmp_path)

    assert [row["items"] for row in rows] == [2, 30]
    # One request to a node reads all its partitions.
    assert all(row["CPU ratio"] > 0 and row["reads with 4"] >= 1 for row in rows)


@requires("linux")
def test_cold_benchmark_compares_latencies(tmp_path: Path):
    plan = cold_reads.Plan(records=200, seconds=0.1, rounds=1)
    row = cold_reads.run(plan, Console(quiet=True), tmp_path)

    assert row["p99 ratio"] == row["p99 ms beside"] / row["p99 ms at rest"] > 0


@requires("linux")
def test_cold_puts_benchmark_compares_cpu_times(tmp_path: Path):
    row = cold_puts.run(cold_puts.Plan(puts=50, rounds=1), Console(quiet=True), tmp_path)

    assert row["ratio"] == row["cold_us"] / row["warm_us"] > 0


@requires("linux", "compiler", "wrk")
@pytest.mark.usefixtures("_skip_settling")
def test_many_nodes_benchmark_compares_each_load(tmp_path: Path):
    plan = many_nodes.Plan(groups=2, seconds=1, rounds=1, partitions=32)
    rows = many_nodes.run(plan, Console(quiet=True), tmp_path)

    assert [row["load"] for row in rows] == list(many_nodes.LOADS)
    assert all(row["ratio"] == row["one_cluster_us"] / row["independent_us"] for row in rows)


@requires("linux")
@pytest.mark.parametrize("data_set", ["native", "items"])
def test_beyond_memory_benchmark_runs_every_step(
    data_set: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(memory_steps, "SETTLE_SECONDS_MAX", 0.0)
    monkeypatch.setattr(memory_steps.Plan, "flush_bytes", 1 << 20)
    plan = memory_steps.Plan(10, 0, data_set, requests=50, partitions=16)
    rows = beyond_memory.run(plan, Console(quiet=True), tmp_path)

    assert [row["step"] for row in rows] == list(memory_steps.STEPS)
    assert all(row["cpu_ratio"] > 0 for row in rows)


def test_small_table_benchmark_measures_each_operation(tmp_path: Path):
    beside.run(beside.Plan(records=50, others=KEYS, rounds=1), Console(quiet=True), tmp_path)

    rows = [json.loads(line) for line in (tmp_path / "beside.jsonl").read_text().splitlines()]
    assert [row["read by"] for row in rows] == ["Scan", "keys", "export", "drop"]
    assert all(row["ratio"] > 0 for row in rows)


def test_expiry_benchmark_receives_every_event_across_a_crash(tmp_path: Path):
    rows = expiry.run(expiry.Plan(100, 20, seconds=1), Console(quiet=True), tmp_path)
    assert [row["events"] for row in rows] == [0, 0, 0, 0, 20, 20]


def test_small_jobs_benchmark_measures_each_job(tmp_path: Path):
    plan = small_jobs.Plan(
        10, 100, 3, missed=50, listed=50, rounds=1, idle_seconds=0.1, partitions=8
    )
    rows = small_jobs.run(plan, Console(quiet=True), tmp_path)
    assert len(rows) == 5
    assert all(row["large"] >= 0 for row in rows)


@pytest.mark.usefixtures("_skip_settling")
def test_merges_benchmark_reports_cpu_time_for_each_request_kind(tmp_path: Path):
    plan = crdts.Plan(engines=("memory",), requests=100, rounds=1)

    rows = crdts.run(plan, Console(quiet=True), tmp_path)

    assert len(rows) == 7
    assert all(row["cpu_ms"] > 0 for row in rows)


@pytest.mark.usefixtures("_skip_settling")
def test_follow_benchmark_reports_costs_and_delay(tmp_path: Path):
    plan = follow.Plan(puts=400, rounds=1, delays=3)

    rows = follow.run(plan, Console(quiet=True), tmp_path)

    assert len(rows) == 4
    assert rows[-1]["median"] > 0


def test_testing_benchmark_reports_cpu_time(tmp_path: Path):
    (row,) = testing.run(2, 1, Console(quiet=True), tmp_path)

    assert row["cpu_seconds"] > 0


@pytest.mark.usefixtures("_skip_settling")
def test_growth_benchmark_draws_its_curves(tmp_path: Path):
    amounts = {"keys": (1_000,), growth.SORT_KEYS: (1,)}
    plan = growth.Plan(amounts, "memory", seconds=0.05, rounds=1, is_compiled=False)

    rows = growth.run(plan, Console(quiet=True), tmp_path, tmp_path / "growth.svg")

    assert [row["amount"] for row in rows] == [1_000, 1]
    assert all(row["put"] > 0 for row in rows)
    assert growth.SORT_KEYS in (tmp_path / "growth.svg").read_text()


@requires("wrk")
def test_http_benchmark_measures_both_protocols(tmp_path: Path):
    http.run(
        http.Plan(seconds=1.0, rounds=1, keys=KEYS, idle_seconds=0.5), Console(quiet=True), tmp_path
    )

    rows = [json.loads(line) for line in (tmp_path / "http.jsonl").read_text().splitlines()]
    measured = [(row["nodes"], row["load"], row["api"]) for row in rows]
    per_cluster = [("get", "native"), ("get", "http"), ("put", "native"), ("put", "http")]
    per_cluster.append(("idle", "http"))
    assert measured == [(nodes, *measurement) for nodes in (3, 1) for measurement in per_cluster]
    assert all(row["operations"] > 0 for row in rows if row["load"] != "idle")
    assert all(row["share"] < 0.2 for row in rows if row["load"] == "idle")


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


def test_fill_benchmark_restores_a_node_with_an_empty_disk(tmp_path: Path):
    rows = refill.run(refill.Plan(records=500, rounds=1), Console(quiet=True), tmp_path)

    (row,) = rows
    assert 500 <= row["taken"] < 750
    assert row["records_s"] > 0
    assert row["cpu_us"] > 0


@pytest.mark.usefixtures("_skip_settling")
def test_import_benchmark_reports_rates_and_cpu_time(tmp_path: Path):
    plan = importing.Plan(records=500, rounds=1, seconds=0.1, keys=2048)
    (row,) = importing.run(plan, Console(quiet=True), tmp_path)

    assert row["records_s"] > 0 < row["puts_s"]
    assert row["command_cpu_us"] > 0 < row["nodes_cpu_us"]


def test_upkeep_benchmark_has_no_failed_requests_during_backup_and_join(tmp_path: Path):
    plan = upkeep.Plan(records=300, quiet_seconds=0.5, clients=1, partitions=32)

    joined, *latency_rows = upkeep.run(plan, Console(quiet=True), tmp_path)

    assert joined["joined"]
    assert 240 < joined["taken"] < 360  # three quarters of 400 keys, depending on their hashes
    assert all(row["operations"] > 0 for row in latency_rows)
    failures = {row["when"]: row["failures"] for row in latency_rows}
    # Requests in flight on the killed node may fail.
    del failures["disk replacement"]
    assert not any(failures.values())


def test_clients_benchmark_reports_cpu_time_per_request(tmp_path: Path):
    rows = clients.run(clients.Plan(1, 20), Console(quiet=True), tmp_path)

    assert [row["request"] for row in rows[:2]] == ["put", "get"]
    assert all(row["kvorum"] > 0 for row in rows)


@pytest.mark.usefixtures("_skip_settling")
def test_atomic_benchmark_measures_atomic_and_default_tables(tmp_path: Path):
    rows = atomic.run(atomic.Plan(1, 0.2, KEYS), Console(quiet=True), tmp_path)

    assert [row["load"] for row in rows] == ["put", "get"]
    assert all(row["default_us"] > 0 < row["atomic_us"] for row in rows)


def test_dynamodb_startup_benchmark_runs_without_moto_installed(tmp_path: Path):
    (row,) = dynamodb_start.run(1, "no-such-program", Console(quiet=True), tmp_path)

    assert row["seconds"] > 0
    assert "times_moto" not in row


@pytest.mark.usefixtures("_skip_settling")
@pytest.mark.timeout(600)
def test_long_history_benchmark_recovers_from_both_histories(tmp_path: Path):
    plan = long_history.Plan(records=10_000, files_per_day=15, delay_seconds=0, partitions=16)
    rows = long_history.run(plan, Console(quiet=True), tmp_path)

    assert len(rows) >= 8  # The ninth row needs Redis.
    assert all(row["ratio"] > 0 for row in rows)

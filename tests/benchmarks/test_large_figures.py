"""Test the benchmark of large nodes with tiny sizes. These tests do not check speed."""

import json
import shutil
from importlib.util import find_spec
from pathlib import Path

import pytest
from rich.console import Console

from benchmarks.harness import cpu_time
from benchmarks.large import comparison, space, stores
from benchmarks.large.comparison import FIGURES, KVORUM, REDIS, target_rows
from benchmarks.large.kvorum_steps import LOAD_CPU, MEMORY
from benchmarks.large.plan import Plan, Step, WrongCount, check_export
from tests.support.requirements import requires


def test_large_benchmark_measures_every_step(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(cpu_time, "SETTLE_SECONDS", 0.0)
    plan = Plan(sizes=(500,), steps=frozenset(Step), partitions=8, missed_writes=200)

    comparison.run(plan, Console(quiet=True), tmp_path)

    rows = [json.loads(line) for line in (tmp_path / "large.jsonl").read_text().splitlines()]
    has_redis = find_spec("redis") and shutil.which("redis-server")
    assert {row["figure"] for row in rows if row["store"] == KVORUM} == set(FIGURES)
    assert {row["figure"] for row in rows if row["store"] == REDIS} == (
        {"export", "backup", "refill"} if has_redis else set()
    )
    assert all(row["value"] > 0 for row in rows)


def test_targets_compare_the_largest_size_with_the_references_that_were_measured():
    values: comparison.Values = {
        (KVORUM, 10, Step.RECOVERY): 2.0,
        (KVORUM, 100, Step.RECOVERY): 3.0,
        (KVORUM, 10, Step.EXPORT): 1.0,
        (KVORUM, 100, Step.EXPORT): 8.0,
        (REDIS, 100, Step.EXPORT): 4.0,
        (KVORUM, 100, Step.BACKUP): 1.0,
        (KVORUM, 10, LOAD_CPU): 100.0,
        (KVORUM, 100, LOAD_CPU): 125.0,
        (KVORUM, 100, MEMORY): 150.0,
    }

    rows = target_rows(Plan(sizes=(10, 100)), values)

    results = [(row["measured"], row["met"]) for row in rows]
    assert results == [(1.5, "yes"), (2.0, "no"), (1.25, "no"), (150.0, "yes")]


@pytest.mark.parametrize(
    "rows",
    [[("a", 50)], [("a", 50), ("a", 50)], [("a", 50), ("b", 0)]],
    ids=["missing key", "repeated key", "missing value"],
)
def test_incomplete_export_is_rejected(tmp_path: Path, rows: list[tuple[str, int]]):
    file = tmp_path / "export.jsonl"
    file.write_text("".join(json.dumps({"key": k, "value": "v" * n}) + "\n" for k, n in rows))

    with pytest.raises(WrongCount, match="1 records instead of 2"):
        check_export(file, records=2, value_bytes=50)


def test_stores_benchmark_measures_both_engines(tmp_path: Path):
    plan = stores.Plan(
        sizes=(4000,), measured_records=2000, flush_bytes=100_000, quiet_seconds=0.01
    )

    rows = stores.run(plan, Console(quiet=True), tmp_path)

    assert [(row["engine"], row["records"]) for row in rows] == [("lmdb", 4000), ("rocksdb", 4000)]
    for row in rows:
        # Random bytes do not compress, and each record is written to the log and to the engine.
        assert row["disk_bytes"] > plan.record_bytes
        assert row["written_bytes"] > 2 * plan.record_bytes
        assert min(row["write_cpu_us"], row["get_cached_us"], row["memory_mb"]) > 0


@requires("linux")
def test_space_benchmark_counts_at_least_the_log(tmp_path: Path):
    plan = space.Plan(1000, ("lmdb",), quiet_seconds=0.05)
    (row,) = space.run(plan, Console(quiet=True), tmp_path)
    assert row["written"] > 1
    assert row["disk"] > 1

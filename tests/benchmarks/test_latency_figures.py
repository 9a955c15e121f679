"""Tests that the latency benchmark runs, and reports each phase."""

from rich.console import Console

from benchmarks.latency.tail_latency import Plan, run


def test_each_phase_has_latencies_relative_to_rest(tmp_path):
    phases = ("export", "bulk", "overload", "pauses")
    plan = Plan(("dynamodb",), phases, records=100, seconds=0.6, rate=50, partitions=16)
    rows = run(plan, Console(quiet=True), tmp_path)
    assert [row["phase"] for row in rows] == ["rest", *phases]
    assert (rows[0]["failed"], rows[0]["p99_ratio"]) == (0, 1)
    assert all(0 < row["p50_ms"] <= row["p99_ms"] <= row["p99.9_ms"] for row in rows)

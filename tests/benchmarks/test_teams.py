"""Run the benchmark of several teams briefly. This checks the failures, but not the speed."""

from rich.console import Console

from benchmarks.latency import teams


def test_no_mistake_of_one_user_fails_a_request_of_another(tmp_path):
    plan = teams.Plan(rounds=1, seconds=0.5, leaks=30, records=200)
    rows = teams.run(plan, Console(quiet=True), tmp_path)
    assert [row["failed"] for row in rows] == [0] * len(teams.MISTAKES)
    assert all(row["leaked_or_read"] > 0 for row in rows)

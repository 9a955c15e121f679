"""The benchmark of slow disks still works. Its other phases take too long for a test."""

from pathlib import Path

from rich.console import Console

from benchmarks.slow_disk import comparison
from tests.support.requirements import requires


@requires("loop-mounts", "compiler", "fuse")
def test_restart_is_measured_on_the_slow_volume(tmp_path: Path) -> None:
    plan = comparison.Plan(records=500, phases=("restart",))
    rows = comparison.run(plan, Console(quiet=True), tmp_path)
    figures = {row["name"]: row["current"] for row in rows}
    assert figures["first answer after a clean stop: requests to one disk"] > 0

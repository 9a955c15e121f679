"""The benchmark of slow disks still works. Its other phases take too long for a test."""

import json
import subprocess
import sys
from pathlib import Path

from benchmarks.harness.results import ROOT
from tests.support.requirements import requires


@requires("loop-mounts", "namespaces", "compiler", "fuse")
def test_restart_is_measured_on_the_slow_volume(tmp_path: Path) -> None:
    # The mounts are private, because a namespace that another test creates would keep them in use.
    command = ["unshare", "--mount", sys.executable, "-m", "benchmarks", "slow-disk"]
    options = ["--records=500", "--phases=restart", f"--results={tmp_path}"]
    subprocess.run([*command, *options], check=True, cwd=ROOT)
    rows = map(json.loads, (tmp_path / "slow-disk.jsonl").read_text().splitlines())
    seconds, requests = (row["current"] for row in rows if row["name"].split()[0] == "first")
    assert seconds > 0
    assert requests > 0

"""The GitHub Actions workflows cannot run here, so they are at least checked statically."""

import subprocess
from pathlib import Path

import pytest
import yaml

from scripts.stage_list import STAGES, Tier, stages_of
from tests.support.requirements import requires

WORKFLOWS = Path(__file__).parents[2] / ".github" / "workflows"


@requires("actionlint")
def test_actionlint_accepts_the_workflows():
    files = sorted(WORKFLOWS.glob("*.yml"))
    assert files
    done = subprocess.run(["actionlint", *files], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("file", "name", "tier"),
    [("test.yml", "complete", Tier.ALL), ("speed.yml", "timed", Tier.SPEED)],
)
def test_parallel_jobs_run_every_stage_once(file, name, tier):
    job = yaml.safe_load((WORKFLOWS / file).read_text())["jobs"][name]
    named = " ".join(job["strategy"]["matrix"]["stages"]).split()
    assert sorted(named) == sorted(stage.name for stage in stages_of(tier, STAGES))


def test_jobs_that_test_earlier_releases_fetch_the_history():
    jobs = yaml.safe_load((WORKFLOWS / "test.yml").read_text())["jobs"]
    for name in ("complete", "posix"):
        (checkout,) = [one for one in jobs[name]["steps"] if "checkout@" in one.get("uses", "")]
        assert checkout["with"]["fetch-depth"] == 0, name

"""The stages leave out no test and run none twice, and CI omits a file only for a reason."""

import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest

from scripts import stage_list
from scripts.stage_list import BENCHMARK_RUNS, OTHER_PYTHONS, STAGES, Tier

TESTS = Path(__file__).parents[1]
MARKS = ("long", "pure", "exhaustive", "speed")
# The folders and files of which CI runs no test. Only repetitions and real time are valid reasons.
NOT_IN_CI = {
    "repeats the first steps on another Python": [OTHER_PYTHONS],
    "measures for a period of real time": BENCHMARK_RUNS,
    "injects faults under load, for a period of real time": ["drill"],
    "waits in real time for a control plane": ["kubernetes"],
    "waits in real time for processes to start, fail, time out or catch up": [
        *(f"cluster/{folder}" for folder in ("admin", "dynamodb", "faults", "regions")),
        *(
            f"cluster/test_{name}.py"
            for name in """
                backup_service cli_streams cli_up compose container damage disk_space evaluate
                load_balancer machine other_systems prometheus read_your_writes rebalancing
                refused_membership_changes restart_check restored_logs runbooks runbooks_nodes
                runbooks_security runbooks_undo secure signals soak teams tls_migration
                trigger_copy trigger_outages triggers watch web_servers
            """.split()  # noqa: SIM905
        ),
        "conformance/backup_locations/test_continuous_backups.py",
        "conformance/test_http_schema.py",
    ],
}


def stages_of(file):
    return [
        stage
        for stage in STAGES
        if stage.name != "golden"  # It repeats tests on the other build.
        and any(map(file.is_relative_to, stage.folders))
        and file.as_posix() not in stage.ignored
    ]


def files_in(stage, files):
    """Return those of the files from which a stage selects a test."""
    paths = [TESTS / file for file in files if stage in stages_of(file)]
    if not paths:
        return set()
    command = [sys.executable, "-m", "pytest", "--collect-only", "-qq", "-m", stage.marks, *paths]
    done = subprocess.run(command, cwd=TESTS.parent, capture_output=True, text=True, check=False)
    assert done.returncode in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED), done.stdout
    return {file for file in files if f"tests/{file.as_posix()}:" in done.stdout}


def test_every_test_belongs_to_exactly_one_stage_whatever_its_marks():
    files = [path.relative_to(TESTS) for path in TESTS.rglob("test_*.py")]
    assert files
    for file in files:
        stages = stages_of(file)
        for values in product((False, True), repeat=len(MARKS)):
            marks = dict(zip(MARKS, values, strict=True))
            names = [stage.name for stage in stages if eval(stage.marks or "True", {}, marks)]
            assert len(names) == 1, (file, marks, names)


def test_ci_leaves_out_no_simulation_but_further_seeds():
    for path in (TESTS / "simulation").rglob("test_*.py"):
        omitted = [one.name for one in stages_of(path.relative_to(TESTS)) if one.tier is Tier.ALL]
        assert omitted in ([], ["all-seeds"]), path
    costs = [stage for stage in STAGES if any("tests.costs" in one for one in stage.commands)]
    assert [stage.tier for stage in costs] == [Tier.CI, Tier.CI]


def test_ci_runs_the_quick_stages_without_the_selection():
    quick, ci = stage_list.stages_of(Tier.QUICK, STAGES), stage_list.stages_of(Tier.CI, STAGES)
    assert {stage.name for stage in quick} < {stage.name for stage in ci}
    assert all("scripts.quick_selection" in one.pytest_options for one in quick if one.folders)
    assert not any("scripts.quick_selection" in stage.pytest_options for stage in ci)


def test_gate_repeats_only_the_stage_of_ci_that_has_fewer_generated_examples():
    ci, gate = stage_list.stages_of(Tier.CI, STAGES), stage_list.stages_of(Tier.ALL, STAGES)
    assert [stage.name for stage in ci if stage not in gate] == ["unit"]


def test_no_test_that_depends_on_speed_is_in_the_gate():
    for path in set(TESTS.rglob("test_*.py")) - {Path(__file__)}:
        text = path.read_text(encoding="utf-8")
        if "is_timed" in text or "mark.speed" in text:
            marks = dict.fromkeys(MARKS, True) | {"pure": "mark.pure" in text}
            stages = stages_of(path.relative_to(TESTS))
            tiers = [stage.tier for stage in stages if eval(stage.marks or "True", {}, marks)]
            assert tiers == [Tier.SPEED], path


@pytest.mark.long
@pytest.mark.timeout(600)
def test_every_file_has_a_test_in_ci_or_a_reason():
    files = [path.relative_to(TESTS) for path in TESTS.rglob("test_*.py")]
    omitted = {file for file in files if any(one.tier is Tier.ALL for one in stages_of(file))}
    for stage in STAGES:
        if stage.tier in (Tier.QUICK, Tier.CI):
            omitted -= files_in(stage, sorted(omitted))
    excused = [path for paths in NOT_IN_CI.values() for path in paths]
    assert not {file for file in omitted if not any(map(file.is_relative_to, excused))}
    needless = [path for path in excused if not any(one.is_relative_to(path) for one in omitted)]
    assert not needless

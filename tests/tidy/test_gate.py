"""The runner of the stages: its verdicts, how it resumes, and what an interruption leaves."""

import re
import shutil
import signal
from contextlib import suppress

import psutil
import pytest

from tests.support.made_up_stages import ROOT, Project
from tests.support.mentions import assert_mentions
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

FAILS_ONCE = "if not has('tried'): note('tried'); sys.exit(1)"
# Like a node, the child has its own process group, and does not end with its parent.
HANGS_WITH_A_CHILD = """
if not has("released"):
    child = subprocess.Popen(["sleep", "600"], process_group=0)
    try:
        note(sys.argv[1], f"{os.getpid()} {child.pid}")
        wait_for("released")
    finally:
        note(f"{sys.argv[1]} cleaned up")
"""
NEEDS_A_TOOL = """
from pathlib import Path
import pytest
from tests.support.requirements import CHECKS, requires

CHECKS["tool"] = lambda: "" if Path("notes/tool").exists() else "there is none"

@requires("tool")
def test_with_tool(): pass

def test_without_tool(): assert not Path("notes/bug").exists()
"""


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def add_real_tests(project, **options):
    """Add a stage that runs pytest with this project's ``conftest.py``."""
    project.write(
        "pytest.ini", "[pytest]\naddopts = -p no:schemathesis\nmarkers = requires\n speed"
    )
    project.write("tests/made_up/test_made_up.py", NEEDS_A_TOOL)
    project.write("tests/__init__.py", f"__path__.append({str(ROOT / 'tests')!r})")
    shutil.copy(ROOT / "tests" / "conftest.py", project.root / "tests")
    project.add_stage("tests", folders=("made_up",), **options)


def is_alive(pid):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    return False


def test_each_gate_runs_only_its_stages_that_have_not_passed_on_this_commit(project):
    project.add_stage("early", tier="CI")
    project.add_stage("late")
    project.add_stage("timed", tier="SPEED")
    assert project.run("--ci", KVORUM_REQUIRE="all")[0] == 0
    assert project.verdicts() == {"early": "passed", "late": "not run"}
    assert project.take_started() == ["early"]

    code, output = project.run("--all")
    assert (code, project.take_started()) == (0, ["late"])
    assert_mentions(output, "GREEN", "2 of 2", project.git("rev-parse", "HEAD")[:12])
    assert project.run("--speed", "--status")[0] == 1
    for started in (["timed"], []):
        assert (project.run("--speed")[0], project.take_started()) == (0, started)
    assert (project.run("--ci")[0], project.take_started()) == (0, ["early"])


def test_verdict_belongs_to_the_content_of_the_tree(project):
    project.add_stage("one")
    project.run("--all")
    for name in ("source", "untracked"):
        project.write(name, "second")
        assert project.verdicts() == {"one": "not run"}
        code, output = project.run("--all")
        assert code == 0
        assert project.git("rev-parse", "HEAD")[:12] not in output
    assert project.status()["commit"] is None

    project.commit()
    status = project.status()
    assert (status["green"], status["commit"]) == (True, project.git("rev-parse", "HEAD"))
    (project.root / "source").chmod(0o755)
    assert project.verdicts() == {"one": "not run"}


def test_stage_gets_no_verdict_if_the_tree_changes_while_it_runs(project):
    project.add_stage("one", "Path('source').write_text('second')")
    code, output = project.run("--all")
    assert code == 1
    assert_mentions(output, "no verdict", "source")
    assert project.verdicts() == {"one": "not run"}
    project.write("source", "first")
    assert project.verdicts() == {"one": "not run"}


@pytest.mark.parametrize(
    "name", ["KVORUM_FIRST_SEED", "KVORUM_HYPOTHESIS_PROFILE", "PYTEST_ADDOPTS"]
)
def test_pass_with_other_options_does_not_count(project, name):
    project.add_stage("one")
    assert project.run("--all", **{name: "1"})[0] == 0
    assert project.verdicts() == {"one": "not run"}


def test_failure_stays_red_until_the_tree_changes(project):
    project.add_stage("flaky", FAILS_ONCE)
    project.add_stage("sound")
    assert project.run("--all", KVORUM_FIRST_SEED="1")[0] == 1
    assert project.take_started() == ["flaky", "sound"]

    code, output = project.run("flaky")
    assert (code, project.take_started()) == (0, ["flaky"])
    assert "FAILED earlier" in output
    code, output = project.run("--all")
    assert (code, project.take_started()) == (1, ["sound"])
    assert re.search(r"^flaky .* FAILED, although 1 ", output, re.MULTILINE)
    assert_mentions(output, "RED", "1 of 2")

    project.write("source", "fixed")
    assert project.run("--all")[0] == 0


def test_missing_tool_keeps_the_gate_red_until_it_is_installed(project):
    add_real_tests(project, tier="CI")
    code, output = project.run("--ci", KVORUM_REQUIRE="all")
    assert (code, output.splitlines()[-1]) == (1, "1 passed, 1 failed, 0 skipped")
    code, output = project.run("--all")
    assert (code, output.splitlines()[-1]) == (1, "1 passed, 0 failed, 1 skipped")
    assert project.verdicts() == {"tests": "incomplete"}
    (project.notes / "tool").touch()
    assert project.run("--all")[0] == 0


def test_missing_tool_does_not_hide_a_failed_test(project):
    add_real_tests(project)
    (project.notes / "bug").touch()
    project.run("--all", KVORUM_REQUIRE="all")
    [stage] = project.status()["stages"]
    assert stage["verdict"] == "failed"
    assert stage["counts"]["failures"] == ["tests/made_up/test_made_up.py::test_without_tool"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_interruption_leaves_no_process_and_no_verdict(project, number):
    project.add_stage("first")
    project.add_stage("front", HANGS_WITH_A_CHILD)
    project.add_stage("back", HANGS_WITH_A_CHILD, background=True)
    project.add_stage("last")
    notes = [project.notes / name for name in ("front", "back")]
    with project.running("--all") as runner:
        wait_for("both stages", lambda: all(one.exists() and one.read_text() for one in notes))
        runner.send_signal(number)
        assert runner.wait() == 128 + number
    pids = [int(pid) for note in notes for pid in note.read_text().split()]
    wait_for("the end of all processes", lambda: not any(map(is_alive, pids)))
    assert len(list(project.notes.glob("* cleaned up"))) == 2
    assert sorted(project.take_started()) == ["back", "first", "front"]

    (project.notes / "released").touch()
    assert project.run("--all")[0] == 0
    assert sorted(project.take_started()) == ["back", "front", "last"]


def test_background_stage_is_reported_and_recorded_while_others_still_run(project):
    project.add_stage("front", "wait_for('released')")
    project.add_stage("back", "print('priority', os.nice(0))", background=True)
    with project.running("--all") as runner:
        assert "priority 19\n" in iter(runner.stdout.readline, "")
        assert project.verdicts() == {"front": "not run", "back": "passed"}
        (project.notes / "released").touch()
        runner.communicate()
    assert runner.returncode == 0


def test_ci_compiles_beside_the_first_stages_and_reports_every_failure(project):
    project.write("scripts/__init__.py", "")
    project.write("scripts/compiled.py", "print(open('notes/build').read())")
    for name, program, options in (
        ("unit", "wait_for('compiling'); note('tested')", {}),
        (
            "install",
            "note('compiling'); wait_for('tested'); note('build', 'b')",
            {"compiles": True},
        ),
        ("cluster", "assert os.environ['PYTHONPATH'] == 'b'", {"compiled": True}),
        ("seeds", "assert has('build')", {"compiled": True, "background": True}),
    ):
        project.add_stage(name, f"{program}; sys.exit(sys.argv[1].upper())", "CI", **options)
    code, output = project.run("--ci")
    assert code == 1
    assert {"UNIT", "INSTALL", "CLUSTER", "SEEDS"} <= set(output.splitlines())
    assert output.count("FAILED") == 4


@pytest.mark.parametrize(
    ("compiler", "reason"), [("exit('no compiler')", "no compiler"), ("print('.')", "PYTHONPATH")]
)
def test_stage_for_the_compiled_build_never_runs_pure_python(project, compiler, reason):
    project.write("scripts/__init__.py", "")
    project.write("scripts/compiled.py", compiler)
    add_real_tests(project, compiled=True)
    code, output = project.run("tests")
    assert (code, output.splitlines()[-1]) == (1, "0 passed, 0 failed, 0 skipped")
    assert reason in output


def test_cpu_time_includes_child_processes_and_excludes_waiting(project):
    busy = "import time\\nwhile time.process_time() < 0.3: pass"
    project.add_stage("one", f"subprocess.run([sys.executable, '-c', '{busy}']); time.sleep(0.5)")
    project.run("--all")
    [stage] = project.status()["stages"]
    assert 0.3 <= stage["cpu_seconds"] <= stage["seconds"] - 0.4


def test_only_the_gates_need_a_git_checkout(project):
    project.add_stage("one", tier="QUICK")
    shutil.rmtree(project.root / ".git")
    assert project.run()[0] == 0
    assert project.run("--all")[0] == 2

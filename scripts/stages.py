"""Run the stages of ``make test`` in order, and report their durations and test counts.

``python -m scripts.stages`` runs the quick stages, ``--all`` adds the long stages, and ``python -m
scripts.stages drill`` runs only the named stage. Each test belongs to one stage. Tests marked
``long`` belong to a long stage. A failing stage does not stop the following ones.

All stages except ``compiled`` run pure Python. The ``compiled`` stage installs kvorum from its git
URL as users do, compiles it once, and compares the compiled build with pure Python.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parent.parent
# Do not resolve symlinks: the tools are in the virtual environment, not next to the system's
# Python.
TOOLS = Path(sys.executable).parent


@dataclass(frozen=True, slots=True)
class Stage:
    """One stage of the run: either tool commands, or test folders for pytest."""

    name: str
    commands: tuple[tuple[str, ...], ...] = ()
    folders: tuple[str, ...] = ()
    pytest_options: tuple[str, ...] = ()
    long: bool = False


# Tests in one file share clusters, so they must run in the same worker. Two workers help because
# these tests spend most of their time waiting for other processes.
BY_FILE = ("-n", "2", "--dist", "loadfile")

# Each of these two groups of folders has a quick stage, and a long stage for its tests that are
# marked ``long``.
IN_PROCESS = ("unit", "property", "golden", "scripts", "tidy", "portable")
WITH_PROCESSES = ("conformance", "compatibility", "cluster", "docs")

STAGES = (
    Stage(
        "lint",
        commands=(
            ("ruff", "check", "--quiet", "."),
            ("ruff", "format", "--check", "--quiet", "."),
            ("python", "-m", "scripts.typecheck", "linux"),
            ("lint-imports", "--no-cache"),
        ),
    ),
    Stage("unit", folders=IN_PROCESS, pytest_options=("-n", "2", "-m", "not long")),
    Stage("simulation", folders=("simulation",), pytest_options=("-n", "2", "-m", "not long")),
    Stage("cluster", folders=WITH_PROCESSES, pytest_options=(*BY_FILE, "-m", "not long")),
    Stage(
        "platforms", commands=(("python", "-m", "scripts.typecheck", "darwin", "win32"),), long=True
    ),
    Stage("slow", folders=IN_PROCESS, pytest_options=("-n", "2", "-m", "long"), long=True),
    # One test runs seeds on all cores. Work stealing lets the other tests run alongside it.
    Stage(
        "seeds",
        folders=("simulation",),
        pytest_options=("-n", "2", "--dist", "worksteal", "-m", "long"),
        long=True,
    ),
    Stage("faults", folders=WITH_PROCESSES, pytest_options=(*BY_FILE, "-m", "long"), long=True),
    # Drills assert on elapsed time, so they do not run in parallel.
    Stage("drill", folders=("drill",), long=True),
    # These tests check speed only on virtual time, so they can run in parallel.
    Stage(
        "benchmarks",
        folders=("benchmarks",),
        pytest_options=("-n", "2", "--dist", "worksteal"),
        long=True,
    ),
    Stage("compiled", folders=("compiled",), long=True),
)


@dataclass(slots=True)
class Outcome:
    """The result of one stage. ``seconds`` is wall time; ``absent`` means that it has no tests."""

    stage: Stage
    seconds: float
    passed: bool
    absent: bool = False


@dataclass(slots=True)
class Tally:
    """The test counts of all stages, summed from the reports of each pytest run."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0
    lacking: list[str] = field(default_factory=list)

    def read(self, file: Path) -> None:
        for line in file.read_text().splitlines() if file.exists() else []:
            counts = json.loads(line)
            self.passed += counts["passed"]
            self.failed += counts["failed"]
            self.skipped += counts["skipped"]
            self.lacking += counts["lacking"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    names = [stage.name for stage in STAGES]
    parser.add_argument("stages", nargs="*", metavar="STAGE", help=f"any of {', '.join(names)}")
    parser.add_argument("--all", action="store_true", help="run the long stages too")
    arguments = parser.parse_args()
    default_names = [stage.name for stage in STAGES if arguments.all or not stage.long]
    wanted = arguments.stages or default_names
    unknown = [name for name in wanted if name not in names]
    if unknown:
        parser.error(f"unknown stage {', '.join(unknown)}; the stages are {', '.join(names)}")
    if not arguments.all and not arguments.stages:
        os.environ.setdefault("KVORUM_HYPOTHESIS_PROFILE", "quick")
    tally = Tally()
    with TemporaryDirectory() as folder:
        file = Path(folder, "tally")
        outcomes = [run(stage, file) for stage in STAGES if stage.name in wanted]
        tally.read(file)
    report(outcomes, tally)
    return 0 if all(outcome.passed for outcome in outcomes) else 1


def run(stage: Stage, tally: Path) -> Outcome:
    commands = [(str(TOOLS / command[0]), *command[1:]) for command in stage.commands]
    folders = [f"tests/{name}" for name in stage.folders if has_tests(ROOT / "tests" / name)]
    if folders:
        python = (sys.executable, "-m", "pytest", "-q", "--durations=5", "--durations-min=2")
        commands.append((*python, *stage.pytest_options, *folders))
    print(f"== {stage.name}", flush=True)
    start = time.monotonic()
    environment = os.environ | {"KVORUM_TEST_TALLY": str(tally)}
    # The tests start hundreds of processes. Without cached bytecode, each would recompile kvorum.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    passed = True
    for command in commands:
        process = subprocess.run(command, cwd=ROOT, env=environment, check=False)
        if process.returncode != 0:
            print(f"== failed with code {process.returncode}: {' '.join(command)}", flush=True)
            passed = False
    seconds = time.monotonic() - start
    print(f"== {stage.name}: {seconds:.0f} s\n", flush=True)
    return Outcome(stage, seconds, passed, absent=not commands)


def has_tests(folder: Path) -> bool:
    return next(folder.rglob("test_*.py"), None) is not None


def report(outcomes: list[Outcome], tally: Tally) -> None:
    for outcome in outcomes:
        verdict = "no tests yet" if outcome.absent else "ok" if outcome.passed else "FAILED"
        print(f"{outcome.stage.name:<12}{outcome.seconds:>6.0f} s  {verdict}")
    print(f"{'all':<12}{sum(outcome.seconds for outcome in outcomes):>6.0f} s")
    if tally.lacking:
        print("\nSkipped because this machine lacks a requirement (REQUIRE=all makes these fail):")
        for line in tally.lacking:
            print(f"  {line}")
    print(f"\n{tally.passed} passed, {tally.failed} failed, {tally.skipped} skipped", flush=True)


if __name__ == "__main__":
    sys.exit(main())

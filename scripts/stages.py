"""Run the stages of ``make test``, and report their durations and test counts.

``python -m scripts.stages`` runs the quick stages, ``--all`` adds the long stages, and ``python -m
scripts.stages drill`` runs only the named stage. A failing stage does not stop the others.

The quick stages run pure Python. In a full run, the stage ``install`` first installs and compiles
kvorum as users do, and the stages with real processes then run that compiled code. They spend much
of their time waiting, so the stages that only compute run beside them, at the lowest priority.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from threading import Event
from typing import IO

from kvorum.errors import KvorumError
from scripts import compiled

ROOT = Path(__file__).resolve().parent.parent
# Do not resolve symlinks: the tools are in the virtual environment, not next to the system's
# Python.
TOOLS = Path(sys.executable).parent


@dataclass(frozen=True, slots=True)
class Stage:
    """One stage of the run: either tool commands, or paths below ``tests`` for pytest."""

    name: str
    commands: tuple[tuple[str, ...], ...] = ()
    folders: tuple[str, ...] = ()
    pytest_options: tuple[str, ...] = ()
    long: bool = False
    # Whether pytest and the processes that it starts run the compiled build.
    compiled: bool = False
    # Whether the stage runs beside the others in a full run. It must not depend on real time.
    background: bool = False
    # The module that takes pytest's arguments.
    runner: str = "pytest"


# Tests in one file share clusters, so they must run in the same worker.
BY_FILE = ("--dist", "loadfile")
# Work stealing keeps a long test from holding up the tests that are queued behind it.
TWO_WORKERS = ("-n", "2", "--dist", "worksteal")

IN_PROCESS = ("unit", "property", "golden", "scripts", "tidy", "portable")
WITH_PROCESSES = ("conformance", "compatibility", "cluster", "docs")
INSTALLATION = "compiled/test_installed.py"
SEEDS = "simulation/test_seeds.py"

INSTALL = Stage("install", folders=(INSTALLATION,), long=True)
STAGES = (
    INSTALL,
    Stage(
        "lint",
        commands=(
            ("ruff", "check", "--quiet", "."),
            ("ruff", "format", "--check", "--quiet", "."),
            ("python", "-m", "scripts.typecheck", "linux"),
            ("lint-imports", "--no-cache"),
        ),
        background=True,
    ),
    Stage("unit", folders=IN_PROCESS, pytest_options=("-n", "2", "-m", "not long")),
    Stage(
        "simulation",
        folders=("simulation",),
        pytest_options=("-n", "2", "-m", "not long"),
        background=True,
    ),
    Stage(
        "cluster",
        folders=WITH_PROCESSES,
        pytest_options=("-n", "2", *BY_FILE, "-m", "not long"),
    ),
    Stage(
        "platforms",
        commands=(("python", "-m", "scripts.typecheck", "darwin", "win32"),),
        long=True,
        background=True,
    ),
    # These tests patch mistakes into the code, which requires pure Python.
    Stage(
        "scenarios",
        folders=("simulation",),
        pytest_options=(*TWO_WORKERS, "-m", "long", f"--ignore=tests/{SEEDS}"),
        long=True,
        background=True,
    ),
    Stage(
        "seeds",
        folders=(SEEDS,),
        pytest_options=(*TWO_WORKERS, "-m", "long"),
        long=True,
        compiled=True,
        background=True,
    ),
    # Drills assert on elapsed time, so they have only one worker.
    Stage("drill", folders=("drill",), long=True, compiled=True),
    Stage(
        "processes",
        folders=(*WITH_PROCESSES, "golden", "scripts"),
        pytest_options=("-n", "3", *BY_FILE, "-m", "not pure"),
        long=True,
        compiled=True,
    ),
    Stage(
        "benchmarks",
        folders=("benchmarks",),
        pytest_options=(*TWO_WORKERS, "-m", "not pure"),
        long=True,
        compiled=True,
    ),
    # The tests that the two stages above leave out, because they cannot run on the compiled build.
    Stage(
        "pure", folders=(*WITH_PROCESSES, "benchmarks"), pytest_options=("-m", "pure"), long=True
    ),
    # These tests choose a build for each process that they start.
    Stage(
        "compiled",
        folders=("compiled",),
        pytest_options=("-n", "2", *BY_FILE, f"--ignore=tests/{INSTALLATION}"),
        long=True,
    ),
    # These tests mostly wait, so they run side by side on one control plane.
    Stage(
        "kubernetes",
        folders=("kubernetes",),
        pytest_options=("-n", "3", "--dist", "loadgroup"),
        long=True,
        compiled=True,
        runner="tests.support.kubernetes",
    ),
    Stage("slow", folders=IN_PROCESS, pytest_options=("-n", "2", "-m", "long"), long=True),
)


@dataclass(slots=True)
class Outcome:
    """The result of one stage. ``seconds`` is wall time."""

    stage: Stage
    seconds: float
    passed: bool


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
    stages = [stage for stage in STAGES if stage.name in wanted]
    tally, start = Tally(), time.monotonic()
    with TemporaryDirectory() as folder:
        file = Path(folder, "tally")
        outcomes = (
            run_in_parallel(stages, file)
            if INSTALL in stages
            else [run(stage, file) for stage in stages]
        )
        tally.read(file)
    report(outcomes, tally, time.monotonic() - start)
    return 0 if all(outcome.passed for outcome in outcomes) else 1


def run_in_parallel(stages: list[Stage], tally: Path) -> list[Outcome]:
    """Run the background stages beside the others, and print their output at the end."""
    installed = Event()

    def run_in_background(stage: Stage, log: IO[str]) -> Outcome:
        if stage.compiled:
            installed.wait()
        return run(stage, tally, log)

    with TemporaryFile("a+", errors="replace") as log:
        thread = ThreadPoolExecutor(1)
        try:
            futures = [
                thread.submit(run_in_background, stage, log) for stage in stages if stage.background
            ]
            outcomes = [run(INSTALL, tally)]
            installed.set()
            outcomes += [
                run(stage, tally)
                for stage in stages
                if stage is not INSTALL and not stage.background
            ]
            print("== waiting for the background stages\n", flush=True)
            outcomes += [future.result() for future in futures]
        finally:
            thread.shutdown(wait=False, cancel_futures=True)
            installed.set()
        log.seek(0)
        print(log.read(), end="")
    return outcomes


def run(stage: Stage, tally: Path, log: IO[str] | None = None) -> Outcome:
    """Run a stage. With ``log``, run it at the lowest priority and write its output there."""
    commands = [(str(TOOLS / command[0]), *command[1:]) for command in stage.commands]
    if stage.folders:
        python = (sys.executable, "-m", stage.runner, "-q", "--durations=5", "--durations-min=2")
        # At the lowest priority, a test can get almost no CPU time for minutes.
        timeout = ("--timeout=900",) if log else ()
        commands.append(
            (*python, *timeout, *stage.pytest_options, *(f"tests/{name}" for name in stage.folders))
        )
    say = partial(print, file=log, flush=True)
    say(f"== {stage.name}")
    start = time.monotonic()
    environment = os.environ | {"KVORUM_TEST_TALLY": str(tally)}
    # The tests start hundreds of processes. Without cached bytecode, each would recompile kvorum.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    if stage.compiled:
        try:
            environment |= {"PYTHONPATH": str(compiled.folder()), "KVORUM_TEST_BUILD": "compiled"}
        except KvorumError as error:
            say(f"== failed, because this stage needs the compiled build: {error}\n")
            return Outcome(stage, time.monotonic() - start, passed=False)
    priority = ("nice", "-n", "19") if log else ()
    passed = True
    for command in commands:
        code = subprocess.call(
            (*priority, *command), cwd=ROOT, env=environment, stdout=log, stderr=log
        )
        if code != 0:
            say(f"== failed with code {code}: {' '.join(command)}")
            passed = False
    seconds = time.monotonic() - start
    say(f"== {stage.name}: {seconds:.0f} s\n")
    return Outcome(stage, seconds, passed)


def report(outcomes: list[Outcome], tally: Tally, seconds: float) -> None:
    for outcome in outcomes:
        verdict = "ok" if outcome.passed else "FAILED"
        build = " (compiled)" if outcome.stage.compiled else ""
        print(f"{outcome.stage.name:<12}{outcome.seconds:>6.0f} s  {verdict}{build}")
    print(f"{'all':<12}{seconds:>6.0f} s")
    if tally.lacking:
        print("\nSkipped because this machine lacks a requirement (REQUIRE=all makes these fail):")
        for line in tally.lacking:
            print(f"  {line}")
    print(f"\n{tally.passed} passed, {tally.failed} failed, {tally.skipped} skipped", flush=True)


if __name__ == "__main__":
    sys.exit(main())

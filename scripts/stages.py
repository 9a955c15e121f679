"""Run the stages of ``stage_list.py``, and report their durations and test counts.

``python -m scripts.stages`` runs a selection from the quick stages (``quick_selection.py``), and
``python -m scripts.stages unit`` runs all of the named stage. A failing stage does not stop the
others. The duration of each test is stored in ``test-results/STAGE.xml``.

The quick stages run pure Python. In a longer run, the stage ``install`` meanwhile installs and
compiles kvorum as users do, and the stages that need that compiled code wait for it.

Most stages leave a core idle at times, so the stages that only compute run beside them, at the
lowest priority.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor, as_completed, wait
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import IO

from kvorum.errors import KvorumError
from scripts import compiled
from scripts.stage_list import INSTALL, STAGES, Stage, Tier

ROOT = Path(__file__).resolve().parent.parent
# Do not resolve symlinks: the tools are in the virtual environment, not next to the system's
# Python.
TOOLS = Path(sys.executable).parent
# Several background stages use only one core, so one stage at a time would leave a core idle.
BACKGROUND_STAGES_AT_ONCE = 2


@dataclass(slots=True)
class Outcome:
    """The result of one stage. ``seconds`` is wall time."""

    stage: Stage
    seconds: float
    passed: bool
    output: str = ""  # Empty if the stage has printed its output directly.


@dataclass(slots=True)
class Tally:
    """The test counts of all stages, summed from the reports of each pytest run."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0
    lacking: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def read(self, file: Path) -> None:
        for line in file.read_text().splitlines() if file.exists() else []:
            counts = json.loads(line)
            self.passed += counts["passed"]
            self.failed += counts["failed"]
            self.skipped += counts["skipped"]
            self.lacking += counts["lacking"]
            self.failures += counts["failures"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    names = [stage.name for stage in STAGES]
    parser.add_argument("stages", nargs="*", metavar="STAGE", help=f"any of {', '.join(names)}")
    parser.add_argument("--ci", action="store_true", help="run the stages of CI")
    parser.add_argument("--all", action="store_true", help="run all stages")
    arguments = parser.parse_args()
    unknown = [name for name in arguments.stages if name not in names]
    if unknown:
        parser.error(f"unknown stage {', '.join(unknown)}; the stages are {', '.join(names)}")
    tier = Tier.ALL if arguments.all else Tier.CI if arguments.ci else Tier.QUICK
    stages = [stage for stage in STAGES if stage.name in arguments.stages] or stages_up_to(tier)
    tally, start = Tally(), time.monotonic()
    with TemporaryDirectory() as folder:
        file = Path(folder, "tally")
        outcomes = (
            run_in_parallel(stages, file)
            if {stage.background for stage in stages} == {False, True}
            else [run(stage, file) for stage in stages]
        )
        tally.read(file)
    report(outcomes, tally, time.monotonic() - start)
    return 0 if all(outcome.passed for outcome in outcomes) else 1


def stages_up_to(tier: Tier) -> list[Stage]:
    """Return the stages of a tier and of the earlier tiers, with that tier's options."""
    options = ("-p", "scripts.quick_selection") if tier is Tier.QUICK else ()
    profile = "default" if tier is Tier.ALL else "quick"
    return [
        replace(stage, pytest_options=(*stage.pytest_options, *options), hypothesis_profile=profile)
        if stage.tier is Tier.QUICK
        else stage
        for stage in STAGES
        if stage.tier.value <= tier.value
    ]


def run_in_parallel(stages: list[Stage], tally: Path) -> list[Outcome]:
    """Run ``install`` and the background stages beside the others, and print their output last."""
    installation: list[Future[Outcome]] = []

    def run_when_ready(stage: Stage) -> Outcome:
        if stage.compiled:
            wait(installation)
        if not stage.background and stage is not INSTALL:
            return run(stage, tally)
        with TemporaryFile("a+", errors="replace") as log:
            outcome = run(stage, tally, log)
            log.seek(0)
            return replace(outcome, output=log.read())

    installer, threads = ThreadPoolExecutor(1), ThreadPoolExecutor(BACKGROUND_STAGES_AT_ONCE)
    try:
        if INSTALL in stages:
            installation.append(installer.submit(run_when_ready, INSTALL))
        futures = [threads.submit(run_when_ready, stage) for stage in stages if stage.background]
        outcomes = [
            run_when_ready(stage)
            for stage in stages
            if stage is not INSTALL and not stage.background
        ]
        print("== waiting for the background stages\n", flush=True)
        for future in as_completed(installation + futures):
            outcomes.append(future.result())
            print(outcomes[-1].output, end="", flush=True)
    finally:
        threads.shutdown(wait=False, cancel_futures=True)
        installer.shutdown(wait=False)
    return outcomes


def run(stage: Stage, tally: Path, log: IO[str] | None = None) -> Outcome:
    """Run a stage. With ``log`` for its output, a background stage gets the lowest priority."""
    commands = [(str(TOOLS / command[0]), *command[1:]) for command in stage.commands]
    if stage.folders:
        python = (sys.executable, "-m", stage.runner, "-q", "--durations=5", "--durations-min=2")
        # At the lowest priority, a test can get almost no CPU time for minutes.
        timeout = ("--timeout=3600",) if log else ()
        options = (*timeout, f"--junitxml=test-results/{stage.name}.xml", *stage.pytest_options)
        ignored = [f"--ignore=tests/{name}" for name in stage.ignored]
        paths = [f"tests/{name}" for name in stage.folders]
        commands.append((*python, *options, "-m", stage.marks, *ignored, *paths))
    say = partial(print, file=log, flush=True)
    say(f"== {stage.name}")
    start = time.monotonic()
    environment = os.environ | {"KVORUM_TEST_TALLY": str(tally)}
    environment.setdefault("KVORUM_HYPOTHESIS_PROFILE", stage.hypothesis_profile)
    # The tests start hundreds of processes. Without cached bytecode, each would recompile kvorum.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    if stage.compiled:
        try:
            environment |= {"PYTHONPATH": str(compiled.folder()), "KVORUM_TEST_BUILD": "compiled"}
        except KvorumError as error:
            say(f"== failed, because this stage needs the compiled build: {error}\n")
            return Outcome(stage, time.monotonic() - start, passed=False)
    priority = ("nice", "-n", "19") if log and stage.background else ()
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
        print(f"{outcome.stage.name:<14}{outcome.seconds:>6.0f} s  {verdict}{build}")
    print(f"{'all':<14}{seconds:>6.0f} s")
    if tally.lacking:
        print("\nSkipped because this machine lacks a requirement (REQUIRE=all makes these fail):")
        for line in tally.lacking:
            print(f"  {line}")
    if tally.failures:
        print("\nFailed tests:", *tally.failures, sep="\n  ")
    print(f"\n{tally.passed} passed, {tally.failed} failed, {tally.skipped} skipped", flush=True)


if __name__ == "__main__":
    sys.exit(main())

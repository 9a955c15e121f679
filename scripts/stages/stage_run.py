"""Runs the commands of one stage, and judges their results."""

import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from tempfile import NamedTemporaryFile, TemporaryFile
from typing import IO, Final

import msgspec

from scripts.stage_list import Stage
from scripts.stages.processes import Processes
from scripts.stages.verdicts import Counts, Outcome, Verdict, options_of, total

# Do not resolve symlinks: the tools are in the virtual environment, not next to the system's
# Python.
TOOLS: Final = Path(sys.executable).parent
TESTS_FAILED: Final = 1  # An exit code of pytest.


class StageRun:
    """With a ``log`` for its output, a background stage gets the lowest priority."""

    def __init__(self, stage: Stage, processes: Processes, log: IO[str] | None) -> None:
        self._stage = stage
        self._processes = processes
        self._log = log
        self._cpu_seconds = 0.0
        self._environment = {"KVORUM_HYPOTHESIS_PROFILE": stage.hypothesis_profile, **os.environ}
        # Tests start hundreds of processes. Without cached bytecode, each would recompile kvorum.
        self._environment.pop("PYTHONDONTWRITEBYTECODE", None)

    def run(self) -> Outcome:
        stage, start = self._stage, time.monotonic()
        self._say(f"== {stage.name}")
        with NamedTemporaryFile(prefix="kvorum-tally-") as tally:
            self._environment["KVORUM_TEST_TALLY"] = tally.name
            code = self._use_compiled_build() if stage.compiled else 0
            codes = [code] if code else [self._call(one, self._log) for one in self._commands()]
            counts = total(msgspec.json.decode(line, type=Counts) for line in tally)
        verdict, seconds = _judge(codes, counts), time.monotonic() - start
        self._say(f"== {stage.name}: {verdict.value} in {seconds:.0f} s\n")
        return Outcome(stage.name, verdict, options_of(stage), seconds, self._cpu_seconds, counts)

    def _use_compiled_build(self) -> int:
        """Compile if necessary, and return the exit code of that."""
        with TemporaryFile("w+") as output:
            code = self._call((sys.executable, "-m", "scripts.compiled"), output)
            output.seek(0)
            folder = output.read().strip()
        self._environment |= {"PYTHONPATH": folder, "KVORUM_TEST_BUILD": "compiled"}
        return code

    def _commands(self) -> list[tuple[str, ...]]:
        stage = self._stage
        commands = [(str(TOOLS / command[0]), *command[1:]) for command in stage.commands]
        if stage.folders:
            runner = (sys.executable, "-m", stage.runner, "-q", "--durations=5")
            # At the lowest priority, a test can get almost no CPU time for minutes.
            timeout = ("--timeout=3600",) if self._log else ()
            report = ("--durations-min=2", f"--junitxml=test-results/{stage.name}.xml")
            options = (*timeout, *report, *stage.pytest_options, "-m", stage.marks)
            ignored = [f"--ignore=tests/{name}" for name in stage.ignored]
            paths = [f"tests/{name}" for name in stage.folders]
            commands.append((*runner, *options, *ignored, *paths))
        priority = ("nice", "-n", "19") if self._log and stage.background else ()
        return [(*priority, *command) for command in commands]

    def _call(self, command: Sequence[str], output: IO[str] | None) -> int:
        code, cpu_seconds = self._processes.call(command, self._environment, output, self._log)
        self._cpu_seconds += cpu_seconds
        if code != 0:
            self._say(f"== failed with code {code}: {' '.join(command)}")
        return code

    def _say(self, text: str) -> None:
        print(text, file=self._log, flush=True)


def _judge(codes: list[int], counts: Counts) -> Verdict:
    # With KVORUM_REQUIRE=all, a missing requirement fails pytest, but says nothing about the tree.
    only_requirements_failed = counts.failed > 0 and not counts.failures
    accepted = (0, TESTS_FAILED) if only_requirements_failed else (0,)
    if any(code not in accepted for code in codes):
        return Verdict.FAILED
    return Verdict.INCOMPLETE if counts.lacking or only_requirements_failed else Verdict.PASSED

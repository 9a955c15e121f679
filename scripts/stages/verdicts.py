"""Stores the outcome of each run of a stage, and derives the stage's state on a working tree.

- A pass counts only for the same tree and the same options (``options_of``).
- A failure counts for the same tree, whatever the options were, and no later pass cancels it. A
  test that fails only sometimes has found a bug, either in the product or in itself.
- A stage that could not run a test because the machine lacks a requirement is incomplete. It is not
  green, and runs again the next time.
"""

import os
import platform
import sys
import time
from collections.abc import Iterable
from enum import Enum
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from scripts.stage_list import Stage
from scripts.stages.working_tree import WorkingTree

FOLDER: Final = Path("test-results", "verdicts")
# The prefixes of the environment variables that change what a stage tests.
VARIABLES: Final = ("KVORUM_", "PYTEST_ADDOPTS", "PYTHONPATH", "PYTHONOPTIMIZE", "PYTHONHASHSEED")
# This one only decides how a missing requirement is reported. Neither way is a pass.
REQUIRE: Final = "KVORUM_REQUIRE"


class Verdict(Enum):
    PASSED = "passed"
    FAILED = "failed"
    INCOMPLETE = "incomplete"
    NOT_RUN = "not run"


class Counts(msgspec.Struct):
    """The results of tests, as ``tests/conftest.py`` writes them after each run of pytest."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0
    # The tests that this machine cannot run, each with its missing requirement.
    lacking: list[str] = []
    # The tests that failed for any other reason.
    failures: list[str] = []


class Outcome(msgspec.Struct):
    """One run of a stage, or the state of a stage after all its runs on a tree."""

    stage: str
    verdict: Verdict
    options: str = ""
    seconds: float = 0.0
    # Includes all processes whose exit the stage has waited for.
    cpu_seconds: float = 0.0
    counts: Counts = msgspec.field(default_factory=Counts)
    # How often the stage has passed on the tree on which it has also failed.
    other_passes: int = 0


def total(parts: Iterable[Counts]) -> Counts:
    result = Counts()
    for part in parts:
        result.passed += part.passed
        result.failed += part.failed
        result.skipped += part.skipped
        result.lacking += part.lacking
        result.failures += part.failures
    return result


def options_of(stage: Stage) -> str:
    """Return a digest of everything outside the tree that decides what a stage tests."""
    variables = sorted(
        (name, value)
        for name, value in os.environ.items()
        if name.startswith(VARIABLES) and name != REQUIRE
    )
    python = (sys.version, sys.platform, platform.machine())
    return sha256(repr((stage, python, variables)).encode()).hexdigest()[:16]


class Verdicts:
    """The outcomes of all runs on one tree. Each has its own file, so runners may overlap."""

    def __init__(self, root: Path, tree: WorkingTree) -> None:
        self.tree = tree
        self._folder = root / FOLDER / tree.digest

    def record(self, outcome: Outcome) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        draft = self._folder / f"{outcome.stage}.{time.time_ns()}.draft"
        with draft.open("wb") as file:
            file.write(msgspec.json.encode(outcome))
            file.flush()
            os.fsync(file.fileno())
        draft.rename(draft.with_suffix(".json"))

    def state_of(self, stage: Stage) -> Outcome:
        files = sorted(self._folder.glob(f"{stage.name}.*.json"))
        runs = [msgspec.json.decode(file.read_bytes(), type=Outcome) for file in files]
        passes = [run for run in runs if run.verdict is Verdict.PASSED]
        if failures := [run for run in runs if run.verdict is Verdict.FAILED]:
            return msgspec.structs.replace(failures[0], other_passes=len(passes))
        options = options_of(stage)
        same = [run for run in (*runs, *passes) if run.options == options]
        return same[-1] if same else Outcome(stage.name, Verdict.NOT_RUN)

"""A pytest plugin that runs the collected tests against each mutant.

A first run without mutants records which tests reach each mutation. Each mutant then gets a forked
process, which runs only those tests, and stops at the first failure.
"""

import gc
import time
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator
from enum import StrEnum
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from scripts.mutation.isolation import WALL_SECONDS_MAX, Aborted, Hung, limit_time, run_forked
from scripts.mutation.mutants import Mutation
from scripts.mutation.patching import Module, Probe, probe_of

# A test hangs if it takes this many times its usual CPU time, plus the margin.
HANG_FACTOR: Final = 10
HANG_MARGIN_SECONDS: Final = 3


class Mutant(NamedTuple):
    module: Module
    function: str
    mutation: Mutation
    tests: tuple[Path, ...]  # The files and directories of its nearest tests.

    @property
    def label(self) -> str:
        node = self.mutation.node
        place = f"{self.module.path}:{node.lineno}:{node.col_offset + 1}"
        return f"{place} {self.function}: {self.mutation.description}"


class Verdict(StrEnum):
    CAUGHT = "caught"
    HUNG = "hung"
    SURVIVED = "survived"
    UNREACHED = "unreached"
    UNDECIDED = "undecided"


NOTICED: Final = (Verdict.CAUGHT, Verdict.HUNG)


class _Baseline(NamedTuple):
    """The result of one test without mutants."""

    failure: str
    cpu_seconds: float
    reached: set[Probe]


def _is_long_simulation(item: pytest.Item) -> bool:
    return item.nodeid.startswith("tests/simulation/") and any(item.iter_markers("long"))


class Runner:
    """Prints a verdict for each mutant. Tests are identified by their position in the session."""

    def __init__(self, mutants: list[Mutant], has_long_simulations: bool) -> None:
        self.verdicts: Counter[Verdict] = Counter()
        self._mutants = mutants
        self._has_long_simulations = has_long_simulations
        self._items: list[pytest.Item] = []
        self._baselines: list[_Baseline] = []
        self._failure = ""
        self._reached: set[Probe] = set()
        self._reached_by_fixture: defaultdict[str, set[Probe]] = defaultdict(set)
        self._passes_alone: dict[int, bool] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failure = f"{report.nodeid}\n{report.longreprtext}"

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self) -> tuple[str, str, str]:
        """Turn off pytest's progress output."""
        return "", "", ""

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef[object]
    ) -> Generator[None, object, object]:
        """Credit the code that a shared fixture runs to all tests that use the fixture."""
        value = yield
        if fixturedef.scope != "function":
            self._reached_by_fixture[fixturedef.argname] |= self._reached
        return value

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed or not session.items:
            pytest.exit("the tests could not be collected")
        self._items = [
            item
            for item in session.items
            if self._has_long_simulations or not _is_long_simulation(item)
        ]
        gc.freeze()  # Otherwise a collection would copy all memory of a forked process.
        self._baselines = run_forked(self._measure)
        for baseline in self._baselines:
            if baseline.failure:
                pytest.exit(f"a test fails without any mutant: {baseline.failure}")
        for mutant in self._mutants:
            verdict, cause = self._judge(mutant)
            self.verdicts[verdict] += 1
            line = f"{verdict:9} {mutant.label}"
            print(f"{line} ({cause})" if cause else line, flush=True)
        return True

    def _measure(self) -> list[_Baseline]:
        probes = {probe_of(mutant.mutation) for mutant in self._mutants}
        for module in {mutant.module for mutant in self._mutants}:
            module.instrument(probes, self._reached)
        baselines = []
        for test, cpu_seconds in self._run(list(range(len(self._items)))):
            for name in getattr(self._items[test], "fixturenames", ()):
                self._reached |= self._reached_by_fixture[name]
            baselines.append(_Baseline(self._failure, cpu_seconds, set(self._reached)))
            self._reached.clear()
        return baselines

    def _judge(self, mutant: Mutant) -> tuple[Verdict, str]:
        probe = probe_of(mutant.mutation)
        tests = [
            test
            for test, baseline in enumerate(self._baselines)
            if probe in baseline.reached
            and any(self._items[test].path.is_relative_to(path) for path in mutant.tests)
        ]
        if not tests:
            return Verdict.UNREACHED, ""
        tests.sort(key=lambda test: self._baselines[test].cpu_seconds)

        def run_mutant() -> int | None:
            mutant.module.mutate(mutant.mutation)
            return self._first_failure(tests)

        try:
            failed = run_forked(run_mutant)
        except Hung:
            return Verdict.HUNG, ""
        except Aborted as error:
            return Verdict.UNDECIDED, str(error)
        if failed is None:
            return Verdict.SURVIVED, ""
        # The tests have run in a new order, so the failure might not be due to the mutant.
        if failed not in self._passes_alone:
            self._passes_alone[failed] = run_forked(lambda: self._first_failure([failed])) is None
        if not self._passes_alone[failed]:
            return Verdict.UNDECIDED, f"{self._items[failed].nodeid} depends on other tests"
        return Verdict.CAUGHT, self._items[failed].nodeid

    def _first_failure(self, tests: list[int]) -> int | None:
        return next((test for test, _ in self._run(tests) if self._failure), None)

    def _run(self, tests: list[int]) -> Iterator[tuple[int, float]]:
        """Run tests in this process until one fails, and yield each with its CPU time."""
        items = [self._items[test] for test in tests]
        for test, (item, following) in zip(tests, pairwise([*items, None]), strict=True):
            usual = self._baselines[test].cpu_seconds if self._baselines else WALL_SECONDS_MAX
            limit_time(HANG_FACTOR * usual + HANG_MARGIN_SECONDS)
            started = time.process_time()
            self._items[test].ihook.pytest_runtest_protocol(item=item, nextitem=following)
            yield test, time.process_time() - started
            if self._failure:
                return

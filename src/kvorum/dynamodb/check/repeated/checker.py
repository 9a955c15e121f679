"""Runs each test as often as its proof needs, and attaches the findings to its report."""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from traceback import TracebackException, walk_tb
from typing import Any, Final

import pytest

from kvorum.dynamodb.check.partial_results import Handling, Observation, neglects_in
from kvorum.dynamodb.check.repeated.hidden_runs import HiddenRun
from kvorum.dynamodb.check.repeated.page_keys import KeyUse, PageKeys
from kvorum.dynamodb.check.repeated.proof import Knowledge, Proof, Prover, Run, Verdict
from kvorum.dynamodb.check.repeated.summary import CheckOutcome
from kvorum.dynamodb.check.report import Failure
from kvorum.dynamodb.check.strict.call_sites import PACKAGE_FOLDERS, CallSite, Line
from kvorum.dynamodb.check.strict.findings import Finding, Place
from kvorum.dynamodb.check.strict.request_labels import RequestLabels
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.trial import Cause, Effect, Result, Selection
from kvorum.testing.dynamodb_plugin import NODE, USES_NODE, WILL_REPEAT
from kvorum.testing.strict_plugin import (
    LABELS,
    UNITTEST_FIXTURES,
    Marking,
    marking_of,
    start_labels,
)

FIX_OF_HANDLED: Final = (
    "the program sends the further requests that this needs, so check how it combines their results"
)


@dataclass
class _Trial:
    """The trial of the current run, and what has been observed in it."""

    selection: Selection | None  # None for the plain node.
    result: Result = field(default_factory=Result)
    key_uses: dict[Cause, KeyUse] = field(default_factory=dict)
    observations: list[Observation] = field(default_factory=list)


class Checker:
    """The hooks of the process that runs the tests."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._knowledge = Knowledge(config.getoption("--kvorum-fail-on-risks"))
        patch = pytest.MonkeyPatch()
        config.add_cleanup(patch.undo)
        self._page_keys = PageKeys(patch)
        self._trial = _Trial(None)
        self._passed: list[_Trial] = []  # The trials that the current test has passed.
        self._has_program_calls = False
        self._timeout: Any = None  # The settings of pytest-timeout for the current test, if any.

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> bool | None:
        if not _is_checked(item):
            return None
        assert isinstance(item, pytest.Function)
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        self._has_program_calls, self._passed = False, []
        runs, verdict = self._prove(item, nextitem)
        shown, labels = runs[verdict.shown.number], self._config.stash.get(LABELS, None)
        neglects = [
            neglect
            for trial in self._passed
            for neglect in neglects_in(trial.result, trial.observations)
        ]
        outcome: CheckOutcome = {
            "conclusion": verdict.conclusion.value,
            "bugs": [_proved(one, labels) for one in verdict.proofs if one.is_bug],
            "risks": [_proved(one, labels) for one in verdict.proofs if not one.is_bug],
            "unnoticed_bugs": [_finding(one.effect, one.line) for one in neglects if one.is_bug],
            "unproved": [_finding(one.effect, one.line) for one in neglects if not one.is_bug],
            "paginating_lines": self._paginating_lines(),
            "has_program_calls": self._has_program_calls,
            "runs": len(runs),
        }
        # pytest's types do not declare extra attributes of a report, but pytest keeps them, and
        # pytest-xdist sends them to the process that prints the summary.
        shown.reports[0].kvorum_check_outcome = outcome  # type: ignore[attr-defined]
        shown.report(last=runs[-1])
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        self._timeout = None
        return True

    def _paginating_lines(self) -> list[Place]:
        return [
            (line.file, line.number, cause.behavior.value)
            for trial in self._passed
            for cause, line, handling in trial.observations
            if handling is Handling.HANDLED and cause.behavior is Behavior.SHORT_PAGES
        ]

    def _prove(
        self, item: pytest.Function, next_item: pytest.Item | None
    ) -> tuple[list[HiddenRun], Verdict]:
        plan, runs = Prover(self._knowledge).plan(), list[HiddenRun]()
        selection, verdict = next(plan), None
        properties = item.user_properties.copy()
        while verdict is None:
            trial = self._trial = _Trial(selection)
            item.stash[WILL_REPEAT] = False
            item.user_properties[:] = properties
            if runs and self._timeout is not None:
                item.ihook.pytest_timeout_cancel_timer(item=item)
                item.ihook.pytest_timeout_set_timer(item=item, settings=self._timeout)
            run = HiddenRun(item)
            run.set_up_and_call()
            has_failed = any(report.failed for report in run.reports)
            is_skipped = not has_failed and run.reports[-1].skipped
            if not has_failed and not is_skipped:
                self._passed.append(trial)
            try:
                selection = plan.send(
                    Run(len(runs), has_failed, is_skipped, trial.result, trial.key_uses)
                )
            except StopIteration as end:
                verdict = end.value
            runs.append(run)
            will_repeat = item.stash[WILL_REPEAT] = verdict is None
            run.tear_down(next_item, will_repeat)
        self._trial = _Trial(None)
        return runs, verdict

    @pytest.hookimpl(tryfirst=True, optionalhook=True)
    def pytest_timeout_set_timer(self, settings: Any) -> None:
        """Remember a test's time limit, which applies to each of its runs."""
        self._timeout = settings

    @pytest.hookimpl(hookwrapper=True)  # pluggy before 1.2 supports only this style of wrapper.
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, Any, None]:
        """Apply the trial to the test itself, but not to its fixtures."""
        if self._trial.selection is None or USES_NODE not in item.stash:
            yield
            return
        with self._running_trial(item, self._trial.selection):
            yield

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
        report = (yield).get_result()
        if report.failed and call.excinfo is not None:
            report.kvorum_failure = _failure(call.excinfo.value, self._config.rootpath)

    @contextmanager
    def _running_trial(self, item: pytest.Item, selection: Selection) -> Generator[None]:
        node, trial = self._config.stash[NODE], self._trial
        without = [*self._config.getoption("--kvorum-without")]
        node.start_trial(selection, without + (marking_of(item) or Marking()).omitted)
        labels = start_labels(self._config)
        labels.exempts_tests = True
        labels.sites.add_test_file(item.path)
        labels.name_program_calls()
        self._page_keys.start(labels.current_site, partial(_applies, labels))
        case = getattr(item, "instance", None)
        try:
            with pytest.MonkeyPatch.context() as patch:
                for name in UNITTEST_FIXTURES:  # pytest runs them as part of the test.
                    if method := getattr(case, name, None):
                        patch.setattr(case, name, partial(_run_exempt, labels, method))
                yield
        finally:
            trial.key_uses, trial.observations = self._page_keys.stop()
            self._has_program_calls |= labels.strict_requests > 0
            trial.result = node.end_trial()


def _is_checked(item: pytest.Item) -> bool:
    """A doctest cannot be repeated, and a test that is marked as fully strict stays so."""
    try:
        marking = marking_of(item)
    except TypeError:
        return False  # The marker is invalid, which fails the test when it runs as usual.
    return isinstance(item, pytest.Function) and (marking is None or marking.is_for_program)


def _run_exempt(
    labels: RequestLabels, method: Callable[..., None], /, *arguments: Any, **options: Any
) -> None:
    __tracebackhide__ = True
    labels.exempts_all = True
    try:
        method(*arguments, **options)
    finally:
        labels.exempts_all = False


def _applies(labels: RequestLabels, site: CallSite, behavior: Behavior) -> bool:
    return not labels.exempts_all and behavior not in labels.accepted.behaviors(site.callers)


def _failure(error: BaseException, root: Path) -> Failure:
    """Describe an error, with the innermost line of the project that has led to it."""
    # Unlike ``str(error)``, this tolerates an error whose ``__str__`` fails.
    message = str(TracebackException(type(error), error, None)).strip().partition("\n")[0]
    text = f"{type(error).__name__}: {message}" if message else type(error).__name__
    for frame, number in reversed([*walk_tb(error.__traceback__)]):
        path, function = Path(frame.f_code.co_filename), frame.f_code.co_qualname
        if path.is_relative_to(root) and {*path.parts}.isdisjoint(PACKAGE_FOLDERS):
            file = path.relative_to(root).as_posix()
            return {"file": file, "line": number, "function": function, "error": text}
    return {"file": None, "line": None, "function": None, "error": text}


def _proved(proof: Proof, labels: RequestLabels | None) -> Finding:
    caller = proof.effect.cause.caller
    return _finding(proof.effect, proof.line or (labels.lines.get(caller) if labels else None))


def _finding(effect: Effect, line: Line | None) -> Finding:
    behavior = effect.cause.behavior
    is_combined = behavior in (Behavior.SHORT_PAGES, Behavior.UNPROCESSED_ITEMS)
    return {
        "file": line.file if line else None,
        "line": line.number if line else None,
        "function": line.function if line else None,
        "behavior": behavior.value,
        "problem": effect.problem,
        "fix": FIX_OF_HANDLED if effect.is_handled and is_combined else effect.fix,
    }

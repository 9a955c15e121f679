"""Runs a test several times, and lets pytest report only one of the runs.

pytest has no public way to do this. Like other plugins that repeat tests, this module follows
``_pytest.runner.runtestprotocol``, and resets the private state that a run leaves in its item.
"""

from bdb import BdbQuit
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Literal, NamedTuple

import pytest


class _Phase(NamedTuple):
    report: pytest.TestReport
    call: pytest.CallInfo[None] | None  # None for the report of a subtest.


class HiddenRun:
    """One run of a test, whose reports are held back."""

    def __init__(self, item: pytest.Function) -> None:
        self._item = item
        self._phases: list[_Phase] = []

    @property
    def reports(self) -> list[pytest.TestReport]:
        return [phase.report for phase in self._phases]

    def set_up_and_call(self) -> None:
        item: Any = self._item
        if not item._request:
            item._initrequest()
        item._report_sections.clear()
        if self._run_phase("setup").passed and not item.config.getoption("setuponly", False):
            self._run_phase("call")

    def tear_down(self, next_item: pytest.Item | None, will_repeat: bool) -> None:
        item: Any = self._item
        if will_repeat:
            next_item = item.parent  # This keeps all fixtures with a wider scope than the test.
        elif item.session.shouldfail or item.session.shouldstop:
            next_item = None
        try:
            self._run_phase("teardown", nextitem=next_item)
        finally:
            item._request, item.funcargs = False, None

    def report(self, last: "HiddenRun") -> None:
        """Report this run, and any error of the ``last`` run's teardown of the wider fixtures."""
        phases, hook = self._phases.copy(), self._item.ihook
        if last._phases[-1].report.failed:
            phases[-1] = last._phases[-1]
        for report, call in phases:
            hook.pytest_runtest_logreport(report=report)
            if call and call.excinfo and report.failed and not call.excinfo.errisinstance(BdbQuit):
                hook.pytest_exception_interact(node=self._item, call=call, report=report)

    def _run_phase(
        self, when: Literal["setup", "call", "teardown"], **arguments: Any
    ) -> pytest.TestReport:
        item = self._item
        run = getattr(item.ihook, f"pytest_runtest_{when}")
        stops = (
            pytest.exit.Exception,
            *[KeyboardInterrupt] * (not item.config.getoption("usepdb")),
        )
        with self._holding_back_subtests():
            call = pytest.CallInfo.from_call(lambda: run(item=item, **arguments), when, stops)
        report: pytest.TestReport = item.ihook.pytest_runtest_makereport(item=item, call=call)
        self._phases.append(_Phase(report, call))
        return report

    @contextmanager
    def _holding_back_subtests(self) -> Iterator[None]:
        """Subtests report themselves while their test is running."""
        manager: Any = self._item.config.pluginmanager
        call_hook = manager._inner_hookexec

        def call_other_hook(name: str, methods: Any, arguments: Any, is_first_result: bool) -> Any:
            if name == "pytest_runtest_logreport":
                self._phases.append(_Phase(arguments["report"], None))
            elif name != "pytest_exception_interact":
                return call_hook(name, methods, arguments, is_first_result)
            return []

        manager._inner_hookexec = call_other_hook
        try:
            yield
        finally:
            manager._inner_hookexec = call_hook

"""Reports the bugs and risks at the end of a run with ``--kvorum-check``.

The process that runs a test attaches a ``CheckOutcome`` to the test's first report, with which it
also reaches the controller of pytest-xdist.
"""

from collections.abc import Collection, Iterator
from typing import Any, Final, TypedDict

import pytest

from kvorum.testing.check.proof import Conclusion
from kvorum.testing.strict.findings import (
    SHOWN_MAX,
    Finding,
    FindingList,
    counted,
    description_of,
    how_to_accept,
    place_of,
    write_document,
)

TESTS_SHOWN_MAX: Final = 5
NOTHING_CHECKED: Final = (
    "The check saw no DynamoDB call of the program through boto3. Calls that come directly from "
    "tests or fixtures are exempt. If your program is in a test file or folder, use "
    "--kvorum-dynamodb --kvorum-strict instead."
)


class CheckOutcome(TypedDict):
    """The conclusion and the findings from all runs of one test."""

    conclusion: str  # The value of a ``Conclusion``.
    bugs: list[Finding]
    risks: list[Finding]
    has_program_calls: bool
    runs: int


class Summary:
    """The hooks of the process that reports the tests."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._outcomes: dict[str, CheckOutcome] = {}  # By test.
        self._failed: set[str] = set()
        self._failed_in_strict_mode: set[str] = set()  # Those that are marked as fully strict.

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if outcome := getattr(report, "kvorum_check_outcome", None):
            self._outcomes[report.nodeid] = outcome
        if report.failed:
            is_marked = report.nodeid not in self._outcomes and hasattr(
                report, "kvorum_strict_outcome"
            )
            (self._failed_in_strict_mode if is_marked else self._failed).add(report.nodeid)

    def pytest_sessionfinish(self) -> None:
        name = self._config.getoption("--kvorum-findings")
        if name and not hasattr(self._config, "workerinput"):  # Workers of xdist have that.
            write_document(self._config.invocation_params.dir / name, self._document())

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._outcomes:
            document = self._document()
            bugs, risks = len(document["findings"]), len(document["risks"])
            title = f"kvorum check: {counted(bugs, 'bug')}, {counted(risks, 'risk')}"
            terminalreporter.section(title, red=bugs > 0)
            for line in self._lines(document):
                terminalreporter.line(line)

    def _document(self) -> dict[str, Any]:
        bugs, risks = FindingList(), FindingList()
        explained, inconclusive = set[str](), self._failed_in_strict_mode.copy()
        fails_on_risks = self._config.getoption("--kvorum-fail-on-risks")
        for test, outcome in sorted(self._outcomes.items()):
            bugs.add(test, outcome["bugs"])
            risks.add(test, outcome["risks"])
            if outcome["bugs"] or (outcome["risks"] and fails_on_risks):
                explained.add(test)
            if outcome["conclusion"] == Conclusion.INCONCLUSIVE:
                inconclusive.add(test)
        return {
            "findings": bugs.documents(),
            # How many tests prove a risk depends on their order, so that must not rank the risks.
            "risks": risks.documents(by_place=True, without=bugs.places),
            "failed_tests_without_findings": sorted(self._failed - explained),
            "inconclusive_tests": sorted(inconclusive),
        }

    def _lines(self, document: dict[str, Any]) -> Iterator[str]:
        bugs, risks = document["findings"], document["risks"]
        if bugs:
            yield "Bugs, which go wrong within one call of the program:"
        for bug in bugs[:SHOWN_MAX]:
            yield from description_of(bug)
        if risks:
            effect = (
                "" if self._config.getoption("--kvorum-fail-on-risks") else " They fail no test."
            )
            yield f"Risks, which depend on how the program is called.{effect}"
        for risk in risks[:SHOWN_MAX]:
            yield f"{place_of(risk)}: [{risk['behavior']}] {risk['problem']}"
            yield f"    Fix: {risk['fix']}"
        if bugs[SHOWN_MAX:] or risks[SHOWN_MAX:]:
            yield "To list all of them, add --kvorum-findings FILE."
        yield from how_to_accept([*bugs, *risks])
        yield from _tests(document["failed_tests_without_findings"], "failed on the plain node too")
        yield from _tests(
            document["inconclusive_tests"],
            "failed in strict mode, but not repeatably because of one behavior at one line",
        )
        checked = [one for one in self._outcomes.values() if one["has_program_calls"]]
        if checked:
            runs = counted(sum(one["runs"] for one in checked), "run")
            tests = counted(len(checked), "test")
            yield f"Checked the program's DynamoDB calls in {tests}, with {runs}."
        elif not bugs and not risks:
            yield NOTHING_CHECKED


def _tests(tests: Collection[str], what: str) -> Iterator[str]:
    if tests:
        yield f"{counted(len(tests), 'test')} {what}:"
        yield from (f"    {test}" for test in [*tests][:TESTS_SHOWN_MAX])
        if len(tests) > TESTS_SHOWN_MAX:
            yield f"    and {len(tests) - TESTS_SHOWN_MAX} more"

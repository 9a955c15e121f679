"""Reports the bugs and risks at the end of a run with ``--kvorum-check``.

The process that runs a test attaches a ``CheckOutcome`` to the test's first report, with which it
also reaches the controller of pytest-xdist.
"""

from collections.abc import Iterator
from typing import Any, Final, TypedDict

import pytest

from kvorum.base.quantities import counted
from kvorum.dynamodb.check.repeated.proof import Conclusion
from kvorum.dynamodb.check.report import (
    Failure,
    failure_lines,
    finding_lines,
    grouped,
    mistake_lines,
    names_of_tests,
    title_of,
)
from kvorum.dynamodb.check.strict.findings import (
    Finding,
    FindingList,
    Place,
    how_to_accept,
    write_document,
)
from kvorum.dynamodb.check.table_mistakes import TableMistake, by_error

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
    # The findings from runs that have passed (see ``partial_results.py``).
    unnoticed_bugs: list[Finding]
    unproved: list[Finding]
    # The lines that have asked for the next page. That clears them of another test's suspicion.
    paginating_lines: list[Place]
    has_program_calls: bool
    runs: int


class Summary:
    """The hooks of the process that reports the tests."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._outcomes: dict[str, CheckOutcome] = {}  # By test.
        self._failed: dict[str, Failure] = {}  # The first failure of each test.
        self._failed_in_strict_mode: set[str] = set()  # Those that are marked as fully strict.
        self._table_mistakes: list[TableMistake] = []
        self._fails_on_unproved = config.getoption("--kvorum-fail-on-unproved")
        self._reason_for_failure = ""  # Empty unless the check fails a run whose tests have passed.

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if outcome := getattr(report, "kvorum_check_outcome", None):
            self._outcomes[report.nodeid] = outcome
        self._table_mistakes += getattr(report, "kvorum_table_mistakes", ())
        if report.failed:
            is_marked = report.nodeid not in self._outcomes and hasattr(
                report, "kvorum_strict_outcome"
            )
            if is_marked:
                self._failed_in_strict_mode.add(report.nodeid)
            else:
                self._failed.setdefault(report.nodeid, _failure_in(report))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if hasattr(self._config, "workerinput"):  # Workers of xdist have that.
            return
        if name := self._config.getoption("--kvorum-findings"):
            write_document(self._config.invocation_params.dir / name, self._document())
        if session.exitstatus != pytest.ExitCode.OK:
            return
        if any(outcome["unnoticed_bugs"] for outcome in self._outcomes.values()):
            self._reason_for_failure = "bugs"
        elif self._fails_on_unproved and self._document()["unproved"]:
            self._reason_for_failure = "unproved findings"
        if self._reason_for_failure:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._outcomes:
            document = self._document()
            terminalreporter.section(title_of(document), red=bool(document["findings"]))
            for line in self._lines(document):
                terminalreporter.line(line)

    def _document(self) -> dict[str, Any]:
        bugs, risks, unproved = FindingList(), FindingList(), FindingList()
        paginating = set[Place]()
        explained, inconclusive = set[str](), self._failed_in_strict_mode.copy()
        fails_on_risks = self._config.getoption("--kvorum-fail-on-risks")
        for test, outcome in sorted(self._outcomes.items()):
            bugs.add(test, outcome["bugs"])
            risks.add(test, outcome["risks"])
            bugs.add(None, outcome["unnoticed_bugs"])
            unproved.add(None, outcome["unproved"])
            paginating.update(outcome["paginating_lines"])
            if outcome["bugs"] or (outcome["risks"] and fails_on_risks):
                explained.add(test)
            if outcome["conclusion"] == Conclusion.INCONCLUSIVE:
                inconclusive.add(test)
        failed = {test: one for test, one in self._failed.items() if test not in explained}
        return {
            "findings": bugs.documents(),
            # How many tests prove a risk depends on their order, so that must not rank the risks.
            "risks": risks.documents(by_place=True, without=bugs.places),
            "unproved": unproved.documents(without=[*bugs.places, *risks.places, *paginating]),
            "failed_tests_without_findings": sorted(failed),
            "errors": grouped(failed.items()),
            "inconclusive_tests": sorted(inconclusive),
            "table_mistakes": by_error(self._table_mistakes),
        }

    def _lines(self, document: dict[str, Any]) -> Iterator[str]:
        findings = [*document["findings"], *document["risks"], *document["unproved"]]
        fails_on_risks = self._config.getoption("--kvorum-fail-on-risks")
        option = None if self._fails_on_unproved else "--kvorum-fail-on-unproved"
        yield from finding_lines(document, fails_on_risks, "--kvorum-findings FILE", option)
        yield from how_to_accept(findings)
        yield from mistake_lines(document["table_mistakes"])
        yield from failure_lines(document["errors"])
        yield from names_of_tests(
            document["inconclusive_tests"],
            "failed in strict mode, but not repeatably because of one behavior at one line",
        )
        checked = [one for one in self._outcomes.values() if one["has_program_calls"]]
        if checked:
            runs = counted(sum(one["runs"] for one in checked), "run")
            tests = counted(len(checked), "test")
            yield f"Checked the program's DynamoDB calls in {tests}, with {runs}."
        elif not findings and not document["errors"]:
            yield NOTHING_CHECKED
        if reason := self._reason_for_failure:
            yield f"The run fails because of its {reason}, although no test has failed."


def _failure_in(report: pytest.TestReport) -> Failure:
    """Return the error of a failed report. A test can also fail without an exception."""
    text = report.longreprtext.strip().partition("\n")[0]
    unknown: Failure = {"file": None, "line": None, "function": None, "error": text}
    return getattr(report, "kvorum_failure", unknown)

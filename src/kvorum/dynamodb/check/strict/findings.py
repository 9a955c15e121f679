"""Sums up the explanations of all failed tests, for the end of a run.

A *finding* is one behavior of strict mode at one line. The process that runs a test attaches an
``Outcome`` to the test's report, with which it also reaches the controller of pytest-xdist.
"""

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final, TypedDict

from kvorum.base.quantities import counted

SHOWN_MAX: Final = 20
# The file, or the problem if the file is unknown, and the line number and behavior.
Place = tuple[str, int, str]


class Finding(TypedDict):
    """The file, line and function are None if the request did not come from botocore."""

    file: str | None
    line: int | None
    function: str | None
    behavior: str
    problem: str
    fix: str


class Outcome(TypedDict):
    """What strict mode did in one test."""

    findings: list[Finding]  # Empty unless the test has failed.
    has_exempt_calls: bool
    has_strict_calls: bool


class FindingList:
    """Distinct findings, each with the tests that it has made fail."""

    def __init__(self) -> None:
        self._findings: dict[Place, tuple[Finding, set[str]]] = {}

    def add(self, test: str | None, findings: Iterable[Finding]) -> None:
        """``test`` is None for findings that have made no test fail."""
        for one in findings:
            key = one["file"] or one["problem"], one["line"] or 0, one["behavior"]
            tests = self._findings.setdefault(key, (one, set()))[1]
            if test is not None:
                tests.add(test)

    @property
    def places(self) -> list[Place]:
        return [*self._findings]

    def documents(
        self, by_place: bool = False, without: Iterable[Place] = ()
    ) -> list[dict[str, Any]]:
        """Return the findings, of which the first has the most failed tests unless ``by_place``."""
        keys = sorted(self._findings.keys() - without)
        entries = [self._findings[key] for key in keys]
        if not by_place:
            entries.sort(key=lambda entry: -len(entry[1]))
        return [{**finding, "failed_tests": sorted(tests)} for finding, tests in entries]


class Findings:
    """The findings of one run in strict mode."""

    def __init__(self) -> None:
        self._findings = FindingList()
        self._failed_tests: set[str] = set()
        self._has_exempt_calls = self._has_strict_calls = False

    def add(self, test: str, has_failed: bool, outcome: Outcome) -> None:
        self._has_exempt_calls |= outcome["has_exempt_calls"]
        self._has_strict_calls |= outcome["has_strict_calls"]
        if has_failed:
            self._failed_tests.add(test)
            self._findings.add(test, outcome["findings"])

    def document(self) -> dict[str, Any]:
        findings = self._findings.documents()
        explained = {test for one in findings for test in one["failed_tests"]}
        return {
            "findings": findings,
            "failed_tests_without_findings": sorted(self._failed_tests - explained),
        }

    def write(self, path: Path) -> None:
        write_document(path, self.document())

    def summary(self) -> Iterator[str]:
        """Yield the lines for the terminal. There are none if there is nothing to report."""
        if self._has_exempt_calls and not self._has_strict_calls:
            yield (
                "Strict mode checked no call of boto3, because all came directly from test code. "
                "If your program is in a test file or folder, use --kvorum-strict instead."
            )
        document = self.document()
        findings, others = document["findings"], document["failed_tests_without_findings"]
        if not findings:
            return
        for one in findings[:SHOWN_MAX]:
            yield from description_of(one)
        if findings[SHOWN_MAX:]:
            yield f"To list all {len(findings)} findings, add --kvorum-findings FILE."
        if others:
            yield f"No finding explains the other {counted(len(others), 'failed test')}."
        yield from how_to_accept(findings)


def write_document(path: Path, document: dict[str, Any]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(document, indent=2) + "\n")


def place_of(finding: dict[str, Any]) -> str:
    if not finding["file"]:
        return "Unknown line"
    return f"{finding['file']}:{finding['line']} in {finding['function']}"


def description_of(finding: dict[str, Any]) -> Iterator[str]:
    heading, failed = f"{place_of(finding)}: [{finding['behavior']}]", finding["failed_tests"]
    tests = counted(len(failed), "failed test") if failed else "no test notices it"
    yield heading if failed is None else f"{heading} {tests}"  # None if the tests are unknown.
    yield f"    {finding['problem']}"
    yield f"    Fix: {finding['fix']}"


def how_to_accept(findings: list[dict[str, Any]], comment: str = "#") -> Iterator[str]:
    if known := next((one for one in findings if one["file"]), None):
        mark = f"{comment} kvorum: accept {known['behavior']}"
        yield f"To accept a finding, mark its line, as in: {mark}"

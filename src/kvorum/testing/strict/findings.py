"""Sums up the explanations of all failed tests, for the end of a run.

A *finding* is one behavior of strict mode at one line. The process that runs a test attaches an
``Outcome`` to the test's report, with which it also reaches the controller of pytest-xdist.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, TypedDict

SHOWN_MAX: Final = 20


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


class Findings:
    """The findings of one run."""

    def __init__(self) -> None:
        self._findings: dict[tuple[object, ...], tuple[Finding, set[str]]] = {}  # With their tests.
        self._failed_tests: set[str] = set()
        self._has_exempt_calls = self._has_strict_calls = False

    def add(self, test: str, has_failed: bool, outcome: Outcome) -> None:
        self._has_exempt_calls |= outcome["has_exempt_calls"]
        self._has_strict_calls |= outcome["has_strict_calls"]
        if not has_failed:
            return
        self._failed_tests.add(test)
        for one in outcome["findings"]:
            key = one["file"] or one["problem"], one["line"], one["behavior"]
            self._findings.setdefault(key, (one, set()))[1].add(test)

    def document(self) -> dict[str, Any]:
        """Return the findings, of which the first has the most failed tests."""
        findings: list[dict[str, Any]] = [
            {**finding, "failed_tests": sorted(tests)} for finding, tests in self._findings.values()
        ]
        findings.sort(
            key=lambda one: (
                -len(one["failed_tests"]),
                one["file"] or one["problem"],
                one["line"] or 0,
                one["behavior"],
            )
        )
        explained = {test for one in findings for test in one["failed_tests"]}
        return {
            "findings": findings,
            "failed_tests_without_findings": sorted(self._failed_tests - explained),
        }

    def write(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(self.document(), indent=2) + "\n")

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
            place = f"{one['file']}:{one['line']} in {one['function']}"
            tests = _failed_tests(len(one["failed_tests"]))
            yield f"{place if one['file'] else 'Unknown line'}: [{one['behavior']}] {tests}"
            yield f"    {one['problem']}"
            yield f"    Fix: {one['fix']}"
        if findings[SHOWN_MAX:]:
            yield f"To list all {len(findings)} findings, add --kvorum-findings FILE."
        if others:
            yield f"No finding explains the other {_failed_tests(len(others))}."
        if known := next((one for one in findings if one["file"]), None):
            yield f"To accept a finding, mark its line, as in: # kvorum: accept {known['behavior']}"


def _failed_tests(count: int) -> str:
    return f"{count} failed test{'s' * (count != 1)}"

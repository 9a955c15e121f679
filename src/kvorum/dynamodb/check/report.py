"""The report at the end of a check, as a JSON document and as lines for the terminal.

This module does not depend on pytest, so that the check of any test command can use it.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final, TypedDict

from kvorum.base.quantities import counted
from kvorum.dynamodb.check.strict.findings import SHOWN_MAX, description_of, place_of

TESTS_SHOWN_MAX: Final = 5
# The parts of a message that differ between tests, such as generated names.
WORDS_WITH_DIGITS: Final = re.compile(r"[\w-]*\d[\w-]*")
# Suites often put a UUID, a time or a random number into their table names. A report must not
# depend on these parts.
GENERATED: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{8,}|\d{3,}")


class Failure(TypedDict):
    """The error of a test. The file, line and function are None if no line of the project ran."""

    file: str | None
    line: int | None
    function: str | None
    error: str  # The first line of the message, which begins with the type.


def grouped(failures: Iterable[tuple[str, Failure]]) -> list[dict[str, Any]]:
    """Group tests by their error and its line. The largest group is first."""
    groups: dict[object, dict[str, Any]] = {}
    for test, failure in sorted(failures, key=lambda one: one[0]):
        error = failure["error"]
        # The message of an assertion has the compared values.
        kind = "" if error.startswith("AssertionError") else WORDS_WITH_DIGITS.sub("", error)
        key = failure["file"], failure["line"], kind
        groups.setdefault(key, {**failure, "failed_tests": []})["failed_tests"].append(test)
    return sorted(groups.values(), key=lambda group: -len(group["failed_tests"]))


def title_of(document: dict[str, Any]) -> str:
    counts = [counted(len(document["findings"]), "bug"), counted(len(document["risks"]), "risk")]
    if unproved := document["unproved"]:
        counts.append(f"{len(unproved)} unproved")
    return f"kvorum check: {', '.join(counts)}"


def finding_lines(
    document: dict[str, Any], fails_on_risks: bool, json_option: str, unproved_option: str | None
) -> Iterator[str]:
    """Describe the bugs, risks and unproved findings. ``json_option`` writes the document.

    ``unproved_option`` makes unproved findings fail the run. It is None if they do so already.
    """
    bugs, risks, unproved = document["findings"], document["risks"], document["unproved"]
    if bugs:
        yield "Bugs, which go wrong within one call of the program:"
    for bug in bugs[:SHOWN_MAX]:
        yield from description_of(bug)
    effect = "" if fails_on_risks else " They fail no test."
    yield from _briefly(f"Risks, which depend on how the program is called.{effect}", risks)
    effect = f" They fail the run only with {unproved_option}." if unproved_option else ""
    yield from _briefly(f"Unproved findings, which may lose items.{effect}", unproved)
    if any(findings[SHOWN_MAX:] for findings in (bugs, risks, unproved)):
        yield f"To list all of them, add {json_option}."


def mistake_lines(mistakes: list[dict[str, Any]]) -> Iterator[str]:
    """Describe the invalid tables that kvorum has corrected, given them ``by_error``."""
    if mistakes:
        yield "AWS would refuse these tables of the tests, which kvorum has accepted:"
    for mistake in mistakes:
        first, *others = mistake["tables"]
        yield f"    {first}{f' and {len(others)} more' * bool(others)}: {mistake['error']}"


def failure_lines(groups: list[dict[str, Any]]) -> Iterator[str]:
    """Describe the tests that fail without strict mode, given their ``grouped`` errors."""
    if groups:
        count = sum(len(group["failed_tests"]) for group in groups)
        yield f"{counted(count, 'test')} failed on the plain node too:"
    for group in groups[:TESTS_SHOWN_MAX]:
        first, *others = group["failed_tests"]
        yield f"{place_of(group)}: {group['error']}"
        yield f"    {first}" + f" and {len(others)} more" * bool(others)
    if rest := groups[TESTS_SHOWN_MAX:]:
        yield f"and {counted(len(rest), 'other error')}"


def names_of_tests(tests: Collection[str], what: str) -> Iterator[str]:
    if tests:
        yield f"{counted(len(tests), 'test')} {what}:"
        yield from (f"    {test}" for test in [*tests][:TESTS_SHOWN_MAX])
        if len(tests) > TESTS_SHOWN_MAX:
            yield f"    and {len(tests) - TESTS_SHOWN_MAX} more"


def _briefly(heading: str, findings: list[dict[str, Any]]) -> Iterator[str]:
    if findings:
        yield heading
    for finding in findings[:SHOWN_MAX]:
        yield f"{place_of(finding)}: [{finding['behavior']}] {finding['problem']}"
        yield f"    Fix: {finding['fix']}"

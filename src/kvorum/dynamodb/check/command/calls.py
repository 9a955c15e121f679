"""Describes a DynamoDB call of a test command: the lines that made it, and its request's shape."""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path, PurePosixPath
from typing import Final
from urllib.parse import unquote

import msgspec

from kvorum.dynamodb.check.command.forwarding import Document, Request
from kvorum.dynamodb.check.report import GENERATED
from kvorum.dynamodb.check.strict.call_sites import Line
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.item_calls import BATCHES, PAGES

# The headers of ``preload.cjs``. The first has the frames outside node_modules, and the second
# identifies a call whose response is watched.
STACK_HEADER: Final = "x-kvorum-stack"
CALL_HEADER: Final = "x-kvorum-call"
TEST_FOLDERS: Final = frozenset(("test", "tests", "__tests__", "__mocks__", "__fixtures__", "e2e"))
TEST_FILE: Final = re.compile(
    r"(^|[._-])(tests?|spec)[.-]|^(jest|vitest)[.-]|^(setup|global)[._-]?(tests?|setup|teardown)",
    re.IGNORECASE,
)
PLACEHOLDER: Final = re.compile(r"[#:]\w+")
# For each kind of condition, its members as an expression and in the legacy form.
KEY_CONDITION: Final = ("KeyConditionExpression", "KeyConditions")
FILTER: Final = ("FilterExpression", "QueryFilter", "ScanFilter")

Frame = tuple[str, int, str]  # The path, line number and function.


@dataclass(slots=True)
class Call:
    """One request, and what the check has observed of its response."""

    operation: str
    tables: list[str]  # Without their generated parts.
    details: str  # The rest of the request's shape.
    lines: list[Line]  # The innermost line is first. It is empty in languages other than Node.js.
    watch_id: str  # Empty unless ``preload.cjs`` watches the response.
    has_limit: bool
    has_filter: bool
    has_succeeded: bool = False  # Set only for the pages and batches that are to be judged.
    needs_one_page: bool = False
    was_partial: bool = False  # Whether the response had a next page or unprocessed items.
    was_changed: bool = False  # Whether a probe has made the response partial.
    missing_follow_ups: int = 0
    is_continued: bool = False  # Whether a follow-up has come from the same ``entry``.
    # Whether a loop has looked for the items again after this batch has deleted them. It would have
    # found the unprocessed ones, if the check had not deleted them too.
    is_rechecked: bool = False

    @property
    def behavior(self) -> Behavior | None:
        """The behavior of AWS that can make the response partial."""
        if self.operation in BATCHES:
            return Behavior.UNPROCESSED_ITEMS
        return Behavior.SHORT_PAGES if self.operation in PAGES else None

    @property
    def subject(self) -> str:
        """The beginning of a finding's text. Without a line, it is all that identifies the call."""
        subject = f"{self.operation} on {', '.join(self.tables)}"
        return subject if self.lines or not self.details else f"{subject} ({self.details})"

    @property
    def is_exempt(self) -> bool:
        """Whether a test has made the call, or a package on its own, such as a preset of jest."""
        return is_test(self.lines[0]) if self.lines else bool(self.watch_id)

    @property
    def lines_of_program(self) -> list[Line]:
        return [*takewhile(lambda line: not is_test(line), self.lines)]

    @property
    def entry(self) -> list[tuple[str, str]]:
        """The file and name of the function that the test has called, if that is known."""
        return [(line.file, line.function) for line in self.lines_of_program[-1:]]

    @property
    def places(self) -> list[Line]:
        """The places at which findings can be accepted. A table counts as a file."""
        return [*self.lines, *(Line(table, 0, self.operation, "") for table in self.tables)]


def call_of(request: Request, document: Document, root: Path) -> Call:
    """Describe a request with the decoded body ``document``. Files are relative to ``root``."""
    stack = unquote(request.headers.get(STACK_HEADER, "[]"))
    lines = [line_of(frame, root) for frame in msgspec.json.decode(stack, type=list[Frame])]
    names = document.get("RequestItems") or [document.get("TableName") or ""]
    tables = sorted({GENERATED.sub("*", name.rpartition("/")[2]) for name in names if name})
    return Call(
        request.operation,
        tables,
        _details(request.operation, document),
        lines,
        request.headers.get(CALL_HEADER, ""),
        has_limit=document.get("Limit") is not None,
        has_filter=any(map(document.get, FILTER)),
    )


def line_of(frame: Frame, root: Path) -> Line:
    path, number, function = frame
    file = Path(path).relative_to(root) if Path(path).is_relative_to(root) else Path(path)
    return Line(file.as_posix(), number, function, path)


def is_test(line: Line) -> bool:
    """Return whether a line belongs to a test or its setup."""
    file = PurePosixPath(line.file)
    is_in_folder = not file.is_absolute() and not TEST_FOLDERS.isdisjoint(file.parts[:-1])
    return is_in_folder or bool(TEST_FILE.search(file.name))


def generic_lines(calls: Iterable[Call]) -> set[Line]:
    """Return the lines that send several operations, as a wrapper of the SDK's client does."""
    senders = Counter(line for line, _ in {(c.lines[0], c.operation) for c in calls if c.lines})
    return {line for line, operations in senders.items() if operations > 1}


def specific_line(lines: Sequence[Line], generic: set[Line]) -> Line | None:
    """Return the innermost line of the program that is not ``generic``, or else the innermost."""
    specific = [line for line in lines if line not in generic and not is_test(line)]
    return next(iter(specific or lines), None)


def _details(operation: str, document: Document) -> str:
    if operation == "BatchWriteItem":
        writes = [write for member in document["RequestItems"].values() for write in member]
        return " and ".join(sorted({kind for write in writes for kind in write}))
    parts = {
        "index": document.get("IndexName"),
        "key": _condition(document, KEY_CONDITION),
        "filter": _condition(document, FILTER),
    }
    return "; ".join(f"{name} {text}" for name, text in parts.items() if text)


def _condition(document: Document, members: tuple[str, ...]) -> str:
    """Return a condition with the names of its attributes, and without its values."""
    condition = next(filter(None, map(document.get, members)), "")
    if isinstance(condition, dict):
        return " AND ".join(
            f"{name} {one['ComparisonOperator']} ?" for name, one in sorted(condition.items())
        )
    names = document.get("ExpressionAttributeNames") or {}
    return " ".join(PLACEHOLDER.sub(lambda match: names.get(match[0], "?"), condition).split())

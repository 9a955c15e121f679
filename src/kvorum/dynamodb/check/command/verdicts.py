"""Turns the observations of a check into bugs, risks and unproved findings."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from kvorum.dynamodb.check.command.calls import (
    Call,
    Frame,
    generic_lines,
    is_test,
    line_of,
    specific_line,
)
from kvorum.dynamodb.check.command.probes import UNPROCESSED
from kvorum.dynamodb.check.command.script_functions import function_at
from kvorum.dynamodb.check.partial_results import Evidence, Handling, Level, Rest, level_of
from kvorum.dynamodb.check.report import GENERATED
from kvorum.dynamodb.check.strict.call_sites import Line
from kvorum.dynamodb.check.strict.findings import Finding, FindingList
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.strict.pages import FIX as FIX_OF_PAGES

EVENT_FILES: Final = "events-*.jsonl"
# The libraries that read one page by default, and the words with which a program gets more.
ONE_PAGE_LIBRARIES: Final = {"electrodb": "cursor|pages", "dynamoose": r"lastKey|startAt|all(?=\()"}


class Verdict(NamedTuple):
    level: Level
    finding: Finding


@dataclass
class Use:
    """What has been done with a response that ``preload.cjs`` watches."""

    # Whether the project or the SDK has looked for a next page or unprocessed items.
    is_asked: bool = False
    library: str = ""  # The package that has looked for them, if any.
    is_paginated: bool = False  # Whether the SDK's paginator has made the call.
    is_resolved: bool = False  # Whether a promise has delivered it, and not only a callback.
    is_copied: bool = False  # Whether anything has gone through all members, as a logger does.
    # Whether a test has received the response, or the project has taken its unprocessed items
    # apart.
    is_handed_over: bool = False
    is_read: bool = False  # Whether anything has taken the result.
    # The line that has taken the result first. It is one of the call's lines if their function is
    # the same.
    reader: Line | None = None


class _Event(msgspec.Struct):
    call: str
    kind: str  # See ``watched`` in ``preload.cjs``.
    library: str = ""
    line: Frame | None = None  # The innermost line of the project.


def read_uses(folder: Path, root: Path) -> dict[str, Use]:
    """Return the uses that ``preload.cjs`` has recorded, by the id of their call."""
    uses: dict[str, Use] = {}
    decoder = msgspec.json.Decoder(_Event)
    for file in folder.glob(EVENT_FILES):
        # A process that outlives the command may be in the middle of a line.
        for event in decoder.decode_lines(file.read_bytes().rpartition(b"\n")[0]):
            use = uses.setdefault(event.call, Use())
            line = line_of(event.line, root) if event.line else None
            use.is_handed_over |= line is not None and is_test(line)
            match event.kind:
                case "paginated":
                    use.is_paginated = True
                case "resolved":
                    use.is_resolved = True
                case "asked" if event.library:
                    use.library = event.library
                case "asked":
                    use.is_asked = True
                case "opened":
                    use.is_handed_over = True
                case "copied":
                    use.is_copied = True
                case "read":
                    use.is_read, use.reader = True, line
    return uses


def judge_calls(calls: Sequence[Call], uses: Mapping[str, Use]) -> Iterator[Verdict]:
    """Judge the pages and batches among all calls of the program."""
    generic = generic_lines(calls)
    judged = [(call, use, _line_at_fault(call, use, generic)) for call, use in _judged(calls, uses)]
    # A loop may stop as soon as it has enough items, so one call that asks clears its line.
    careful = {(line, call.subject) for call, use, line in judged if use.is_asked}
    for call, use, line in judged:
        is_page = call.behavior is Behavior.SHORT_PAGES
        evidence = _evidence(call, use, line)
        if not evidence.has_unprocessed_items and (line, call.subject) in careful:
            evidence = evidence._replace(is_asked=True)
        rest = _rest_of(call, use, evidence.handling)
        level = level_of(evidence.handling, rest)
        has_stopped = is_page and rest is Rest.LEFT and bool(use.is_asked or use.library)
        if level is None and has_stopped and not evidence.is_handed_over:
            level = Level.RISK  # The program has seen the key of a short page.
        if level is not None:
            member = UNPROCESSED.get(call.operation)
            fix = f"send {member} again until it is empty" if member else FIX_OF_PAGES
            problem = f"{call.subject} {_problem(call, rest)}"
            yield Verdict(level, _finding(line, str(call.behavior), problem, fix))


def unjudged_calls(calls: Sequence[Call], uses: Mapping[str, Use]) -> dict[str, int]:
    """Count the pages whose key only a library has read, by the name of the library.

    Whether the library or its caller would continue shows only in a page that has a key.
    """
    pages = [one for one in _judged(calls, uses) if one[0].behavior is Behavior.SHORT_PAGES]
    tried = {(call.subject, *call.lines[:1]) for call, _ in pages if call.was_partial}
    counts = Counter(
        use.library
        for call, use in pages
        if use.library and not use.is_asked and (call.subject, *call.lines[:1]) not in tried
    )
    return dict(sorted(counts.items()))


def _judged(calls: Sequence[Call], uses: Mapping[str, Use]) -> Iterator[tuple[Call, Use]]:
    for call in calls:
        use = uses.get(call.watch_id, Use())
        # Without a watched response, only a missing request shows what the program does.
        is_observed = call.was_partial or bool(call.watch_id)
        if call.behavior is Behavior.SHORT_PAGES:
            is_used = call.was_partial or use.is_read or use.is_copied or use.is_asked
            # The user of a paginator may stop at any page.
            is_observed = is_used and not call.needs_one_page and not use.is_paginated
        if call.has_succeeded and is_observed:
            yield call, use


def _evidence(call: Call, use: Use, line: Line | None) -> Evidence:
    is_page = call.behavior is Behavior.SHORT_PAGES
    words = "LastEvaluatedKey" if is_page else UNPROCESSED[call.operation]
    is_asked = use.is_asked or bool(use.library)
    if is_page and use.library in ONE_PAGE_LIBRARIES:
        words, is_asked = f"{words}|{ONE_PAGE_LIBRARIES[use.library]}", use.is_asked
    program = call.lines_of_program
    # The result of a library, like a copy, can reach any caller without being seen.
    if line in program and not use.library and not use.is_copied:
        program = program[: program.index(line) + 1]
    keeper = _keeper(call, use)
    is_returned = bool(program) and not use.library and keeper is None
    is_delivered = use.is_copied and keeper is not None and function_at(keeper).may_deliver_copy
    has_reached_test = is_returned and any(map(is_test, call.lines))
    return Evidence(
        has_unprocessed_items=call.was_partial and not is_page,
        is_handed_over=use.is_handed_over or has_reached_test,
        is_asked=is_asked,
        is_prepared=any(function_at(one).mentions(words) for one in program),
        # Otherwise, it has gone to a caller that is not on the stack, or a copy may have.
        is_gone=not is_returned and not is_delivered,
    )


def _rest_of(call: Call, use: Use, handling: Handling) -> Rest:
    if call.is_rechecked:
        return Rest.REQUESTED
    if call.missing_follow_ups:
        return Rest.LEFT
    if not call.was_partial:
        return Rest.POSSIBLE
    if use.is_copied and call.is_continued:
        return Rest.REQUESTED  # Another function has found the rest in the copy.
    # If nothing has seen the rest, only an unrelated call can have requested it.
    is_seen = (use.is_asked or use.library or use.is_copied) and handling is not Handling.DROPPED
    return Rest.LEFT if call.watch_id and not is_seen else Rest.REQUESTED


def _problem(call: Call, rest: Rest) -> str:
    if call.behavior is Behavior.UNPROCESSED_ITEMS:
        if rest is Rest.LEFT:
            return "left some items unprocessed, which were not sent again"
        return "may leave items unprocessed if it has more than one"
    if rest is Rest.LEFT:
        return "had a next page, which was not requested"
    end = "its Limit, which applies before the filter" if call.has_limit else "1 MB"
    return f"returns only one page, which ends at {end}"


def _keeper(call: Call, use: Use) -> Line | None:
    """Return the innermost line of the program whose function does not return the response."""
    lines = call.lines_of_program
    if use.reader in lines:
        lines = lines[lines.index(use.reader) :]
    for line in lines:
        function = function_at(line)
        # In ``return itemsOf(await scan())``, another function takes the result.
        is_consumed = use.is_read and use.reader not in call.lines and not function.assigns_response
        if is_consumed or not use.is_resolved or not function.returns_response:
            return line
    return None


def _line_at_fault(call: Call, use: Use, generic: set[Line]) -> Line | None:
    """Blame the function that has taken the result, and not one that only passes responses on.

    If nothing has taken the result, skip the ``generic`` lines, which send several operations.
    """
    keeper = None if use.library else _keeper(call, use)
    lines = call.lines[call.lines.index(keeper) :] if keeper else call.lines
    if use.reader in lines[:1]:
        return use.reader
    return specific_line(lines, generic)


def judge_explanations(
    explanations: Iterable[Mapping[str, Any]], lines: Mapping[str, Line]
) -> Iterator[Verdict]:
    """Return what strict mode has done as risks. ``lines`` has the line of each caller."""
    for one in explanations:
        if one["cause"] not in ("fault", Behavior.SHORT_PAGES, Behavior.UNPROCESSED_ITEMS):
            problem = GENERATED.sub("*", one["problem"])
            fix = one["fix"].replace("ConsistentRead=True", "ConsistentRead: true")
            yield Verdict(
                Level.RISK, _finding(lines.get(one["caller"]), one["cause"], problem, fix)
            )


def _finding(line: Line | None, behavior: str, problem: str, fix: str) -> Finding:
    return {
        "file": line.file if line else None,
        "line": line.number if line else None,
        "function": line.function if line else None,
        "behavior": behavior,
        "problem": problem,
        "fix": fix,
    }


def document_of(verdicts: Iterable[Verdict], has_failed: bool) -> dict[str, Any]:
    """Return the findings in the form of ``--kvorum-findings``."""
    lists = {level: FindingList() for level in Level}
    # Of several findings at one line, the first is kept. That must not depend on the tests' order.
    for level, finding in sorted(verdicts, key=lambda one: str(one.finding)):
        lists[level].add(None, [finding])
    document: dict[str, Any] = {}
    for level, key in zip(Level, ("findings", "risks", "unproved"), strict=True):
        reported = [place for lower in Level if lower < level for place in lists[lower].places]
        document[key] = [
            # The check does not know which tests have failed.
            one | {"failed_tests": None if has_failed else []}
            for one in lists[level].documents(without=reported)
        ]
    return document

"""Turns the observations of a check into bugs, risks and unproved findings."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from kvorum.api.emulator.behaviors import Behavior
from kvorum.api.emulator.strict.pages import FIX as FIX_OF_PAGES
from kvorum.testing.command.calls import GENERATED, Call, Frame, is_test, line_of
from kvorum.testing.command.probes import UNPROCESSED
from kvorum.testing.strict.call_sites import Line
from kvorum.testing.strict.findings import Finding, FindingList

EVENT_FILES: Final = "events-*.jsonl"


class Level(IntEnum):
    """A line is reported only with the lowest of its levels."""

    BUG = 0
    RISK = 1
    UNPROVED = 2


class Verdict(NamedTuple):
    level: Level
    finding: Finding


@dataclass
class Use:
    """What has been done with a response that ``preload.cjs`` watches."""

    is_asked: bool = False  # Whether anything has looked for a next page or unprocessed items.
    is_read: bool = False  # Whether anything has taken the result.
    # The line that has taken the result first. It is one of the call's lines if their function is
    # the same.
    reader: Line | None = None


class _Event(msgspec.Struct):
    call: str
    is_asked: bool = False
    reader: list[Frame] | None = None


def read_uses(folder: Path, root: Path) -> dict[str, Use]:
    """Return the uses that ``preload.cjs`` has recorded, by the id of their call."""
    uses: dict[str, Use] = {}
    decoder = msgspec.json.Decoder(_Event)
    for file in folder.glob(EVENT_FILES):
        # A process that outlives the command may be in the middle of a line.
        for event in decoder.decode_lines(file.read_bytes().rpartition(b"\n")[0]):
            use = uses.setdefault(event.call, Use())
            use.is_asked |= event.is_asked
            use.is_read |= event.reader is not None
            if event.reader:
                use.reader = line_of(event.reader[0], root)
    return uses


def judge_calls(calls: Sequence[Call], uses: Mapping[str, Use]) -> Iterator[Verdict]:
    """Judge the pages and batches among all calls of the program."""
    judged = [(call, uses.get(call.watch_id, Use())) for call in calls if call.has_succeeded]
    senders = Counter(line for line, _ in {(c.lines[0], c.operation) for c in calls if c.lines})
    generic = {line for line, operations in senders.items() if operations > 1}
    # A loop may stop as soon as it has enough items, so one call that asks clears its line.
    careful = {
        (_line_at_fault(call, use, generic), call.subject) for call, use in judged if use.is_asked
    }
    for call, use in judged:
        if use.reader is not None and is_test(use.reader):
            continue  # The program has returned the whole response.
        line = _line_at_fault(call, use, generic)
        is_ignored = bool(call.watch_id) and (line, call.subject) not in careful
        # If a partial response was ignored, only an unrelated call can have sent its follow-ups.
        if call.missing_follow_ups or (call.was_partial and is_ignored):
            level, problem = _of_partial(call, use)
        elif is_ignored:
            if call.behavior is Behavior.SHORT_PAGES and (call.needs_one_page or not use.is_read):
                continue
            level, problem = _of_unasked(call)
        else:
            continue
        member = UNPROCESSED.get(call.operation)
        fix = f"send {member} again until it is empty" if member else FIX_OF_PAGES
        yield Verdict(level, _finding(line, str(call.behavior), f"{call.subject} {problem}", fix))


def _of_partial(call: Call, use: Use) -> tuple[Level, str]:
    """Judge a partial response whose rest was never requested."""
    if call.behavior is Behavior.UNPROCESSED_ITEMS:
        # A program that has seen the items may have reported them to its caller.
        level = Level.UNPROVED if use.is_asked else Level.BUG
        return level, "left some items unprocessed, which were not sent again"
    level = Level.RISK if use.is_asked else Level.BUG if call.reads_collection else Level.UNPROVED
    return level, "had a next page, which was not requested"


def _of_unasked(call: Call) -> tuple[Level, str]:
    """Judge a complete response, of which the program has not checked that it is complete."""
    if call.behavior is Behavior.UNPROCESSED_ITEMS:
        return Level.UNPROVED, "may leave items unprocessed if it has more than one"
    if call.reads_collection:
        return Level.BUG, "reads several items, but only from the first page, which ends at 1 MB"
    end = "its Limit, which applies before the filter" if call.has_limit else "1 MB"
    return Level.UNPROVED, f"returns only one page, which ends at {end}"


def _line_at_fault(call: Call, use: Use, generic: set[Line]) -> Line | None:
    """Blame the function that has taken the result, and not one that only passes responses on.

    If nothing has taken the result, skip the ``generic`` lines, which send several operations.
    """
    if use.reader in call.lines:
        return use.reader
    specific = [line for line in call.lines if line not in generic and not is_test(line)]
    return next(iter(specific or call.lines), None)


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

"""Lists the lines whose responses a check has changed, which can explain why its command failed.

A program may request the rest of a partial response, and still mishandle it. That is no finding,
because only the failure of a test shows it, and the check cannot see the tests.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kvorum.base.quantities import counted
from kvorum.dynamodb.check.command.calls import Call, generic_lines, specific_line
from kvorum.dynamodb.check.report import GENERATED
from kvorum.dynamodb.check.strict.call_sites import Line
from kvorum.dynamodb.check.strict.findings import place_of
from kvorum.dynamodb.emulator.behaviors import Behavior


def changed_responses(
    calls: Sequence[Call], explanations: Iterable[Mapping[str, Any]], lines: Mapping[str, Line]
) -> list[dict[str, Any]]:
    """Return the changes of the probes and of strict mode, in the form of the JSON report.

    ``lines`` has the line of each caller that the ``explanations`` of strict mode name.
    """
    changes: Counter[tuple[Line | None, str, str]] = Counter()
    generic = generic_lines(calls)
    for call in calls:
        if call.was_changed:
            is_page = call.behavior is Behavior.SHORT_PAGES
            effect = "got a LastEvaluatedKey" if is_page else "left some items unprocessed"
            changes[
                specific_line(call.lines, generic), str(call.behavior), f"{call.subject} {effect}"
            ] += 1
    for one in explanations:
        if one["cause"] != "fault":  # The test itself has asked for a fault.
            changes[lines.get(one["caller"]), one["cause"], GENERATED.sub("*", one["problem"])] += 1
    documents: list[dict[str, Any]] = [
        {
            "file": line.file if line else None,
            "line": line.number if line else None,
            "function": line.function if line else None,
            "behavior": behavior,
            "change": change,
            "responses": count,
        }
        for (line, behavior, change), count in changes.items()
    ]
    return sorted(documents, key=lambda one: (one["file"] or "", one["line"] or 0, one["change"]))


def changed_response_lines(changes: list[dict[str, Any]]) -> Iterator[str]:
    if not changes:
        yield "The check has changed no response."
        return
    yield (
        "The check has changed these responses, as AWS may do. If a test fails only in the check, "
        "look for a bug at these lines, even if they retry:"
    )
    for one in changes:
        count = counted(one["responses"], "response")
        yield f"{place_of(one)}: [{one['behavior']}] {one['change']} ({count})"

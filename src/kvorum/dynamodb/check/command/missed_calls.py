"""Reports the calls of Node.js that neither the gateway nor a mock of the test has received."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from kvorum.dynamodb.check.command.calls import Frame, line_of
from kvorum.dynamodb.check.strict.findings import place_of

FILES: Final = "missed-*.jsonl"


class _MissedCall(msgspec.Struct):
    """A record of ``onMissed`` in ``preload.cjs``."""

    operation: str
    peer: str
    was_sent: bool
    line: Frame | None = None


def read_missed_calls(folder: Path, root: Path) -> list[dict[str, Any]]:
    """Return each kind of missed call once, in the form of the JSON report."""
    decoder = msgspec.json.Decoder(_MissedCall)
    calls: dict[str, dict[str, Any]] = {}
    for file in folder.glob(FILES):
        # A process that outlives the command may be in the middle of a line.
        for call in decoder.decode_lines(file.read_bytes().rpartition(b"\n")[0]):
            line = line_of(call.line, root) if call.line else None
            document = {
                "file": line.file if line else None,
                "line": line.number if line else None,
                "function": line.function if line else None,
                "operation": call.operation,
                "peer": call.peer,
                "was_sent": call.was_sent,
            }
            calls[str(document)] = document
    return [calls[key] for key in sorted(calls)]


def missed_call_lines(calls: list[dict[str, Any]]) -> Iterator[str]:
    if not calls:
        return
    yield "DynamoDB calls that did not reach kvorum, and that no mock has answered:"
    for call in calls:
        fate = "may have reached real tables" if call["was_sent"] else "was blocked"
        yield f"{place_of(call)}: {call['operation']} to {call['peer']} {fate}"
    yield (
        "kvorum could not redirect these calls. In the tests, give their client the SDK's default "
        "request handler, or the endpoint in AWS_ENDPOINT_URL_DYNAMODB."
    )

"""Prints the ``stalled`` events of a benchmark's nodes, which explain failures and outliers."""

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

# After a success, only a stall of this length is worth mentioning as the cause of an outlier.
OUTLIER_MS: Final = 100
SHOWN_MAX: Final = 5
# The event in a log of text, or in one of JSON.
_STALL: Final = re.compile(r'\bstalled\b.*?\bms(?:=|": ?)(\d+)|\bms": ?(\d+).*"stalled"')


def longest_stalls(lines: list[str], at_least_ms: int) -> list[str]:
    """Return those lines of a log that report the longest stalls, longest first."""
    found = [(int(match[1] or match[2]), line) for line in lines if (match := _STALL.search(line))]
    longest = sorted(found, reverse=True)[:SHOWN_MAX]
    return [" ".join(line.split()) for ms, line in longest if ms >= at_least_ms]


@contextmanager
def showing_stalls(folder: Path) -> Iterator[None]:
    """Print the stalls that the logs in a folder gain during a block, also if the block fails."""
    before = {log: log.read_bytes() for log in folder.glob("*.log")}
    at_least_ms = 0
    try:
        yield
        at_least_ms = OUTLIER_MS
    finally:
        added = [
            log.read_bytes().removeprefix(before.get(log, b"")) for log in folder.glob("*.log")
        ]
        lines = b"".join(added).decode(errors="replace").splitlines()
        sys.stderr.writelines(
            f"a node stalled: {one}\n" for one in longest_stalls(lines, at_least_ms)
        )

"""Reads and writes ``stored.txt``, which has a symbol for the result of each cell."""

from collections.abc import Mapping
from itertools import groupby
from math import inf
from pathlib import Path
from typing import Final

from tests.outages.measure import cell_name, rows_of
from tests.outages.rule import OK, STALE, WARNED, Result
from tests.outages.situations import SITUATIONS

PATH: Final = Path(__file__).with_name("stored.txt")
HEADER: Final = """\
# What each call does in each outage. "make outages" writes this file, and
# docs/internals/testing.md explains it.
#
# .  succeeds                     Q  QuorumNotMet      U  OutcomeUnknown
# w  succeeds with a warning      N  NoNodeReachable   5  status 500 or 503 of the DynamoDB API
# s  misses earlier writes        O  Overloaded        E  another error
#
# A call ends within about a second, unless it has + (several seconds) or * (the whole timeout).
"""
LETTERS: Final = {
    OK: ".",
    WARNED: "w",
    STALE: "s",
    "QuorumNotMet": "Q",
    "NoNodeReachable": "N",
    "Overloaded": "O",
    "OutcomeUnknown": "U",
    "InternalServerError": "5",
    "ServiceUnavailable": "5",
}
# The seconds that each mark of a stored cell allows. The ranges overlap, so that a small change of
# a duration near a boundary does not change the cell.
ALLOWED_SECONDS: Final = {"": (0, 2.5), "+": (0.7, 9.7), "*": (7, inf)}
NAME_WIDTH: Final = 24
CELL_WIDTH: Final = 3


def symbol_of(result: Result, stored: str = "") -> str:
    """Return the symbol for a result, which is the ``stored`` one if that still fits."""
    letter = LETTERS.get(result.outcome, "E")
    shortest, longest = ALLOWED_SECONDS[stored[1:]]
    if stored[:1] == letter and shortest <= result.seconds <= longest:
        return stored
    return letter + ("" if result.seconds < 1.4 else "+" if result.seconds < 8.7 else "*")


def render(symbols: Mapping[str, str]) -> str:
    """Return the file, with one table for each cluster. A cell that was not measured is "?"."""
    lines = [HEADER]
    for shape, group in groupby(SITUATIONS, lambda one: one.shape):
        columns = dict(enumerate(group, 1))
        lines += [f"[{number}] {one.name}" for number, one in columns.items()]
        lines.append(_line("", list(map(str, columns))))
        for row in rows_of(shape):
            cells = [symbols.get(cell_name(one, row), "?") for one in columns.values()]
            lines.append(_line(row, cells))
        lines.append("")
    return "\n".join(lines)


def _line(name: str, cells: list[str]) -> str:
    return (name.ljust(NAME_WIDTH) + "".join(cell.ljust(CELL_WIDTH) for cell in cells)).rstrip()


def parse(text: str) -> dict[str, str]:
    """Return the symbols by the names of their cells."""
    symbols = {}
    for table in text.split("\n\n")[1:]:
        situations = []
        for line in table.splitlines():
            if line.startswith("["):
                situations.append(line.partition(" ")[2])
            elif call := line[:NAME_WIDTH].strip():
                for situation, symbol in zip(situations, line[NAME_WIDTH:].split(), strict=True):
                    symbols[f"{situation}: {call}"] = symbol
    return symbols

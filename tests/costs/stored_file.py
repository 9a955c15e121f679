"""Reads, writes and compares the table in ``stored.txt``."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from tests.costs.meter import Cost
from tests.costs.operations import Section

PATH: Final = Path(__file__).with_name("stored.txt")
HEADER: Final = """\
# What everyday operations cost in a simulated cluster of three nodes. "make costs" writes this
# file, and tests/costs/__init__.py explains it. Below each operation is the least that it needs.
"""
TITLES: Final = ("ms", "messages", "bytes", "syncs", "read", "written", "Raft", "timers", "loops")
WIDTHS: Final = (8, 9, 11, 7, 9, 8, 7, 7, 7)
NAME_WIDTH: Final = 34
TOLERANCE: Final = 0.02
# The tolerance of small amounts. The stored file rounds to a tenth.
SLACK: Final = 0.15


def rounded(cost: Cost) -> Cost:
    return Cost(*(round(amount, 1 if abs(amount) < 100 else None) + 0.0 for amount in cost))


def _text(amount: float) -> str:
    return f"{amount:,.1f}".removesuffix(".0")


def _line(name: str, cells: Iterable[str]) -> str:
    columns = (f" {cell:>{width - 1}}" for cell, width in zip(cells, WIDTHS, strict=True))
    return f"{name:<{NAME_WIDTH}}{''.join(columns)}\n"


def render(sections: Iterable[Section], costs: dict[str, Cost]) -> str:
    text = HEADER
    for section in sections:
        text += f"\n# {section.title}\n{_line('#', TITLES)}"
        for name, minimum, *_ in section.operations:
            if name in costs:
                text += _line(name, map(_text, rounded(costs[name])))
                text += _line(f"  {minimum.reason}", map(_text, rounded(minimum.cost)))
    return text


def render_rows(header: str, costs: dict[str, Cost]) -> str:
    """Return a table without sections and minimums."""
    rows = (_line(name, map(_text, rounded(cost))) for name, cost in costs.items())
    return f"{header}\n{_line('#', TITLES)}{''.join(rows)}"


def parse(text: str) -> dict[str, Cost]:
    costs = {}
    for line in text.splitlines():
        if line[:1] not in ("", "#", " "):
            name, *cells = line.rsplit(maxsplit=len(TITLES))
            costs[name] = Cost(*(float(cell.replace(",", "")) for cell in cells))
    return costs


def differences(stored: Cost | None, measured: Cost) -> Iterator[str]:
    """Describe each count that has risen or fallen by more than the tolerance."""
    if stored is None:
        yield "not stored yet"
        return
    for title, old, new in zip(Cost._fields, stored, rounded(measured), strict=True):
        if abs(new - old) > max(TOLERANCE * abs(old), SLACK):
            ratio = f" ({new / old:.2f}x)" if old > 0 else ""
            yield f"{title.replace('_', ' ')} {_text(old)} -> {_text(new)}{ratio}"

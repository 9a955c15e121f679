"""Checks the two tables of ``docs/operate/availability.md`` against the table of outages.

Each row names a situation here, in the same order. Its cells must agree with the rule, and with the
stored results of a read and a write.
"""

from functools import cache
from pathlib import Path

import pytest

from tests.outages import stored_file
from tests.outages.cluster import OutageCluster
from tests.outages.measure import CALLS, prepare
from tests.outages.rule import Available, Placement, Rule
from tests.outages.situations import SITUATIONS, Shape

PAGE = Path(__file__).parents[2] / "docs" / "operate" / "availability.md"
ROWS = {
    "One region": (
        "3 nodes, one dead",
        "3 nodes, one dead, one on a new disk",
        "2 nodes, non-voter dead",
        "2 machines, first dead",
        "2 machines, second dead, old client",
        "3 nodes, two dead",
        "6 nodes, two owners dead",
        "6 nodes, three owners dead, old client",
        "6 nodes, link between owners broken",
        "6 nodes, cut off with two owners",
        "6 nodes, cut off with an owner and a fallback, old client",
        "3 nodes, own node cut off",
    ),
    "Several regions": (
        "2 regions, cut off in the primary",
        "2 regions, cut off in the secondary",
        "2 regions, secondary dead, old client",
        "2 regions, primary dead, old client",
    ),
}
# The read and the write of each column.
COLUMNS = {
    "Sloppy": ("siblings get", "siblings set"),
    "Sloppy, `r=1` and `w=1`": ("siblings get r=1", "siblings set w=1"),
    "Strict": ("strict get", "strict put"),
    "Atomic": ("atomic get", "atomic set"),
    "Create a table": ("create_table", "create_table"),
}
MEANINGS = {
    "Yes": (True, True),
    "Only reads": (True, False),
    "Only writes": (False, True),
    "No": (False, False),
}


def documented(heading: str) -> list[dict[str, str]]:
    """Return the rows of the table in a section, each with its cells by column."""
    section = PAGE.read_text(encoding="utf-8").split(f"## {heading}\n")[1].split("\n## ")[0]
    lines = [line for line in section.splitlines() if line.startswith("|")]
    columns, _, *rows = (line.strip("| ").split(" | ")[1:] for line in lines)
    return [dict(zip(columns, row, strict=True)) for row in rows]


@cache
def placement_of(shape: Shape) -> Placement:
    with OutageCluster(shape) as cluster:
        return prepare(cluster)[1]


@pytest.mark.wording("the tables of the manual, and the names of their situations")
@pytest.mark.parametrize("heading", ROWS)
def test_documented_availability_agrees_with_the_rule_and_the_results(heading: str) -> None:
    stored = stored_file.parse(stored_file.PATH.read_text(encoding="utf-8"))
    situations = {one.name: one for one in SITUATIONS}
    needs = {call.name: call.needs for call in CALLS}
    for name, row in zip(ROWS[heading], documented(heading), strict=True):
        rule = Rule(situations[name], placement_of(situations[name].shape))
        assert "s" not in stored[f"{name}: siblings get"], f"{name}: a default get is stale"
        for column, text in row.items():
            for call, works in zip(COLUMNS[column], MEANINGS[text.split(",")[0]], strict=True):
                cell, expected = f"{name}: {call}", Available.YES if works else Available.NO
                assert rule.availability(needs[call]) is expected, cell
                assert (stored[cell][0] in ".s") == works, cell

"""Renders a table for a terminal with rich. ``Output.table`` describes the columns."""

import io
import sys
from collections.abc import Sequence
from typing import Final

from rich.cells import cell_len
from rich.console import Console
from rich.table import Table
from rich.text import Text

from kvorum.cli.framework.stdio import columns_of, rendered

MIN_COLUMN_WIDTH: Final = 4  # A wrapped column is never narrower than this.
GAP: Final = 2


def render_table(columns: Sequence[str], lines: Sequence[Sequence[tuple[str, str]]]) -> str:
    """Return the lines of a table. Each cell is an escaped text with its ANSI style code."""
    # rich never reads a ``Text`` as markup, unlike a string.
    rows = [[Text.from_ansi(rendered(sys.stdout, *cell)) for cell in line] for line in lines]
    widths = _column_widths(columns, rows)
    table = Table(box=None, show_header=False, padding=(0, GAP, 0, 0))
    for column, width in zip(columns, widths, strict=True):
        table.add_column(width=width, overflow="fold", justify="right" if ">" in column else "left")
    for row in rows:
        table.add_row(*row)
    # The page is as wide as the table, because rich would cut off whatever does not fit.
    page, width = io.StringIO(), sum(widths) + GAP * len(widths)
    Console(file=page, width=width, height=1, color_system="standard").print(table)
    return "\n".join(line.rstrip(" ") for line in page.getvalue().split("\n")[:-1])


def _column_widths(columns: Sequence[str], rows: Sequence[Sequence[Text]]) -> list[int]:
    """Narrow the widest columns until the table fits. rich's own layout would split more words."""
    texts = [[cell.plain for cell in cells] for cells in zip(*rows, strict=True)]
    widths = [max(map(cell_len, cells)) for cells in texts]
    words = [max(map(cell_len, " ".join(cells).split(" "))) for cells in texts]
    wrapped = [index for index, column in enumerate(columns) if not column.startswith("!")]
    for minimum in (words, [MIN_COLUMN_WIDTH] * len(columns)):
        for _ in range(sum(widths) + GAP * (len(widths) - 1) - columns_of(sys.stdout)):
            if too_wide := [index for index in reversed(wrapped) if widths[index] > minimum[index]]:
                widths[max(too_wide, key=widths.__getitem__)] -= 1
    return widths

r"""Splits CSV into records, in either of the two ways in which programs escape a quote.

Most programs double it, as RFC 4180 says. cqlsh, Spark and MySQL put a backslash before it, and
before a backslash. The first record with an escaped quote shows which way a file uses: ``"C:\"`` is
valid in the standard, whereas ``say \"hi\"`` is valid only with backslashes.
"""

import csv
import re
from collections.abc import Iterator
from itertools import chain
from typing import Literal

from kvorum.cli.importer.data_warnings import DataWarnings
from kvorum.errors import CommandFailed

Escape = Literal["double", "backslash"]
Records = Iterator[tuple[int, list[str]]]  # The cells of each record, and its first line.


class CsvRecords:
    """Reads the records of one file. ``spaced`` says that a space follows each delimiter."""

    def __init__(self, delimiter: str, spaced: bool, warnings: DataWarnings) -> None:
        self._delimiter = delimiter
        self._spaced = spaced
        self._warnings = warnings

    def read(self, lines: Iterator[str], first_line: int, escape: Escape | None) -> Records:
        """Detect ``escape`` if it is None. Raises ``CommandFailed`` for unbalanced quotes."""
        if escape is None:
            return self._detect(lines, first_line)
        if escape == "backslash":
            return self._read_backslashes(lines, first_line)
        return self._read(lines, first_line)

    def _read(
        self, lines: Iterator[str], first_line: int, escapechar: str | None = None
    ) -> Records:
        reader = csv.reader(
            lines,
            delimiter=self._delimiter,
            skipinitialspace=self._spaced,
            escapechar=escapechar,
            strict=True,
        )
        line = first_line
        try:
            for cells in reader:
                yield line, cells
                line = first_line + reader.line_num
        except csv.Error as error:
            raise CommandFailed(f"line {line}: {error}; is a quote missing?") from None

    def _read_backslashes(self, lines: Iterator[str], first_line: int) -> Records:
        # The csv module would drop the backslash of any other sequence, and read \n as n.
        sequence = re.compile(rf'\\([\\"\r\n{self._delimiter}])?')
        kept = (sequence.sub(lambda match: match[0] if match[1] else r"\\", line) for line in lines)
        for line, cells in self._read(kept, first_line, "\\"):
            if any("\\" in cell for cell in cells):
                self._warnings.note(
                    "backslash",
                    line,
                    "a cell still contains a backslash after its escapes were removed. If cqlsh "
                    "wrote the file, \\n may stand for a line break, and \\\\ for one backslash",
                )
            yield line, cells

    def _detect(self, lines: Iterator[str], line: int) -> Records:
        """Read standard CSV until a record shows how quotes are escaped."""
        taken: list[str] = []  # The lines of the current record.

        def take() -> Iterator[str]:
            for text in lines:
                taken.append(text)
                yield text

        records = self._read(take(), line)
        ambiguous_line = 0  # The first line that backslash escapes would have changed.
        while True:
            try:
                record = next(records, None)
            except CommandFailed:
                break
            if record is None:
                return
            text = "".join(taken)
            if '\\"' in text or ('""' in text and '"' in "".join(record[1])):
                break
            if not ambiguous_line and "\\\\" in text:
                ambiguous_line = line
            yield record
            line += len(taken)
            taken.clear()
        uses_backslashes = self._needs_backslashes("".join(taken))
        if uses_backslashes and ambiguous_line:
            raise CommandFailed(
                f"line {line} escapes a quote with a backslash, so the backslashes on line "
                f"{ambiguous_line} were misread. Import the file again with --escape backslash"
            )
        yield from self.read(
            chain(taken, lines), line, "backslash" if uses_backslashes else "double"
        )

    def _needs_backslashes(self, text: str) -> bool:
        """Return whether a record is invalid in standard CSV, but valid with backslash escapes."""
        delimiter = re.escape(self._delimiter)
        start = ' *+"' if self._spaced else '"'
        standard = rf'(?:{start}(?:[^"]|"")*+"|[^"{delimiter}\r\n]*+)'
        if '\\"' not in text or re.fullmatch(
            rf"{standard}(?:{delimiter}{standard})*+[\r\n]*", text
        ):
            return False
        # The text can end within the record or after it, because it was split by the other rules.
        opened = rf'{start}(?:[^"\\]|\\.)*+'
        cell = rf'(?:{opened}"|(?:[^"\\{delimiter}\r\n]|\\.)*+)'
        record = rf"(?:{cell}{delimiter})*+(?:{cell}(?:[\r\n]|\Z)|{opened}\Z)"
        return re.match(record, text, re.DOTALL) is not None

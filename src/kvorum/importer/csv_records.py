r"""Splits CSV into records, in either of the two ways in which programs escape a quote.

Most programs double it, as RFC 4180 says. cqlsh, Spark and MySQL put a backslash before it, and
before a backslash. The first record with an escaped quote shows which way a file uses: ``"C:\"`` is
valid in the standard, whereas ``say \"hi\"`` is valid only with backslashes. A file without
such a record is read as standard CSV, with a warning if the other way would give other values.
"""

import csv
import re
from collections.abc import Iterator
from itertools import chain
from typing import Final, Literal

from kvorum.errors import CommandFailed
from kvorum.importer.data_warnings import DataWarnings

Escape = Literal["double", "backslash", "mysql"]
Records = Iterator[tuple[int, list[str]]]  # The cells of each record, and its first line.

_SEQUENCE: Final = re.compile(r"\\(.)", re.DOTALL)
# The sequences of LOAD DATA that stand for another character, in the form that the csv module
# reads. NULL becomes an empty cell, as in the CSV of other databases.
_MYSQL_SEQUENCES: Final = {
    "N": "", "0": "\0", "b": "\b", "n": "\\\n", "r": "\\\r", "t": "\\\t", "Z": "\x1a",
}  # fmt: skip
_OPTIONS: Final = "--escape mysql if MySQL or MariaDB wrote it, or else with --escape backslash"
_GUESSED: Final = (
    "a quote is escaped with a backslash, so backslashes were taken for escapes from here on. To "
    f"confirm that, import the file with {_OPTIONS}"
)
_AMBIGUOUS: Final = (
    "a backslash was kept as text, but may be an escape. If it is one, import the file again with "
    f"{_OPTIONS}. If it is text, --escape double turns this warning off"
)


class CsvRecords:
    """Reads the records of one file. ``spaced`` says that a space follows each delimiter."""

    def __init__(self, delimiter: str, spaced: bool, warnings: DataWarnings) -> None:
        self._delimiter = delimiter
        self._spaced = spaced
        self._opening_quote = ' *+"' if spaced else '"'
        self._warnings = warnings

    def read(self, lines: Iterator[str], first_line: int, escape: Escape | None) -> Records:
        """Detect ``escape`` if it is None. Raises ``CommandFailed`` for unbalanced quotes."""
        if escape is None:
            return self._detect(lines, first_line)
        if escape == "mysql":
            return self._read_mysql(lines, first_line)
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
                    "wrote the file, \\n may stand for a line break, and \\\\ for one backslash. "
                    "If MySQL did, import it again with --escape mysql",
                )
            yield line, cells

    def _read_mysql(self, lines: Iterator[str], first_line: int) -> Records:
        def replaced(match: re.Match[str]) -> str:
            return _MYSQL_SEQUENCES.get(match[1], match[0])

        return self._read((_SEQUENCE.sub(replaced, line) for line in lines), first_line, "\\")

    def _detect(self, lines: Iterator[str], line: int) -> Records:
        """Read standard CSV until a record shows how quotes are escaped."""
        taken: list[str] = []  # The lines of the current record.

        def take() -> Iterator[str]:
            for text in lines:
                taken.append(text)
                yield text

        records = self._read(take(), line)
        # The records that backslash escapes would have changed: the first line, and their number.
        ambiguous_line = ambiguous_rows = 0
        while True:
            try:
                record = next(records, None)
            except CommandFailed:
                break
            if record is None:
                if ambiguous_rows:
                    self._warnings.note("escape", ambiguous_line, _AMBIGUOUS, ambiguous_rows)
                return
            text = "".join(taken)
            if self._shows_escape(text, record[1]):
                break
            if "\\" in text and self._may_have_escapes(text, record[1]):
                ambiguous_line, ambiguous_rows = ambiguous_line or line, ambiguous_rows + 1
            yield record
            line += len(taken)
            taken.clear()
        text = "".join(taken)
        uses_backslashes = (
            '\\"' in text and not self._is_standard(text) and self._begins_with_backslashes(text)
        )
        if uses_backslashes and ambiguous_line:
            raise CommandFailed(
                f"line {line} escapes a quote with a backslash, so the backslashes on line "
                f"{ambiguous_line} were misread. Import the file again with {_OPTIONS}"
            )
        if uses_backslashes:
            self._warnings.note("escape", line, _GUESSED)
        yield from self.read(
            chain(taken, lines), line, "backslash" if uses_backslashes else "double"
        )

    def _shows_escape(self, text: str, cells: list[str]) -> bool:
        """Return whether a record, which was read as standard CSV, has only one valid reading."""
        if '\\"' not in text:
            return '""' in text and '"' in "".join(cells)
        cell = self._backslash_patterns()[1]
        record = rf"{cell}(?:{re.escape(self._delimiter)}{cell})*+[\r\n]*"
        return not (self._is_standard(text) and re.fullmatch(record, text, re.DOTALL))

    def _may_have_escapes(self, text: str, cells: list[str]) -> bool:
        r"""Return whether a record could be from a program that escapes with backslashes.

        Such programs would have doubled the backslash of ``C:\data``. cqlsh leaves that of ``\n``.
        """
        escaped = set(_SEQUENCE.findall(text)) - set("nrt")
        possible = set(f'\\"\r\n0{self._delimiter}') | ({"N"} if r"\N" in cells else set())
        return bool(escaped) and escaped <= possible

    def _is_standard(self, text: str) -> bool:
        delimiter = re.escape(self._delimiter)
        cell = rf'(?:{self._opening_quote}(?:[^"]|"")*+"|[^"{delimiter}\r\n]*+)'
        return re.fullmatch(rf"{cell}(?:{delimiter}{cell})*+[\r\n]*", text) is not None

    def _begins_with_backslashes(self, text: str) -> bool:
        """Return whether a text begins with a record that is valid with backslash escapes."""
        # The text can end within the record or after it, because it was split by the other rules.
        opened, cell = self._backslash_patterns()
        record = rf"(?:{cell}{re.escape(self._delimiter)})*+(?:{cell}(?:[\r\n]|\Z)|{opened}\Z)"
        return re.match(record, text, re.DOTALL) is not None

    def _backslash_patterns(self) -> tuple[str, str]:
        """Return the patterns of a quoted cell without its closing quote, and of any whole cell."""
        opened = rf'{self._opening_quote}(?:[^"\\]|\\.)*+'
        return opened, rf'(?:{opened}"|(?:[^"\\{re.escape(self._delimiter)}\r\n]|\\.)*+)'

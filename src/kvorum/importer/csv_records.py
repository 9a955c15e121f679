r"""Splits CSV into records, in either of the two ways in which programs escape a quote.

Most programs double it, as RFC 4180 says. cqlsh, Spark and MySQL put a backslash before it, and
before a backslash. The way is never guessed: without ``--escape``, a file is read as standard CSV.
A backslash escape is then an error if the standard forbids it, and otherwise causes a warning.
"""

import csv
import re
from collections.abc import Iterator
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
_ESCAPED_QUOTE: Final = (
    f"If the file escapes quotes with backslashes, import it again with {_OPTIONS}. If its "
    "backslashes are text, use --escape double"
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
        self._warnings = warnings

    def read(self, lines: Iterator[str], first_line: int, escape: Escape | None) -> Records:
        """Raises ``CommandFailed`` if a record is not valid with this kind of escape."""
        if escape is None:
            return self._read_unspecified(lines, first_line)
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

    def _read_unspecified(self, lines: Iterator[str], first_line: int) -> Records:
        """Read standard CSV, and report the backslashes that could be escapes."""
        taken: list[str] = []  # The lines of the current record.

        def take() -> Iterator[str]:
            for text in lines:
                taken.append(text)
                yield text

        # The csv module accepts quotes in unquoted cells, which would let most escaped quotes pass
        # as text. This pattern is the standard's, except that it allows unquoted JSON.
        delimiter = re.escape(self._delimiter)
        cell = rf'(?> *+"(?:[^"]|"")*+"|[{{\[]++"[^{delimiter}]*+|[^"{delimiter}]*+)'
        standard = re.compile(rf"{cell}(?:{delimiter}{cell})*+[\r\n]*")
        try:
            for line, cells in self._read(take(), first_line):
                if "\\" in (text := "".join(taken)):
                    if '\\"' in text and not standard.fullmatch(text):
                        raise CommandFailed(f"line {line}: an unquoted cell contains a quote.")
                    if self._may_have_escapes(text, cells):
                        self._warnings.note("escape", line, _AMBIGUOUS)
                taken.clear()
                yield line, cells
        except CommandFailed as error:
            raise CommandFailed(f"{error} {_ESCAPED_QUOTE}") from None

    def _may_have_escapes(self, text: str, cells: list[str]) -> bool:
        r"""Return whether a record could be from a program that escapes with backslashes.

        Such programs would have doubled the backslash of ``C:\data``. cqlsh leaves that of ``\n``.
        """
        escaped = set(_SEQUENCE.findall(text)) - set("nrt")
        possible = set(f'\\"\r\n0{self._delimiter}') | ({"N"} if r"\N" in cells else set())
        return bool(escaped) and escaped <= possible

"""Warnings about imported data that looks mangled, and about fields that were not imported.

Spreadsheets interpret text as numbers and dates, and save it in another format: 1.25 becomes 1,25,
a 12-digit order number becomes 1.23457E+11, and a date becomes 45321. They also add totals below
the rows. Such cells cannot be distinguished from intended data, so they are imported unchanged,
with a warning.
"""

import re
from collections import Counter
from collections.abc import Collection, Mapping
from datetime import date, timedelta
from typing import Final
from unicodedata import is_normalized

import msgspec

from kvorum.importer.foreign_formats import typed_collection

CELL_LENGTH_MAX: Final = 30  # Longer cells are not checked for number or date formats.
# The cells that ``--numbers`` converts, and those that it turns into null.
PLAIN_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
MISSING_NUMBERS: Final = ("", "NA", "NaN", "nan", "null", "NULL")
NUMBER_LENGTH_MAX: Final = 38  # DynamoDB refuses numbers with more digits.
# Excel truncates a cell to this many UTF-16 code units when it saves a file.
EXCEL_CELL_LIMIT: Final = 32_767
# Spreadsheets store a date as the number of days since this day (a "serial date").
SERIAL_DATE_EPOCH: Final = date(1899, 12, 30)
# A column gets a warning if it has at least this many cells, and all of them look like dates that a
# spreadsheet has converted to day numbers (such as 45321).
MIN_SERIAL_DATES: Final = 3
_CELL: Final = re.compile(
    r"""
    (?P<iso>[0-9]{4}-[0-9]{2}-[0-9]{2}(?:[T\ ][0-9:.,Z+-]+)?)
    | (?P<serial>[3-5][0-9]{4}(?:\.[0-9]+)?)                      # 45321: 2024-01-30
    | (?P<date>
        [0-9]{1,2}[./][0-9]{1,2}[./][0-9]{4}(?:\ [0-9:]+)?        # 31.01.2030 12:00
        | [0-9]{1,2}/[0-9]{1,2}/[0-9]{2}(?:\ [0-9:]+)?            # 1/31/30
        | [0-9]{4}/[0-9]{1,2}/[0-9]{1,2}(?:\ [0-9:]+)?            # 2030/01/31
        | [0-9]{1,2}[ -][A-Z][a-z]{2}[ -](?:[0-9]{2}){1,2}        # 31-Jan-30
        | [0-9]{1,2}-(?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)  # 1-2 as 2-Jan
      )
    | (?P<number>
        -?[0-9]+,[0-9]+                                           # 12,5
        | -?[0-9]{1,3}(?:\.[0-9]{3})+,[0-9]+                      # 1.234,5
        | -?[0-9]{1,3}(?:,[0-9]{3})+(?:\.[0-9]+)?                 # 1,234.5
        | -?[0-9]{1,3}(?:[\u00a0\u202f][0-9]{3})+(?:,[0-9]+)?     # with narrow spaces
        | -?[0-9](?:[.,][0-9]+)?E[+-][0-9]+                       # 1.23457E+11
        | \([0-9][0-9.,]*\) | [0-9]+[.,][0-9]+- | \u2212[0-9.,]+  # -12.5 with other signs
        | [\uff0c-\uff19]+                                        # in full width
      )
    | (?P<truth>TRUE|FALSE)
    | (?P<error>\#(?:N/A|NAME\?|NULL!|NUM!|REF!|VALUE!|DIV/0!|\#+))
    """,
    re.VERBOSE,
)
_TOTAL: Final = re.compile(
    "(?:grand |sub-?)?total[es]?|sum|(?:gesamt)?summe|gesamt|somme|suma|итого|всего|合計|合计|总计",
    re.IGNORECASE,
)
_NUMERIC: Final = re.compile(r"[-+(]?[0-9]")
_INVISIBLE: Final = re.compile("[\u00a0\u00ad\u200b-\u200f\u202f\u2060\ufeff]")


class DataWarning(msgspec.Struct):
    """One kind of warning, with its first occurrence and the number of affected rows."""

    line: int  # The first affected line.
    text: str
    rows: int = 1


class _ColumnStats(msgspec.Struct):
    """Counts of the date formats that were seen in one column."""

    dates: int = 0
    serials: int = 0  # The number of cells that look like spreadsheet serial dates, such as 45321.
    line: int = 0  # The line of the first possible serial date.
    serial: str = ""


class DataWarnings:
    """Collects the warnings about one file."""

    def __init__(self) -> None:
        # For each field that was not imported, the number of affected rows.
        self.left_out: Counter[str] = Counter()
        # The data that was left out without the user's choice, by kind.
        self.omissions: dict[str, DataWarning] = {}
        # Set if the file's last response says that more follow. Another file may have them.
        self.unfinished_scan: DataWarning | None = None
        self.has_last_page = False  # Whether the file ends with the last response of a scan.
        # For each column that was stored as strings: whether ``--numbers`` could convert all cells.
        # A column is missing until it has had a cell with a value.
        self._is_numeric: dict[str, bool] = {}
        self._rows = 0
        self._by_kind: dict[str, DataWarning] = {}
        self._columns: dict[str, _ColumnStats] = {}

    def note(self, kind: str, line: int, text: str) -> None:
        """Count one more row with this kind of warning. Only the first row's message is kept."""
        warning = self._by_kind.get(kind)
        if warning is None:
            self._by_kind[kind] = DataWarning(line, text)
        else:
            warning.rows += 1

    def _omit(self, kind: str, line: int, text: str) -> None:
        self.omissions.setdefault(kind, DataWarning(line, text, 0)).rows += 1

    def skip_leased_key(self, line: int, key: object) -> None:
        name = key.decode(errors="replace") if isinstance(key, bytes) else key
        self._omit(
            "lease",
            line,
            f"the key {name!r} was not imported, because it has an etcd lease, whose remaining "
            "time is not in the file. To import such keys without their leases, use: jq "
            "'del(.kvs[].lease)' FILE | kvorum import -",
        )

    def skip_fields(self, line: int, names: Collection[str], is_chosen: bool) -> None:
        """Count the fields beside the value. ``is_chosen`` says that the user has given --value."""
        self.left_out.update(names)
        if not is_chosen:
            text = f"the field {next(iter(names))!r} was not imported. Add --key to store it"
            self._omit("field", line, text)

    def skip_unnamed_cell(self, line: int, cell: object) -> None:
        """Count a cell of the unnamed column, in which pandas and R write row numbers."""
        self.left_out[""] += 1
        if not (isinstance(cell, str) and cell.strip().isdecimal()):
            text = "the unnamed column was not imported, but is not a row number. Give it a name"
            self._omit("unnamed", line, text)

    def on_unfinished_scan(self, line: int, field: str) -> None:
        text = f"the last response has {field}, so the input may contain only part of the records"
        advice = "Import all pages with one command, and each scan or segment with its own"
        self.unfinished_scan = DataWarning(line, f"{text}. {advice}")

    def check_string(self, column: str, cell: str) -> None:
        """Note a cell that is stored as a string, in a column that ``--numbers`` could name."""
        if self._is_numeric.get(column, True) and (text := cell.strip()) not in MISSING_NUMBERS:
            is_number = len(text) <= NUMBER_LENGTH_MAX and PLAIN_NUMBER.fullmatch(text) is not None
            self._is_numeric[column] = is_number

    @property
    def numbers(self) -> list[str]:
        """The columns that were stored as strings, although all their values are numbers."""
        return [column for column, is_numeric in self._is_numeric.items() if is_numeric]

    def check_key(self, line: int, key: bytes) -> None:
        if key.isascii():
            return
        text = key.decode(errors="replace")
        if _INVISIBLE.search(text):
            self.note("unseen", line, f"the key {text!r} contains an invisible character")
        elif not is_normalized("NFC", text):
            self.note(
                "accents",
                line,
                f"the key {text!r} is not in Unicode normal form (NFC), so a lookup with text "
                "that looks identical may not find it",
            )

    def check_cells(self, line: int, key: str, cells: Mapping[str, str]) -> None:
        """Check a CSV row for changes that spreadsheets make. ``cells`` is keyed by column name."""
        self._rows += 1
        reformatted, has_outer_space = "", False
        for name, cell in cells.items():
            if (
                EXCEL_CELL_LIMIT // 2 <= len(cell) <= EXCEL_CELL_LIMIT
                and _utf16_length(cell) == EXCEL_CELL_LIMIT
            ):
                text = f"{name!r} of {key[:40]!r} has exactly {EXCEL_CELL_LIMIT:,} characters"
                self.note(
                    "cut",
                    line,
                    f"{text}, which is Excel's limit for a cell, so it may have been truncated",
                )
            if cell.endswith(("]", "}")) and typed_collection(cell):
                text = f"{name!r} contains DynamoDB JSON, which only a DynamoDB table converts"
                self.note("typed", line, f"{text}, so it was stored as a string")
            # Fast path: most cells begin with a letter and need no further checks.
            if ":" < cell[:1] < "\x7f" and cell[-1] != " " and cell not in ("TRUE", "FALSE"):
                continue
            has_outer_space = has_outer_space or cell[:1] == " " or cell[-1:] == " "
            match = _CELL.fullmatch(cell) if len(cell) <= CELL_LENGTH_MAX else None
            if match is None:
                continue
            kind = match.lastgroup
            column = self._columns.setdefault(name, _ColumnStats())
            if kind == "serial":
                column.serials += 1
                if column.serials == 1:
                    column.line, column.serial = line, cell
            elif kind == "error":
                self.note(kind, line, f"{cell!r} looks like a spreadsheet formula error")
            else:
                column.dates += kind in ("iso", "date")
                if kind != "iso":
                    reformatted = reformatted or cell
        if reformatted:
            text = (
                f"{reformatted!r} looks like a number, date or boolean that a spreadsheet has "
                "reformatted"
            )
            self.note("spelling", line, text)
        if has_outer_space:
            text = f"a cell in the row with key {key!r} has a leading or trailing space"
            self.note("space", line, text)
        if _TOTAL.fullmatch(key.strip(" :")) and any(map(_NUMERIC.match, cells.values())):
            self.note(
                "total",
                line,
                f"the row with key {key!r} may be a total of other rows rather than a record",
            )

    def all(self) -> list[DataWarning]:
        """Return the warnings in the order of their first lines."""
        date_warnings = []
        for column in self._columns.values():
            others = self._rows - column.serials
            if column.serials >= (1 if others else MIN_SERIAL_DATES) and others <= 2 * column.dates:
                day = SERIAL_DATE_EPOCH + timedelta(days=int(float(column.serial)))
                text = f"{column.serial!r} may be the date {day}"
                text += ", because spreadsheets store dates as a number of days"
                date_warnings.append(DataWarning(column.line, text, column.serials))
        return sorted([*self._by_kind.values(), *date_warnings], key=lambda warning: warning.line)


def _utf16_length(text: str) -> int:
    """Return the length of a text in UTF-16 code units, as Excel counts it."""
    return len(text.encode("utf-16-le", "surrogatepass")) // 2

"""Reads CSV rows as DynamoDB items, including the files that the DynamoDB console downloads.

The console quotes every cell, and writes lists and maps as DynamoDB JSON without the outer type, as
in ``[{"S":"new"}]``. Its numbers, booleans and nulls cannot be told from strings, unless the header
states the types, as in ``id (S),price (N)``.
"""

import re
from collections.abc import Container, Iterator, Mapping
from itertools import chain
from typing import Any, Final

from msgspec import DecodeError, Raw
from msgspec.json import decode

from kvorum.importer.csv_records import Escape
from kvorum.importer.data_warnings import DataWarnings
from kvorum.importer.foreign_formats import JSON_NUMBER, typed_collection
from kvorum.importer.readers import BadRow, read_table

# A row by attribute name: the text of each cell, or an attribute value if its type is known.
Cells = dict[str, str | dict[str, Any]]
_TYPED_COLUMN: Final = re.compile(r"(.+) \((S|N|B|BOOL|NULL|L|M|SS|NS|BS)\)")
_BASE64: Final = "[A-Za-z0-9+/]+=*"
_UNQUOTED_BINARY_SET: Final = re.compile(rf"\s*\{{\s*{_BASE64}(?:\s*,\s*{_BASE64})*\s*\}}\s*")
_QUOTED_HEADER: Final = re.compile(r'"[^"]+"(?:,"[^"]+")*\s*')


def read_items(
    lines: Iterator[str],
    keys: Mapping[str, str],
    numbers: tuple[str, ...],
    scalars: Container[str],
    warnings: DataWarnings,
    escape: Escape | None,
) -> Iterator[tuple[int, Cells] | BadRow]:
    """Yield each row with its line number.

    ``keys`` has the type of each key attribute. The columns in ``scalars`` are returned as text,
    because the table defines their types.
    """
    header = next(lines)
    typed_keys = [f"{name} ({kind})" for name, kind in keys.items()]
    # The key columns decide, because in an ordinary file "volume (L)" is just a name.
    has_types = all(column in header for column in typed_keys)
    is_from_console = _QUOTED_HEADER.fullmatch(header) is not None
    needed = typed_keys if has_types else [*dict.fromkeys([*keys, *numbers])]
    for record in read_table(chain([header], lines), (), needed, warnings, escape).rows:
        if isinstance(record, BadRow):
            yield record
            continue
        line, cells = record
        if unnamed := cells.pop("", None):
            warnings.skip_unnamed_cell(line, unnamed)
        item: Cells = {}
        for column, cell in cells.items():
            if not cell:
                continue  # As in DynamoDB's own CSV import, because an index key cannot be empty.
            if has_types and (typed := _TYPED_COLUMN.fullmatch(column)):
                if (value := _value_of_type(typed[2], cell)) is None:
                    yield BadRow(line, f"{cell[:40]!r} does not have the type of {column!r}")
                    break
                item[typed[1]] = value
            elif column in needed or column in scalars:
                item[column] = cell
            elif is_from_console:
                item[column] = _console_collection(cell) or cell
                _warn_if_ambiguous(line, column, cell, typed_keys, warnings)
            else:
                item[column] = typed_collection(cell) or cell
        else:
            warnings.check_cells(line, cells[needed[0]], _texts_in(item))
            yield line, item


def _texts_in(item: Cells) -> dict[str, str]:
    """Return the strings and numbers of a row, which a spreadsheet may have changed."""
    texts = {
        name: value if isinstance(value, str) else value.get("S", value.get("N"))
        for name, value in item.items()
    }
    return {name: text for name, text in texts.items() if text and not typed_collection(text)}


def _warn_if_ambiguous(
    line: int, column: str, cell: str, typed_keys: list[str], warnings: DataWarnings
) -> None:
    if cell in ("true", "false", "null"):
        header = ",".join([*typed_keys, f"{column} ({'NULL' if cell == 'null' else 'BOOL'})"])
        text = f"{cell!r} was stored as a string. To convert it, add types to the header: {header}"
        warnings.note(f"untyped {column}", line, text)
    warnings.check_string(column, cell)


def _value_of_type(kind: str, cell: str) -> dict[str, Any] | None:
    """Convert a cell to an attribute value of this type. Returns None if it does not fit."""
    if kind in ("S", "B"):
        return {kind: cell}
    word = cell.strip().lower()
    if word == "null" or (kind, word) == ("NULL", "true"):
        return {"NULL": True}
    if kind == "N":
        return {kind: cell.strip()}
    if kind == "BOOL":
        return {kind: word == "true"} if word in ("true", "false") else None
    if kind == "BS" and _UNQUOTED_BINARY_SET.fullmatch(cell):
        return {kind: re.findall(_BASE64, cell)}
    contents = (_console_collection(cell) or {}).get("SS" if kind == "BS" else kind)
    return None if contents is None else {kind: contents}


def _console_collection(cell: str) -> dict[str, Any] | None:
    """Convert a list or a map, even an empty one, or a set such as ``{"a","b"}`` or ``{1,2}``."""
    cell = cell.strip()  # The older console writes a space after each set.
    brackets, inner = cell[:1] + cell[-1:], cell[1:-1].strip()
    if brackets in ("[]", "{}") and not inner:
        return {"L": []} if brackets == "[]" else {"M": {}}
    if (collection := typed_collection(cell)) or brackets != "{}":
        return collection
    try:
        elements = [bytes(raw).decode() for raw in decode(f"[{inner}]", type=list[Raw])]
        if all(map(JSON_NUMBER.fullmatch, elements)):
            return {"NS": elements}
        return {"SS": [decode(element, type=str) for element in elements]}
    except (DecodeError, ValueError, RecursionError):
        return None

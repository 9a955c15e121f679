"""Maps the fields of an imported row to the key, sort key, value and expiry of a record."""

import re
from collections.abc import Collection, Iterator
from datetime import datetime, timedelta
from itertools import chain
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import DecodeError, Raw
from msgspec.json import decode, encode, format

from kvorum.base.quantities import plural
from kvorum.client.results import EPOCH
from kvorum.errors import CommandFailed, SettingsInvalid
from kvorum.importer.csv_records import Escape
from kvorum.importer.data_warnings import MISSING_NUMBERS, PLAIN_NUMBER, DataWarnings
from kvorum.importer.export_format import (
    CELLS,
    CONTENT_TYPE,
    NEVER,
    FormatName,
    cell_bytes,
    without_quote,
)
from kvorum.importer.exported_elements import Element, imported_elements
from kvorum.importer.foreign_formats import Field, Fields
from kvorum.importer.readers import (
    BEGINS_JSON,
    NOT_UTF8,
    BadRow,
    columns_named,
    listed,
    read_documents,
    read_table,
)

JSON_TYPE: Final = "application/json"
PERMANENT: Final = 1 << 63  # The expiry of a value that never expires, whatever its table says.
# An integer, including the formats in which spreadsheets write one.
_INTEGER: Final = re.compile(r"([0-9]+)(?:[.,]0+)?(?:E\+00)?")
# kvorum wraps text as {"text": ...}, and DynamoDB as {"S": ...} or {"N": ...}.
_WRAPPERS: Final = ("text", "S", "N")
_OBJECTS: Final = re.compile(rb"\[\s*\{")
# By default, pandas writes each column as an object that begins like this.
_PANDAS_COLUMN_START: Final = b'{"0":'
_PANDAS_ADVICE: Final = "pandas; write the file with to_json(FILE, orient='records') instead"
# The fields that a Consul export has in addition to the key.
_CONSUL_FIELDS: Final = {"flags", "value"}
_CONSUL_ADVICE: Final = (
    "its values are base64-encoded. To decode them, use: jq -c '.[] | {key, value: {base64: "
    ".value}}' FILE | kvorum import -"
)
# Unix time in seconds or milliseconds.
_UNIX_TIME: Final = re.compile(r"([0-9]{9,10})([0-9]{3})?(?:\.[0-9]*)?")


class RowValue(msgspec.Struct, gc=False):
    """One value of an imported record."""

    data: bytes
    content_type: str
    # Microseconds since the Unix epoch, ``PERMANENT``, or 0 for the table's time to live.
    expiry: int


class Row(msgspec.Struct, gc=False):
    """One record that was read from a file."""

    line: int
    key: bytes
    sort_key: bytes
    # The record's values. If there are several, they are written as siblings.
    values: list[RowValue]
    # The elements of a set or map. Its only value is then the write of these elements, whose
    # content type is ``set`` or ``map``.
    elements: list[Element] | None = None


class Columns(NamedTuple):
    """The name of the column or field for each part of a record, or None if there is none."""

    key: str = "key"
    sort_key: str | None = "sort_key"
    # The column that holds the value. If None, the value is a JSON object of all remaining fields.
    value: str | None = "value"
    content_type: str | None = "content_type"
    expires_at: str | None = "expires_at"
    # The fields to store as numbers instead of strings when the value is built as a JSON object.
    numbers: tuple[str, ...] = ()
    # The column names that the user gave as options. If the user gave none, any unknown field in
    # the file is an error.
    chosen: tuple[str, ...] = ()

    @property
    def known(self) -> list[str]:
        """The CSV column names that have a special meaning."""
        export_columns = () if self.value is None else ("sibling", "encoding")
        return [name for name in (*self[:5], *export_columns) if isinstance(name, str)]


def choose_columns(
    key: str | None, sort_key: str | None, value: str | None, expires_at: str | None, numbers: str
) -> Columns:
    """Build the column mapping from the command's options."""
    options = {"key": key, "sort_key": sort_key, "value": value, "expires_at": expires_at}
    parts: dict[str, Any] = {part: name for part, name in options.items() if name is not None}
    chosen = tuple(parts.values())
    if key is not None and value is None:
        names = tuple(name.strip() for name in numbers.split(",")) if numbers else ()
        return Columns(key, sort_key, None, None, expires_at, names, chosen)
    if numbers:
        raise SettingsInvalid(
            "--numbers applies only when rows are stored as JSON objects: use it with --key "
            "and without --value"
        )
    return Columns(**parts, chosen=chosen)


def read_rows(
    lines: Iterator[str],
    kind: FormatName | None,
    columns: Columns,
    warnings: DataWarnings,
    escape: Escape | None = None,
) -> Iterator[Row | BadRow]:
    """Return the rows of a text. If ``kind`` is None, the format is detected.

    Raises ``CommandFailed`` for an error that makes the rest of the file unreadable.
    """
    file_format, lines = detect_format(lines, kind)
    if file_format is None:
        return iter(())
    if file_format == "csv":
        return _merge_siblings(_read_csv(lines, columns, warnings, escape))
    return _read_json(lines, columns, warnings)


def detect_format(
    lines: Iterator[str], kind: FormatName | None
) -> tuple[FormatName | None, Iterator[str]]:
    """Return the format of a text (None if the text is empty), together with all its lines."""
    above = []
    for line in lines:
        above.append(line)
        if line.strip():
            break
    else:
        return None, iter(())
    is_json = BEGINS_JSON.match(above[-1]) is not None
    if kind == "jsonl" and not is_json:
        raise CommandFailed(f"line {len(above)} is not JSON; to read CSV, use --format csv")
    return "csv" if kind == "csv" or not is_json else "jsonl", chain(above, lines)


def _read_json(
    lines: Iterator[str], columns: Columns, warnings: DataWarnings
) -> Iterator[Row | BadRow]:
    line = 0
    # Becomes true when a record has the field that --expires-at names.
    expires = columns.expires_at not in columns.chosen
    for document in read_documents(lines, warnings):
        if isinstance(document, BadRow):
            yield document
            continue
        line, fields = document
        expires = expires or columns.expires_at in fields
        try:
            yield _row(line, fields, columns, warnings)
        except (DecodeError, ValueError) as error:
            yield BadRow(line, str(error))
    if line and not expires:
        raise CommandFailed(
            f"--expires-at: no record has the field {columns.expires_at!r}, so the records "
            "were imported without an expiry time"
        )


def _read_csv(
    lines: Iterator[str], columns: Columns, warnings: DataWarnings, escape: Escape | None
) -> Iterator[tuple[Row | BadRow, int]]:
    """Yield each CSV row with its sibling number, which is 0 if the row is not a sibling."""
    needed = [columns.key, columns.value or columns.key, *columns.chosen, *columns.numbers]
    needed = [*dict.fromkeys(needed)]
    table = read_table(lines, columns.known, needed, warnings, escape, columns.numbers)
    numbers = [column for name in columns.numbers for column in columns_named(name, table.names)]
    columns = columns._replace(numbers=tuple(numbers))
    others = [name for name in table.names if name and name not in columns.known]
    if others and not columns.chosen:
        raise CommandFailed(f"line {table.line}: {_unknown_fields_message(others)}")
    # In files from other programs, a column named sibling or encoding may mean something else.
    is_kvorum_export = columns.value is not None and (
        not columns.chosen or {"sibling", "encoding"}.issubset(table.names)
    )
    suggestible = others if columns.value is None and not columns.numbers else []
    for csv_row in table.rows:
        if isinstance(csv_row, BadRow):
            yield csv_row, 0
            continue
        line, cells = csv_row
        for name in suggestible:
            warnings.check_string(name, cells[name])
        warnings.check_cells(line, cells[columns.key], cells)
        try:
            fields = _decoded(cells, columns) if is_kvorum_export else Fields(cells)
            sibling = fields.pop("sibling", "") if is_kvorum_export else ""
            yield _row(line, fields, columns, warnings), _sibling(sibling) if sibling else 0
        except UnicodeEncodeError:
            yield BadRow(line, NOT_UTF8), 0
        except ValueError as error:
            yield BadRow(line, str(error)), 0


def _merge_siblings(rows: Iterator[tuple[Row | BadRow, int]]) -> Iterator[Row | BadRow]:
    """Merge consecutive siblings of a key into one row."""
    pending: Row | None = None
    for row, sibling in rows:
        if pending is not None:
            if (
                isinstance(row, Row)
                and (row.key, row.sort_key) == (pending.key, pending.sort_key)
                and len(pending.values) == sibling - 1
            ):
                pending.values.extend(row.values)
                continue
            yield pending
            pending = None
        if isinstance(row, Row) and sibling == 1:
            pending = row
        elif sibling:
            yield BadRow(
                row.line,
                f"sibling {sibling} does not directly follow the previous sibling of its key; "
                "the siblings (concurrent values) of a key must be in consecutive rows",
            )
        else:
            yield row
    if pending is not None:
        yield pending


def _sibling(cell: Field) -> int:
    number = _INTEGER.fullmatch(str(cell).strip() or "0")
    if number is None:
        raise ValueError(f"the column 'sibling' must be a number, but is {cell!r}")
    return int(number[1])


def _decoded(cells: dict[str, str], columns: Columns) -> Fields:
    """Undo the encodings that ``kvorum export`` applied to the cells of a row."""
    fields = Fields(cells)
    # Exports from older releases have no "encoding" column, but they also prefix spreadsheet
    # formulas with a quote.
    is_older = "encoding" not in cells
    encoding = str(fields.pop("encoding", ""))
    if encoding or is_older:
        for part, name in zip(CELLS, columns[:3], strict=True):
            if name in cells:
                cell = cells[name]
                if encoding:
                    fields[name] = cell_bytes(part, cell, encoding)
                elif cell[:1] == "'":
                    fields[name] = without_quote(cell)
    if CONTENT_TYPE in encoding.split() and CONTENT_TYPE in cells:
        fields[CONTENT_TYPE] = cell_bytes(CONTENT_TYPE, cells[CONTENT_TYPE], encoding).decode()
    return fields


def _row(line: int, fields: Fields, columns: Columns, warnings: DataWarnings) -> Row:
    """Build a row from its fields. Raises ``ValueError`` if they are invalid."""
    key_field = _pop_required(fields, columns.key)
    if key_field is None:
        raise ValueError(_missing_key_message(columns.key, fields))
    key = _bytes(columns.key, key_field)
    if not key:
        raise ValueError("the key is empty")
    if fields.keys() == _CONSUL_FIELDS:
        if not columns.chosen:
            raise ValueError(
                "the fields 'key', 'flags' and 'value' suggest that the file is a Consul "
                f"export, so {_CONSUL_ADVICE}"
            )
        warnings.note("consul", line, f"if this file is a Consul export, {_CONSUL_ADVICE}")
    sort_key = _pop_optional(fields, columns.sort_key)
    if sort_key is None and columns.sort_key in columns.chosen:
        raise ValueError(f"the row has no field {columns.sort_key!r}")
    sort_key_bytes = _bytes("sort_key", sort_key) if sort_key else b""
    lacks_value = columns.value is not None and columns.value not in fields
    kind = next((name for name in ("set", "map") if name in fields), "")
    if kind and lacks_value:
        return Row(line, key, sort_key_bytes, *_elements(kind, fields, columns))
    if lacks_value and isinstance(fields.get("siblings"), Raw):
        siblings = decode(fields.pop("siblings"), type=list[dict[str, Raw]])
        values = [_value(line, {**sibling}, columns, warnings) for sibling in siblings]
        if fields or not values:
            raise ValueError(
                "the field 'siblings' must list at least one value, and the only other fields "
                "allowed in its row are 'key' and 'sort_key'"
            )
    else:
        values = [_value(line, fields, columns, warnings)]
    warnings.check_key(line, key)
    return Row(line, key, sort_key_bytes, values)


def _elements(kind: str, fields: Fields, columns: Columns) -> tuple[list[RowValue], list[Element]]:
    """Return the values and the elements of a ``Row`` for a set or map."""
    shown, stored = fields.pop(kind), fields.pop("stored", None)
    if not isinstance(shown, Raw):
        raise ValueError(f"a {kind} cannot be read from CSV")
    content_type = _content_type(fields, columns)
    expiry = _expiry(fields, columns)
    if fields:
        raise ValueError(_unknown_fields_message(fields))
    exact = bytes(stored) if isinstance(stored, Raw) else None
    elements = imported_elements(kind, bytes(shown), content_type, exact)
    return [RowValue(b"".join(each.encode_write() for each in elements), kind, expiry)], elements


def _content_type(fields: Fields, columns: Columns) -> str:
    """Remove the content type field, and return its text."""
    field = _pop_optional(fields, columns.content_type)
    return _bytes("content_type", field).decode() if field else ""


def _value(line: int, fields: Fields, columns: Columns, warnings: DataWarnings) -> RowValue:
    """Build a value from the fields, and record which fields are not imported."""
    content_type = _content_type(fields, columns)
    expiry = _expiry(fields, columns)
    if unnamed := fields.pop("", None):
        warnings.skip_unnamed_cell(line, unnamed)
    if columns.value is None:
        for name in columns.numbers:
            if name in fields:
                fields[name] = _number(name, fields[name])
        return RowValue(format(encode(fields), indent=-1), JSON_TYPE, expiry)
    value = _pop_required(fields, columns.value)
    if value is None:
        others = (
            f"; it has {listed(fields)}. Add --key to store these fields as a JSON object"
            if fields
            else ""
        )
        raise ValueError(f"the row has no field {columns.value!r}{others}")
    if fields:
        if not columns.chosen:
            raise ValueError(_unknown_fields_message(fields))
        warnings.skip_fields(line, fields.keys(), columns.value in columns.chosen)
    if isinstance(value, Raw) and not _is_text(value, not columns.chosen):
        return RowValue(format(bytes(value), indent=-1), content_type or JSON_TYPE, expiry)
    return RowValue(_bytes(columns.value, value), content_type, expiry)


def _pop_required(fields: Fields, name: str) -> Field | None:
    """Remove and return a required field. Return None if it is missing; raise if it is null."""
    field = fields.pop(name, None)
    if isinstance(field, Raw) and bytes(field) == b"null":
        raise ValueError(f"the field {name!r} is null")
    return field


def _pop_optional(fields: Fields, name: str | None) -> Field | None:
    """Remove and return an optional field, or None if it is missing or null."""
    field = None if name is None else fields.pop(name, None)
    return None if isinstance(field, Raw) and bytes(field) == b"null" else field


def _is_text(value: Raw, is_kvorum_export: bool) -> bool:
    """Return whether a JSON value is a string, or an export's wrapper for text or bytes."""
    json = bytes(value)
    if json[:1] != b"{" or not is_kvorum_export:
        return json[:1] == b'"'
    return decode(json, type=dict[str, Raw]).keys() in ({"text"}, {"base64"})


def _bytes(name: str, field: Field) -> bytes:
    """Convert a field to bytes. A number becomes its text, exactly as it appears in the file."""
    if not isinstance(field, Raw):
        return field.encode() if isinstance(field, str) else field
    json = bytes(field)
    if json[:1] == b'"':
        return decode(json, type=str).encode()
    if json[:1] == b"{":
        inner = decode(json, type=dict[str, Raw])
        if inner.keys() == {"base64"}:
            return decode(inner["base64"], type=bytes)
        kind, *others = inner or [""]
        # MongoDB writes wrappers such as {"$oid": ...}.
        if not others and (kind in _WRAPPERS or kind.startswith("$")):
            return _bytes(name, inner[kind])
        if json.startswith(_PANDAS_COLUMN_START):
            raise ValueError(f"{name} is a whole column written by {_PANDAS_ADVICE}")
    if json[:1] not in b"-0123456789":
        raise ValueError(
            f"{name} must be a string or a number, but is {json[:40].decode(errors='replace')}"
        )
    return json


def _number(name: str, field: Field) -> Raw:
    text = _bytes(name, field).decode().strip()
    if text in MISSING_NUMBERS:
        return Raw(b"null")
    if PLAIN_NUMBER.fullmatch(text) is None:
        raise ValueError(f"{name} must be a number such as 1234.5, but is {text!r}")
    return Raw(text.encode())


def _expiry(fields: Fields, columns: Columns) -> int:
    """Remove the expiry field, and return it as in ``RowValue``."""
    is_present = columns.expires_at in fields
    field = _pop_optional(fields, columns.expires_at)
    text = _bytes("expires_at", field).decode().strip() if field else ""
    # In the files of other programs, null only means that a value is missing.
    if text == NEVER or (is_present and field is None and not columns.chosen):
        return PERMANENT
    if not text:
        return 0
    if unix := _UNIX_TIME.fullmatch(text):
        return int(unix[1]) * 1_000_000 + int(unix[2] or 0) * 1000
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ValueError(
            f"expires_at must be a time such as 2030-01-31T12:00:00Z, but is {text!r}"
        ) from None
    if moment.tzinfo is None:
        raise ValueError("expires_at has no time zone; append Z for UTC")
    return (moment - EPOCH) // timedelta(microseconds=1)


def _unknown_fields_message(names: Collection[str]) -> str:
    return (
        f"unknown {plural('field', len(names))} {listed(names)}; expected key, sort_key, "
        "value, content_type or expires_at. Add `--value value` to import only the field "
        "'value', or `--key key` to store all fields except 'key' as a JSON object"
    )


def _missing_key_message(key: str, fields: Fields) -> str:
    """Return the error message for a document without a key, with advice based on its shape."""
    text = f"the row has no field {key!r}; it has {listed(fields)}"
    inner = {name: bytes(field) for name, field in fields.items() if isinstance(field, Raw)}
    if arrays := [name for name, json in inner.items() if json.startswith(b"[")]:
        if arrays == ["columns", "index", "data"]:
            return f"{text}. This is the 'split' format of {_PANDAS_ADVICE}"
        if tables := [name for name in arrays if _OBJECTS.match(inner[name])]:
            return (
                f"{text}. To import the nested records, use: jq -c '.{tables[0]}[]' FILE | "
                "kvorum import -"
            )
    if any(json.startswith(_PANDAS_COLUMN_START) for json in inner.values()):
        return f"{text}. These are whole columns written by {_PANDAS_ADVICE}"
    if {json[:1] for json in inner.values()} != {b"{"}:
        text += ". Use --key to name the field that contains the key"
    return (
        f"{text}. If these field names are the keys, use: jq -c 'to_entries[]' FILE | kvorum "
        "import -"
    )

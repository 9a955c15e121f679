"""The rows of a file that is imported: which fields are key and value, and which are left out."""

import re
from collections.abc import Collection, Iterator
from datetime import datetime, timedelta
from itertools import chain
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import DecodeError, Raw
from msgspec.json import decode, encode, format

from kvorum.cli.data.export import CELLS, FormatName, cell_bytes, without_quote
from kvorum.cli.importer.data_warnings import Doubts
from kvorum.cli.importer.foreign_formats import Field, Fields
from kvorum.cli.importer.readers import (
    BEGINS_JSON,
    NOT_UTF8,
    BadRow,
    listed,
    read_documents,
    read_table,
)
from kvorum.client.api.crdt_types import map_change, set_change
from kvorum.client.arguments import JSON
from kvorum.client.results import EPOCH
from kvorum.errors import CommandFailed, SettingsInvalid

JSON_TYPE: Final = "application/json"
NO_NUMBERS: Final = ("", "NA", "NaN", "nan", "null", "NULL")  # how programs say that there is none
_WHOLE: Final = re.compile(r"([0-9]+)(?:[.,]0+)?(?:E\+00)?")  # also as spreadsheets spell it
_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_WRAPPERS: Final = ("text", "S", "N")  # {"text": ...} is ours, {"S": ...} DynamoDB's
_OBJECTS: Final = re.compile(rb"\[\s*\{")
_COLUMN: Final = b'{"0":'  # how pandas begins one, unless it is told to write records
_PANDAS: Final = "pandas, which writes records with to_json(FILE, orient='records')"
_OF_CONSUL: Final = {"flags", "value"}  # what its exports have beside a key
_FROM_CONSUL: Final = (
    "as Consul exports them, in base64: jq -c '.[] | {key, value: {base64: .value}}' FILE "
    "| kvorum import -"
)
_UNIX_TIME: Final = re.compile(r"([0-9]{9,10})([0-9]{3})?(?:\.[0-9]*)?")  # perhaps in milliseconds


class RowValue(msgspec.Struct, gc=False):
    """One value of a record, as a file has it."""

    data: bytes
    content_type: str
    expiry: int  # microseconds since the Unix epoch; 0: never


class Row(msgspec.Struct, gc=False):
    """One record of a file."""

    line: int
    key: bytes
    sort_key: bytes
    values: list[RowValue]  # several: siblings
    is_change: bool = False  # the data of the one value is a change of a set or map


class Columns(NamedTuple):
    """The names that the parts of a record have in a file; None: it has no such part."""

    key: str = "key"
    sort_key: str | None = "sort_key"
    value: str | None = "value"  # None: a JSON document of all fields that are not another part
    content_type: str | None = "content_type"
    expires_at: str | None = "expires_at"
    numbers: tuple[str, ...] = ()  # what is a number in the document, and no text
    chosen: tuple[str, ...] = ()  # names that were given; without any no field may be left out

    @property
    def known(self) -> list[str]:
        """The names that mean something in CSV."""
        ours = () if self.value is None else ("sibling", "encoding")
        return [name for name in (*self[:5], *ours) if isinstance(name, str)]


def choose_columns(
    key: str | None, sort_key: str | None, value: str | None, expires_at: str | None, numbers: str
) -> Columns:
    """Return what the options of an import say."""
    given = {"key": key, "sort_key": sort_key, "value": value, "expires_at": expires_at}
    parts: dict[str, Any] = {part: name for part, name in given.items() if name is not None}
    chosen = tuple(parts.values())
    if key is not None and value is None:
        names = tuple(name.strip() for name in numbers.split(",")) if numbers else ()
        return Columns(key, sort_key, None, None, expires_at, names, chosen)
    if numbers:
        raise SettingsInvalid("--numbers is for JSON documents: give --key, and no --value")
    return Columns(**parts, chosen=chosen)


def read_rows(
    lines: Iterator[str], kind: FormatName | None, columns: Columns, doubts: Doubts
) -> Iterator[Row | BadRow]:
    """Return the rows of a text; without a ``kind`` it is JSON if it begins like that.

    What makes the whole file unreadable is raised as ``CommandFailed``.
    """
    found, lines = detect_format(lines, kind)
    if found is None:
        return iter(())
    if found == "csv":
        return _joined(_read_csv(lines, columns, doubts))
    return _read_json(lines, columns, doubts)


def detect_format(
    lines: Iterator[str], kind: FormatName | None
) -> tuple[FormatName | None, Iterator[str]]:
    """Return the format of a text, or None if the text is empty, and all of its lines."""
    above = []
    for line in lines:
        above.append(line)
        if line.strip():
            break
    else:
        return None, iter(())
    is_json = BEGINS_JSON.match(above[-1]) is not None
    if kind == "jsonl" and not is_json:
        raise CommandFailed(f"line {len(above)} is not JSON; --format csv reads CSV")
    return "csv" if kind == "csv" or not is_json else "jsonl", chain(above, lines)


def _read_json(lines: Iterator[str], columns: Columns, doubts: Doubts) -> Iterator[Row | BadRow]:
    line = 0
    expires = columns.expires_at not in columns.chosen  # or some record has that field
    for found in read_documents(lines):
        if isinstance(found, BadRow):
            yield found
            continue
        line, fields = found
        expires = expires or columns.expires_at in fields
        try:
            yield _row(line, fields, columns, doubts)
        except (DecodeError, ValueError) as error:
            yield BadRow(line, str(error))
    if line and not expires:
        raise CommandFailed(f"no record has a field {columns.expires_at!r}, so none expires")


def _read_csv(
    lines: Iterator[str], columns: Columns, doubts: Doubts
) -> Iterator[tuple[Row | BadRow, int]]:
    """Yield a row for each value, and the number of those that are siblings."""
    needed = [columns.key, columns.value or columns.key, *columns.chosen, *columns.numbers]
    table = read_table(lines, columns.known, [*dict.fromkeys(needed)])
    others = [name for name in table.names if name and name not in columns.known]
    if others and not columns.chosen:
        raise CommandFailed(f"line {table.line}: {_unwanted(others)}")
    # Files of other programs may have one of these columns, and mean something else.
    is_ours = columns.value is not None and (
        not columns.chosen or {"sibling", "encoding"}.issubset(table.names)
    )
    is_first = True
    for found in table.rows:
        if isinstance(found, BadRow):
            yield found, 0
            continue
        line, cells = found
        if is_first and columns.value is None and not columns.numbers:
            doubts.numbers = [name for name in others if _NUMBER.fullmatch(cells[name])]
        is_first = False
        doubts.look_at_cells(line, cells[columns.key], cells)
        try:
            fields = _decoded(cells, columns) if is_ours else Fields(cells)
            sibling = fields.pop("sibling", "") if is_ours else ""
            yield _row(line, fields, columns, doubts), _sibling(sibling) if sibling else 0
        except UnicodeEncodeError:
            yield BadRow(line, NOT_UTF8), 0
        except ValueError as error:
            yield BadRow(line, str(error)), 0


def _joined(rows: Iterator[tuple[Row | BadRow, int]]) -> Iterator[Row | BadRow]:
    """Yield the rows of a table, siblings that follow each other as one."""
    held: Row | None = None
    for row, sibling in rows:
        if held is not None:
            if (
                isinstance(row, Row)
                and (row.key, row.sort_key) == (held.key, held.sort_key)
                and len(held.values) == sibling - 1
            ):
                held.values.extend(row.values)
                continue
            yield held
            held = None
        if isinstance(row, Row) and sibling == 1:
            held = row
        elif sibling:
            yield BadRow(row.line, f"sibling {sibling} does not follow the one before it")
        else:
            yield row
    if held is not None:
        yield held


def _sibling(cell: Field) -> int:
    number = _WHOLE.fullmatch(str(cell).strip() or "0")
    if number is None:
        raise ValueError(f"sibling is {cell!r}, and not a number")
    return int(number[1])


def _decoded(cells: dict[str, str], columns: Columns) -> Fields:
    """Return the cells of a row as they were before ``kvorum export`` wrote them."""
    fields = Fields(cells)
    # Exports of older versions have no such column, and quotes before what looks like a formula.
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
    return fields


def _row(line: int, fields: Fields, columns: Columns, doubts: Doubts) -> Row:
    """Return the row that fields make."""
    found = _needed(fields, columns.key)
    if found is None:
        raise ValueError(_without_key(columns.key, fields))
    key = _bytes(columns.key, found)
    if not key:
        raise ValueError("the key is empty")
    if fields.keys() == _OF_CONSUL:
        if not columns.chosen:
            raise ValueError(f"key, flags and value are {_FROM_CONSUL}")
        doubts.note("consul", line, f"if the values are {_FROM_CONSUL}")
    sort_key = _take(fields, columns.sort_key)
    if sort_key is None and columns.sort_key in columns.chosen:
        raise ValueError(f"it has no {columns.sort_key!r}")
    below = _bytes("sort_key", sort_key) if sort_key else b""
    lacks_value = columns.value is not None and columns.value not in fields
    kind = next((name for name in ("set", "map") if name in fields), "")
    if kind and lacks_value:
        return Row(line, key, below, [_elements(kind, fields, columns)], True)
    if lacks_value and isinstance(fields.get("siblings"), Raw):
        each = decode(fields.pop("siblings"), type=list[dict[str, Raw]])
        values = [_value({**one}, columns, doubts) for one in each]
        if fields or not values:
            raise ValueError("beside siblings there is a key alone: each of them has its value")
    else:
        values = [_value(fields, columns, doubts)]
    doubts.look_at_key(line, key)
    return Row(line, key, below, values)


def _elements(kind: str, fields: Fields, columns: Columns) -> RowValue:
    """Return the change that adds the elements of a set or map to those that are there."""
    elements = fields.pop(kind)
    if not isinstance(elements, Raw):
        raise ValueError(f"a {kind} cannot be read from CSV")
    expiry = _expiry(fields, columns)
    if fields:
        raise ValueError(_unwanted(fields))
    if kind == "map":
        change = map_change(JSON, decode(elements, type=dict[str, Any]), ())
    else:
        change = set_change(JSON, decode(elements, type=list[Any]), ())
    return RowValue(change, "", expiry)


def _value(fields: Fields, columns: Columns, doubts: Doubts) -> RowValue:
    """Return the value that fields make; those that are not part of it are left out."""
    found = _take(fields, columns.content_type)
    content_type = _bytes("content_type", found).decode() if found else ""
    expiry = _expiry(fields, columns)
    if fields.pop("", None):  # as the row numbers that pandas and R write
        doubts.left_out[""] += 1
    if columns.value is None:
        for name in columns.numbers:
            if name in fields:
                fields[name] = _number(name, fields[name])
        return RowValue(format(encode(fields), indent=-1), JSON_TYPE, expiry)
    value = _needed(fields, columns.value)
    if value is None:
        others = f", but {listed(fields)}; --key makes a document of them" if fields else ""
        raise ValueError(f"it has no {columns.value!r}{others}")
    if fields:
        if not columns.chosen:
            raise ValueError(_unwanted(fields))
        doubts.left_out.update(fields.keys())
    if isinstance(value, Raw) and not _is_text(value, not columns.chosen):
        return RowValue(format(bytes(value), indent=-1), content_type or JSON_TYPE, expiry)
    return RowValue(_bytes(columns.value, value), content_type, expiry)


def _needed(fields: Fields, name: str) -> Field | None:
    """Take a key or value out of the fields; None if it is missing, and refused if it is null."""
    field = fields.pop(name, None)
    if isinstance(field, Raw) and bytes(field) == b"null":
        raise ValueError(f"its {name!r} is null")
    return field


def _take(fields: Fields, name: str | None) -> Field | None:
    """Take a field out of others; None if it is missing or null."""
    field = None if name is None else fields.pop(name, None)
    return None if isinstance(field, Raw) and bytes(field) == b"null" else field


def _is_text(value: Raw, is_ours: bool) -> bool:
    """Return whether JSON stands for text or bytes; ``is_ours``: as export writes them."""
    json = bytes(value)
    if json[:1] != b"{" or not is_ours:
        return json[:1] == b'"'
    return decode(json, type=dict[str, Raw]).keys() in ({"text"}, {"base64"})


def _bytes(name: str, field: Field) -> bytes:
    """Return the text or bytes that a field stands for. A number is text as it is spelled."""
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
        if not others and (kind in _WRAPPERS or kind.startswith("$")):  # {"$oid": ...} is MongoDB's
            return _bytes(name, inner[kind])
        if json.startswith(_COLUMN):
            raise ValueError(f"{name} is a column of {_PANDAS}")
    if json[:1] not in b"-0123456789":
        raise ValueError(f"{name} is {json[:40].decode(errors='replace')}, and no text or number")
    return json


def _number(name: str, field: Field) -> Raw:
    text = _bytes(name, field).decode().strip()
    if text in NO_NUMBERS:
        return Raw(b"null")
    if _NUMBER.fullmatch(text) is None:
        raise ValueError(f"{name} is {text!r}, and not a number as 1234.5")
    return Raw(text.encode())


def _expiry(fields: Fields, columns: Columns) -> int:
    """Take the expiry out of fields, in microseconds since the Unix epoch; 0: never."""
    found = _take(fields, columns.expires_at)
    text = _bytes("expires_at", found).decode().strip() if found else ""
    if not text:
        return 0
    if unix := _UNIX_TIME.fullmatch(text):
        return int(unix[1]) * 1_000_000 + int(unix[2] or 0) * 1000
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ValueError(
            f"expires_at is {text!r}, and not a time as 2030-01-31T12:00:00Z"
        ) from None
    if moment.tzinfo is None:
        raise ValueError("expires_at has no time zone; Z at its end says UTC")
    return (moment - EPOCH) // timedelta(microseconds=1)


def _unwanted(names: Collection[str]) -> str:
    return (
        f"{listed(names)} {'is' if len(names) == 1 else 'are'} none of key, sort_key, value, "
        "content_type and expires_at. --value value leaves out what is not; --key key makes a JSON "
        "document of it"
    )


def _without_key(key: str, fields: Fields) -> str:
    """Return a text that says that a document has no key, and where its records may be."""
    text = f"it has no {key!r}, but {listed(fields)}"
    inner = {name: bytes(field) for name, field in fields.items() if isinstance(field, Raw)}
    if arrays := [name for name, json in inner.items() if json.startswith(b"[")]:
        if arrays == ["columns", "index", "data"]:
            return f"{text}. This is the form 'split' of {_PANDAS}"
        if tables := [name for name in arrays if _OBJECTS.match(inner[name])]:
            return f"{text}. For records within: jq -c '.{tables[0]}[]' FILE | kvorum import -"
    if any(json.startswith(_COLUMN) for json in inner.values()):
        return f"{text}. These are columns of {_PANDAS}"
    if {json[:1] for json in inner.values()} != {b"{"}:
        text += ". --key names the field of the keys"
    return f"{text}. If these are keys: jq -c 'to_entries[]' FILE | kvorum import -"

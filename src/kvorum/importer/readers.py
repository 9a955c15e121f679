"""Reads named fields from a file: the fields of JSON objects, or the cells of CSV rows."""

import csv
import gzip
import io
import re
import zlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, islice
from shlex import quote
from typing import Any, Final, NamedTuple

from msgspec import DecodeError, Raw
from msgspec.json import Decoder

from kvorum.base.text_encoding import encoding_of
from kvorum.errors import CommandFailed, SettingsInvalid
from kvorum.importer.csv_records import CsvRecords, Escape, Records
from kvorum.importer.data_warnings import DataWarnings
from kvorum.importer.foreign_formats import (
    Fields,
    LeasedKey,
    continuation_field,
    is_page,
    records_in,
)

NOT_UTF8: Final = (
    "the row is not valid UTF-8. Save the file as UTF-8, or specify its encoding, for example "
    "--encoding cp1252"
)
HEAD_BYTES: Final = 512
# The longest line or JSON document, in characters. One line can be an array of many records.
LINE_MAX: Final = 2 << 30
CELL_MAX: Final = 1 << 30  # The longest CSV cell, which fits the largest value in any encoding.
READ_CHARACTERS: Final = 1 << 20
# Added for each line of a document, because short lines take more memory.
LINE_OVERHEAD: Final = 16
SPLIT_ADVICE: Final = "Check that this is the right file, and write each record on its own line"
GZIP: Final = b"\x1f\x8b"
_WORKBOOK: Final = "a spreadsheet workbook. Save the sheet as CSV UTF-8, and import that file"
_PIPE_TO_IMPORT: Final = "FILE | kvorum import -"
# Signatures of common unsupported file types, each with advice on how to import the data.
UNSUPPORTED_FILE_TYPES: Final = (
    (rb"PK\x03\x04.{26}(?:\[Content|_rels/|docProps/|xl/|mimetype)", _WORKBOOK),
    (rb"\xd0\xcf\x11\xe0", _WORKBOOK),
    (rb"PK\x03\x04", f"a zip archive. Use: unzip -p {_PIPE_TO_IMPORT}"),
    (rb"BZh\d", f"compressed with bzip2. Use: bzip2 -dc {_PIPE_TO_IMPORT}"),
    (rb"\xfd7zXZ", f"compressed with xz. Use: xz -dc {_PIPE_TO_IMPORT}"),
    (rb"\x28\xb5\x2f\xfd", f"compressed with zstd. Use: zstd -dc {_PIPE_TO_IMPORT}"),
    (rb".{257}ustar", f"a tar archive. Use: tar -xOf {_PIPE_TO_IMPORT}"),
    (rb"PAR1", "a Parquet file. Convert it to JSON lines or CSV, for example with pandas"),
    (rb"SQLite format 3", "an SQLite database. Export a table as CSV with `sqlite3 -csv -header`"),
    (rb"REDIS\d", "a Redis snapshot. Export its keys as JSON lines or CSV"),
    (rb"\s*<(?:!DOCTYPE|\?xml|html)", "HTML or XML. Save the data as CSV"),
)
# Matches the start of a JSON file. An opening bracket alone is not enough, because a CSV file may
# begin with a title such as [Stock].
BEGINS_JSON: Final = re.compile(r'\s*(?:\{\s*(?:["\x27}]|$)|\[\s*(?:["{[\]]|$))')
_JSON_AFTER_TEXT: Final = re.compile(r'\s*([^,;\t|"[{]*[^,;\t|"[{\s])\s*\[?\s*\{\s*"[^"]*"\s*:')
DELIMITERS: Final = ",;\t|"
# The CSV header must be within this many lines. Titles and empty rows may precede it.
HEADER_LINES_MAX: Final = 20
# Cells that are unlikely to be the name of a column: numbers, dates, UUIDs and e-mail addresses.
_DATA_CELL: Final = re.compile(
    r"[-+]?\d[\d.,:/+TZ -]*|[0-9a-fA-F]{8}(?:-?[0-9a-fA-F]{4}){4,}|[^@\s]+@[^@\s]+"
)
# Matches strings and brackets, which are enough to find the end of a JSON document.
_JSON_TOKENS: Final = re.compile(r'"[^"\\]*+(?:\\.[^"\\]*+)*+"?|[][{}]', re.DOTALL)
# The characters that may separate documents, including the record separator of RFC 7464.
_DOCUMENT_SEPARATORS: Final = " \t\r\n,\x1e\ufeff"
# Python's json module writes these, although they are not valid JSON.
_NON_FINITE_NUMBER: Final = re.compile(r"\b(?:NaN|Infinity)\b")
NAMES_SHOWN: Final = 8
_decode: Final = Decoder(dict[str, Raw]).decode


def lines_of(file: Any, encoding: str, line_max: int = LINE_MAX) -> Iterator[str]:
    """Decode a binary file, and yield its lines including their line endings.

    If ``encoding`` is empty, it is detected from the first bytes and defaults to UTF-8. Bytes that
    cannot be decoded become surrogates. Raises ``CommandFailed`` for a line beyond ``line_max``.
    """
    try:
        buffered = _decompressed(file)
        chosen_encoding = encoding or encoding_of(buffered.peek(4)[:4])
        try:
            text = io.TextIOWrapper(buffered, chosen_encoding, "surrogateescape", newline="")
        except LookupError:
            raise SettingsInvalid(f"--encoding {encoding}: unknown encoding") from None
        with text:
            while line := text.readline(READ_CHARACTERS):
                yield line if len(line) < READ_CHARACTERS else _long_line(text, line, line_max)
    except UnicodeDecodeError as error:
        raise CommandFailed(f"the file is not valid {chosen_encoding}: {error.reason}") from None
    except (EOFError, zlib.error, OSError) as error:
        cause = getattr(error, "strerror", None) or error
        raise CommandFailed(f"the file cannot be read: {cause}") from None


def _long_line(text: io.TextIOWrapper, start: str, limit: int) -> str:
    """Read the rest of a line that begins with ``start``, and return the whole line."""
    parts, size = [start], len(start)
    try:
        while len(parts[-1]) == READ_CHARACTERS and not parts[-1].endswith(("\n", "\r")):
            parts.append(text.readline(READ_CHARACTERS))
            size += len(parts[-1])
            if size > limit:
                raise CommandFailed(
                    f"a line exceeds the limit of {limit >> 20} MiB. {SPLIT_ADVICE}"
                )
        return "".join(parts)
    except MemoryError:
        parts.clear()
        raise CommandFailed(
            f"a line of at least {size >> 20} MiB does not fit in memory. {SPLIT_ADVICE}"
        ) from None


def _decompressed(file: Any) -> io.BufferedReader:
    """Decompress a file if it is gzipped. Raises ``CommandFailed`` for unsupported file types."""
    # BufferedReader accepts any binary file at run time, although its type annotation requires a
    # raw stream.
    buffered = io.BufferedReader(file)
    head = buffered.peek(HEAD_BYTES)
    if head.startswith(GZIP):
        return _decompressed(gzip.open(buffered))
    for pattern, name in UNSUPPORTED_FILE_TYPES:
        if re.match(pattern, head, re.DOTALL):
            raise CommandFailed(f"the file is {name}")
    return buffered


class BadRow(NamedTuple):
    """A row that cannot be read, and the reason."""

    line: int
    cause: str


def read_documents(
    lines: Iterator[str],
    warnings: DataWarnings,
    unwrap: Callable[[Fields], Iterable[Fields]] = records_in,
) -> Iterator[tuple[int, Fields] | BadRow]:
    """Yield the JSON objects of a text, each with the number of its first line.

    An object may be on one line, span several lines, or be an element of a top-level array.
    ``unwrap`` returns the records that one document contains.
    """
    document: Fields = {}
    for part in _documents(lines):
        if isinstance(part, BadRow):
            yield part
            continue
        line, text = part
        try:
            document = {**_decode(text)}
            for fields in unwrap(document):
                if isinstance(fields, LeasedKey):
                    warnings.skip_leased_key(line, fields["key"])
                else:
                    yield line, fields
        except UnicodeEncodeError:
            yield BadRow(line, NOT_UTF8)
        except (DecodeError, ValueError, RecursionError) as error:
            yield BadRow(line, f"{error}{_parse_advice(text)}")
    if field := continuation_field(document):
        warnings.on_unfinished_scan(line, field)
    elif is_page(document):
        warnings.has_last_page = True


def _parse_advice(text: str) -> str:
    """Return advice to append to the error for a document that cannot be parsed."""
    if text[:1] != "{":
        return (
            f": found {text[:40].strip()}. A record must look like "
            f'{{"key": "alice", "value": "book"}}'
        )
    if text.startswith("{'"):
        return "; JSON requires double quotes. In Python, write the file with json.dumps"
    return "; NaN and Infinity are not valid JSON" if _NON_FINITE_NUMBER.search(text) else ""


def _documents(lines: Iterator[str]) -> Iterator[tuple[int, str] | BadRow]:
    pending: list[str] = []  # The lines of the current document that have been read so far.
    first = depth = size = 0
    in_array = False
    for number, line in enumerate(lines, 1):
        # Fast path: most files have one complete document per line.
        if not depth and _is_document(line):
            yield number, line
            continue
        begins = line.lstrip(_DOCUMENT_SEPARATORS)[:1]
        if depth and begins == "{" and pending[-1].rstrip()[-1:] not in ("[", ",", ":"):
            # A new object begins where the current document cannot contain one, so the current
            # document must have been truncated.
            yield first, "".join(pending)
            pending, depth = [], 0
        start = 0
        for part in _JSON_TOKENS.finditer(line):
            token = part[0]
            if token not in ("{", "[", "}", "]"):
                continue
            if not depth:
                if between := line[start : part.start()].strip(_DOCUMENT_SEPARATORS):
                    yield number, between
                start = part.start()
                if token == "]" or (token == "[" and not in_array):
                    in_array = token == "["
                    start += 1
                    continue
                first, size = number, 0
            depth += 1 if token in "{[" else -1
            if not depth:
                yield first, "".join([*pending, line[start : part.end()]])
                pending = []
                start = part.end()
        rest = line[start:]
        if depth and not rest.isspace():
            pending.append(rest)
            size += len(rest) + LINE_OVERHEAD
            if size > LINE_MAX:
                raise CommandFailed(
                    f"the JSON document that begins on line {first} exceeds the limit of "
                    f"{LINE_MAX >> 20} MiB. {SPLIT_ADVICE}"
                )
        elif not depth and rest.strip(_DOCUMENT_SEPARATORS):
            yield number, rest
    if depth:
        yield first, "".join(pending)
    elif in_array:
        yield BadRow(number, "the file is truncated: its array lacks the closing ']'")


def _is_document(line: str) -> bool:
    try:
        _decode(line)
    except (DecodeError, ValueError, RecursionError):
        return False
    return True


class CsvTable(NamedTuple):
    """A CSV table."""

    line: int  # The line number of the header.
    names: list[str]
    rows: Iterator[tuple[int, dict[str, str]] | BadRow]


def read_table(
    lines: Iterator[str],
    known: Sequence[str],
    needed: Sequence[str],
    warnings: DataWarnings,
    escape: Escape | None = None,
    loose: Collection[str] = (),
) -> CsvTable:
    """Find the CSV header, skipping titles and empty rows, and read the rows after it.

    The header is the first line that contains all ``needed`` names, of which the first is the
    key's. The ``known`` and ``loose`` names are matched regardless of case, and a space matches an
    underscore. Only the ``known`` names replace the header's spelling.
    """
    csv.field_size_limit(CELL_MAX)
    top = list(islice(lines, HEADER_LINES_MAX))
    canonical_names = {_normalize_name(name): name for name in known}
    for above in range(len(top)):
        for delimiter in DELIMITERS:
            cells = _first_row(top[above:], delimiter)
            names = [canonical_names.get(_normalize_name(cell), cell.strip()) for cell in cells]
            if _missing_columns(names, needed, loose):
                continue
            while not names[-1]:
                names.pop()
            if duplicates := [name for name, count in Counter(names).items() if name and count > 1]:
                raise CommandFailed(f"line {above + 1}: two columns are named {duplicates[0]!r}")
            # Tables that were typed by hand often have a space after each delimiter.
            spaced = all(cell.startswith(" ") for cell in cells[1:] if cell)
            if _looks_like_data(needed[0]):
                text = "this line was used as the header, and not imported, but it looks like data"
                warnings.note("header", above + 1, text)
            if {"sibling", "encoding"}.issubset(names):  # kvorum's own export is standard CSV.
                escape = escape or "double"
            records = CsvRecords(delimiter, spaced, warnings).read(
                chain(top[above:], lines), above + 1, escape
            )
            return CsvTable(above + 1, names, _rows(records, names, delimiter))
    raise CommandFailed(_missing_header_message(top, canonical_names, needed, loose))


def columns_named(name: str, names: Collection[str]) -> list[str]:
    """Return the column with exactly this name, or else those that differ only in spelling."""
    if name in names:
        return [name]
    return [other for other in names if _normalize_name(other) == _normalize_name(name)]


def _missing_columns(names: list[str], needed: Sequence[str], loose: Collection[str]) -> list[str]:
    return [
        name
        for name in needed
        if not (columns_named(name, names) if name in loose else name in names)
    ]


def _first_row(lines: list[str], delimiter: str) -> list[str]:
    try:
        return next(csv.reader(lines, delimiter=delimiter), [])
    except csv.Error as error:
        raise CommandFailed(f"the header cannot be read: {error}. {SPLIT_ADVICE}") from None


def _normalize_name(name: str) -> str:
    return name.strip().lower().replace(" ", "_")


def _missing_header_message(
    top: list[str], canonical_names: dict[str, str], needed: Sequence[str], loose: Collection[str]
) -> str:
    """Return the error message for a file without a usable header.

    The line and delimiter that yield the most columns are assumed to be the intended header.
    """
    for number, text in enumerate(top, 1):
        if BEGINS_JSON.match(text):
            before = next(filter(str.strip, top)).strip()[:40]
            return f"JSON begins on line {number}, but is preceded by {before!r}. Remove that text"
        if match := _JSON_AFTER_TEXT.match(text):
            return f"the JSON on line {number} is preceded by {match[1][:40]!r}. Remove that text"
    rows = (
        (number, delimiter, _first_row([line], delimiter))
        for number, line in enumerate(top, 1)
        for delimiter in DELIMITERS
    )
    line, delimiter, names = max(rows, key=lambda row: len([*filter(str.strip, row[2])]))
    present = [canonical_names.get(_normalize_name(name), name.strip()) for name in names]
    missing = _missing_columns(present, needed, loose)
    # Some names match, so this line is almost certainly the header.
    if len(missing) < len(needed) and "value" not in missing:
        return (
            f"the header on line {line} lacks the column {listed(missing)}; it has {listed(names)}"
        )
    text = f"no header with the columns {listed(needed)} was found. Line {line} has {listed(names)}"
    if len(names) == 1:
        return f"{text}; cells must be separated by a comma, semicolon, tab or |"
    choose_key = f"to use the first column as the key, add --key {quote(names[0].strip())}"
    below = _first_row(top[line:], delimiter)
    if not any(map(_looks_like_data, names)) and any(map(_looks_like_data, below)):
        return f"{text}; {choose_key}"
    # If the line is data, --key would drop it, and turn its cells into the names of all fields.
    if len(names) == len(needed):
        add_header = f"insert the header line {delimiter.join(needed)!r} above it"
    else:
        add_header = f"insert a header line above it that names the {len(names)} columns"
    if _looks_like_data(names[0]):
        return f"{text}, which looks like data; {add_header}"
    return f"{text}. If that line is data, {add_header}. If it is the header: {choose_key}"


def _looks_like_data(cell: str) -> bool:
    return _DATA_CELL.fullmatch(cell.strip()) is not None


def listed(names: Collection[str]) -> str:
    """Format names for a message, abbreviating a long list."""
    shown = [repr(name) for name in islice(names, NAMES_SHOWN)]
    return ", ".join(shown) + (", ..." if len(names) > NAMES_SHOWN else "")


def _rows(
    records: Records, names: list[str], delimiter: str
) -> Iterator[tuple[int, dict[str, str]] | BadRow]:
    width = len(names)
    is_kvorum_export = "encoding" in names
    for line, cells in islice(records, 1, None):
        if len(cells) != width and (len(cells) < width or any(cells[width:])):
            if "".join(cells).strip():
                yield BadRow(
                    line,
                    f"the row has {len(cells)} cells, but the header has {width}; a cell that "
                    f"contains {delimiter!r} must be enclosed in double quotes",
                )
        # Skip blank rows, except in files from kvorum export, where a record may consist of spaces.
        elif any(cells if is_kvorum_export else map(str.strip, cells)):
            yield line, dict(zip(names, cells, strict=False))

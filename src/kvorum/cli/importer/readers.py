"""Fields with names, read from a file: those of JSON documents, or the cells of a CSV table."""

import csv
import gzip
import io
import re
import zlib
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, islice
from shlex import quote
from typing import Any, Final, NamedTuple

from msgspec import DecodeError, Raw
from msgspec.json import Decoder

from kvorum.cli.importer.foreign_formats import Fields, records_in
from kvorum.errors import CommandFailed, SettingsInvalid

NOT_UTF8: Final = (
    "it is not UTF-8: save the file as UTF-8, or name its encoding, as in --encoding cp1252"
)
HEAD_BYTES: Final = 512
GZIP: Final = b"\x1f\x8b"
_WORKBOOK: Final = "a workbook: save its sheet as CSV UTF-8, and import that"
_THROUGH: Final = "FILE | kvorum import -"
# Other files that people have, and the way out.
OTHERS: Final = (
    (rb"PK\x03\x04.{26}(?:\[Content|_rels/|docProps/|xl/|mimetype)", _WORKBOOK),
    (rb"\xd0\xcf\x11\xe0", _WORKBOOK),
    (rb"PK\x03\x04", f"a zip archive: unzip -p {_THROUGH}"),
    (rb"BZh\d", f"packed by bzip2: bzip2 -dc {_THROUGH}"),
    (rb"\xfd7zXZ", f"packed by xz: xz -dc {_THROUGH}"),
    (rb"\x28\xb5\x2f\xfd", f"packed by zstd: zstd -dc {_THROUGH}"),
    (rb".{257}ustar", f"a tar archive: tar -xOf {_THROUGH}"),
    (rb"PAR1", "a Parquet file: pandas writes it as JSON lines or CSV"),
    (rb"SQLite format 3", "an SQLite database: sqlite3 -csv -header writes a table of it as CSV"),
    (rb"REDIS\d", "a snapshot of Redis: export its keys as JSON lines or CSV"),
    (rb"\s*<(?:!DOCTYPE|\?xml|html)", "HTML or XML: save what is to be imported as CSV"),
)
BEGINS_JSON: Final = re.compile(  # [Stock] may be a title
    r'\s*(?:\{\s*(?:["\x27}]|$)|\[\s*(?:["{[\]]|$))'
)
_BEHIND_TEXT: Final = re.compile(r'\s*([^,;\t|"[{]*[^,;\t|"[{\s])\s*\[?\s*\{\s*"[^"]*"\s*:')
DELIMITERS: Final = ",;\t|"
HEADER_LINES_MAX: Final = 20  # within which the header stands, below titles and empty rows
# Strings and brackets, which tell where a document ends.
_PARTS: Final = re.compile(r'"[^"\\]*+(?:\\.[^"\\]*+)*+"?|[][{}]', re.DOTALL)
_BETWEEN: Final = " \t\r\n,\x1e\ufeff"  # what stands between documents: also that of RFC 7464
_NO_NUMBER: Final = re.compile(r"\b(?:NaN|Infinity)\b")  # Python writes them
NAMES_SHOWN: Final = 8
_decode: Final = Decoder(dict[str, Raw]).decode


def lines_of(file: Any, encoding: str) -> Iterator[str]:
    """Yield the lines of a binary file with their ends.

    Where ``encoding`` is empty the file says it, or it is UTF-8. Bytes that cannot be decoded
    become surrogates.
    """
    try:
        buffered = _unpacked(file)
        found = encoding or _marked_encoding(buffered.peek(4)[:4])
        try:
            text = io.TextIOWrapper(buffered, found, "surrogateescape", newline="")
        except LookupError:
            raise SettingsInvalid(
                f"--encoding {encoding}: there is no encoding of that name"
            ) from None
        with text:
            yield from text
    except UnicodeDecodeError as error:
        raise CommandFailed(f"the file is not {found}: {error.reason}") from None
    except (EOFError, zlib.error, OSError) as error:
        cause = getattr(error, "strerror", None) or error
        raise CommandFailed(f"the file cannot be read: {cause}") from None


def _unpacked(file: Any) -> io.BufferedReader:
    """Return a file as its text was before it was packed."""
    # Any binary file will do, though its type may not say so.
    buffered = io.BufferedReader(file)
    head = buffered.peek(HEAD_BYTES)
    if head.startswith(GZIP):
        return _unpacked(gzip.open(buffered))
    for pattern, name in OTHERS:
        if re.match(pattern, head, re.DOTALL):
            raise CommandFailed(f"the file is {name}")
    return buffered


def _marked_encoding(head: bytes) -> str:
    if head.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        return "utf-16"
    if head[1:2] == b"\0":  # Text begins with no such character: half of one is missing.
        return "utf-16-le"
    return "utf-16-be" if head[:1] == b"\0" else "utf-8-sig"


class BadRow(NamedTuple):
    """A row that cannot be read, and why."""

    line: int
    cause: str


def read_documents(
    lines: Iterator[str], unwrap: Callable[[Fields], Iterable[Fields]] = records_in
) -> Iterator[tuple[int, Fields] | BadRow]:
    """Yield the JSON objects of a text, each with the number of its first line.

    They may have a line each, many lines, or be the elements of one array. ``unwrap`` returns the
    records that one document contains.
    """
    for line, text in _documents(lines):
        try:
            for fields in unwrap({**_decode(text)}):
                yield line, fields
        except UnicodeEncodeError:
            yield BadRow(line, NOT_UTF8)
        except (DecodeError, ValueError, RecursionError) as error:
            yield BadRow(line, f"{error}{_hint(text)}")


def _hint(text: str) -> str:
    """Return what else to say of a document that cannot be read."""
    if text[:1] != "{":
        return f': it is {text[:40].strip()}. A record is {{"key": "alice", "value": "book"}}'
    if text.startswith("{'"):
        return "; JSON has double quotes, as Python's json.dumps writes them"
    return "; JSON has no NaN and no Infinity" if _NO_NUMBER.search(text) else ""


def _documents(lines: Iterator[str]) -> Iterator[tuple[int, str]]:
    held: list[str] = []  # what has come of a document
    first = depth = 0
    in_array = False
    for number, line in enumerate(lines, 1):
        if not depth and _is_document(line):  # as nearly all lines of nearly all files
            yield number, line
            continue
        begins = line.lstrip(_BETWEEN)[:1]
        if depth and begins == "{" and held[-1].rstrip()[-1:] not in ("[", ",", ":"):
            # No object can begin here, so the one before it has lost its end.
            yield first, "".join(held)
            held, depth = [], 0
        start = 0
        for part in _PARTS.finditer(line):
            sign = part[0]
            if sign not in ("{", "[", "}", "]"):
                continue
            if not depth:
                if between := line[start : part.start()].strip(_BETWEEN):
                    yield number, between
                start = part.start()
                if sign == "]" or (sign == "[" and not in_array):
                    in_array = sign == "["
                    start += 1
                    continue
                first = number
            depth += 1 if sign in "{[" else -1
            if not depth:
                yield first, "".join([*held, line[start : part.end()]])
                held = []
                start = part.end()
        rest = line[start:]
        if depth and not rest.isspace():
            held.append(rest)
        elif not depth and rest.strip(_BETWEEN):
            yield number, rest
    if depth:
        yield first, "".join(held)


def _is_document(line: str) -> bool:
    try:
        _decode(line)
    except (DecodeError, ValueError, RecursionError):
        return False
    return True


class Table(NamedTuple):
    """A CSV table."""

    line: int  # of its header
    names: list[str]
    rows: Iterator[tuple[int, dict[str, str]] | BadRow]


def read_table(lines: Iterator[str], known: Sequence[str], needed: Collection[str]) -> Table:
    """Find the header of a table, below titles and empty rows, and read what follows.

    The header has all names that are ``needed``. Those that are ``known`` may be spelled a little
    differently there.
    """
    csv.field_size_limit((1 << 31) - 1)
    top = list(islice(lines, HEADER_LINES_MAX))
    spelled = {_plain(name): name for name in known}
    for above in range(len(top)):
        for delimiter in DELIMITERS:
            cells = _first_row(top[above:], delimiter)
            names = [spelled.get(_plain(cell), cell.strip()) for cell in cells]
            if not set(needed).issubset(names):
                continue
            while not names[-1]:
                names.pop()
            if twice := [name for name, count in Counter(names).items() if name and count > 1]:
                raise CommandFailed(f"line {above + 1}: two columns are called {twice[0]!r}")
            # A space may follow each delimiter, as where people type tables by hand.
            spaced = all(cell.startswith(" ") for cell in cells[1:] if cell)
            rows = _rows(chain(top[above:], lines), above, names, delimiter, spaced)
            return Table(above + 1, names, rows)
    raise CommandFailed(_no_header(top, spelled, needed))


def _first_row(lines: list[str], delimiter: str) -> list[str]:
    return next(csv.reader(lines, delimiter=delimiter), [])


def _plain(name: str) -> str:
    return name.strip().lower().replace(" ", "_")


def _no_header(top: list[str], spelled: dict[str, str], needed: Collection[str]) -> str:
    """Say what is missing, and which columns there are: the most that a line and delimiter make."""
    for number, text in enumerate(top, 1):
        if BEGINS_JSON.match(text):
            before = next(filter(str.strip, top)).strip()[:40]
            return f"line {number} begins JSON, and {before!r} before it is none: remove that"
        if found := _BEHIND_TEXT.match(text):
            return f"line {number} has JSON, and {found[1][:40]!r} before it is none: remove that"
    rows = (
        (number, _first_row([line], each))
        for number, line in enumerate(top, 1)
        for each in DELIMITERS
    )
    line, names = max(rows, key=lambda row: len([*filter(str.strip, row[1])]))
    there = {spelled.get(_plain(name), name.strip()) for name in names}
    missing = [name for name in needed if name not in there]
    if len(missing) < len(needed) and "value" not in missing:  # It is the header, surely.
        return f"line {line} has no column {listed(missing)}, but {listed(names)}"
    text = f"there is no header that names {listed(needed)}. Line {line} has {listed(names)}"
    if len(names) == 1:
        return f"{text}; cells are separated by a comma, semicolon, tab or |"
    text += f"; --key {quote(names[0])} takes the keys from there"
    if "value" in needed:
        text += ". If that is a record, write the line key,value above it"
    return text


def listed(names: Collection[str]) -> str:
    """Return names in a sentence, the first ones of many."""
    shown = [repr(name) for name in islice(names, NAMES_SHOWN)]
    return ", ".join(shown) + (", ..." if len(names) > NAMES_SHOWN else "")


def _rows(
    lines: Iterator[str], above: int, names: list[str], delimiter: str, spaced: bool
) -> Iterator[tuple[int, dict[str, str]] | BadRow]:
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=spaced, strict=True)
    next(reader)
    width = len(names)
    is_ours = "encoding" in names
    while True:
        line = above + reader.line_num + 1
        try:
            cells = next(reader, None)
        except csv.Error as error:
            raise CommandFailed(f"line {line}: {error}; is a quote missing?") from None
        if cells is None:
            return
        if len(cells) != width and (len(cells) < width or any(cells[width:])):
            if "".join(cells).strip():
                yield BadRow(
                    line,
                    f"it has {len(cells)} cells and the header {width}; "
                    f"a cell with {delimiter!r} in it stands in double quotes",
                )
        # Only export writes records that are nothing but spaces.
        elif any(cells if is_ours else map(str.strip, cells)):
            yield line, dict(zip(names, cells, strict=False))

"""The ``kvorum export`` command, which writes the records of a table as JSON lines or CSV."""

import csv
import gzip
import io
import os
import re
import sys
from base64 import b64encode
from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Annotated, Any, BinaryIO, Final

import msgspec

from kvorum.base.operating_system import create_private
from kvorum.base.quantities import counted
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    AllowIncomplete,
    Nodes,
    Prefix,
    R,
    TableName,
    connect_to,
    dynamodb_table,
    table_named,
    tables_named,
)
from kvorum.cli.framework.output import out, printed_warnings, typed_bytes
from kvorum.cli.framework.stdio import long_output
from kvorum.client.arguments import BYTES
from kvorum.client.listing import Record
from kvorum.client.ops.requests import decode_bare_value
from kvorum.client.record_listing import PageRequest, ReadRow, RecordWalk, records_of
from kvorum.client.results import EPOCH, oldest_first
from kvorum.client.sync_client import Client
from kvorum.dynamodb import native_access
from kvorum.errors import (
    CommandFailed,
    IncompleteReadWarning,
    NotAllowed,
    SettingsInvalid,
    UnknownTable,
)
from kvorum.importer.export_format import BASE64, CELLS, CONTENT_TYPE, NEVER, QUOTED, FormatName
from kvorum.importer.exported_elements import elements_in, exported_fields
from kvorum.model.quorum import Resolution
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.status.json_views import text_document

COLUMNS: Final = (*CELLS, CONTENT_TYPE, "expires_at", "sibling", "encoding")
BUFFER_BYTES: Final = 256 << 10  # The size of the writes to a file.
# Matches a cell that a spreadsheet would treat as a formula. Export prefixes such a cell with a
# quote, and import removes one quote. Cells that already have leading quotes must match too, or
# import would remove a quote that belongs to the data.
_FORMULA: Final = re.compile(r"'*[=+\-@\t\r]")
# Some spreadsheets also accept leading white space or the full-width forms of the signs. The rule
# for quotes cannot be extended to these, because an import would then misread existing exports.
_RARE_FORMULA: Final = re.compile(r"\s+=|\n[+\-@]|[\uff1d\uff0b\uff0d\uff20]")
_NUMBER: Final = re.compile(r"-[0-9]+(\.[0-9]+)?")


def export(
    file: Annotated[str, "FILE", "The file to write, or - for standard output."] = "-",
    table: TableName = DEFAULT_TABLE,
    prefix: Prefix = "",
    format: Annotated[
        FormatName | None,
        "--format",
        (
            "The file format: JSON lines or CSV. The default is CSV if FILE ends in .csv, "
            "and otherwise JSON lines."
        ),
    ] = None,
    r: R = None,
    allow_incomplete: AllowIncomplete = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Write the records of a table to a file, as JSON lines or CSV.

    Each JSON line is an object with the fields key and value and, if they are set, sort_key,
    content_type and expires_at. Text is written as a string, and other bytes as {"base64": "..."}.
    A key with several values instead has the field siblings, a list of objects with value,
    content_type and expires_at. A set or map has the field set or map instead of value, and the
    field stored if that is needed to preserve the exact bytes of its elements.

    CSV has a column for each of these fields, and a row for each sibling. Binary data is written in
    base64. A cell that a spreadsheet would interpret as a formula is prefixed with a quote. The
    last column records these encodings, so that kvorum import can undo them.

    A DynamoDB table (--table dynamodb.NAME) is written as DynamoDB JSON, one item per line, in the
    format of DynamoDB's exports to S3.

    Only its owner can read a new file. An existing file is replaced only after the export has
    finished, and keeps its permissions. If the name ends in .gz, the file is compressed.

    An export reads with the table's read quorum, and fails if too few owners are available. It is
    not a snapshot, so it may miss writes that are made while it runs.
    """
    is_csv = (format or _format_of(file)) == "csv"
    to_file = file != "-"
    # Spreadsheets need a byte order mark to detect UTF-8, but it would confuse a pipe's reader.
    for_spreadsheet = to_file and not _is_special(Path(file))
    sloppy = allow_incomplete  # The table's ``sloppy_reads`` does not apply to a copy of it.
    count = 0
    file_is_table_name = False
    shows_progress = to_file or not sys.stdout.isatty()
    with connect_to(nodes) as client, printed_warnings() as caught, atomic_output(file) as write:
        if (items := dynamodb_table(client, table)) is not None:
            if is_csv:
                raise SettingsInvalid(
                    "a DynamoDB table cannot be exported as CSV, because the attribute types "
                    "would be lost. Use --format jsonl"
                )
            scanned = native_access.scan(client, items, typed_bytes(prefix))
            lines: Iterator[bytes] = map(native_access.item_line, scanned)
        elif is_csv:
            has_default = _has_default_ttl(client, table)
            write((BOM_UTF8 if for_spreadsheet else b"") + csv_line(COLUMNS))
            records = client.table(table).records(prefix=typed_bytes(prefix), r=r, sloppy=sloppy)
            lines = (csv_lines(record, has_default) for record in records)
        else:
            lines = _json_lines(client, table, typed_bytes(prefix), r, sloppy)
        for line in lines:
            write(line)
            count += 1
            if shows_progress:
                out.count(count)
        may_lack_records = any(one.category is IncompleteReadWarning for one in caught)
        if may_lack_records and not allow_incomplete and r is None:
            raise CommandFailed(
                "the export may lack records, because too few up-to-date owners are available. Run "
                "the command again later, or pass --allow-incomplete"
            )
        file_is_table_name = to_file and table == DEFAULT_TABLE != file and _is_table(client, file)
    if to_file:
        out.json({"file": text_document(file), "records": count})
        out.line(f"ok: {counted(count, 'record')} in {file}")
    if file_is_table_name:
        out.note(
            f"the table {table} was exported to a file named {file}. If you meant to export "
            f"the table {file}, run:"
        )
        out.note(f"kvorum export --table {file}")


def _is_table(client: Client, name: str) -> bool:
    with suppress(UnknownTable, NotAllowed):
        return bool(tables_named(client, name))
    return False


def _has_default_ttl(client: Client, table: str) -> bool:
    """Return whether an import would give its time to live to the values that have no expiry."""
    return table_named(client, table).ttl_seconds > 0


def _format_of(file: str) -> FormatName:
    is_csv = file.lower().removesuffix(".gz").endswith(".csv")
    return "csv" if is_csv else "jsonl"


def _is_special(path: Path) -> bool:
    return path.exists() and not path.is_file()


@contextmanager
def atomic_output(file: str) -> Iterator[Callable[[bytes], object]]:
    """Yield a write function for ``file``, or for standard output if ``file`` is ``-``.

    A regular file is replaced atomically when the block ends without an exception.
    """
    if file == "-":
        with long_output() as write:
            yield write
        return
    path = Path(file).resolve()
    # A device or pipe cannot be replaced by renaming, so it is written directly.
    direct = _is_special(path)
    target = path if direct else path.with_name(f"{path.name}.{os.getpid()}.part")
    try:
        with path.open("wb", BUFFER_BYTES) if direct else _replacement(path, target) as stream:
            if file.lower().endswith(".gz"):
                with gzip.GzipFile(path.name, "wb", fileobj=stream) as compressed:
                    yield compressed.write
            else:
                yield stream.write
        if not direct:
            target.replace(path)
    except OSError as error:
        raise CommandFailed(f"{file}: {error.strerror}") from None
    finally:
        if not direct:
            target.unlink(missing_ok=True)


@contextmanager
def _replacement(path: Path, temporary: Path) -> Iterator[BinaryIO]:
    """Create the file that will replace ``path``. It is never readable by more users than that."""
    temporary.unlink(missing_ok=True)  # A killed export with the same process id can have left it.
    opener = partial(create_private, like=path if path.exists() else None)
    with open(temporary, "xb", BUFFER_BYTES, opener=opener) as stream:
        yield stream


def _json_lines(
    client: Client, table: str, prefix: bytes, r: int | None = None, sloppy: bool | None = None
) -> Iterator[bytes]:
    """Yield the ``record_line`` of each record of a table.

    Most records have one value without metadata. They are encoded straight from the node's
    response, because building a ``Record`` would take more time than everything else.
    """
    has_default = _has_default_ttl(client, table)
    walk = RecordWalk(client.table(table).name, prefix, r, sloppy, BYTES, False)
    for rows in _read_ahead(client, walk):
        for row in rows:
            key, sort_key, result = row
            value = decode_bare_value(result) if isinstance(result, bytes) else None
            if value is None or has_default:
                for record in records_of([row], BYTES):
                    yield record_line(record, has_default)
            else:
                document = _key_document(key, sort_key)
                document["value"] = json_text(value)
                yield msgspec.json.encode(document) + b"\n"


def _read_ahead(client: Client, walk: RecordWalk) -> Iterator[list[ReadRow]]:
    """Yield the rows of a listing, while the nodes already read the next pages.

    Gets are not sent ahead, because the export fails if one of them times out while the output is
    blocked. A page that fails is only read again.
    """
    routes = client.runtime.routes
    rows: list[ReadRow] = []
    while batch := walk.next_requests(routes):
        if all(isinstance(request, PageRequest) for request in batch):
            call = client.runtime.new_call()
            client.runtime.submit(batch, call)
            yield rows
            client.runtime.wait(call, batch)
            results = [request.error or request.result for request in batch]
        else:
            yield rows
            results = client.runtime.run_many(batch, True)
        rows = walk.read_page(results)
        if walk.pause_us:
            client.runtime.sleep(walk.pause_us)
    yield rows


def _key_document(key: bytes, sort_key: bytes) -> dict[str, Any]:
    if sort_key:
        return {"key": json_text(key), "sort_key": json_text(sort_key)}
    return {"key": json_text(key)}


def record_line(record: Record[bytes], marks_permanent: bool = False) -> bytes:
    """Return a record as one line of JSON.

    With ``marks_permanent``, a value that does not expire has the field ``expires_at: null``.
    """
    document = _key_document(record.key, record.sort_key)
    found = record.found
    if found.resolution >= Resolution.SET:
        document |= exported_fields(found.resolution.name.lower(), elements_in(found))
        if found.expires_at is not None or marks_permanent:
            document["expires_at"] = found.expires_at
        return msgspec.json.encode(document) + b"\n"
    values = []
    for sibling in oldest_first(found):
        if sibling.value is not None:
            value: dict[str, Any] = {"value": json_text(sibling.value)}
            if sibling.content_type:
                value["content_type"] = sibling.content_type
            if sibling.expiry:
                value["expires_at"] = expiry_time(sibling.expiry)
            elif marks_permanent:
                value["expires_at"] = None
            values.append(value)
    document |= values[0] if len(values) == 1 else {"siblings": values}
    return msgspec.json.encode(document) + b"\n"


def expiry_time(expiry: int) -> datetime:
    return EPOCH + timedelta(microseconds=expiry)


def json_text(data: bytes) -> str | dict[str, bytes]:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": data}  # msgspec encodes bytes as base64.


def csv_lines(record: Record[bytes], marks_permanent: bool = False) -> bytes:
    """Return a record as CSV, one line per sibling. No cell is a spreadsheet formula."""
    if record.found.resolution >= Resolution.SET:
        raise CommandFailed("sets, maps and counters cannot be exported as CSV. Use --format jsonl")
    live_versions = [version for version in oldest_first(record.found) if version.value is not None]
    lines = []
    for number, version in enumerate(live_versions, 1):
        cells, encoding = _encoded_cells(
            record.key, record.sort_key, version.value or b"", version.content_type
        )
        permanent = NEVER if marks_permanent else ""
        expiry = expiry_time(version.expiry).isoformat() if version.expiry else permanent
        sibling = str(number) if len(live_versions) > 1 else ""
        lines.append(csv_line((*cells, expiry, sibling, " ".join(encoding))))
    return b"".join(lines)


def _encoded_cells(
    key: bytes, sort_key: bytes, value: bytes, content_type: str
) -> tuple[list[str], list[str]]:
    """Return the cells that users have written, and the words of the column ``encoding``."""
    cells, in_base64 = [], []
    for name, data in zip(CELLS, (key, sort_key, value), strict=True):
        cell = json_text(data)
        if not isinstance(cell, str) or _RARE_FORMULA.match(cell):
            cell = b64encode(data).decode()
            in_base64.append(name)
        cells.append(cell)
    is_quoted = any(map(_is_formula, cells))
    cells = [f"'{cell}" if _is_formula(cell) else cell for cell in cells]
    if _is_formula(content_type) or _RARE_FORMULA.match(content_type):
        # In base64, only a first byte that UTF-8 does not have would become a plus sign.
        content_type = b64encode(content_type.encode()).decode()
        in_base64.append(CONTENT_TYPE)
    encoding = [BASE64, *in_base64] if in_base64 else []
    return [*cells, content_type], [*encoding, QUOTED] if is_quoted else encoding


def _is_formula(cell: str) -> bool:
    return _FORMULA.match(cell) is not None and _NUMBER.fullmatch(cell) is None


def csv_line(cells: Iterable[str]) -> bytes:
    """Return cells as a line of CSV."""
    line = io.StringIO()
    csv.writer(line).writerow(cells)
    return line.getvalue().encode()

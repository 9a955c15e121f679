"""Runs one import: writes the rows of files to a table in batches, and reports the outcome.

Each row replaces the existing value of its key, so importing a file twice is harmless. An
interrupted import resumes where it stopped (see ``resume_point.py``).
"""

import sys
from collections import Counter
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import islice
from shlex import quote
from typing import BinaryIO, Final

from kvorum.base.file_errors import using
from kvorum.base.quantities import counted
from kvorum.base.reporting import Reporter
from kvorum.client.dynamodb import ItemTable
from kvorum.client.ops.control_requests import make_table_request
from kvorum.client.sync_client import Client
from kvorum.dynamodb.native_access import find_table
from kvorum.errors import BadRequest, CommandFailed, SettingsInvalid
from kvorum.importer.aws_export import AwsExport
from kvorum.importer.csv_records import Escape
from kvorum.importer.data_warnings import DataWarning, DataWarnings
from kvorum.importer.dynamodb_items import (
    ChangeReader,
    ItemReader,
    ItemWriter,
    check_columns,
    read_types,
)
from kvorum.importer.export_chain import ExportChain, LeftOut
from kvorum.importer.export_format import FormatName
from kvorum.importer.files import data_files, exports_in
from kvorum.importer.foreign_formats import INCREMENTAL_EXPORT
from kvorum.importer.readers import BadRow, lines_of, listed
from kvorum.importer.resume_point import CountedFile, ResumePoint
from kvorum.importer.row_mapping import Columns, Row, choose_columns, read_rows
from kvorum.importer.writer import PROBLEMS_SHOWN, ClusterFailed, ImportProgress, RowWriter
from kvorum.model.dynamodb_names import PREFIX, is_storage_name, native_write_refusal
from kvorum.model.quorum import Resolution
from kvorum.model.tables import TableSettings
from kvorum.status.json_views import text_document

# A row is sent again if its write has received no response within this time.
RESPONSE_TIMEOUT_SECONDS: Final = 60.0
Rows = Iterator[Row | BadRow]
ProgressCallback = Callable[[int], object]
NoteCallback = Callable[[str], object]


def import_files(
    names: list[str],
    table: str,
    connect: Callable[..., Client],
    out: Reporter,
    *,
    key: str | None = None,
    value: str | None = None,
    sort_key: str | None = None,
    expires_at: str | None = None,
    numbers: str = "",
    format: FormatName | None = None,
    encoding: str = "",
    escape: Escape | None = None,
    from_start: bool = False,
    incomplete: bool = False,
) -> None:
    """Import files and folders with the options of ``kvorum import``, and report the outcome.

    ``connect`` receives the keyword ``timeout_seconds``. Raises ``CommandFailed`` if anything was
    not imported.
    """
    is_dynamodb = table.startswith(PREFIX)
    exports, unreadable = exports_in(names) if is_dynamodb else ([], [])
    is_incremental = bool(unreadable) or any(export.is_incremental for export in exports)
    files = [] if is_incremental else data_files(names, out)
    # Reject invalid options before connecting. For a DynamoDB table they are checked later, because
    # their meaning depends on the table's definition.
    if not is_dynamodb:
        choose_columns(key, sort_key, value, expires_at, numbers)
    with connect(timeout_seconds=RESPONSE_TIMEOUT_SECONDS) as client:
        target: _Target
        items = find_table(client, table, by_storage_name=True) if is_dynamodb else None
        if items is not None:
            partition_key = items.keys[0][0] if key is None else key
            columns = choose_columns(partition_key, sort_key, None, expires_at, numbers)
            check_columns(items, columns, has_value=value is not None)
            target = _ItemTarget(client, items, columns, escape)
        elif is_incremental:
            raise SettingsInvalid(f"{names[0]}: {INCREMENTAL_EXPORT}")
        else:
            columns = choose_columns(key, sort_key, value, expires_at, numbers)
            target = _RecordTarget(client, table, columns, escape)
        choices = (repr((format, encoding, columns)) + (escape or "")).encode()
        identity = b"\0".join((client.topology.cluster_id, target.table_id, choices))
        run = _Run(out, identity, format, encoding, from_start)
        chain = ExportChain(client, items.name, out) if items and exports else None
        # A full export alone could overwrite the newer items of earlier incremental imports.
        if items and chain and (is_incremental or chain.has_begun):
            changes = _ItemTarget(client, items, columns, escape, ChangeReader)
            with using(names[0]):
                pending, run.left_out = chain.plan(exports, unreadable, from_start)
            run.apply(chain, pending, target, changes)
        else:
            run.load(files, target)
    _suggest_numbers(out, run.imports, columns.numbers)
    _note_assumed_scan(out, run.imports)
    _report(run, names, incomplete)


class _RecordTarget:
    """A native table as the destination of an import."""

    def __init__(self, client: Client, name: str, columns: Columns, escape: Escape | None) -> None:
        self._client = client
        self._name = name
        self._columns = columns
        self._escape = escape
        settings = _table_named(client, name)
        if settings.resolution == Resolution.ATOMIC and is_storage_name(name):
            raise BadRequest(native_write_refusal(name))
        self._has_counters = settings.resolution == Resolution.COUNTER
        self._ttl_seconds = settings.ttl_seconds
        self.table_id = settings.id

    def rows(self, lines: Iterator[str], kind: FormatName | None, warnings: DataWarnings) -> Rows:
        return read_rows(lines, kind, self._columns, warnings, self._escape)

    def loading(
        self, done: ImportProgress, show: ProgressCallback, notify: NoteCallback
    ) -> RowWriter:
        return RowWriter(
            self._client, self._name, self._has_counters, done, show, notify, self._ttl_seconds
        )


class _ItemTarget:
    """A DynamoDB table as the destination of an import."""

    def __init__(
        self,
        client: Client,
        table: ItemTable,
        columns: Columns,
        escape: Escape | None,
        reader: type[ItemReader] = ItemReader,
    ) -> None:
        self._reader = reader
        self._client = client
        self._table = table
        self._types = read_types(client, table)
        self._numbers = columns.numbers
        self._escape = escape
        self.table_id = table.storage.encode()

    def rows(self, lines: Iterator[str], kind: FormatName | None, warnings: DataWarnings) -> Rows:
        reader = self._reader(self._table, self._types, self._numbers, warnings)
        return reader.rows(lines, kind, self._escape)

    def loading(
        self, done: ImportProgress, show: ProgressCallback, notify: NoteCallback
    ) -> RowWriter:
        return ItemWriter(self._client, {"TableName": self._table.name}, done, show, notify)


_Target = _RecordTarget | _ItemTarget


class _FileImport:
    """The import of one file, and its outcome."""

    def __init__(self, file: str, identity: bytes) -> None:
        """``identity`` identifies the cluster, table and options that saved progress must match."""
        self.file = file
        self.name = "standard input" if file == "-" else file
        self.resume_point = ResumePoint(file if file != "-" else "", identity)
        self.progress = ImportProgress()
        self.warnings = DataWarnings()

    def run(
        self,
        out: Reporter,
        target: _Target,
        kind: FormatName | None,
        encoding: str,
        from_start: bool,
        written_before: int,
    ) -> None:
        """Write the rows of the file, skipping those that an interrupted import already wrote."""
        name, resume_point = self.name, self.resume_point
        with _open_input(self.file) as stream:
            if not from_start:
                self.progress = _previous_progress(out, name, resume_point, stream)
            counted = CountedFile(stream)
            loading = target.loading(
                self.progress,
                lambda count: out.count(written_before + count, counted.share),
                lambda text: out.note(f"{name}: {text}"),
            )
            with _explaining_failures(out, name, resume_point):
                rows = target.rows(lines_of(counted, encoding), kind, self.warnings)
                rows = islice(rows, self.progress.rows, None)
                while loading.write(rows):
                    resume_point.note(self.progress, counted)
        resume_point.write()


@dataclass
class _Run:
    """The files that one run has imported, and the options that apply to all of them."""

    out: Reporter
    identity: bytes
    kind: FormatName | None
    encoding: str
    from_start: bool
    imports: list[_FileImport] = field(default_factory=list)
    # After incremental exports, the time up to which the table has all changes.
    until: str | None = None
    left_out: list[LeftOut] = field(default_factory=list)

    def load(self, files: list[str], target: _Target) -> None:
        first = len(self.imports)
        for file in files:
            written = sum(earlier.progress.written for earlier in self.imports)
            self.imports.append(_FileImport(file, self.identity))
            self.imports[-1].run(
                self.out, target, self.kind, self.encoding, self.from_start, written
            )
        # Delete the saved progress only after all files are done, so that a rerun after an
        # interruption skips the finished files.
        for finished in self.imports[first:]:
            finished.resume_point.remove()

    def apply(
        self, chain: ExportChain, exports: list[AwsExport], items: _Target, changes: _Target
    ) -> None:
        """Import exports in order, and record each in the chain once it is complete."""
        for export in exports:
            chain.begin(export)
            self.load([*map(str, export.files)], changes if export.is_incremental else items)
            if any(one.progress.failed for one in self.imports):
                self.out.note(f"{export.folder} has rejected rows, so no later export is applied")
                break
            chain.finish(export)
        self.until = chain.imported_until


def _previous_progress(
    out: Reporter, name: str, resume_point: ResumePoint, stream: BinaryIO
) -> ImportProgress:
    """Return the saved progress of an interrupted import, and tell the user about resuming."""
    progress, changed = resume_point.find(stream)
    if progress is not None:
        out.note(f"resuming after line {progress.line:,}, where the last import stopped")
    elif changed:
        out.note(
            f"{name} has changed since its last import was interrupted, so the import starts over"
        )
    return progress or ImportProgress()


@contextmanager
def _explaining_failures(out: Reporter, name: str, resume_point: ResumePoint) -> Iterator[None]:
    """Add the file's name to errors, and explain how to continue after an interruption."""
    try:
        yield
    except ClusterFailed as error:
        raise CommandFailed(f"{name}, {error}. {_save_and_advise(resume_point)}") from None
    except CommandFailed as error:
        raise CommandFailed(f"{name}: {error}") from None
    except KeyboardInterrupt:
        out.note(f"interrupted. {_save_and_advise(resume_point)}")
        raise


def _print_warnings(
    out: Reporter, name: str, warnings: DataWarnings, has_refused_rows: bool
) -> None:
    """Print the warnings about one file."""
    all_warnings = warnings.all()
    for warning in all_warnings:
        out.note(_warning_text(name, warning))
    if all_warnings:
        written = (
            "These rows were imported unchanged, except for those that are listed as rejected below"
            if has_refused_rows
            else "These rows were imported unchanged"
        )
        out.note(
            f"{written}. If the data is wrong, correct the file and import it again. Use `kvorum "
            "delete` to remove any key that should not exist"
        )
    for column, rows in warnings.left_out.items():
        what = f"{column!r} was" if column else "the unnamed column was"
        out.note(f"{name}: {what} not imported ({counted(rows, 'row')})")


def _suggest_numbers(out: Reporter, imports: list[_FileImport], given: tuple[str, ...]) -> None:
    """Suggest ``--numbers`` for the columns that it would convert in every row of every file."""
    columns = [one.warnings.numbers for one in imports if one.progress.rows]
    names = [
        name
        for name in (columns[0] if columns else ())
        # The option cannot name a column with a comma, and a terminal may not show other names.
        if "," not in name and name.isprintable() and all(name in each for each in columns)
    ]
    if names:
        out.note(
            f"the values of {', '.join(names)} were stored as strings. To store them as numbers, "
            f"add --numbers {quote(','.join([*given, *names]))}"
        )


def _omissions(imports: list[_FileImport]) -> list[tuple[_FileImport, DataWarning]]:
    """Return the data that the import lacks although the user has not chosen to leave it out."""
    omissions = [(one, each) for one in imports for each in one.warnings.omissions.values()]
    # The pages of a scan can be in several files, in any order. Only the last names no further one.
    # No page names its scan or segment, so several last pages prove nothing about the others.
    if sum(one.warnings.has_last_page for one in imports) != 1:
        omissions += _unfinished_scans(imports)[-1:]
    return omissions


def _unfinished_scans(imports: list[_FileImport]) -> list[tuple[_FileImport, DataWarning]]:
    return [(one, scan) for one in imports if (scan := one.warnings.unfinished_scan)]


def _note_assumed_scan(out: Reporter, imports: list[_FileImport]) -> None:
    """Say that files were taken for one scan, because an unfinished segment looks the same."""
    ends = [one.name for one in imports if one.warnings.has_last_page]
    if len(ends) == 1 and (earlier := [one.name for one, _ in _unfinished_scans(imports)]):
        out.note(
            f"{listed(earlier)} must belong to the scan that ends in {ends[0]}, or records are "
            "missing. If the files are segments of a parallel scan, import each segment separately"
        )


def _warning_text(name: str, warning: DataWarning) -> str:
    others = f" (and similarly in {counted(warning.rows - 1, 'more row')})"
    return f"{name}, line {warning.line}: {warning.text}{others if warning.rows > 1 else ''}"


def _report_exports(run: _Run, deleted: int) -> dict[str, object]:
    """Name the exports that were left out, and return the JSON members about a chain."""
    if run.until is None:
        return {}
    for error, _ in run.left_out:
        run.out.note(f"left out: the export in {error.folder} {error.cause}")
    left_out = [
        {"folder": text_document(str(error.folder)), "cause": error.cause, "newer": is_newer}
        for error, is_newer in run.left_out
    ]
    return {"deleted": deleted, "imported_until": run.until or None, "exports_left_out": left_out}


def _report(run: _Run, named: Container[str], allow_incomplete: bool) -> None:
    """Print the outcome of all files. Raises ``CommandFailed`` if anything was not imported.

    ``named`` has the paths that the user gave.
    """
    out, imports, until = run.out, run.imports, run.until
    newer = [str(one.error.folder) for one in run.left_out if one.is_newer]
    has_rows = until is not None or any(one.progress.rows for one in imports)
    total = ImportProgress()
    left_out: Counter[str] = Counter()
    problems: list[dict[str, object]] = []
    warnings: list[dict[str, object]] = []
    refusals: list[str] = []
    omissions = _omissions(imports)
    for file_import in imports:
        done = file_import.progress
        _print_warnings(out, file_import.name, file_import.warnings, done.failed > 0)
        omitted = [omission for one, omission in omissions if one is file_import]
        for omission in omitted:
            out.note(_warning_text(file_import.name, omission))
        total.rows += done.rows
        total.written += done.written
        total.deleted += done.deleted
        total.expired += done.expired
        total.failed += done.failed
        left_out += file_import.warnings.left_out
        where = {"file": text_document(file_import.name)} if len(imports) > 1 else {}
        problems += [{**where, "line": line, "cause": cause} for line, cause in done.problems]
        warnings += [
            {**where, "line": warning.line, "cause": warning.text, "rows": warning.rows}
            for warning in (*file_import.warnings.all(), *omitted)
        ]
        # Some files in the folder of a DynamoDB export are normally empty.
        if not (done.rows or omitted) and (file_import.file in named or not has_rows):
            out.note(f"{file_import.name} contains no records")
            warnings.append(
                {**where, "line": 1, "cause": "the file contains no records", "rows": 0}
            )
        refusals += [f"{file_import.name}, line {line}: {cause}" for line, cause in done.problems]
    for refusal in refusals[1:PROBLEMS_SHOWN]:
        out.note(refusal)
    is_partial = bool(omissions or newer)
    out.json(
        {
            "outcome": "failed" if total.failed else "partial" if is_partial else "ok",
            "partial": is_partial,
            "written": total.written,
            "replaced": total.replaced,
            "expired": total.expired,
            "failed": total.failed,
            "problems": problems,
            "left_out": left_out,
            "doubts": warnings,
        }
        | _report_exports(run, total.deleted)
    )
    verdict = "" if total.failed else "partial: " if is_partial else "ok: "
    parts = [f"{verdict}{counted(total.written, 'record')} written"]
    if total.replaced:
        which = (
            "row was replaced by a later row with the same key"
            if total.replaced == 1
            else ("rows were replaced by later rows with the same key")
        )
        parts.append(f"{total.replaced:,} {which}")
    if total.expired:
        parts.append(f"{total.expired:,} had already expired")
    if until:
        parts.append(f"{total.deleted:,} deleted; the table has all changes until {until}")
    out.line("; ".join(parts))
    if total.failed:
        count = f" (and {total.failed - 1:,} more)" if total.failed > 1 else ""
        raise CommandFailed(f"{refusals[0]}{count}")
    if newer:
        raise CommandFailed(
            f"the table may lack the later changes in {', '.join(newer)}. Add the exports that "
            "continue the chain, or remove these folders, both here and in the bucket"
        )
    if is_partial and not allow_incomplete:
        raise CommandFailed(
            "some data was not imported, but all other records were written. To accept a partial "
            "import, pass --incomplete"
        )


def _open_input(file: str) -> BinaryIO:
    if file == "-":
        if sys.stdin is None:
            raise SettingsInvalid("there is nothing to import: standard input is closed")
        return sys.stdin.buffer
    with using(file):
        return open(file, "rb")


def _table_named(client: Client, name: str) -> TableSettings:
    # The result is a list, because both sides of a network partition may have created a table with
    # this name.
    tables = client.runtime.run(make_table_request(name)).tables
    return min(tables, key=lambda table: (table.dropped, table.id))


def _save_and_advise(resume_point: ResumePoint) -> str:
    resume_point.write()
    if resume_point.is_saved:
        return "Run the same command again to resume the import"
    return (
        "Run the same command again to start over. Repeating the import does not create "
        "duplicate values"
    )

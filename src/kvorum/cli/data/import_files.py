"""The ``kvorum import`` command. ``kvorum.importer`` does the work."""

import gc
from functools import partial
from typing import Annotated, Final

from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, TableName, connect_to
from kvorum.cli.framework.output import out
from kvorum.importer.csv_records import Escape
from kvorum.importer.export_format import FormatName
from kvorum.importer.run import import_files
from kvorum.model.tables import DEFAULT_TABLE

# Collect garbage rarely, because an import allocates many objects but no reference cycles.
GC_THRESHOLD: Final = 100_000

KeyColumn = Annotated[
    str | None,
    "--key COLUMN",
    "The column or field that contains the key. The other columns are stored as the value, in "
    "one JSON object.",
]
ValueColumn = Annotated[
    str | None,
    "--value COLUMN",
    "The column or field that contains the value. The other columns are not imported.",
]
SortKeyColumn = Annotated[
    str | None, "--sort-key COLUMN", "The column or field that contains the sort key."
]
ExpiryColumn = Annotated[
    str | None,
    "--expires-at COLUMN",
    "The column or field that contains the expiry time, either as a timestamp such as "
    "2030-01-31T12:00:00Z or as Unix time.",
]
Numbers = Annotated[
    str,
    "--numbers COLUMN,...",
    ("The CSV columns to store as JSON numbers. By default, all cells are stored as strings."),
]
Format = Annotated[
    FormatName | None,
    "--format",
    "The file format: JSON or CSV. By default, the format is detected from the beginning of FILE.",
]
Encoding = Annotated[
    str, "--encoding NAME", "The character encoding of the file, if it is neither UTF-8 nor UTF-16."
]
QuoteEscape = Annotated[
    Escape | None,
    "--escape",
    'How CSV cells contain a quote: as "" (double) or as \\" (backslash). With mysql, a cell \\N '
    "is also empty. The default is double, with a check for backslashes that may be escapes.",
]


def import_records(
    file: Annotated[str, "FILE", "The file or folder to read, or - for standard input."],
    more_files: Annotated[list[str] | None, "MORE...", "More files or folders to import."] = None,
    table: TableName = DEFAULT_TABLE,
    key: KeyColumn = None,
    value: ValueColumn = None,
    sort_key: SortKeyColumn = None,
    expires_at: ExpiryColumn = None,
    numbers: Numbers = "",
    format: Format = None,
    encoding: Encoding = "",
    escape: QuoteEscape = None,
    from_start: Annotated[
        bool,
        "--from-start",
        "Start over instead of resuming an interrupted import, or continuing a chain of exports.",
    ] = False,
    nodes: Nodes = DEFAULT_NODES,
    incomplete: Annotated[
        bool,
        "--incomplete",
        "Accept that a scan lacks its last page, or that etcd keys with a lease or some columns "
        "are left out.",
    ] = False,
) -> None:
    """Import JSON, CSV or a DynamoDB export, replacing the existing values of the same keys.

    The command reads the output of kvorum export, as well as JSON and CSV from other programs.
    Files may be compressed with gzip. Without --key, the columns or fields must be named key and
    value, and optionally sort_key, content_type and expires_at.

    A DynamoDB table (--table dynamodb.NAME) needs no --key. It accepts DynamoDB JSON, such as the
    folder of an export to S3, and also plain JSON or CSV. Given a full export and the incremental
    exports that follow it, the command applies those that the table lacks, including their deletes.
    It names the exports that do not fit this chain, and exits with 0 only if none of them is newer.

    It is safe to import a file again. If several rows have the same key, the last row wins. If some
    rows cannot be written, the command lists them with the reason, writes all other rows, and exits
    with 1. The exit code is also 1 if the last page of a scan is missing, or if the command leaves
    out data such as etcd keys with a lease, unless you pass --incomplete.

    If the cluster temporarily rejects writes, the command retries for up to ten minutes. After an
    interruption, run the same command again to resume. It starts over if the file has changed.
    """
    gc.set_threshold(GC_THRESHOLD)
    import_files(
        [file, *(more_files or ())],
        table,
        partial(connect_to, nodes),
        out,
        key=key,
        value=value,
        sort_key=sort_key,
        expires_at=expires_at,
        numbers=numbers,
        format=format,
        encoding=encoding,
        escape=escape,
        from_start=from_start,
        incomplete=incomplete,
    )

"""``kvorum inspect`` and ``kvorum migrate-engine``, which open the data of a stopped node."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from kvorum.base.quantities import counted, size_text
from kvorum.cli.framework.common_options import directory, engine_name
from kvorum.cli.framework.output import out
from kvorum.cli.node.settings import SettingsFile, read_config

if TYPE_CHECKING:
    from kvorum.server.disk.inspect import DataDirSummary


NodeDirectory = Annotated[Path, "DIR", "The node's data directory.", {"check": directory}]


def inspect(data: NodeDirectory, config: SettingsFile = None) -> None:
    """Show the contents of a stopped node's data directory, without changing it.

    The command reads all records and verifies their checksums. For engines other than LMDB, it
    first copies the files to the temporary directory.
    """
    # Imported here so that usage errors are reported quickly.
    from kvorum.server.disk.inspect import inspect_data_dir

    summary = inspect_data_dir(data, read_config(config))
    identity = summary.identity
    out.json(_document(summary))
    stop = "stopped cleanly" if summary.clean_stop else "not stopped cleanly"
    entries = max(summary.last_position - summary.first_position + 1, 0)
    facts = {
        "node": f"{identity.name}, member {identity.member} of cluster {identity.cluster}",
        "store": f"{identity.store}, start {identity.start_count}, {stop}",
        "topology": f"epoch {summary.epoch}" if summary.epoch else "that of the topology file",
        "engine": f"{identity.engine}, {size_text(summary.engine_bytes)}",
        "layout": "ring, which the next start converts" if summary.is_converting else "table",
        "log": f"{entries:,} entries, {size_text(summary.log_bytes)}",
        "hints": f"{summary.hints:,}",
        "stale copies": f"{summary.stale_copies:,}",
        "damaged": f"{summary.damaged:,}",
    }
    out.table(["what", "value"], [[name, text] for name, text in facts.items()])
    out.line()
    out.table(
        ["!table", ">records", ">size"],
        [[table.name, f"{table.records:,}", size_text(table.bytes)] for table in summary.tables],
    )


def _document(summary: "DataDirSummary") -> dict[str, object]:
    identity = summary.identity
    return {
        "node": identity.name,
        "member": identity.member,
        "cluster": identity.cluster,
        "store": identity.store,
        "starts": identity.start_count,
        "stopped_cleanly": summary.clean_stop,
        "epoch": summary.epoch,
        "engine": identity.engine,
        "engine_bytes": summary.engine_bytes,
        "layout": identity.layout.value,
        "converting": summary.is_converting,
        "log_bytes": summary.log_bytes,
        "log_positions": [summary.first_position, summary.last_position],
        "moved_position": summary.moved_position,
        "tables": {
            table.name: {"records": table.records, "bytes": table.bytes} for table in summary.tables
        },
        "hints": summary.hints,
        "stale_copies": summary.stale_copies,
        "damaged": summary.damaged,
    }


def migrate_engine(
    data: NodeDirectory,
    to: Annotated[
        str, "--to NAME", "The storage engine to move the data to.", {"check": engine_name}
    ],
    config: SettingsFile = None,
) -> None:
    """Move the data of a stopped node to another storage engine.

    The disk needs enough space for the data in both engines. If the migration is interrupted, run
    the same command again to resume it, or start the node, which then uses its previous engine.
    If root runs the command, it acts as the user who owns the data.
    """
    from kvorum.server.disk.engine_migration import (
        migrate,  # Imported here so that usage errors are reported quickly.
    )

    moved = migrate(
        data,
        to,
        read_config(config),
        lambda done, total: out.progress(f"verifying and copying: {100 * done // total}%"),
    )
    out.json({"from": moved.engine, "to": to, "records": moved.records})
    if moved.engine == to:
        out.line(f"ok: {data} already uses {to}")
    else:
        resumed = " (resumed an earlier migration)" if moved.resumed else ""
        out.line(
            f"ok: {counted(moved.records, 'record')} moved from {moved.engine} to {to}{resumed}"
        )

"""``kvorum inspect`` and ``migrate-engine``: the data directory of a node that does not run."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from kvorum.cli.framework.common_options import directory, engine_name
from kvorum.cli.framework.output import out, records_text, size_text
from kvorum.cli.node.settings import SettingsFile, read_config

if TYPE_CHECKING:
    from kvorum.server.disk.inspect import Found


NodeDirectory = Annotated[Path, "DIR", "The node's data directory.", {"check": directory}]


def inspect(data: NodeDirectory, config: SettingsFile = None) -> None:
    """Show what the data directory of a stopped node has, without changing it.

    All records are read and their checksums verified. Files of other engines than LMDB are copied
    to the temporary folder for that.
    """
    from kvorum.server.disk.inspect import look_into  # after what is wrong with the words was said

    found = look_into(data, read_config(config))
    identity = found.identity
    out.json(_document(found))
    stop = "stopped cleanly" if found.clean_stop else "not stopped cleanly"
    entries = max(found.last_position - found.first_position + 1, 0)
    facts = {
        "node": f"{identity.name}, member {identity.member} of cluster {identity.cluster}",
        "store": f"{identity.store}, start {identity.start_count}, {stop}",
        "topology": f"epoch {found.epoch}" if found.epoch else "that of the topology file",
        "engine": f"{identity.engine}, {size_text(found.engine_bytes)}",
        "log": f"{entries:,} entries, {size_text(found.log_bytes)}",
        "hints": f"{found.hints:,}",
        "stale copies": f"{found.stale_copies:,}",
        "damaged": f"{found.damaged:,}",
    }
    out.table(["what", "value"], [[name, text] for name, text in facts.items()])
    out.line()
    out.table(
        ["!table", ">records", ">size"],
        [[table.name, f"{table.records:,}", size_text(table.bytes)] for table in found.tables],
    )


def _document(found: "Found") -> dict[str, object]:
    identity = found.identity
    return {
        "node": identity.name,
        "member": identity.member,
        "cluster": identity.cluster,
        "store": identity.store,
        "starts": identity.start_count,
        "stopped_cleanly": found.clean_stop,
        "epoch": found.epoch,
        "engine": identity.engine,
        "engine_bytes": found.engine_bytes,
        "log_bytes": found.log_bytes,
        "log_positions": [found.first_position, found.last_position],
        "moved_position": found.moved_position,
        "tables": {
            table.name: {"records": table.records, "bytes": table.bytes} for table in found.tables
        },
        "hints": found.hints,
        "stale_copies": found.stale_copies,
        "damaged": found.damaged,
    }


def migrate_engine(
    data: NodeDirectory,
    to: Annotated[str, "--to NAME", "The new engine.", {"check": engine_name}],
    config: SettingsFile = None,
) -> None:
    """Move the data of a stopped node into another storage engine.

    The node must not run. If the move is interrupted, the same command goes on with it, or the node
    starts with the engine that it had. There must be room for the data in both.
    """
    from kvorum.server.disk.engine_migration import (
        migrate,  # after what is wrong with the words was said
    )

    moved = migrate(
        data,
        to,
        read_config(config),
        lambda copied, total: out.progress(f"{copied:,} of about {total:,} records"),
    )
    out.json({"from": moved.engine, "to": to, "records": moved.records})
    if moved.engine == to:
        out.line(f"ok: {data} has its data in {to}")
    else:
        again = ", going on with an earlier move" if moved.resumed else ""
        out.line(f"ok: {records_text(moved.records)} moved from {moved.engine} to {to}{again}")

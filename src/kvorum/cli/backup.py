"""``kvorum backup``, its kin, and ``kvorum restore``."""

import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from time import sleep
from typing import Annotated

import msgspec

import kvorum
from kvorum.backup.contents import BackupDamaged
from kvorum.backup.files import describe_error, is_full
from kvorum.backup.folder import (
    PROBLEMS_MAX,
    Backup,
    Target,
    backups_in,
    check_backup,
    find_backup,
    now_in_utc,
)
from kvorum.backup.keeping import remove_older
from kvorum.backup.making import make_backup, tell_nodes
from kvorum.backup.manifest import read_manifest
from kvorum.backup.restoring import Restore
from kvorum.backup.service import Service
from kvorum.cli.dynamodb_restore import TableRestore, is_dynamodb_table
from kvorum.cli.moments import BackupChoice, Duration, local_text
from kvorum.cli.options import DEFAULT_NODES, Nodes, connect_to, directory, utf8
from kvorum.cli.output import out, records_text, size_text
from kvorum.errors import CommandFailed, KvorumError, SettingsInvalid

Source = Annotated[
    Path,
    "SRC",
    "The folder, for its newest backup; or the .json file of one.",
    {"check": directory},
]


def backup(
    folder: Annotated[
        Path, "DEST", "A new folder, or one with earlier backups.", {"check": directory}
    ],
    incomplete: Annotated[
        bool, "--incomplete", "Take what there is where most owners are gone."
    ] = False,
    every: Annotated[
        Duration | None, "--every TIME", "Go on until you stop it, with a backup so often, as 1h."
    ] = None,
    keep: Annotated[
        Duration | None, "--keep TIME", "Remove backups that are older than that, as 30d."
    ] = None,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Copy all tables into a folder, while the cluster runs and clients write.

    What earlier backups in the folder have is not copied again. After an interruption the same
    command goes on where it stopped.

    All acknowledged writes of before the command are in it; if some may be missing, because most
    owners of a record were away, it says so. The records of each partition are of one moment.

    With --every it runs until Ctrl-C or SIGTERM. What fails is said and tried again.
    """
    ambiguity = _ambiguity(keep, every)
    if every is None:
        _back_up(folder, incomplete, every, None if ambiguity else keep, nodes)
        if ambiguity:
            out.note(f"no backup was removed, because {ambiguity}")
        elif keep is not None:
            _remove(folder, keep)
        return
    if keep is not None and keep < every:
        advice = f". {ambiguity}" if ambiguity else ""
        raise SettingsInvalid(f"--keep: must not be shorter than --every{advice}")

    def attempt() -> None:
        _back_up(folder, incomplete, every, keep, nodes)
        if keep is not None:
            try:
                _remove(folder, keep)
            except KvorumError as error:  # The backup itself is there.
                _tell(error)

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with _using(folder):
        service = Service(folder, every.delta, now_in_utc, _pause)
    with closing(service), suppress(KeyboardInterrupt):
        service.run(attempt, _tell)
    out.note("stopped")


def _ambiguity(keep: Duration | None, every: Duration | None) -> str:
    """Return why ``--keep`` could mean minutes or months; empty if its meaning is clear.

    In ``--every 1m --keep 30m`` both are minutes. With ``--every 1h``, ``--keep 12m`` is not.
    """
    if keep is None or not (count := keep.ambiguous_count):
        return ""
    if every is not None and keep >= every:
        return ""
    return (
        f"--keep {count}m can mean minutes or months: "
        f"write {count}min for minutes, or {30 * count}d for months"
    )


@contextmanager
def _using(folder: Path, failure: type[KvorumError] = SettingsInvalid) -> Iterator[None]:
    """Turn a file system error into ``failure``, with the name of the file that caused it."""
    try:
        yield
    except OSError as error:
        raise failure(describe_error(error, folder)) from None


def _pause(seconds: float) -> None:
    out.progress("waiting for the next backup")
    sleep(seconds)


def _tell(error: KvorumError, due: datetime | None = None) -> None:
    """Say what the service could not do, and when it tries that again."""
    now = now_in_utc()
    document = {"failed": str(error), "kind": type(error).__name__, "at": now.isoformat()}
    out.json(document | ({"again_at": due.isoformat()} if due is not None else {}))
    again = f"; tried again at {local_text(due)}" if due is not None else ""
    out.line(f"{local_text(now)}: failed: {error}{again}")


def _back_up(
    folder: Path, incomplete: bool, every: Duration | None, keep: Duration | None, nodes: str
) -> None:
    """Make one backup. Those that are too old go before if the disk is full."""
    software = f"kvorum {kvorum.__version__}"
    try:
        with connect_to(nodes) as client:
            path, made = make_backup(client, folder, software, incomplete, _show_copied, now_in_utc)
            try:
                tell_nodes(client, made, None if every is None else every.delta)
            except KvorumError as error:
                out.note(f"kvorum status does not know of this backup: {error}")
    except KeyboardInterrupt:
        out.note("interrupted; the same command goes on where it stopped")
        raise
    except OSError as error:
        full = is_full(error)
        if full and keep is not None:
            with suppress(KvorumError):  # What is too old need not wait for the next backup.
                _remove(folder, keep)
        way_out = "; make room, and the same command goes on where it stopped" if full else ""
        raise CommandFailed(f"{describe_error(error, folder)}{way_out}") from None
    out.json({"backup": str(path)} | msgspec.to_builtins(made))
    copied = f"{size_text(made.copied_bytes)} of {size_text(made.bytes)} copied"
    out.line(f"ok: {records_text(made.records)} in {path}, {copied}")
    if made.hints:
        out.note(
            f"{made.hints:,} writes waited for nodes that were away. What no other owner has of "
            "them is missing, and comes with the next backup when all nodes are back"
        )
    if made.partitions_short:
        out.note(
            f"{made.partitions_short:,} partitions may lack writes that only nodes have which were "
            "away"
        )
    if made.partitions_moving:
        out.note(
            f"{made.partitions_moving:,} partitions were written too fast: their records are "
            "whole, but of different moments"
        )


def _remove(folder: Path, keep: Duration) -> None:
    """Remove the backups that are too old, if there is any."""
    try:
        with _using(folder, CommandFailed):
            cluster = read_manifest(find_backup(folder)).cluster
            with closing(Target(folder, cluster, now_in_utc)) as target:
                removed = remove_older(target, keep.delta)
    except BackupDamaged as error:
        raise CommandFailed(f"no older backup was removed: {error}") from None
    if removed:
        out.note(f"{removed:,} older backup{'' if removed == 1 else 's'} removed")


def _show_copied(percent: int, records: int) -> None:
    out.progress(f"{percent} %, {records_text(records)} copied")


def verify(source: Source) -> None:
    """Read a backup, and check every record of it. Exit code 1 if any is damaged."""
    with closing(_opened(source)) as found, _using(source, CommandFailed):
        checked = check_backup(found, out.count)
    out.json({"backup": str(found.path)} | checked._asdict())
    if not checked.damaged:
        out.line(f"ok: {records_text(checked.records)} in {found.path}")
    if checked.damaged:
        raise CommandFailed(
            f"{checked.damaged:,} parts of {found.path} are damaged, and "
            f"{records_text(checked.records)} are well. Begin a new folder, as later backups in "
            f"this one need the same files. {'; '.join(checked.problems)}"
        )


def list_backups(
    folder: Annotated[Path, "SRC", "The folder of the backups.", {"check": directory}],
) -> None:
    """List the backups in a folder, the oldest first, with the times at which they ended.

    ``kvorum restore --at`` takes these names and times.
    """
    documents: list[dict[str, object]] = []
    rows = []
    with _using(folder):
        found = backups_in(folder)
    for path in found:
        try:
            manifest = read_manifest(path)
        except FileNotFoundError:
            continue  # It has just been removed.
        except BackupDamaged as error:
            documents.append({"backup": str(path), "damaged": str(error)})
            rows.append([path.name, "damaged", "", "", ""])
            continue
        except OSError as error:
            problem = describe_error(error, folder)
            out.note(problem)
            documents.append({"backup": str(path), "unreadable": problem})
            rows.append([path.name, "unreadable", "", "", ""])
            continue
        documents.append({"backup": str(path)} | msgspec.to_builtins(manifest))
        ended = local_text(manifest.ended) + (" (incomplete)" if manifest.partitions_short else "")
        sizes = size_text(manifest.bytes), size_text(manifest.copied_bytes)
        rows.append([path.name, ended, f"{manifest.records:,}", *sizes])
    out.json(documents)
    out.table(["!backup", "!ended", ">records", ">size", ">copied"], rows)


def restore(
    source: Source,
    table: Annotated[str, "--table, -t NAME", "Only this table.", {"check": utf8}] = "",
    new_name: Annotated[str, "--as NAME", "What to call it here.", {"check": utf8}] = "",
    at: Annotated[
        BackupChoice | None,
        "--at TIME",
        "The newest backup that had ended by this local time, or the backup with this name.",
    ] = None,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Write the records of a backup, with siblings, deletes and expiry, as they were.

    A whole backup goes into an empty cluster, of any size and with any engine. One table goes
    beside those that are there. A table has its name when all of it is there.

    After an interruption the same command begins again, and no value comes twice.
    """
    if new_name and not table:
        raise SettingsInvalid("--as: name the table that is to be called so with --table")
    with (
        closing(_opened(source, at)) as found,
        connect_to(nodes) as client,
        _using(source, CommandFailed),
    ):
        if at is not None:
            out.note(f"{found.path} ended {local_text(found.manifest.ended)}")
        work = Restore(client, found, out.count)
        try:
            if table and is_dynamodb_table(found, table):
                done = TableRestore(client, found, out.count).run(table, new_name)
            else:
                done = work.run_table(table, new_name) if table else work.run()
        except KeyboardInterrupt:
            out.note("interrupted; the same command begins again, and no value comes twice")
            raise
    out.json({"backup": str(found.path)} | done._asdict())
    out.line(f"ok: {records_text(done.records)} in {', '.join(done.tables)}")
    if done.damaged:
        raise CommandFailed(
            f"{len(done.damaged):,} parts of the backup are damaged, and records are missing: "
            + "; ".join(done.damaged[:PROBLEMS_MAX])
        )


def _opened(source: Path, at: BackupChoice | None = None) -> Backup:
    try:
        with _using(source):
            return Backup(find_backup(source, None if at is None else at.at))
    except BackupDamaged as error:
        raise CommandFailed(str(error)) from None

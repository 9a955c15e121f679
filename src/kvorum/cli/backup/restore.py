"""The command ``kvorum restore``."""

import shlex
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Annotated

from kvorum.backup.continuous.timeline import RestorePoint
from kvorum.backup.continuous.transactions import TransactionTables
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.manifest import readable_manifests, table_ids_named
from kvorum.backup.repository import PROBLEMS_MAX, Backup, now_in_utc
from kvorum.backup.restoring.completeness import check_complete, shortfall_of
from kvorum.backup.restoring.newest_state import ChoiceRequired, newest_state
from kvorum.backup.restoring.restore import Restore, Restored
from kvorum.backup.restoring.selection import select
from kvorum.backup.restoring.state import BackupState
from kvorum.backup.saved_users import Keys, RestoredUsers, restore_users
from kvorum.backup.stores.location import BackupPath
from kvorum.base.quantities import counted
from kvorum.base.terminal_text import joined_lines
from kvorum.base.variables import variable
from kvorum.cli.backup.location import KeyFile, open_location
from kvorum.cli.backup.output import (
    Source,
    completeness,
    file_errors_as,
    note_oldest_expiry,
    verdict_of,
    warn_if_incomplete,
    warn_if_no_snapshot,
)
from kvorum.cli.cluster.user_commands import connection_url
from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, connect_to, utf8
from kvorum.cli.framework.output import out
from kvorum.cli.framework.time_arguments import BackupChoice, local_text
from kvorum.client.sync_client import Client
from kvorum.errors import CommandFailed, SettingsInvalid


def restore(
    location: Source,
    table: Annotated[str, "--table, -t NAME", "Restore only this table.", {"check": utf8}] = "",
    new_name: Annotated[
        str, "--as NAME", "Restore the table under this name. Requires --table.", {"check": utf8}
    ] = "",
    at: Annotated[
        BackupChoice | None,
        "--at TIME",
        "A local time, or the name of a backup. A continuous backup restores the state at that "
        "time. Otherwise the newest backup that had finished by then is restored.",
    ] = None,
    nodes: Nodes = DEFAULT_NODES,
    only_users: Annotated[
        bool,
        "--only-users",
        "Restore only the users, with their permissions and rate limits.",
    ] = False,
    keep_keys: Annotated[
        bool,
        "--keep-keys",
        "Make the users' saved access keys valid, instead of issuing new ones. A key that was "
        "revoked after the newest backup then works again.",
    ] = False,
    key_file: KeyFile = None,
    incomplete: Annotated[
        bool,
        "--incomplete",
        "Restore an incomplete backup, or a time in a gap of a continuous backup, for example "
        "while a region was unreachable. Writes may be missing, and transactions may be split.",
    ] = False,
    ignore_expiry: Annotated[
        bool,
        "--ignore-expiry",
        "Also restore the expired values that the backup still has. No restored value expires, "
        "and the restored tables have no time to live.",
    ] = False,
) -> None:
    """Restore a backup or a point in time: into an empty cluster, or one table into any cluster.

    Records are restored with their siblings, tombstones and expiry times. A whole backup, which
    includes the users, needs an empty cluster, of any size and with any storage engine. A single
    table only needs a name that is not in use. A table appears under its name only after all of its
    records have been written.

    Restored users get new access keys, and the command prints their connection URLs. In a
    Kubernetes pod, whose output is logged, it prints no keys.

    Without --at, the newest complete state is restored. If the backup has later writes, or if the
    cluster had lost data by then, the command writes nothing and prints the choices. So it does
    for an incomplete backup, unless you pass --incomplete.

    If a restore is interrupted, run the same command again. It starts over, and does not create
    duplicate values.
    """
    if new_name and not table:
        raise SettingsInvalid(
            "--as requires --table, which selects the table to restore under the new name"
        )
    if keep_keys and table:
        raise SettingsInvalid("--keep-keys and --table cannot be combined: a table has no users")
    keys = Keys.UNDISCLOSED if variable("KUBERNETES_SERVICE_HOST") else Keys.NEW
    keys = Keys.SAVED if keep_keys else keys
    source = open_location(location, key_file)
    options = {"--table": table, "--as": new_name, "--key-file": key_file}
    command = ["kvorum", "restore", location, *["--only-users"] * only_users]
    command += ["--ignore-expiry"] * ignore_expiry + ["--keep-keys"] * keep_keys
    command += [str(word) for option in options.items() if option[1] for word in option]
    if nodes != DEFAULT_NODES and "@" not in nodes:  # A URL can contain an access key.
        command += ["--nodes", nodes]
    if only_users:
        if table:
            raise SettingsInvalid("--only-users and --table cannot be combined")
        with _offering_choices(command, None):
            _restore_only_users(source, at, incomplete, nodes, keys)
        return
    with (
        _offering_choices(command, table),
        closing(_open_state(source, at, table, incomplete, ignore_expiry)) as opened,
        connect_to(nodes) as client,
        file_errors_as(source, CommandFailed),
    ):
        if opened.point is not None:
            time = opened.point.ended.astimezone().isoformat(" ")
            # The newest point changes while the backup service runs.
            advice = "" if at else f'. If you must repeat this restore, add --at "{time}"'
            out.note(f"using the restore point of {time}{advice}")
        elif at is not None:
            ended = local_text(opened.manifest.ended)
            out.note(f"using the backup {opened.path}, which ended at {ended}")
        manifest = opened.manifest.for_table(table) if table else opened.manifest
        warn_if_incomplete(opened.path, manifest)
        warn_if_no_snapshot(opened.manifest)
        if ignore_expiry:
            note_oldest_expiry(opened.manifest)
        restorer = Restore(client, opened, out.count, on_read=_show_sorting)
        try:
            restored = (
                _restore_table(restorer, client, opened, table, new_name)
                if table
                else _restore_all(restorer, client, opened, keys)
            )
        except KeyboardInterrupt:
            out.note(
                "interrupted; run the same command again to start over. Repeating the "
                "restore does not create duplicate values"
            )
            raise
        logins = _logins(client, restorer.users)
    out.json(
        {"backup": str(opened.path), "snapshot_at": opened.manifest.snapshot_at}
        | restored._asdict()
        | completeness(manifest)
        | _users_document(restorer.users, logins)
        | {
            "changed_quorums": {
                name: {"before": old._asdict(), "after": new._asdict()}
                for name, (old, new) in restorer.changed_quorums.items()
            }
        }
    )
    verdict = "incomplete" if restored.damaged else verdict_of(manifest)
    out.line(f"{verdict}: {counted(restored.records, 'record')} in {', '.join(restored.tables)}")
    _show_users(restorer.users, logins)
    for name, (old, new) in restorer.changed_quorums.items():
        reason = ", so that read and write quorums still overlap" if new.n > old.n else ""
        out.note(
            f"table {new_name or name} now has r={new.r}, w={new.w} of n={new.n} in place of "
            f"r={old.r}, w={old.w} of n={old.n}{reason}"
        )
    if restored.expired:
        out.note(
            f"the count leaves out {counted(restored.expired, 'record')} whose values have "
            "expired. To recover expired values, restore with --ignore-expiry"
        )
    if restored.damaged:
        raise CommandFailed(
            f"some records could not be restored, because {len(restored.damaged):,} parts of the "
            "backup are damaged: " + "; ".join(restored.damaged[:PROBLEMS_MAX])
        )


@contextmanager
def _offering_choices(command: list[str], table: str | None) -> Iterator[None]:
    """If the operator has to choose a state, fail with the command for each choice."""
    try:
        yield
    except ChoiceRequired as error:
        lines = [f"nothing was restored, because {error}. Choose what to restore."]
        for description, state in error.choices:
            if isinstance(state, RestorePoint):
                words = [state.ended.astimezone().isoformat(" ")]
                words += [] if state.manifest.is_complete else ["--incomplete"]
            else:
                words = [state.name]
                # A damaged manifest is reported if the operator chooses that backup.
                for _, manifest in readable_manifests([state]):
                    words += ["--incomplete"] if shortfall_of(manifest, table) else []
            lines += [f"  {description}:", f"    {shlex.join([*command, '--at', *words])}"]
        raise SettingsInvalid(joined_lines(lines)) from None


def _show_sorting(records: int) -> None:
    out.progress(f"sorting: {counted(records, 'record')} read")


def _restore_all(restorer: Restore, client: Client, opened: BackupState, keys: Keys) -> Restored:
    if not TransactionTables.among(opened.manifest.tables).catalogs:
        return restorer.run(keys=keys)
    # Imported here, so that other restores don't load the DynamoDB API and the server.
    from kvorum.cli.backup.dynamodb_restore import TableRestore

    items = TableRestore(client, opened, out.count)
    restored = restorer.run(items.run_all, keys)
    return restored._replace(expired=restored.expired + items.expired)


def _restore_table(
    restorer: Restore, client: Client, opened: BackupState, table: str, new_name: str
) -> Restored:
    """Restore one native table or one DynamoDB table."""
    # Imported here, so that other restores don't load the DynamoDB API and the server.
    from kvorum.cli.backup.dynamodb_restore import TableRestore, is_dynamodb_table

    if is_dynamodb_table(opened, table):
        return TableRestore(client, opened, out.count).run(table, new_name)
    return restorer.run_table(table, new_name)


def _restore_only_users(
    source: BackupPath, at: BackupChoice | None, incomplete: bool, nodes: str, keys: Keys
) -> None:
    with (
        closing(_open_state(source, at, None, incomplete)) as opened,
        connect_to(nodes) as client,
        file_errors_as(source, CommandFailed),
    ):
        if client.topology.cluster_id.hex() == opened.manifest.cluster:
            raise SettingsInvalid(
                "--only-users: the backup was made from this cluster, so the cluster already "
                "has newer user data than the backup. Change users with `kvorum user`"
            )
        warn_if_incomplete(opened.path, opened.manifest)
        users = restore_users(client, opened, keys)
        logins = _logins(client, users)
    out.json(
        {"backup": str(opened.path)}
        | completeness(opened.manifest)
        | _users_document(users, logins)
    )
    if not users.names:
        out.line("users restored: none")
    _show_users(users, logins)


def _logins(client: Client, users: RestoredUsers) -> dict[str, str]:
    """Return the connection URL of each user that has received a new access key."""
    return {new.user.name: connection_url(client, new) for new in users.issued if new.user}


def _users_document(users: RestoredUsers, logins: dict[str, str]) -> dict[str, object]:
    return {"users": users.names, "logins": logins, "warnings": users.warnings}


def _show_users(users: RestoredUsers, logins: dict[str, str]) -> None:
    if users.names:
        out.line(f"users restored: {', '.join(users.names)}")
    if logins:
        out.line("The old access keys do not work. New connection URLs, for KVORUM_NODES:")
    for name, url in logins.items():
        out.line(f"{name}: {url}")
    for warning in users.warnings:
        out.note(warning)


def _open_state(
    source: BackupPath,
    at: BackupChoice | None,
    table: str | None,
    incomplete: bool,
    ignores_expiry: bool = False,
) -> BackupState:
    """Open the state to restore. ``table`` is empty for all tables, and None for no table."""
    with file_errors_as(source):
        tables = [table] if table else []
        if at is not None:
            chosen = select(source, at.at, now_in_utc(), tables, incomplete)
        else:
            chosen, note = newest_state(source, tables, incomplete)
            if note:
                out.note(note)
        if not isinstance(chosen, RestorePoint):
            if not incomplete:
                check_complete(chosen, table)
            return BackupState(Backup(chosen), ignores_expiry=ignores_expiry)
        table_ids = table_ids_named(chosen.manifest.tables, table) if table else set()
        out.progress("reading the log")
        try:
            return BackupState.at_point(
                source, chosen, None if table == "" else table_ids, ignores_expiry
            )
        except BackupDamaged as error:
            raise CommandFailed(
                f"{error}, so nothing was restored. Replace the file from a copy, or choose "
                "another time. `kvorum backup verify` finds all damaged files"
            ) from None

"""Restores a whole backup into an empty cluster, or one table next to the existing tables.

Each record is written unchanged, with all its dots (``VersionWriter.restore_record`` explains why
these dots cannot be reused). This is correct only if the cluster has no newer history for the key.
Otherwise a value that was deleted after the backup, and whose tombstone has been reaped, would
reappear. Records are therefore written only to tables that the restore has created, and these
tables have temporary names until they are complete. The table ``default`` cannot be recreated, so
it is restored only into an empty cluster.

Writing a record is idempotent, so an interrupted restore simply starts over. It finds its tables
again because their temporary names are derived from the backup.
"""

from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b
from typing import Any, Final, NamedTuple, cast

from kvorum.backup.consumers import restore_consumers
from kvorum.backup.formats.data_file import BackupRow
from kvorum.backup.formats.manifest import BackupTable
from kvorum.backup.repository import Backup
from kvorum.backup.restoring.expired_values import expires
from kvorum.backup.restoring.purpose import announce
from kvorum.backup.restoring.quorums import Quorums
from kvorum.backup.restoring.record_writer import RecordWriter
from kvorum.backup.restoring.state import BackupState
from kvorum.backup.restoring.trigger_state import with_new_table_ids
from kvorum.backup.saved_users import Keys, RestoredUsers, restore_users
from kvorum.base.quantities import plural
from kvorum.base.retry import Retry
from kvorum.client.inspection_results import TableDescription, answers_in, describe_tables
from kvorum.client.ops.control_requests import ControlRequest, make_create_table, make_list_tables
from kvorum.client.sync_client import Client
from kvorum.errors import CommandFailed, NotAllowed, SettingsInvalid
from kvorum.model.cluster.regions import views_of
from kvorum.model.cluster.topology import Member, Topology
from kvorum.model.consumers import consumer_of
from kvorum.model.dynamodb_names import is_storage_name, parse_storage_name, public_names
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.model.records.liveness import is_live
from kvorum.model.table_options import BASIC_OPTIONS, FIXED_FOR_ATOMIC, TableOptions
from kvorum.model.table_owners import RESTORED_NAME_MAX
from kvorum.model.tables import DEFAULT_TABLE, TABLE_NAME
from kvorum.wire.messages import OptionsRestore, TableAnswer, TableSet
from kvorum.wire.messages.backup import RESTORE, HashesAnswer, HashesQuery
from kvorum.wire.messages.dynamodb import DynamoQuery

# The releases whose default durability was ``one``, as prefixes of a manifest's ``software``.
RELEASES_WITH_DURABILITY_ONE: Final = tuple(f"kvorum 0.{minor}." for minor in range(9))
TABLES_SHOWN: Final = 10  # An error message names at most this many tables.


class Restored(NamedTuple):
    """The result of a restore."""

    tables: list[str]
    records: int
    damaged: list[str]  # Error messages for the parts of the backup that could not be read.
    expired: int = 0  # The records that have expired, which ``records`` does not count.


class Restore:
    """Restores one backup into one cluster."""

    def __init__(
        self,
        client: Client,
        backup: Backup | BackupState,
        progress: Callable[[int], None] = lambda records: None,
        on_read: Callable[[int], None] = lambda records: None,
    ) -> None:
        """Prepare the restore. ``progress`` is called with the number of records written so far."""
        self._client = client
        self._backup = BackupState(backup) if isinstance(backup, Backup) else backup
        self._writer = RecordWriter(client, progress, on_read)
        self._expired = 0
        self._wall = announce(client, RESTORE, {})
        # The earlier and the new quorums of the tables that needed others, by name in the backup.
        self.changed_quorums: dict[str, tuple[Quorums, Quorums]] = {}
        # Users are restored only with the whole backup, not with a single table.
        self.users = RestoredUsers([], [])
        # Find out whether any node stores its data on disk. If none does, the restore must relax
        # the tables' durability settings, because a table that requires writes to reach a disk
        # would reject every write.
        statuses = answers_in(client.statuses()).values()
        self._is_volatile = bool(statuses) and all(status.volatile for status in statuses)
        # An upgrade raises the durability ``one`` of earlier releases, and a restore does the same.
        has_disks = not any(status.volatile for status in statuses)
        is_earlier = self._backup.manifest.software.startswith(RELEASES_WITH_DURABILITY_ONE)
        self._raises_durability = has_disks and is_earlier

    def run(
        self, restore_dynamodb: Callable[[], dict[str, int]] | None = None, keys: Keys = Keys.NEW
    ) -> Restored:
        """Restore every table into an empty cluster.

        ``restore_dynamodb`` restores all DynamoDB tables, and returns the numbers of their items by
        storage table. Without it, the storage tables are copied, and the nodes repair the indexes
        afterward.
        """
        client = self._client
        marker = self._temporary_name("")
        existing = {table.name: table for table in _tables(client)}
        if marker not in existing:
            self._require_empty(sorted(existing.keys() - {DEFAULT_TABLE}))
            # This empty table marks the restore as unfinished. It is dropped when the restore
            # completes.
            self._create_table(marker, {})
        saved = public_names(table["name"] for table in self._backup.manifest.tables)
        announce(client, RESTORE, {name: name for name in saved if not consumer_of(name)})
        # The simulated nodes of ``kvorum.testing`` do not serve the DynamoDB API.
        if not client.runtime.all_nodes_handle(DynamoQuery):
            restore_dynamodb = None
        items = {} if restore_dynamodb is None else restore_dynamodb()
        self._writer.written += sum(items.values())
        finished = list(items)
        # Maps each table id in the backup to the name of the table that receives its records.
        targets: dict[str, str] = {}
        names: dict[str, str] = {}  # Maps temporary table names to final names.
        for table in self._backup.manifest.tables:
            name = table["name"]
            if restore_dynamodb and table["resolution"] == "atomic" and is_storage_name(name):
                continue
            if name == DEFAULT_TABLE:
                changes: dict[str, Any] = {**self._options(table)}
                del changes["resolution"]  # A table's conflict resolution mode cannot be changed.
                self._set_extra_options(client.set_table(DEFAULT_TABLE, **changes), table)
                targets[table["id"]] = DEFAULT_TABLE
                continue
            # Two tables can have the same name if they were created on both sides of a network
            # partition.
            if name in names.values():
                name += f".{table['id']}"
            if name in existing:
                if self._temporary_name(name) in existing:
                    raise SettingsInvalid(
                        f"cannot resume the restore: table {name!r} was created while the "
                        "restore was interrupted, and the backup has a table of the same name. "
                        "To continue, drop that table from the cluster, which deletes its data. "
                        "Then run the same command again"
                    )
                # An interrupted restore has already completed and renamed this table.
                finished.append(name)
                continue
            temporary_name = targets[table["id"]] = self._create(table, name)
            names[temporary_name] = name
        self._write(targets, finished)
        self._restore_consumers(targets)
        self._set_limits(targets)
        for temporary_name, name in names.items():
            self._rename(temporary_name, name)
        try:
            # Restore the users last, so that no application can log in before its data has been
            # restored.
            self.users = restore_users(client, self._backup, keys)
            client.drop_table(marker)
        except NotAllowed as error:
            raise CommandFailed(
                "all records are restored, but the backup revokes the credentials that this "
                f"command connected with ({error}). Set the environment variable KVORUM_SECURE "
                "to the path of cluster.pem, and run the same command again"
            ) from None
        return self._restored(sorted(table.name for table in _tables(client)))

    def run_table(self, name: str, new_name: str = "") -> Restored:
        """Restore one table, specified by name or id, as a new table."""
        tables = self._backup.manifest.tables
        matches = [table for table in tables if name in (table["name"], table["id"])]
        if len(matches) != 1:
            names = ", ".join(f"{table['name']} ({table['id']})" for table in tables)
            raise SettingsInvalid(
                f"--table {name}: this does not identify exactly one table; the backup has "
                f"these tables: {names}"
            )
        new_name = new_name or matches[0]["name"]
        if TABLE_NAME.fullmatch(new_name) is None:
            raise SettingsInvalid(
                f"--as {new_name!r}: a table name consists of up to 128 ASCII letters, digits, "
                "underscores, periods and hyphens"
            )
        if any(table.name == new_name for table in _tables(self._client)):
            raise SettingsInvalid(
                f"table {new_name!r} already exists; give the restored table another name with --as"
            )
        announce(self._client, RESTORE, {new_name: matches[0]["name"]})
        temporary_name = self._create(matches[0], new_name)
        self._write({matches[0]["id"]: temporary_name})
        self._restore_consumers({matches[0]["id"]: temporary_name})
        self._set_limits({matches[0]["id"]: temporary_name})
        self._rename(temporary_name, new_name)
        return self._restored([new_name])

    def _restored(self, tables: list[str]) -> Restored:
        records = self._writer.written - self._expired
        return Restored(tables, records, self._backup.damaged, self._expired)

    # Methods that restore tables and their settings.

    def _temporary_name(self, name: str) -> str:
        """Return the name that a table has while it is being restored.

        The name is the same in every attempt, so an interrupted restore finds the table again.
        """
        named = f"{self._backup.manifest.checksum} {name}".encode()
        digest = blake2b(named, digest_size=8).hexdigest()
        return f"{name[:RESTORED_NAME_MAX]}.restoring-{digest}".lstrip(".")

    def _require_empty(self, tables: list[str]) -> None:
        """Raise ``SettingsInvalid`` if the cluster has records, or tables besides ``default``."""
        if tables:
            more = f" and {len(tables) - TABLES_SHOWN:,} more" if len(tables) > TABLES_SHOWN else ""
            reason = (
                f"it has the {plural('table', len(tables))} "
                f"{', '.join(tables[:TABLES_SHOWN])}{more}. Applications can create tables when "
                "they connect. If you do not need that data, stop the applications, remove each "
                "table with `kvorum table drop NAME`, and run the same command again. Otherwise, "
                "restore"
            )
        elif not self._is_empty():
            reason = (
                f"it has records or tombstones in the table {DEFAULT_TABLE}, or is still removing "
                "those of a dropped table. Restore"
            )
        else:
            return
        raise SettingsInvalid(
            f"the cluster is not empty: {reason} the whole backup into a new cluster, or restore "
            "one table next to the existing tables with `--table NAME --as NEW_NAME`"
        )

    def _is_empty(self) -> bool:
        """Return whether no node stores any record, not even a tombstone."""
        retry = Retry(self._client.runtime)
        remaining = [
            (candidate, owned)
            for view in views_of(self._client.topology)
            for candidate in view.members
            if (owned := _owned(view, candidate))
        ]
        while remaining:
            member, owned = remaining[0]
            query = HashesQuery(0, owned, purpose=RESTORE)
            response = self._client.runtime.run(
                ControlRequest(query, HashesAnswer, target=member.id)
            )
            if any(response.hashes):
                return False
            if response.partitions == owned:
                remaining.pop(0)
            elif not retry.pause(remaining=len(remaining)):
                raise CommandFailed(
                    f"cannot verify that the cluster is empty, because node {member.name} "
                    "does not know yet whether it has records. Run the same command again "
                    "later"
                )
        return True

    def _create(self, table: BackupTable, name: str) -> str:
        """Create a table with the settings from the backup, and return its temporary name."""
        temporary_name = self._temporary_name(name)
        self._set_extra_options(self._create_table(temporary_name, self._options(table)), table)
        return temporary_name

    def _create_table(self, name: str, options: TableOptions) -> TableDescription:
        request = make_create_table(name, options)
        # An earlier attempt may have created the table on a node that is unreachable now. With two
        # tables of one name, the restore could fill one and give the final name to the other.
        request.query.id_from_name = True
        request.query.began_at = self._wall
        return describe_tables(self._client.runtime.run(request))[0]

    def _set_extra_options(self, table: TableDescription, saved: BackupTable) -> None:
        """Give a table the extra options from the backup, instead of any that it has inherited."""
        extra = {name: saved[name] for name in saved if name not in ("name", "id", *BASIC_OPTIONS)}
        if extra != table.extra_options:
            request = OptionsRestore(0, table.name, extra)
            self._client.runtime.run(ControlRequest(request, TableAnswer))

    def _options(self, table: BackupTable) -> TableOptions:
        """Return the basic options of a table, adjusted to what this cluster supports."""
        old = Quorums(table["r"], table["w"], self._backup.manifest.n)
        new = old.for_replicas(self._client.topology.n)
        if (old.r, old.w) != (new.r, new.w) and table["resolution"] != "atomic":
            self.changed_quorums[table["name"]] = old, new
        options = {name: table[name] for name in table if name in BASIC_OPTIONS}
        options |= {"r": new.r, "w": new.w}
        if self._is_volatile:
            options["durability"] = "none"
        elif self._raises_durability and options["durability"] == "one":
            options["durability"] = "quorum"
        if options["resolution"] == "atomic":
            options = {
                name: option for name, option in options.items() if name not in FIXED_FOR_ATOMIC
            }
        return cast(TableOptions, options)

    def _restore_consumers(self, targets: dict[str, str]) -> None:
        """Restore the tables' consumers, before a worker can find a table under its final name."""
        for table_id, name in targets.items():
            if consumers := self._backup.manifest.consumers.get(table_id):
                restore_consumers(self._client, name, consumers)

    def _set_limits(self, targets: dict[str, str]) -> None:
        """Restore the tables' rate limits. Setting them earlier would slow down the restore."""
        for table_id, name in targets.items():
            if limits := self._backup.manifest.table_limits.get(table_id):
                self._client.set_table(name, limits=limits)

    def _rename(self, name: str, new_name: str) -> None:
        self._client.runtime.run(ControlRequest(TableSet(0, name, new_name=new_name), TableAnswer))

    # Methods that restore records.

    def _write(self, targets: dict[str, str], finished: Iterable[str] = ()) -> None:
        """Write the records of the tables in ``targets``, which maps table ids to destinations.

        The tables in ``finished`` are already restored, but their triggers need their new ids.
        """
        existing = self._wait_for_tables({*targets.values(), *finished})
        tables, rows = self._backup.manifest.tables, self._rows(targets)
        self._writer.write(existing, with_new_table_ids(existing, tables, targets, rows))

    def _wait_for_tables(self, names: set[str]) -> list[TableDescription]:
        """Return the cluster's tables, once they include ``names``.

        The list can come from a node that was unreachable while these tables were created.
        """
        retry = Retry(self._client.runtime)
        while True:
            existing = _tables(self._client)
            # Ignore the suffix of a DynamoDB storage table's name, which a restore can change.
            listed = {parse_storage_name(table.name) or table.name for table in existing}
            missing = [name for name in names if (parse_storage_name(name) or name) not in listed]
            if not missing:
                return existing
            if not retry.pause():
                raise CommandFailed(
                    f"the new table {min(missing)!r} was dropped, or has not reached all nodes; "
                    "run the same command again when the cluster is healthy"
                )

    def _rows(self, targets: dict[str, str]) -> Iterator[tuple[str, BackupRow]]:
        by_id = {bytes.fromhex(table_id): name for table_id, name in targets.items()}
        for row in self._backup.rows(by_id.keys()):
            if expires(row.record) and not is_live(row.record, 0, self._wall):
                self._expired += 1
            yield by_id[row.engine_key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET]], row


def _owned(topology: Topology, member: Member) -> list[int]:
    entries = enumerate(topology.partitions)
    return [partition for partition, entry in entries if member.id in entry.owners]


def _tables(client: Client) -> list[TableDescription]:
    """List the tables without a warning, because a restore fails anyway without the voters."""
    return describe_tables(client.runtime.run(make_list_tables()))

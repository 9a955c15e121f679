"""Creates a backup of a cluster: first all partitions, then table settings, then the manifest."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from datetime import datetime, timedelta
from itertools import chain
from math import ceil
from typing import NamedTuple

from msgspec.structs import replace

from kvorum.backup.consumers import names_by_table
from kvorum.backup.continuous.overlay import ReadLeaf
from kvorum.backup.continuous.periods import time_of
from kvorum.backup.creation.catalog import Catalog
from kvorum.backup.creation.disk_history import LossBeforeBackup, read_disk_history
from kvorum.backup.creation.leaf_aliases import LeafAliases
from kvorum.backup.creation.partition_copier import PartitionBackup, PartitionCopier, Progress
from kvorum.backup.creation.snapshot_cut import SnapshotCut
from kvorum.backup.creation.survey import HASHES_TIMEOUT_US, Surveyor
from kvorum.backup.damage import REPAIR_REQUEST, request_repair, verified_snapshots
from kvorum.backup.formats.data_file import BackupDamaged, BackupRow, DataFile, LeafSnapshot
from kvorum.backup.formats.index_file import unpack_index
from kvorum.backup.formats.leaf_index import LeafIndex
from kvorum.backup.formats.manifest import FORMAT, Manifest, atomic_table_ids
from kvorum.backup.pruning.clocks import CLOCK_TOLERANCE, clock_lead
from kvorum.backup.repository import Backup, BackupRepository, Clock, now_in_utc
from kvorum.backup.saved_users import read_users
from kvorum.backup.stores.files import UnlessFull, is_full
from kvorum.backup.stores.location import BackupPath, delete
from kvorum.backup.stores.pieces import remove_unused_pieces
from kvorum.client.inspection_results import answers_in
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.model.cluster.regions import primary_region_of, region_name
from kvorum.model.cluster.topology import Topology
from kvorum.wire.messages.backup import HashesAnswer, HashesQuery

# Called with the problem of each damaged leaf of the previous backup, before they are copied again.
OnRepair = Callable[[list[str]], None]


class NewBackup(NamedTuple):
    """A backup that has just been made."""

    path: BackupPath
    manifest: Manifest
    # For each member, the partitions whose records or hints could not be read from it.
    unread: dict[int, list[int]]
    restarted: dict[int, list[int]]  # Those of them that were read for atomic tables.


def make_backup(
    client: Client,
    folder: BackupPath,
    software: str,
    allow_incomplete: bool = False,
    progress: Progress = lambda percent, records: None,
    now: Clock = now_in_utc,
    on_repair: OnRepair = lambda problems: None,
) -> tuple[BackupPath, Manifest]:
    """Back up the cluster, and return the path of the manifest and the manifest itself.

    Data that an earlier backup in ``folder`` already contains is not copied again, even if that
    backup was interrupted. With ``allow_incomplete``, the backup also accepts partitions for which
    no majority of the owners responds. The backup is a snapshot if enough nodes supply their logs.

    Raises ``CommandFailed`` if the data cannot be read from the cluster, ``SettingsInvalid`` if the
    folder cannot be used for backups, and ``OSError`` if it cannot be written.
    """
    with closing(SnapshotCut(client, now)) as cut:

        def on_progress(percent: int, records: int) -> None:
            cut.keep_up()
            progress(percent, records)

        backup = copy_cluster(
            client, folder, software, allow_incomplete, on_progress, now, on_repair, cut=cut
        )
    return backup.path, backup.manifest


def copy_cluster(
    client: Client,
    folder: BackupPath,
    software: str,
    allow_incomplete: bool,
    progress: Progress,
    now: Clock,
    on_repair: OnRepair,
    *,
    cut: SnapshotCut | None = None,
    first_log_file: int = 0,
) -> NewBackup:
    """Make a one-time backup with ``cut``, or else the base for the log from ``first_log_file``."""
    started_at = _format_timestamp(now())
    hints = sum(status.hints for status in answers_in(client.statuses()).values())
    surveyor = Surveyor(client, allow_incomplete, is_base=first_log_file > 0)
    primary = _primary_of(client.topology)
    catalog = surveyor.catalog
    cluster = client.topology.cluster_id.hex()
    with closing(BackupRepository(folder, cluster, now)) as target, _new_data_file(target) as data:
        previous = target.latest_backup()
        needs_repair = (folder / REPAIR_REQUEST).is_file()
        known = _reusable(previous, now(), needs_repair, on_repair)
        names = [*previous.files] if previous is not None else []
        # The interrupted backups whose files could not be continued are reused like finished ones.
        interrupted = dict(
            enumerate([path for path in target.unfinished_files() if path != data], len(names))
        )
        names += [path.name for path in interrupted.values()]
        file = DataFile(data, len(names), writes=True)
        names.append(file.path.name)
        with _aliases_of(target) as aliases, _reading(file, previous, interrupted) as (saved, read):
            if cut is not None:
                history = read_disk_history(folder, data.stem, now())
                cut.begin(history.disks)
            has_log = cut is None or cut.failure is None
            copies = PartitionCopier(
                client, surveyor, file, chain(known, saved), aliases, read, progress, has_log
            ).copy_all()
            snapshots = LeafIndex(leaf for copy in copies for leaf in unpack_index(copy.packed))
            unread = _by_member(copy.unread for copy in copies)
            restarted = _by_member(copy.restarted for copy in copies)
            if cut is not None:
                is_incomplete = any(copy.lacking for copy in copies)
                snapshots = cut.finish(snapshots, unread, restarted, is_incomplete, read, file)
                if cut.lost_nodes:
                    history.losses.append(LossBeforeBackup(data.stem, now(), cut.lost_nodes))
                history.save(target.store)
            file.sync()
        used = sorted({snapshot.file for snapshot in snapshots})
        if file.number not in used:
            # Nothing has changed since the previous backup, so the new data file is not needed.
            delete(file.path)
        topology = client.topology
        # Read the list of tables again, so that it includes the tables that were created during the
        # backup and omits those that were dropped.
        surveyor.refresh_catalog()
        users = read_users(client, sorted(catalog.members))
        unlisted = _regions_with_unknown_tables(catalog, topology)
        lacking = {region_name(region) for copy in copies for region in copy.lacking + unlisted}
        has_regions = len({member.region for member in topology.members}) > 1
        manifest = Manifest(
            format=FORMAT,
            cluster=cluster,
            started_at=started_at,
            # Round up to a full second, so that the backup has certainly ended by this time.
            finished_at=_format_timestamp(now() + timedelta(microseconds=999_999)),
            software=software,
            n=topology.n,
            partitions=topology.ring_size,
            records=sum(snapshot.rows for snapshot in snapshots),
            bytes=sum(snapshot.size for snapshot in snapshots),
            copied_bytes=sum(
                snapshot.size
                for snapshot in snapshots
                if snapshot.file == file.number or snapshot.file in interrupted
            ),
            hints=hints,
            partitions_short=sum(bool(copy.lacking or unlisted) for copy in copies),
            partitions_moving=sum(copy.is_moving for copy in copies),
            tables=catalog.saved_tables,
            files=[names[number] for number in used],
            # ``BackupRepository.finish`` fills in this checksum when it writes the index file.
            index="",
            missing_regions=sorted(lacking) if has_regions else [],
            table_limits=catalog.saved_limits,
            users=users,
            consumers=names_by_table(catalog.consumers),
            no_snapshot_cause=cut.failure.value if cut and cut.failure else "",
            first_log_file=first_log_file,
            clock_lag_seconds=_clock_lag_seconds(client, now, sorted(catalog.members)),
        )
        if cut is not None and cut.point is not None:
            manifest.snapshot_at = time_of(cut.point.ended_us).isoformat()
            manifest.partitions_moving = 0
            manifest.tables = cut.point.catalog.tables
            manifest.table_limits = cut.point.catalog.table_limits
        manifest.complete_tables = _complete_tables(manifest, copies, primary, topology)
        renumbered = (snapshot._replace(file=used.index(snapshot.file)) for snapshot in snapshots)
        path = target.finish(file.path, manifest, renumbered)
        if needs_repair:
            target.store.delete(REPAIR_REQUEST)
        return NewBackup(path, manifest, unread, restarted)


def _reusable(
    previous: Backup | None, now: datetime, needs_repair: bool, on_repair: OnRepair
) -> LeafIndex:
    """Return the leaves of the previous backup that may be reused. An error closes that backup."""
    if previous is None:
        return LeafIndex()
    try:
        snapshots, problems = verified_snapshots(previous, now, needs_repair)
        if problems:
            on_repair(problems)
    except BaseException:
        previous.close()
        raise
    return snapshots


def _by_member(members_of_partitions: Iterable[set[int]]) -> dict[int, list[int]]:
    partitions: dict[int, list[int]] = {}
    for partition, members in enumerate(members_of_partitions):
        for member in sorted(members):
            partitions.setdefault(member, []).append(partition)
    return partitions


def _complete_tables(
    manifest: Manifest, copies: list[PartitionBackup], first_primary: str, topology: Topology
) -> list[str]:
    """Return the tables that have all their writes although the backup is incomplete."""
    if manifest.is_complete or _primary_of(topology) != first_primary:
        return []
    has_atomic_writes = all(copy.has_atomic_writes for copy in copies)
    return atomic_table_ids(manifest.tables) if has_atomic_writes else []


def _primary_of(topology: Topology) -> str:
    return primary_region_of(topology.members, topology.voters)


def _regions_with_unknown_tables(catalog: Catalog, topology: Topology) -> list[str]:
    """Return the regions whose unreachable nodes may have settings that some records need."""
    if not catalog.lacks_settings:
        return []
    return [member.region for member in topology.members if member.id not in catalog.members]


def notify_nodes(client: Client, manifest: Manifest, every: timedelta | None) -> None:
    """Tell all nodes that a backup has finished, and how often backups run (if known).

    If no node accepts the notification, raises the error of the first node.
    """
    ended = round(manifest.ended.timestamp())
    seconds = round(every.total_seconds()) if every is not None else 0
    query = HashesQuery(0, [], ended, seconds)
    if not manifest.is_complete:
        query = HashesQuery(0, [], 0, seconds, ended, manifest.missing_regions)
    requests = []
    for member in client.topology.members:
        request = ControlRequest(replace(query), HashesAnswer, target=member.id)
        request.timeout = HASHES_TIMEOUT_US
        requests.append(request)
    responses: list[HashesAnswer | KvorumError] = client.runtime.run_many([*requests], True)
    errors = [response for response in responses if isinstance(response, KvorumError)]
    if len(errors) == len(responses):
        raise errors[0]


def _clock_lag_seconds(client: Client, now: Clock, members: list[int]) -> int:
    lag = -clock_lead(client, now, members)
    return ceil(lag.total_seconds()) if lag > CLOCK_TOLERANCE else 0


@contextmanager
def _new_data_file(target: BackupRepository) -> Iterator[BackupPath]:
    """Yield the path of the new backup's data file.

    If the file was inherited from an interrupted backup and the disk fills up, the file is deleted.
    Much of its data may be outdated, and keeping the file would take up the space that the next
    attempt needs.
    """
    data = target.begin()
    inherited = target.unfinished_files()
    try:
        yield data
    except OSError as error:
        if is_full(error):
            # If the manifest was written before the error, the files are no longer unfinished.
            for path in target.unfinished_files():
                if path in inherited:
                    delete(path)
            remove_unused_pieces(target.path)
        raise


@contextmanager
def _aliases_of(target: BackupRepository) -> Iterator[LeafAliases]:
    """Yield the folder's aliases, and save them afterward, even if the backup is interrupted."""
    aliases = LeafAliases(target)
    try:
        yield aliases
    except BaseException:
        # Report the original error. Without the aliases, the next attempt merely copies more.
        with suppress(OSError):
            aliases.save()
        raise
    aliases.save()


@contextmanager
def _reading(
    file: DataFile, previous: Backup | None, interrupted: dict[int, BackupPath]
) -> Iterator[tuple[list[LeafSnapshot], ReadLeaf]]:
    """Yield the leaves that interrupted backups have saved, and a function that reads any leaf.

    All files and the previous backup are closed afterward.
    """
    files = {file.number: file}

    def read(snapshot: LeafSnapshot) -> Iterator[BackupRow]:
        if previous is None or snapshot.file in files:
            return files[snapshot.file].rows(snapshot)
        return previous.rows(snapshot)

    try:
        for number, path in interrupted.items():
            files[number] = DataFile(path, number)
        yield [snapshot for each in files.values() for snapshot in each.recover()], read
    except BackupDamaged as error:
        # A leaf that has to be merged was damaged before its turn for verification.
        with UnlessFull():
            request_repair(file.path.parent)
        raise BackupDamaged(f"{error}. The next backup copies the damaged parts again") from None
    finally:
        for each in files.values():
            each.close()
        if previous is not None:
            previous.close()


def _format_timestamp(moment: datetime) -> str:
    return f"{moment:%Y-%m-%dT%H:%M:%SZ}"

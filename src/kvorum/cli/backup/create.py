"""The command ``kvorum backup``."""

import signal
from contextlib import closing, suppress
from datetime import datetime, timedelta
from functools import partial
from time import sleep
from typing import Annotated

import kvorum
from kvorum.backup.creation.create import make_backup, notify_nodes
from kvorum.backup.creation.disk_history import open_backup_losses
from kvorum.backup.creation.scheduler import BackupIncomplete, BackupScheduler
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.manifest import Manifest
from kvorum.backup.pruning.clocks import CLOCK_TOLERANCE, clock_lead
from kvorum.backup.pruning.retention import prune
from kvorum.backup.repository import now_in_utc
from kvorum.backup.restoring.completeness import lacks_snapshot
from kvorum.backup.stores.files import describe_error, is_full
from kvorum.backup.stores.location import BackupPath, own_files
from kvorum.base.quantities import counted
from kvorum.cli.backup.continuous import run_service
from kvorum.cli.backup.location import KeyFile, open_location
from kvorum.cli.backup.losses import show_loss
from kvorum.cli.backup.nodes import ClusterTracker
from kvorum.cli.backup.output import (
    file_errors_as,
    service_start_errors,
    show_backup,
    show_failure,
    show_removed,
    show_repair,
    warn_about_clock,
    warn_if_no_snapshot,
)
from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, directory
from kvorum.cli.framework.output import out
from kvorum.cli.framework.time_arguments import Duration
from kvorum.errors import CommandFailed, KvorumError, SettingsInvalid


def backup(
    destination: Annotated[
        str,
        "DEST",
        "The backup folder, or the URL of a bucket, such as s3://BUCKET/PREFIX. It must be new or "
        "empty, or it must contain earlier backups of this cluster.",
        {"check": directory},
    ],
    incomplete: Annotated[
        bool,
        "--incomplete",
        "Accept a backup that may lack writes or is not a snapshot, and back up whatever can be "
        "read even if most replicas of a partition are unreachable.",
    ] = False,
    every: Annotated[
        Duration | None,
        "--every TIME",
        "Keep running, and make a backup at this interval, for example 1h. With --continuous, "
        "this is the interval between base backups. By default, one is made when the log has "
        "grown as large as the last one, at most daily.",
    ] = None,
    keep: Annotated[
        Duration | None, "--keep TIME", "Remove backups that are older than this, for example 30d."
    ] = None,
    nodes: Nodes = DEFAULT_NODES,
    key_file: KeyFile = None,
    continuous: Annotated[
        bool,
        "--continuous",
        "Keep running, and save every write, so that any second can be restored.",
    ] = False,
) -> None:
    """Back up a running cluster to a folder or bucket: once, periodically or continuously.

    Backups are incremental: of the 65,536 ranges of keys, only those with a change are copied
    again. Reused data is verified, and copied again if it is damaged. If a backup is interrupted,
    run the same command again to resume it.

    The backup contains all writes that any region acknowledged before the command began, and is a
    snapshot of the whole cluster, with whole DynamoDB transactions. If the command cannot ensure
    that, for example because a region is unreachable, it saves the backup and exits with 1, unless
    you pass --incomplete. --keep never removes the last complete backup.

    With --continuous or --every, the command runs until Ctrl-C or SIGTERM. It reports failures and
    retries.
    """
    folder = open_location(
        destination, key_file, is_written=True, is_service=continuous or every is not None
    )
    if continuous:
        if ambiguity := _keep_ambiguity(keep, None):
            raise SettingsInvalid(ambiguity)
        run_service(folder, nodes, every, keep, incomplete)
        return
    cluster = ClusterTracker(nodes)
    ambiguity = _keep_ambiguity(keep, every)
    if every is None:
        manifest, clock_offset = _back_up(
            cluster, folder, incomplete, every, None if ambiguity else keep
        )
        if ambiguity:
            out.note(f"no backup was removed, because {ambiguity}")
        elif keep is not None:
            _remove_expired(folder, manifest.cluster, keep, clock_offset)
        if not incomplete:
            _check_complete(manifest)
        return
    if keep is not None and keep < every:
        advice = f". {ambiguity}" if ambiguity else ""
        raise SettingsInvalid(f"--keep: must not be shorter than --every{advice}")
    if keep is not None and (count := keep.ambiguous_count) and not every.ambiguous_count:
        out.note(
            f"--keep {count}m is interpreted as minutes. If you meant months, use {30 * count}d"
        )

    def attempt() -> None:
        manifest, clock_offset = _back_up(cluster, folder, incomplete, every, keep)
        if keep is not None:
            try:
                _remove_expired(folder, manifest.cluster, keep, clock_offset)
            except KvorumError as error:
                # Report the error without raising it, because the backup itself has succeeded.
                _report_failure(error)
        if not incomplete:
            _check_complete(manifest)

    def free_space() -> None:
        if keep is not None and own_files(folder, ".json"):
            with cluster.connect() as client:
                lead, cluster_id = clock_lead(client, now_in_utc), client.topology.cluster_id.hex()
            _remove_expired(folder, cluster_id, keep, lead)

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with service_start_errors(folder):
        service = BackupScheduler(
            folder, every.delta, now_in_utc, partial(_pause, cluster), free_space
        )
    with closing(service), suppress(KeyboardInterrupt):
        service.run(attempt, _report_failure)
    out.note("stopped")


def _check_complete(manifest: Manifest) -> None:
    if not manifest.is_complete or lacks_snapshot(manifest):
        defect = "is not a snapshot" if manifest.is_complete else "may lack acknowledged writes"
        raise BackupIncomplete(
            f"the backup was saved, but {defect}. `kvorum status` shows the nodes that need "
            "attention. To accept such a backup, pass --incomplete"
        )


def _keep_ambiguity(keep: Duration | None, every: Duration | None) -> str:
    """Return a message if ``--keep`` could mean minutes or months, and otherwise "".

    In ``--every 1m --keep 30m``, both values are clearly minutes. In ``--every 1h --keep 12m``, the
    user probably means months.
    """
    if keep is None or not (count := keep.ambiguous_count):
        return ""
    if every is not None and keep >= every:
        return ""
    return (
        f"--keep {count}m can mean minutes or months: "
        f"write {count}min for minutes, or {30 * count}d for months"
    )


def _pause(cluster: ClusterTracker, seconds: float) -> None:
    out.progress("waiting for the next backup")
    sleep(seconds)
    cluster.refresh()


def _report_failure(error: KvorumError, due: datetime | None = None) -> None:
    show_failure(error, now_in_utc(), due)


def _back_up(
    cluster: ClusterTracker,
    folder: BackupPath,
    incomplete: bool,
    every: Duration | None,
    keep: Duration | None,
) -> tuple[Manifest, timedelta]:
    """Make one backup. Return its manifest, and how far the local clock is ahead of the cluster.

    If the disk is full, expired backups are removed so that the next attempt has enough space.
    """
    software = f"kvorum {kvorum.__version__}"
    clock_offset, cluster_id = timedelta(), ""
    try:
        with cluster.connect() as client:
            clock_offset = clock_lead(client, now_in_utc)
            cluster_id = client.topology.cluster_id.hex()
            options = incomplete, _show_progress, now_in_utc, show_repair
            path, manifest = make_backup(client, folder, software, *options)
            if manifest.is_complete and lacks_snapshot(manifest) and not incomplete:
                # The nodes that were missing at the start have returned. The second backup reuses
                # the data of the first.
                out.note(f"{path.name} is not a snapshot, so another backup follows")
                path, manifest = make_backup(client, folder, software, *options)
            losses = open_backup_losses(folder)
            try:
                notify_nodes(client, manifest, None if every is None else every.delta)
            except KvorumError as error:
                out.note(
                    "the backup succeeded, but `kvorum status` may not show it, because "
                    f"notifying the nodes failed: {error}"
                )
    except KeyboardInterrupt:
        out.note("interrupted; run the same command again to resume the backup")
        raise
    except OSError as error:
        full = is_full(error)
        if full and keep is not None:
            # Remove expired backups now to free space. Normally they are removed only after a
            # successful backup.
            with suppress(KvorumError):
                _remove_expired(folder, cluster_id, keep, clock_offset)
        advice = (
            "; free some disk space, then run the same command again to resume the backup"
            if full
            else ""
        )
        raise CommandFailed(f"{describe_error(error, folder)}{advice}") from None
    show_backup(path, manifest)
    warn_if_no_snapshot(manifest)
    for loss in losses:
        show_loss(loss)
    if manifest.partitions_moving:
        out.note(
            f"{manifest.partitions_moving:,} partitions changed too quickly to be copied as of a "
            "single moment. Their records are intact, but were read at different times"
        )
    if abs(clock_offset) > CLOCK_TOLERANCE:
        warn_about_clock(clock_offset)
    return manifest, clock_offset


def _remove_expired(
    folder: BackupPath, cluster: str, keep: Duration, clock_offset: timedelta
) -> None:
    """Remove expired backups. ``clock_offset`` is how far the local clock is ahead."""
    with file_errors_as(folder, CommandFailed):
        try:
            removed = prune(folder, cluster, keep.delta, now_in_utc, clock_offset)
        except BackupDamaged as error:
            raise CommandFailed(f"no older backup was removed: {error}") from None
    if removed:
        show_removed(removed)


def _show_progress(percent: int, records: int) -> None:
    out.progress(f"{percent} %, {counted(records, 'record')} copied")

"""The output and the error handling that the commands for backups share."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from typing import Annotated

import msgspec

from kvorum.backup.continuous.periods import MICROSECOND, GapCause
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.manifest import Manifest, readable_manifests
from kvorum.backup.restoring.completeness import lacks_snapshot
from kvorum.backup.stores.files import describe_error, is_full
from kvorum.backup.stores.location import BackupPath, own_files
from kvorum.backup.stores.store import BucketDenied, BucketUnavailable
from kvorum.backup.undo.contents import Contents, Entry
from kvorum.base.quantities import counted, duration_text, plural, size_text
from kvorum.cli.data.export import expiry_time, json_text
from kvorum.cli.framework.common_options import directory
from kvorum.cli.framework.output import out
from kvorum.cli.framework.time_arguments import local_text
from kvorum.errors import CommandFailed, KvorumError, SettingsInvalid
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import unpack_field

Source = Annotated[
    str,
    "SRC",
    "The .json file of a specific backup, or a backup folder or bucket, whose newest state is "
    "then used.",
    {"check": directory},
]


@contextmanager
def file_errors_as(
    folder: BackupPath, failure: type[KvorumError] = SettingsInvalid
) -> Iterator[None]:
    """Convert a file system error to ``failure``, naming the file that caused it."""
    try:
        yield
    except BackupDamaged as error:
        raise CommandFailed(str(error)) from None
    except BucketUnavailable as error:
        # This is not invalid input, after which systemd would not restart a service.
        raise CommandFailed(describe_error(error, folder)) from None
    except OSError as error:
        raise failure(describe_error(error, folder)) from None


@contextmanager
def service_start_errors(folder: BackupPath) -> Iterator[None]:
    """Like ``file_errors_as``, but a service is to be restarted after a refusal that can end."""
    with file_errors_as(folder):
        try:
            yield
        except OSError as error:
            if is_full(error):
                advice = "Provide more space, or remove old backups with a shorter --keep"
                raise CommandFailed(f"{describe_error(error, folder)}. {advice}") from None
            if isinstance(error, BucketDenied):
                raise CommandFailed(describe_error(error, folder)) from None
            raise


def warn_about_clock(lead: timedelta) -> None:
    """Say that the local clock is ahead of the cluster's by ``lead``, which may be negative."""
    direction = "ahead of" if lead > timedelta() else "behind"
    out.note(
        f"this machine's clock is {duration_text(abs(lead) // MICROSECOND)} {direction} the "
        "cluster's, so the times of backups and restore points may be wrong. Correct the clock. "
        "Until then, --keep uses whichever clock keeps a backup longer"
    )


def show_backup(path: BackupPath, manifest: Manifest) -> None:
    """Report a backup that has just been made."""
    out.json(document_of(path, manifest))
    copied = f"{size_text(manifest.copied_bytes)} of {size_text(manifest.bytes)} copied"
    verdict = "incomplete" if lacks_snapshot(manifest) else verdict_of(manifest)
    out.line(f"{verdict}: {counted(manifest.records, 'record')} in {path}, {copied}")
    warn_if_incomplete(path, manifest)


def show_failure(error: KvorumError, now: datetime, due: datetime | None = None) -> None:
    """Report a failure of a service and, if ``due`` is given, the time of the next attempt."""
    document = {"failed": str(error), "kind": type(error).__name__, "at": now.isoformat()}
    out.json(document | ({"again_at": due.isoformat()} if due is not None else {}))
    retry_text = f"; retrying at {local_text(due)}" if due is not None else ""
    out.line(f"{local_text(now)}: failed: {error}{retry_text}")


def show_removed(backups: int) -> None:
    out.note(f"{counted(backups, 'older backup')} removed")


def show_repair(problems: list[str]) -> None:
    out.note(
        f"an earlier backup is damaged ({problems[0]}), so this backup copies the damaged parts "
        f"({len(problems):,} in all) from the cluster again. Earlier backups stay damaged. Check "
        "the disk or bucket"
    )


def verdict_of(manifest: Manifest) -> str:
    return "ok" if manifest.is_complete else "incomplete"


def completeness(manifest: Manifest) -> dict[str, object]:
    return {
        "complete": manifest.is_complete,
        "missing_regions": manifest.missing_regions,
        "incomplete_tables": manifest.incomplete_tables,
    }


def document_of(path: BackupPath, manifest: Manifest) -> dict[str, object]:
    """Return a backup's manifest for ``--json``, without users, since output can end up in logs."""
    fields: dict[str, object] = msgspec.to_builtins(msgspec.structs.replace(manifest, users=None))
    del fields["users"]
    has_users = {"includes_users": manifest.users is not None}
    return {"backup": str(path)} | fields | completeness(manifest) | has_users


def warn_if_no_snapshot(manifest: Manifest) -> None:
    """Say what a backup without a restore point does not promise."""
    if manifest.no_snapshot_cause:
        causes = {cause.value: cause.describe() for cause in GapCause}
        reason = causes.get(manifest.no_snapshot_cause, manifest.no_snapshot_cause)
    elif manifest.first_log_file and not manifest.snapshot_at:
        reason = "it is the base of a continuous backup, and is used without its log"
    else:
        return
    out.note(
        f"this backup is not a snapshot, because {reason}. Partitions were copied at different "
        "times, so DynamoDB transactions that ran during the backup may be included only in part"
    )


def warn_if_incomplete(path: BackupPath, manifest: Manifest) -> None:
    """Warn that an incomplete backup may lack writes, and name the last complete backup."""
    if manifest.is_complete:
        return
    if regions := manifest.missing_regions:
        where = f"in {plural('region', len(regions))} {', '.join(regions)}, whose nodes"
    else:
        where = "by nodes that"
    text = (
        f"this backup is incomplete: {manifest.partitions_short:,} of {manifest.partitions:,} "
        f"partitions may lack writes that were acknowledged {where} were unreachable or catching "
        "up, or had damaged records"
    )
    if manifest.complete_tables:
        text += f". Only these tables are affected: {', '.join(manifest.incomplete_tables)}"
    # Print the warning even if the earlier backups cannot be read.
    with suppress(OSError, SettingsInvalid):
        earlier = [
            file for file in reversed(own_files(path.parent, ".json")) if file.name < path.name
        ]
        for other, other_manifest in readable_manifests(earlier):
            if other_manifest.is_complete:
                ended = local_text(other_manifest.ended)
                text += f". The last complete backup is {other.name}, which ended at {ended}"
                break
    out.note(text)


def note_oldest_expiry(manifest: Manifest) -> None:
    out.note(
        f"values that had expired when the cluster was copied at {local_text(manifest.began)} may "
        "be missing; choose an earlier time to recover those"
    )


def contents_text(resolution: Resolution, contents: Contents) -> bytes:
    parts = []
    for data, _, expiry in contents:
        part = b"=".join(unpack_field(data)) if resolution is Resolution.MAP else data
        suffix = f" (expires {local_text(expiry_time(expiry))})" if expiry else ""
        parts.append(part + suffix.encode())
    return b", ".join(parts) if parts else b"(none)"


def entry_document(resolution: Resolution, is_item: bool, entry: Entry) -> dict[str, object]:
    if is_item:
        return {"item": msgspec.json.decode(entry.data)}
    document: dict[str, object] = {}
    data = entry.data
    if resolution is Resolution.MAP:
        name, data = unpack_field(data)
        document["field"] = json_text(name)
    document["value"] = json_text(data)
    if entry.content_type:
        document["content_type"] = json_text(entry.content_type)
    if entry.expiry:
        document["expires_at"] = expiry_time(entry.expiry).isoformat()
    return document

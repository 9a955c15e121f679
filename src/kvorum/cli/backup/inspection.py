"""The commands ``kvorum backup verify`` and ``kvorum backup list``."""

from contextlib import closing
from typing import Annotated

from kvorum.backup.continuous.gap_listing import ListedGap, listed_periods
from kvorum.backup.continuous.losses import open_losses
from kvorum.backup.continuous.periods import Period
from kvorum.backup.continuous.timeline import RestorePoint, Timeline
from kvorum.backup.continuous.verification import LogVerification, check_log, check_log_of
from kvorum.backup.creation.disk_history import open_backup_losses
from kvorum.backup.damage import request_repair
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.repository import (
    PROBLEMS_MAX,
    Backup,
    backups_in,
    check_backup,
    find_backup,
    now_in_utc,
)
from kvorum.backup.restoring.completeness import lacks_snapshot, shortfall_of
from kvorum.backup.restoring.selection import select
from kvorum.backup.stores.files import describe_error
from kvorum.backup.stores.location import BackupPath
from kvorum.base.quantities import counted, size_text
from kvorum.cli.backup.location import KeyFile, open_location
from kvorum.cli.backup.losses import Loss, loss_document, show_loss
from kvorum.cli.backup.output import (
    Source,
    completeness,
    document_of,
    file_errors_as,
    warn_if_incomplete,
)
from kvorum.cli.framework.common_options import directory
from kvorum.cli.framework.output import out
from kvorum.cli.framework.time_arguments import BackupChoice, local_text
from kvorum.errors import CommandFailed


def verify(
    location: Source,
    key_file: KeyFile = None,
    at: Annotated[
        BackupChoice | None,
        "--at TIME",
        "Check only the files that kvorum restore --at reads for this time or backup name.",
    ] = None,
    incomplete: Annotated[
        bool, "--incomplete", "Accept an undamaged backup that kvorum restore calls incomplete."
    ] = False,
) -> None:
    """Check every record of a backup for damage. Exits with 1 if any record is damaged.

    For a continuous backup, this also checks the chain of log files, and all base backups. Use
    --at to check one time instead of the whole history.

    The exit code is also 1 if the backup or the time is incomplete, unless you pass --incomplete.
    """
    source = open_location(location, key_file)
    with file_errors_as(source):
        chosen = (
            find_backup(source) if at is None else select(source, at.at, now_in_utc(), [], True)
        )
        opened = Backup(source / chosen.base.name if isinstance(chosen, RestorePoint) else chosen)
    manifest, log = opened.manifest, LogVerification(0, 0, [])
    with closing(opened), file_errors_as(source, CommandFailed):
        checked = check_backup(opened, out.count)
        if isinstance(chosen, RestorePoint):
            manifest, log = chosen.manifest, check_log_of(source, chosen, out.count)
        elif at is None and opened.path != source:
            log = check_log(opened, out.count)
    document = {"backup": str(opened.path)} | checked._asdict() | completeness(manifest)
    out.json(document | {"log": log._replace(problems=log.problems[:PROBLEMS_MAX])._asdict()})
    # A base is no snapshot either, but is meant to be restored with its log.
    is_partial = not manifest.is_complete or (
        lacks_snapshot(manifest) and not isinstance(chosen, RestorePoint)
    )
    shortfall = shortfall_of(manifest, "") if is_partial else ""
    if not checked.damaged:
        verdict = "incomplete" if shortfall else "ok"
        out.line(f"{verdict}: {counted(checked.records, 'record')} in {opened.path}")
    warn_if_incomplete(opened.path, manifest)
    if checked.damaged:
        raise CommandFailed(
            f"{checked.damaged:,} parts of {opened.path} are damaged; "
            f"{counted(checked.records, 'record')} passed the check. "
            f"{_arrange_repair(opened.path.parent)}. {'; '.join(checked.problems)}"
        )
    if log.problems:
        raise CommandFailed(
            "some times cannot be restored, because files of the continuous backup are missing or "
            f"damaged ({len(log.problems):,} in all): {'; '.join(log.problems[:PROBLEMS_MAX])}. "
            "Replace these files from a copy. Otherwise delete the damaged log files and restart "
            "the backup service, which then makes a new base backup if it needs one"
        )
    if log.files:
        files = counted(log.files, "log file")
        out.line(f"ok: {counted(log.records, 'record')} in {files}")
    # The restore points of a continuous backup can be complete although its newest base is not.
    has_points = at is None and log.files > 0 and manifest.first_log_file > 0
    if shortfall and not (incomplete or has_points):
        raise CommandFailed(
            f"the backup is undamaged, but {shortfall}. Make a new backup, or pass --incomplete to "
            "accept this one"
        )


def _arrange_repair(location: BackupPath) -> str:
    """Have the next backup repair the damage, and return the advice for the user."""
    try:
        request_repair(location)
    except OSError as error:
        return (
            "Later backups would reuse the damaged parts, because the damage could not be recorded "
            f"({describe_error(error, location)}). Repeat this command with write access, or start "
            "a new backup folder"
        )
    return "Make a new backup in this folder, which copies the damaged parts from the cluster again"


def list_backups(
    location: Annotated[str, "SRC", "The backup folder or bucket.", {"check": directory}],
    key_file: KeyFile = None,
) -> None:
    """List the backups in a folder or bucket, and the times that can be restored.

    For a continuous backup, the restorable periods follow, with the gaps between them, their
    causes, and the tables that they affect. You can pass a backup's name or any time in a
    restorable period to kvorum restore --at.
    Without a continuous backup, you can also pass the time at which a backup ended.
    """
    folder = open_location(location, key_file)
    documents: list[dict[str, object]] = []
    rows = []
    with file_errors_as(folder):
        paths = backups_in(folder)
        timeline = Timeline(folder, list_all=True)
        periods = list(listed_periods(timeline))
        losses: list[Loss] = [*open_losses(timeline), *open_backup_losses(folder)]
    for path in paths:
        try:
            manifest = read_manifest(path)
        except FileNotFoundError:
            continue  # The backup was removed after the folder was listed.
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
        documents.append(document_of(path, manifest))
        ended = local_text(manifest.ended)
        if manifest.missing_regions:
            ended += f" (incomplete: region {', '.join(manifest.missing_regions)})"
        elif not manifest.is_complete:
            ended += " (incomplete)"
        sizes = size_text(manifest.bytes), size_text(manifest.copied_bytes)
        rows.append([path.name, ended, f"{manifest.records:,}", *sizes])
    documents += [{"data_loss": loss_document(loss)} for loss in losses]
    out.json(documents + [_period_document(period) for period in periods])
    out.table(["!backup", "!ended", ">records", ">size", ">copied"], rows)
    if periods:
        out.line("")
        out.table(
            ["!state", "!from", "!to", "cause", "tables"],
            [_period_row(period) for period in periods],
        )
    for loss in losses:
        show_loss(loss)
    for problem in timeline.damaged[:PROBLEMS_MAX]:
        out.note(problem)


def _period_document(part: Period | ListedGap) -> dict[str, object]:
    times: dict[str, object] = {"from": part.start.isoformat(), "to": part.end.isoformat()}
    if isinstance(part, Period):
        return {"period": times}
    causes = {"cause": part.causes[0].value, "causes": [cause.value for cause in part.causes]}
    return {"gap": times | causes | {"nodes": part.nodes, "tables": part.tables}}


def _period_row(part: Period | ListedGap) -> list[str]:
    times = local_text(part.start), local_text(part.end)
    if isinstance(part, Period):
        return ["restorable", *times, "", ""]
    first, *others = part.causes
    causes = "; ".join([first.describe(tuple(part.nodes)), *[each.describe() for each in others]])
    return ["gap", *times, causes, "all" if part.tables is None else ", ".join(part.tables)]

"""Reports the losses of data that backups have noticed, and runs ``kvorum backup accept-loss``."""

from typing import Annotated

from kvorum.backup.continuous.losses import DataLoss, open_losses
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.creation.disk_history import LossBeforeBackup, open_backup_losses
from kvorum.backup.repository import find_backup
from kvorum.cli.backup.location import KeyFile, open_location
from kvorum.cli.backup.output import file_errors_as
from kvorum.cli.framework.common_options import Yes, directory
from kvorum.cli.framework.output import out, require_consent
from kvorum.errors import CommandFailed

Loss = DataLoss | LossBeforeBackup


def accept_loss(
    location: Annotated[str, "SRC", "The backup folder or bucket.", {"check": directory}],
    yes: Yes = False,
    key_file: KeyFile = None,
) -> None:
    """Let --keep remove the last backup from before the cluster lost data.

    That backup may have the only copy of the lost data, so restore what you need first. Afterwards,
    kvorum restore without --at uses the newest state again. The backup service can keep running.
    """
    source = open_location(location, key_file)
    with file_errors_as(source):
        find_backup(source)
        timeline = Timeline(source)
        losses: list[Loss] = [*open_losses(timeline), *open_backup_losses(source)]
    for loss in losses:
        out.note(loss.description)
    if losses:
        question = "--keep may then remove the only backup of the lost data. Accept the loss?"
        require_consent(question, yes, "nothing was changed")
    with file_errors_as(source, CommandFailed):
        for loss in losses:
            loss.accept(timeline.files.store)
    out.json({"accepted": [loss_document(loss) for loss in losses]})
    out.line("ok: the loss is accepted" if losses else "ok: there is no loss of data to accept")


def loss_document(loss: Loss) -> dict[str, object]:
    return {"at": loss.time.isoformat(), "nodes": loss.nodes}


def show_loss(loss: Loss) -> None:
    out.note(
        f"loss of data: {loss.description}. Restore what you need from an earlier time. --keep "
        "removes neither the last point before the loss nor any later one until you run `kvorum "
        "backup accept-loss`"
    )

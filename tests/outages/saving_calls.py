"""The exports and backups of the command line. They are slow, so only two clusters have them."""

import warnings
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kvorum.backup.creation.create import make_backup
from kvorum.backup.repository import Backup
from kvorum.backup.restoring.state import BackupState
from kvorum.cli.data.export import _json_lines
from kvorum.errors import CommandFailed
from tests.outages.application import VALUE, Application, Call, expect
from tests.outages.rule import Role
from tests.outages.situations import THREE, THREE_MACHINES
from tests.support.continuous_backup import values_in

SHAPES: Final = (THREE, THREE_MACHINES)


def export(app: Application) -> None:
    expect(len(list(_json_lines(app.client, "atomic", b""))), 1)


def back_up(app: Application, table: str, allow_incomplete: bool) -> bool:
    """Return whether a new backup is complete for a table. In that case, check its contents."""
    with TemporaryDirectory() as folder:
        path, manifest = make_backup(app.client, Path(folder), "", allow_incomplete)
        if not manifest.for_table(table).is_complete:
            return False
        with closing(BackupState(Backup(path))) as state:
            expect(values_in(state, table), {app.keys[table]: [VALUE]})
    return True


def back_up_all(app: Application) -> None:
    """The application has tables with ``w=1``, so one missing node makes this backup incomplete."""
    if not back_up(app, "siblings", allow_incomplete=False):
        warnings.warn("the backup is incomplete", stacklevel=1)


def back_up_atomic(app: Application) -> None:
    if not back_up(app, "atomic", allow_incomplete=True):
        raise CommandFailed("the backup is incomplete for atomic tables")


CALLS: Final = (
    Call("atomic export", (Role.ATOMIC_LISTING,), export, shapes=SHAPES),
    Call("backup", (Role.BACKUP,), back_up_all, waits=True, shapes=SHAPES),
    Call("backup, atomic tables", (Role.ATOMIC_BACKUP,), back_up_atomic, waits=True, shapes=SHAPES),
)

"""Verifies the bases and log files on which the service's new restore points depend.

A base can be in use for weeks, so the verification by the next base would come too late. The data
takes turns as ``backup/damage.py`` describes. After a finding, the service makes a new base.
"""

from contextlib import closing
from datetime import datetime
from typing import Final

from kvorum.backup.continuous.log_file import BaseId
from kvorum.backup.continuous.log_reader import LogDamaged, LogFiles
from kvorum.backup.damage import (
    ALL_TURNS,
    REPAIR_REQUEST,
    damaged_leaves,
    request_repair,
    turns_between,
)
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.repository import Backup
from kvorum.backup.stores.files import UnlessFull
from kvorum.backup.stores.location import BackupPath
from kvorum.model.merkle import LEAVES

# A log file has the turn of the leaf ``number * TURN_STRIDE``. This stride, the number of leaves
# divided by the golden ratio, spreads consecutive files evenly over the cycle.
TURN_STRIDE: Final = 40_503


class Scrubber:
    """Remembers how far the verification has come. Only one thread may use it at a time."""

    def __init__(self, location: BackupPath, since: datetime) -> None:
        """``since`` is a time up to which all turns have been taken."""
        self._location = location
        self._since = since
        # The bases that have been read in full since another command has reported damage.
        self._cleared: set[BaseId] = set()

    def run(
        self, bases: list[BaseId], last_file: int, now: datetime
    ) -> dict[BaseId, BackupDamaged]:
        """Read the data that is due, and return the first problem of each damaged base."""
        is_requested = (self._location / REPAIR_REQUEST).is_file()
        errors = {}
        for base in bases:
            try:
                self._verify(base, last_file, now, is_requested and base not in self._cleared)
            except BackupDamaged as error:
                errors[base] = error
        self._cleared = {*bases} if is_requested else set()
        self._since = now
        return errors

    def _verify(self, base: BaseId, last_file: int, now: datetime, reads_all: bool) -> None:
        log = LogFiles(self._location)
        with closing(Backup(self._location / base.name)) as backup:
            files = log.stored(base.first_file, last_file)
            size = backup.manifest.bytes + sum(file.size for file in files)
            turns = ALL_TURNS if reads_all else turns_between(self._since, now, size)
            due = (each for each in backup.contents if turns.include(each.leaf))
            for _, problem in damaged_leaves(backup, due):
                with UnlessFull():
                    request_repair(self._location)
                raise BackupDamaged(problem)
            if turns.length >= LEAVES:
                _verify_log(log, base.first_file, last_file)
                return
            for file in files:
                if turns.include(file.last * TURN_STRIDE):
                    _verify_log(log, file.first, file.last)


def _verify_log(log: LogFiles, first: int, last: int) -> None:
    for loaded in log.load(first, last):
        if isinstance(loaded, LogDamaged):
            raise loaded

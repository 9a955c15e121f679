"""Remembers when the last backup was made, for ``kvorum status`` and the metrics.

The backup command reports to all nodes that it can reach. Nodes pass the report on whenever they
connect to each other, so it also reaches nodes that were down or that join later.

A report is never dated later than the node's clock, because a backup from a machine with a wrong
clock would otherwise silence the alert. A restored cluster starts without a report.
"""

from struct import Struct
from typing import Final

import msgspec

from kvorum.errors import BadRequest
from kvorum.model.keyspace import KEY_BACKUP, KEY_BACKUP_INCOMPLETE
from kvorum.protocol.core import Core
from kvorum.wire.messages import BackupReport, StatusAnswer, TablesUpdate
from kvorum.wire.messages.backup import HashesQuery

# If the backup command reported no schedule, the next backup counts as overdue after 8 days.
UNPLANNED_SECONDS: Final = 8 * 86_400
CLOCK_TOLERANCE_SECONDS: Final = 600
SECONDS_MAX: Final = 1 << 61
MICROSECONDS: Final = 1_000_000

_complete: Final = Struct("<QQ")


class LastBackup:
    """Remembers the last complete backup, and any incomplete backup that came after it."""

    def __init__(self, core: Core) -> None:
        self._core = core
        ended, every = _complete.unpack(core.store.get(KEY_BACKUP) or bytes(_complete.size))
        stored = core.store.get(KEY_BACKUP_INCOMPLETE)
        incomplete_ended, regions = (
            msgspec.msgpack.decode(stored, type=tuple[int, list[str]]) if stored else (0, [])
        )
        self._report = BackupReport(ended, every, incomplete_ended, regions)

    @property
    def ended(self) -> int:
        """The time when the last complete backup ended, in seconds since 1970, or 0."""
        return self._report.ended

    @property
    def due(self) -> int:
        """The time when the last complete backup becomes too old; 0 if there was none."""
        return self.ended + (2 * self._report.every or UNPLANNED_SECONDS) if self.ended else 0

    def describe(self, status: StatusAnswer) -> None:
        status.backup_ended = self.ended
        status.backup_due = self.due
        if self._report.incomplete_ended > self.ended:
            status.backup_incomplete_ended = self._report.incomplete_ended
            status.backup_missing_regions = self._report.missing_regions

    def on_backup(self, query: HashesQuery) -> None:
        """Record the backup that a client has just finished. Raises ``BadRequest``."""
        if not _are_seconds(query.ended, query.every, query.incomplete_ended):
            raise BadRequest(
                "the backup client sent an invalid request (the backup's end time and "
                "interval must be given in seconds); use the same kvorum version as the nodes"
            )
        ended = query.ended or query.incomplete_ended
        if self._is_in_future(ended):
            ended = self._core.env.wall // MICROSECONDS
        every = query.every or self._report.every
        if query.ended:
            self._store(BackupReport(ended, every))
        else:
            # Times have a resolution of one second. Make sure that this backup is dated later than
            # the previous one, even if both ended in the same second.
            ended = max(ended, self.ended + 1)
            self._store(BackupReport(self.ended, every, ended, query.missing_regions))

    def send_report(self, member: int) -> None:
        """Tell a member about the last backup."""
        if self.ended or self._report.incomplete_ended:
            # Ask for the table sizes although this class does not need them. If this node is
            # counting records at the same time, the counting code could mistake a response without
            # sizes for a failure.
            self._core.env.send(member, TablesUpdate(0, [], wants_sizes=True, backup=self._report))

    def on_report(self, member: int, update: TablesUpdate) -> None:
        """Merge the newer parts of another member's backup report, and tell the other members."""
        received, own = update.backup, self._report
        if received is None or not _are_seconds(
            received.ended, received.every, received.incomplete_ended
        ):
            return
        if self._is_in_future(max(received.ended, received.incomplete_ended)):
            return
        complete = received if received.ended > own.ended else own
        incomplete = received if received.incomplete_ended > own.incomplete_ended else own
        merged = BackupReport(complete.ended, complete.every)
        if incomplete.incomplete_ended > complete.ended:
            merged = BackupReport(
                complete.ended,
                incomplete.every,
                incomplete.incomplete_ended,
                incomplete.missing_regions,
            )
        if merged != own:
            self._store(merged)
            for other in self._core.peer_ids:
                if other != member and other not in self._core.env.on_demand:
                    self.send_report(other)

    def _is_in_future(self, seconds: int) -> bool:
        return seconds > self._core.env.wall // MICROSECONDS + CLOCK_TOLERANCE_SECONDS

    def _store(self, report: BackupReport) -> None:
        before, self._report = self._report, report
        store = self._core.store
        if store.writable:
            store.put(KEY_BACKUP, _complete.pack(report.ended, report.every))
            if report.incomplete_ended or before.incomplete_ended:
                incomplete = (report.incomplete_ended, report.missing_regions)
                store.put(KEY_BACKUP_INCOMPLETE, msgspec.msgpack.encode(incomplete))


def _are_seconds(*numbers: int) -> bool:
    return all(0 <= number < SECONDS_MAX for number in numbers)

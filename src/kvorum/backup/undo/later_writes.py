"""Searches the log after the period of an undo for writes that the live keys no longer show.

For example, a key that was written and deleted again looks as if the period had deleted it. The
search proves nothing about a time for which the log lacks writes, so ``wait_for_log`` reports that.
"""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Final

from kvorum.backup.continuous.log_file import Batch
from kvorum.backup.continuous.timeline import RestorePoint, Timeline
from kvorum.backup.scratch import Scratch
from kvorum.backup.stores.location import BackupPath
from kvorum.backup.undo.reverter import KeyChange, TableUndo
from kvorum.model.key_hashing import table_id_of
from kvorum.model.records.merge import has_seen_write
from kvorum.model.records.record import Value, split_values

# A log that has lacked writes for this long is not waited for.
SERVICE_TIMEOUT: Final = timedelta(seconds=20)
SCHEMA: Final = "CREATE TABLE watched (key PRIMARY KEY, record, is_written)"


def has_unseen_write(record: bytes, known: bytes | None) -> bool:
    """Return whether a record has a value or a tombstone that another record has not seen."""
    return known is None or not all(
        has_seen_write(known, value.dot, value.clock) for value in map(Value, split_values(record))
    )


class LaterWrites:
    """The watched keys, in a temporary file, and how far the log has been searched for them."""

    def __init__(self) -> None:
        self._scratch = Scratch(SCHEMA)
        self._tables: dict[bytes, TableUndo] = {}
        self._next_file = 0

    def watch(self, table: TableUndo, change: KeyChange) -> None:
        self._tables[table.table_id] = table
        row = change.engine_key, change.after
        self._scratch.write("INSERT INTO watched VALUES (?, ?, 0)", [row])

    @property
    def is_needed(self) -> bool:
        return bool(self._tables)

    def has_write(self, key: bytes) -> bool:
        return any(self._scratch.read("SELECT 1 FROM watched WHERE key = ? AND is_written", key))

    def logged_until(self, timeline: Timeline, end: RestorePoint) -> datetime:
        """Return the time up to which the log has all writes to the watched keys after a point."""
        return min(timeline.logged_until(end, table_id) for table_id in self._tables)

    def search(self, timeline: Timeline, end: RestorePoint) -> None:
        """Search the log after a point, or after the previous search. Raises ``BackupDamaged``."""
        is_later = self._next_file > 0
        first = self._next_file or timeline.first_batch_file(end.file)
        for batch in timeline.files.batches(first, timeline.last_file):
            is_later = is_later or batch.point > end.number
            if is_later:
                self._search_batch(batch)
        self._next_file = timeline.last_file + 1

    def _search_batch(self, batch: Batch) -> None:
        query = "SELECT record FROM watched WHERE key = ? AND NOT is_written"
        for key, _, record in batch.records:
            if (table := self._tables.get(table_id_of(key))) is None:
                continue
            for (after,) in list(self._scratch.read(query, key)):
                if table.is_later_write(record, after):
                    self._scratch.write("UPDATE watched SET is_written = 1 WHERE key = ?", [(key,)])

    def close(self) -> None:
        self._scratch.close()


def wait_for_log(
    location: BackupPath,
    logged_until: Callable[[Timeline], datetime],
    now: Callable[[], datetime],
    pause: Callable[[], None] | None,
) -> tuple[Timeline, datetime | None]:
    """Wait until the log has all writes up to the present, unless ``pause`` is None.

    If the log has stopped or has a gap, also return the time from which it may lack writes.
    """
    wanted = now()
    while True:
        timeline = Timeline(location)
        reached = logged_until(timeline)
        if reached >= wanted:
            return timeline, None
        if now() - reached > SERVICE_TIMEOUT:
            return timeline, reached
        if pause is None:
            return timeline, None
        pause()

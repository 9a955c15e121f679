"""Removes the records of dropped tables in the background.

A dropped table disappears for clients immediately. Its records are then removed by a scan of that
table. If the store does not know yet where each table's records are, a single scan of all records
handles all dropped tables.

The records must be read, because their hashes have to leave the Merkle leaves. Each chunk is then
removed as one range (``storage/layout.py``). A volatile store needs a delete for each record,
because other tables' records lie in between.
"""

from typing import Final

from kvorum.base.overrides import override
from kvorum.model.key_hashing import (
    SECOND_HASH_OFFSET,
    SPACE_HINTS,
    SPACE_RECORDS,
    TABLE_ID_OFFSET,
    table_id_of,
)
from kvorum.model.keyspace import BEYOND_HINTS, SPACE_SWEPT
from kvorum.protocol.background.scheduler import RECORD_READ, BackgroundScheduler, Task
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed

RANGE_ROWS_MAX: Final = 256  # The maximum number of records in a range that is removed at once.


class DropCleanup(Task):
    """The background task that removes the records and hints of dropped tables from this node."""

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        hints: Hints,
        background: BackgroundScheduler,
    ) -> None:
        self._shared = shared
        self._records = records
        self._hints = hints
        self._background = background
        self.ids: dict[bytes, None] = {}
        # The dropped tables whose records are being removed by the scans in progress.
        self._in_progress: dict[bytes, None] = {}
        # Stack of the remaining scans. The last one is in progress.
        self._scanners: list[Scanner] = []

    def wake(self) -> None:
        """Schedule the cleanup if any dropped table still has records."""
        if self.ids:
            self._background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        shared, table_ids = self._shared, self._in_progress
        if not self.ids or not shared.store.writable:
            return 0
        if not table_ids:
            self._begin()
        scanner = self._scanners[-1]
        drops_range = isinstance(scanner, TableScanner) and not shared.store.volatile
        if drops_range and shared.store.buffer.is_flush_overdue:
            return 0  # Ranges are logged faster than they are flushed, and would crowd out writes.
        rows_max = RANGE_ROWS_MAX if drops_range else ROWS_MAX
        if not scanner.prefetch(rows_max):
            return allowance
        start = scanner.at
        try:
            rows = scanner.read(min(allowance // RECORD_READ + 1, rows_max))
        except EngineFailed:
            return 0
        cost = scanner.cost
        if not drops_range:
            for key, stored in rows:
                if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] in table_ids:
                    self._forget(key, stored)
                    shared.env.counters.dropped_records += 1
                    cost += RECORD_READ
        elif rows:
            self._records.forget_range(table_id_of(rows[0][0]), start, scanner.at, rows)
            shared.env.counters.dropped_records += len(rows)
        if scanner.done:
            self._scanners.pop()
            if not self._scanners:
                self._end()
        return cost

    def _begin(self) -> None:
        """Plan the scans for all tables that have been dropped so far."""
        shared = self._shared
        table_stats = self._records.table_stats
        self._in_progress |= self.ids
        if table_stats.found_to < SPACE_HINTS:
            self._scanners.append(Scanner(shared.store, SPACE_RECORDS, SPACE_HINTS))
        else:
            self._scanners += [
                TableScanner(shared.store, table_stats, table_id, SPACE_RECORDS, SPACE_HINTS)
                for table_id in self._in_progress
            ]
        self._scanners.append(Scanner(shared.store, SPACE_HINTS, BEYOND_HINTS))

    def _end(self) -> None:
        """Finish the cleanup, and note that the scanned tables have no records left."""
        shared, table_ids = self._shared, self._in_progress
        # Also remove the damaged records of the dropped tables. A scan does not return a damaged
        # record, but adds its key to the store's list of quarantined keys.
        for key in shared.store.buffer.quarantined():
            if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] in table_ids:
                self._forget(key, b"")
        for table_id in table_ids:
            del self.ids[table_id]
            shared.store.put(SPACE_SWEPT + table_id, b"\x01")
            self._records.table_stats.forget(table_id)
        table_ids.clear()

    def _forget(self, key: bytes, stored: bytes) -> None:
        if key[:1] == SPACE_RECORDS:
            self._records.forget(key, stored)
        else:
            self._hints.forget(SPACE_RECORDS + key[1:])

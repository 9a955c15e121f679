"""Removes the records of dropped tables in the background.

A dropped table is gone for clients at once. Then a walk removes its records, or one walk through
all records those of all dropped tables, as long as the store does not know where they are.
"""

from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SPACE_HINTS, SPACE_RECORDS, TABLE_ID_OFFSET
from kvorum.model.keyspace import BEYOND_HINTS, SPACE_SWEPT
from kvorum.protocol.background_scheduler import RECORD_READ, BackgroundScheduler, Task
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed


class Dropped(Task):
    """The dropped tables whose records are still in this node's store."""

    __slots__ = ("_background", "_going", "_hints", "_records", "_shared", "_walks", "ids")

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
        self._going: dict[bytes, None] = {}  # those whose records ``_walks`` remove
        self._walks: list[Scanner] = []  # the last one is under way

    def wake(self) -> None:
        """Remove records from now on, while there are any to remove."""
        if self.ids:
            self._background.wake(self)

    def work_for(self, allowance: int) -> int:
        shared, going = self._shared, self._going
        if not self.ids or not shared.store.writable:
            return 0
        if not going:
            self._begin()
        walk = self._walks[-1]
        try:
            rows = walk.read(min(allowance // RECORD_READ + 1, ROWS_MAX))
        except EngineFailed:
            return 0
        cost = walk.cost
        for key, held in rows:
            if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] in going:
                self._forget(key, held)
                shared.env.counters.dropped_records += 1
                cost += RECORD_READ
        if walk.done:
            self._walks.pop()
            if not self._walks:
                self._end()
        return cost

    def _begin(self) -> None:
        """Plan the walks for all tables that are dropped by now."""
        shared = self._shared
        inventory = self._records.table_stats
        self._going |= self.ids
        if inventory.found_to < SPACE_HINTS:
            self._walks.append(Scanner(shared.store, SPACE_RECORDS, SPACE_HINTS))
        else:
            self._walks += [
                TableScanner(shared.store, inventory, table_id, SPACE_RECORDS, SPACE_HINTS)
                for table_id in self._going
            ]
        self._walks.append(Scanner(shared.store, SPACE_HINTS, BEYOND_HINTS))

    def _end(self) -> None:
        """Note that nothing is left of the tables whose records were removed."""
        shared, going = self._shared, self._going
        # Scans skip damaged records, but have quarantined them all by now.
        for key in shared.store.buffer.quarantined():
            if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] in going:
                self._forget(key, b"")
        for table_id in going:
            del self.ids[table_id]
            shared.store.put(SPACE_SWEPT + table_id, b"\x01")
            self._records.table_stats.forget(table_id)
        going.clear()

    def _forget(self, key: bytes, held: bytes) -> None:
        if key[:1] == SPACE_RECORDS:
            self._records.forget(key, held)
        else:
            self._hints.forget(SPACE_RECORDS + key[1:])

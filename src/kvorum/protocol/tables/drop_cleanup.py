"""Removes the records of dropped tables in the background.

A dropped table is gone for clients at once. Then a walk removes its records, or one walk through
all records those of all dropped tables, as long as the store does not know where they are.
"""

from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SPACE_HINTS, SPACE_RECORDS, TABLE_ID_OFFSET
from kvorum.model.keyspace import BEYOND_HINTS, SPACE_SWEPT
from kvorum.protocol.background_scheduler import RECORD_READ, Task
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.storage.engine import EngineFailed


class Dropped(Task):
    """The dropped tables whose records are still in this node's store."""

    __slots__ = ("_core", "_going", "_walks", "ids")

    def __init__(self, core: Core) -> None:
        self._core = core
        self.ids: dict[bytes, None] = {}
        self._going: dict[bytes, None] = {}  # those whose records ``_walks`` remove
        self._walks: list[Scanner] = []  # the last one is under way

    def wake(self) -> None:
        """Remove records from now on, while there are any to remove."""
        if self.ids:
            self._core.background.wake(self)

    def work_for(self, allowance: int) -> int:
        core, going = self._core, self._going
        if not self.ids or not core.store.writable:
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
                core.env.counters.dropped_records += 1
                cost += RECORD_READ
        if walk.done:
            self._walks.pop()
            if not self._walks:
                self._end()
        return cost

    def _begin(self) -> None:
        """Plan the walks for all tables that are dropped by now."""
        core = self._core
        inventory = core.records.table_stats
        self._going |= self.ids
        if inventory.found_to < SPACE_HINTS:
            self._walks.append(Scanner(core.store, SPACE_RECORDS, SPACE_HINTS))
        else:
            self._walks += [
                TableScanner(core.store, inventory, table_id, SPACE_RECORDS, SPACE_HINTS)
                for table_id in self._going
            ]
        self._walks.append(Scanner(core.store, SPACE_HINTS, BEYOND_HINTS))

    def _end(self) -> None:
        """Note that nothing is left of the tables whose records were removed."""
        core, going = self._core, self._going
        # Scans skip damaged records, but have quarantined them all by now.
        for key in core.store.buffer.quarantined():
            if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] in going:
                self._forget(key, b"")
        for table_id in going:
            del self.ids[table_id]
            core.store.put(SPACE_SWEPT + table_id, b"\x01")
            core.records.table_stats.forget(table_id)
        going.clear()

    def _forget(self, key: bytes, held: bytes) -> None:
        if key[:1] == SPACE_RECORDS:
            self._core.records.forget(key, held)
        else:
            self._core.hints.forget(SPACE_RECORDS + key[1:])

"""Walks over the records of one table, and passes over those of others where it can."""

from bisect import bisect_left
from typing import Final

from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.protocol.background_scheduler import BYTES_SHIFT, RECORD_READ
from kvorum.protocol.replicas.scanner import READ_BYTES, SLICE_COST, Walk
from kvorum.protocol.replicas.table_stats import Inventory
from kvorum.storage.store import Store

PLACE_READ: Final = (
    3  # to look for the records at one place, in units of ``protocol/background_scheduler.py``
)


class TableWalk(Walk):
    """A walk from ``at`` to ``end`` over the records of a table."""

    __slots__ = ("_inventory", "_table_id")

    def __init__(
        self, store: Store, inventory: Inventory, table_id: bytes, at: bytes, end: bytes
    ) -> None:
        super().__init__(store, at, end)
        self._inventory = inventory
        self._table_id = table_id

    def read(self, most: int, until: bytes = b"") -> list[tuple[bytes, bytes]]:
        """Return the next records of the table, perhaps none though there are more.

        At most ``most`` records are read, those of other tables included, at no more than so many
        places. Raises ``EngineFailed``.
        """
        until = until or self.end
        rows: list[tuple[bytes, bytes]] = []
        self.cost = SLICE_COST
        size = 0
        while self.at < until and most > 0 and size <= READ_BYTES:
            runs = self._inventory.runs(self._table_id, self.at, until, most)
            if not runs:
                self.at = until
                break
            found, self.at = self._store.scan_runs(runs, most, READ_BYTES - size)
            own = []
            for row in found:
                size += len(row[1])
                if row[0][TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == self._table_id:
                    own.append(row)
            if len(own) < len(runs):
                self._clear(runs, [key for key, _ in own])
            rows += own
            most -= max(len(found), len(runs))
            self.cost += len(runs) * PLACE_READ + len(found) * RECORD_READ
        self.cost += size >> BYTES_SHIFT
        return rows

    def _clear(self, runs: list[tuple[bytes, bytes]], found: list[bytes]) -> None:
        """Have the places forgotten at which no record of the table was found."""
        for low, high in runs:
            high = min(high, self.at)
            if low >= high:
                break
            at = bisect_left(found, low)
            if (at == len(found) or found[at] >= high) and not self._store.buffer.holds_damaged(
                low, high
            ):
                self._inventory.found_nothing(self._table_id, low, high)

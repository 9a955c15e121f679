"""Scans the records of one table, skipping the parts of the ring where it has none."""

from bisect import bisect_left
from typing import Final

from kvorum.base.overrides import override
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.protocol.background.scheduler import BYTES_SHIFT, RECORD_READ
from kvorum.protocol.replicas.scanner import CHUNK_COST, READ_BYTES, Scanner
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.storage.store import Store

# The cost of seeking to one ring position, in units of background work (about one microsecond
# each).
SEEK_COST: Final = 3


class TableScanner(Scanner):
    """A scan from ``at`` to ``end`` that returns only the records of one table."""

    def __init__(
        self, store: Store, table_stats: TableStatsIndex, table_id: bytes, at: bytes, end: bytes
    ) -> None:
        super().__init__(store, at, end)
        self._table_stats = table_stats
        self._table_id = table_id

    @override
    def _runs(self, most: int) -> list[tuple[bytes, bytes]]:
        return self._table_stats.runs(self._table_id, self.at, self.end, most)

    @override
    def read(self, most: int, until: bytes = b"") -> list[tuple[bytes, bytes]]:
        """Return the table's next records. The result may be empty although more records follow.

        This reads at most ``most`` records, including those of other tables, and seeks at most that
        many times. Raises ``EngineFailed``.
        """
        until = until or self.end
        rows: list[tuple[bytes, bytes]] = []
        self.cost = CHUNK_COST
        size = 0
        while self.at < until and most > 0 and size <= READ_BYTES:
            runs = self._table_stats.runs(self._table_id, self.at, until, most)
            if not runs:
                self.at = until
                break
            scanned, self.at = self._store.scan_runs(runs, most, READ_BYTES - size, self._table_id)
            matching = []
            for row in scanned:
                size += len(row[1])
                if row[0][TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == self._table_id:
                    matching.append(row)
            if len(matching) < len(runs):
                self._clear(runs, [key for key, _ in matching])
            rows += matching
            most -= max(len(scanned), len(runs))
            self.cost += len(runs) * SEEK_COST + len(scanned) * RECORD_READ
        self.cost += size >> BYTES_SHIFT
        return rows

    def _clear(self, runs: list[tuple[bytes, bytes]], found: list[bytes]) -> None:
        """Stop tracking the ranges in which no record of the table was found."""
        for low, high in runs:
            high = min(high, self.at)
            if low >= high:
                break
            at = bisect_left(found, low)
            if (at == len(found) or found[at] >= high) and not self._store.buffer.holds_damaged(
                low, high
            ):
                self._table_stats.found_nothing(self._table_id, low, high)

"""Scans a range of stored keys in small chunks, so that background work stays within its budget.

A scan can pause after any chunk and continue later. Keys may be written in the meantime, so the
code that writes a key must itself do whatever the scan would have done with it. If the engine
fails, the scan keeps its position and the task tries again later. The task need not report the
failure, because client requests fail in the same way and report it.
"""

from typing import Final

from kvorum.base.overrides import override
from kvorum.protocol.background.scheduler import BYTES_SHIFT, RECORD_READ
from kvorum.storage.prefetch import READ_AHEAD, Wait
from kvorum.storage.scan_window import Scan
from kvorum.storage.store import Store

ROWS_MAX: Final = 64  # The usual maximum number of records in one chunk.
# A chunk of a scan is complete as soon as its records exceed this many bytes.
READ_BYTES: Final = 64 << 10
CHUNK_COST: Final = 10
ENGINE_READS_MAX: Final = 4  # In one chunk of a ``BoundedScanner``.


class Scanner:
    """One scan over the keys from ``at`` to ``end``, in descending order with ``reverse``."""

    def __init__(
        self, store: Store, at: bytes = b"", end: bytes = b"", reverse: bool = False
    ) -> None:
        self._store = store
        self._reverse = reverse
        self._table_id = b""  # If this is set, the records of other tables are not needed.
        self.at = at  # All keys before this one have been read.
        # The exclusive upper bound of the keys that remain to be read. A reverse scan lowers it as
        # it proceeds.
        self.end = end
        self.cost = CHUNK_COST  # The cost of the last chunk, in background work units.

    def begin(self, at: bytes, end: bytes) -> None:
        """Start scanning a new range."""
        self.at = at
        self.end = end

    def stop(self) -> None:
        """Skip the rest of the range."""
        self.at = self.end

    @property
    def done(self) -> bool:
        """Whether the whole range has been read."""
        return self.at >= self.end

    def prefetch(self, most: int = ROWS_MAX, wait: Wait | None = None) -> bool:
        """Return whether ``read(most)`` can run without waiting for the disk.

        If not, a thread reads ahead. A request passes a ``wait``. A background task instead returns
        its whole allowance as the cost, and asks again in its next step.
        """
        prefetcher = self._store.buffer.prefetcher
        if prefetcher is None or self.done or (wait is None and not prefetcher.scans_are_cold):
            return True
        if wait is None and (first := self._runs(1)) and prefetcher.awaits_scan_from(first[0][0]):
            return False
        most = max(most, ROWS_MAX)
        scan = Scan(self._runs(most), most, self._reverse, READ_BYTES, self._table_id)
        return prefetcher.fetch_scan(scan, wait, self._runs(most * READ_AHEAD))

    def _runs(self, most: int) -> list[tuple[bytes, bytes]]:
        """Hook: return the key ranges in which the next ``most`` records are."""
        return [(self.at, self.end)]

    def read(self, most: int, until: bytes = b"") -> list[tuple[bytes, bytes]]:
        """Return the next chunk of keys with their stored records. It is empty at the end.

        The chunk has at most ``most`` rows and about ``READ_BYTES`` bytes, and stops at ``until``
        if that is given. Raises ``EngineFailed``.
        """
        until = until or self.end
        rows = self._store.scan(self.at, until, most, self._reverse, READ_BYTES)
        size = 0
        for _, entry in rows:
            size += len(entry)
        self.cost = CHUNK_COST + len(rows) * RECORD_READ + (size >> BYTES_SHIFT)
        full = len(rows) >= most or size > READ_BYTES
        if self._reverse:
            self.end = rows[-1][0] if full else self.at
        else:
            self.at = rows[-1][0] + b"\0" if full else until
        return rows


class BoundedScanner(Scanner):
    """An ascending scan whose chunks stay short even if they meet many removed records.

    The engine keeps removed records until the next flush. While a table is being dropped, a plain
    ``Scanner`` could read gigabytes of them in search of one chunk.
    """

    @override
    def read(self, most: int, until: bytes = b"") -> list[tuple[bytes, bytes]]:
        """Return the next chunk. It may be empty although more records follow."""
        until = until or self.end
        rows: list[tuple[bytes, bytes]] = []
        size = reads = 0
        at = self.at  # A failed read must leave the position unchanged.
        while at < until and len(rows) < most and size <= READ_BYTES and reads < ENGINE_READS_MAX:
            found, at = self._store.scan_runs([(at, until)], most - len(rows), READ_BYTES - size)
            rows += found
            size += sum([len(entry) for _, entry in found])
            reads += 1
        examined = most if reads == ENGINE_READS_MAX else len(rows)
        self.cost = CHUNK_COST + examined * RECORD_READ + (size >> BYTES_SHIFT)
        self.at = at
        return rows

"""Statistics for each table in one store: its records, their size, and their ring positions.

Every write updates the statistics. A table's size is therefore known without a scan, and the cost
of listing a table depends on its own size rather than on the size of the store.

A clean shutdown saves the statistics in the checkpoint. If they are unknown, for example after a
crash, the task that recomputes the Merkle trees rebuilds them. During the rebuild, only the records
below ``counted_to`` have been counted, and only writes below that key change the counts. Likewise,
any position at or after ``found_to`` may hold records of any table.
"""

from typing import Final

from kvorum.model.key_hashing import (
    SECOND_HASH_OFFSET,
    SPACE_HINTS,
    SPACE_RECORDS,
    TABLE_ID_OFFSET,
)
from kvorum.model.records.record import HAS_TOMBSTONE, holds_value
from kvorum.model.records.stored_record import HEAD_BYTES
from kvorum.protocol.replicas.table_positions import PLACES, Places, key_at, place_from

FIRST_KEY: Final = SPACE_RECORDS + b"\0\0"
SEEK_ROWS: Final = 8  # Number of records that can be read in the time of one seek.

# The saved statistics of one table: its id, record count, size in bytes, and the two parts of
# ``TablePositions.encoded``.
Encoded = tuple[bytes, int, int, bytes, bytes]


class _Stock:
    """The statistics of one table."""

    __slots__ = ("bytes", "places", "records")

    def __init__(self) -> None:
        self.records = 0
        self.bytes = 0
        self.places = Places()


class Inventory:
    """The statistics of all tables in one store.

    Deleted keys are not counted as records, but their bytes are counted until they are reaped.
    """

    __slots__ = ("_entries", "_stocks", "counted_to", "found_to", "is_rough")

    def __init__(self) -> None:
        self._stocks: dict[bytes, _Stock] = {}  # The statistics by table id.
        self._entries = 0  # Number of stored records in all tables, including tombstones.
        self.counted_to = SPACE_HINTS
        self.found_to = SPACE_HINTS
        # Whether the counts are only estimates, because records were dropped or damaged uncounted.
        self.is_rough = False

    # Counting.

    def begin(self) -> None:
        """Reset all counts, so that the next scan counts the records again."""
        for stock in self._stocks.values():
            stock.records = stock.bytes = 0
        self._entries = 0
        self.counted_to = FIRST_KEY
        self.is_rough = False

    def begin_unknown(self) -> None:
        """Reset the counts and the positions, because nothing is known about the
        store's contents.
        """
        self.begin()
        self.found_to = FIRST_KEY

    @property
    def is_partial(self) -> bool:
        """Whether some records have yet to be counted."""
        return self.counted_to < SPACE_HINTS

    def change(self, key: bytes, held: bytes | None, copy: bytes | None) -> None:
        """Account for replacing the record ``held`` by ``copy``.

        None means that there is no record.
        """
        stock = self._stock(key)
        if key < self.counted_to:
            if copy is not None:
                stock.records += _has_value(copy)
                stock.bytes += len(copy)
                self._entries += 1
            if held is not None:
                stock.records -= _has_value(held)
                stock.bytes -= len(held)
                self._entries -= 1
            if held is not None and not held:
                # The old record was damaged, so it is unknown how it had been counted.
                self.is_rough = True
        if not held and copy is not None:
            stock.places.add(key)  # This includes a damaged record, which a scan may have skipped.

    def scanned(self, rows: list[tuple[bytes, bytes]], start: bytes, end: bytes) -> int:
        """Account for the result of a scan. ``rows`` are all records from ``start`` to ``end``.

        Returns the number of records whose position should have been tracked but was not. Any such
        record indicates a bug.
        """
        counts = start <= self.counted_to < end
        finds = start <= self.found_to < end
        wrong = 0
        for key, copy in rows:
            stock = self._stock(key)
            if counts and key >= self.counted_to:
                stock.records += _has_value(copy)
                stock.bytes += len(copy)
                self._entries += 1
            if finds and key >= self.found_to:
                stock.places.add(key)
            elif not self.finds(key):
                stock.places.add(key)
                wrong += 1
        if counts:
            self.counted_to = end
        if finds:
            self.found_to = end
        return wrong

    def _stock(self, key: bytes) -> _Stock:
        table_id = key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET]
        stock = self._stocks.get(table_id)
        if stock is None:
            stock = self._stocks[table_id] = _Stock()
        return stock

    def forget(self, table_id: bytes) -> None:
        """Remove the statistics of a table that has no records left."""
        self._stocks.pop(table_id, None)

    def note_damaged(self, key: bytes) -> None:
        """Track the position of a damaged record, which scans skip but which may
        have been counted.
        """
        self._stock(key).places.add(key)
        self.is_rough = self.is_rough or key < self.counted_to

    def drop(self, part: int, whole: int) -> None:
        """Scale all counts down, after about ``part / whole`` of all records were removed."""
        for stock in self._stocks.values():
            stock.records -= stock.records * part // whole
            stock.bytes -= stock.bytes * part // whole
        self._entries -= self._entries * part // whole
        self.is_rough = part < whole

    def of(self, table_id: bytes) -> tuple[int, int]:
        """Return a table's record count and size in bytes, as far as they have been counted."""
        stock = self._stocks.get(table_id)
        return (0, 0) if stock is None else (max(0, stock.records), max(0, stock.bytes))

    def agrees_with(self, other: "Inventory") -> bool:
        """Return whether both have the same counts. This is true if either has no exact counts."""
        if any(each.is_rough or each.is_partial for each in (self, other)):
            return True
        tables = dict.fromkeys((*self._stocks, *other._stocks))
        return all(self.of(table_id) == other.of(table_id) for table_id in tables)

    def figures(self) -> list[tuple[bytes, int, int]] | None:
        """Return the id, record count and size of each non-empty table, or None
        during a rebuild.
        """
        if self.is_partial:
            return None
        return [(each, *self.of(each)) for each, stock in self._stocks.items() if stock.bytes > 0]

    @property
    def records(self) -> int:
        """The number of records in all tables, as far as they have been counted."""
        return sum([stock.records for stock in self._stocks.values()])

    # Support for table scans.

    def finds(self, key: bytes) -> bool:
        """Return whether a scan of the record's table would find the record."""
        return key >= self.found_to or self._stock(key).places.has(key)

    def runs(self, table_id: bytes, at: bytes, end: bytes, most: int) -> list[tuple[bytes, bytes]]:
        """Return the next ranges of engine keys in which a table may have records.

        The ranges lie between ``at`` and ``end``, and cover about ``most`` of the table's prefixes,
        or all that remain. They may also contain records of other tables.
        """
        if at >= self.found_to:
            return [(at, end)]
        stock = self._stocks.get(table_id)
        until = min(end, self.found_to)
        found: list[tuple[bytes, bytes]] = []
        if stock is not None:
            # The count can be negative after the removal of a damaged record that was never
            # counted.
            gap = SEEK_ROWS * PLACES // (max(self._entries, 0) + 1)
            for first, last in stock.places.runs(place_from(at), gap, most):
                low, high = max(at, key_at(first)), min(until, key_at(last))
                if low >= high:
                    break
                found.append((low, high))
        return found or ([(until, end)] if until < end else [])

    def found_nothing(self, table_id: bytes, low: bytes, high: bytes) -> None:
        """Record that the table has no records between two engine keys."""
        stock = self._stocks.get(table_id)
        if stock is not None and high <= self.found_to:
            first = place_from(low)
            stock.places.clear(first + (key_at(first) < low), place_from(high))

    # Checkpoints.

    def encoded(self) -> list[Encoded] | None:
        """Return the statistics for the checkpoint, or None if they must be rebuilt."""
        if self.is_rough or self.is_partial or self.found_to < SPACE_HINTS:
            return None
        return [
            (table_id, *self.of(table_id), *stock.places.encoded())
            for table_id, stock in self._stocks.items()
            if not stock.places.is_empty
        ]

    def load(self, encoded: list[Encoded]) -> None:
        """Restore the statistics from the result of ``encoded``."""
        for table_id, records, size, noted, leaves in encoded:
            stock = self._stocks[table_id] = _Stock()
            stock.records, stock.bytes = records, size
            stock.places = Places(noted, leaves)


def _has_value(copy: bytes) -> bool:
    """Return whether a stored record holds a value, even an expired one, and not
    only tombstones.
    """
    if not copy:
        return False
    offset = HEAD_BYTES + (copy[2] | copy[3] << 8)
    return not copy[offset + 1] & HAS_TOMBSTONE or holds_value(copy, offset, 0)

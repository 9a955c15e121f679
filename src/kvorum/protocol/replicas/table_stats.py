"""What one store has of each table: how many records, of how many bytes, and where on the ring.

Every write brings this up to date. So it is there when somebody asks how large a table is, and a
table can be read at the cost of what it has, whatever else the store holds.

It is in the checkpoint of a clean stop. Where it is not known, as after an unclean stop, the task
that recomputes the hash trees counts anew: all records below ``counted_to`` are counted, and only
writes there change the figures. Until the same scan has passed ``found_to``, all places behind it
may have records of any table.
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
SEEK_ROWS: Final = 8  # records that are read in the time that it takes to look for a place

# Of a table: its id, records and bytes, and where they are (``Places.encoded``).
Encoded = tuple[bytes, int, int, bytes, bytes]


class _Stock:
    """The records that the store has of one table."""

    __slots__ = ("bytes", "places", "records")

    def __init__(self) -> None:
        self.records = 0
        self.bytes = 0
        self.places = Places()


class Inventory:
    """The records that one store has of all tables.

    Records of deleted keys do not count, but their bytes do until they are reaped.
    """

    __slots__ = ("_entries", "_stocks", "counted_to", "found_to", "is_rough")

    def __init__(self) -> None:
        self._stocks: dict[bytes, _Stock] = {}  # by table id
        self._entries = 0  # of all tables, deleted ones included
        self.counted_to = SPACE_HINTS
        self.found_to = SPACE_HINTS
        self.is_rough = False  # some records were removed or replaced that nobody could count

    # Counting.

    def begin(self) -> None:
        """Forget all figures: the records are counted anew."""
        for stock in self._stocks.values():
            stock.records = stock.bytes = 0
        self._entries = 0
        self.counted_to = FIRST_KEY
        self.is_rough = False

    def begin_unknown(self) -> None:
        """Note that nothing is known of what the store has."""
        self.begin()
        self.found_to = FIRST_KEY

    @property
    def is_partial(self) -> bool:
        """Whether some records have yet to be counted."""
        return self.counted_to < SPACE_HINTS

    def change(self, key: bytes, held: bytes | None, copy: bytes | None) -> None:
        """Note that the entry ``held`` is replaced by ``copy``; None: no entry."""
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
                self.is_rough = True  # Nobody knows whether, and as what, it was counted.
        if not held and copy is not None:
            stock.places.add(key)  # Where it was damaged, a scan may have passed over it.

    def scanned(self, rows: list[tuple[bytes, bytes]], start: bytes, end: bytes) -> int:
        """Take the records of a scan: ``rows`` are all of them from ``start`` to ``end``.

        Return how many had no place though it should have been known, which should never happen.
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
        """Forget a table of which no record is left."""
        self._stocks.pop(table_id, None)

    def note_damaged(self, key: bytes) -> None:
        """Note the place of a record that scans pass over, and that it may have been counted."""
        self._stock(key).places.add(key)
        self.is_rough = self.is_rough or key < self.counted_to

    def drop(self, part: int, whole: int) -> None:
        """Note that about this part of all records has been removed, of each table alike."""
        for stock in self._stocks.values():
            stock.records -= stock.records * part // whole
            stock.bytes -= stock.bytes * part // whole
        self._entries -= self._entries * part // whole
        self.is_rough = part < whole

    def of(self, table_id: bytes) -> tuple[int, int]:
        """Return records and bytes of a table, as far as they are counted."""
        stock = self._stocks.get(table_id)
        return (0, 0) if stock is None else (max(0, stock.records), max(0, stock.bytes))

    def agrees_with(self, other: "Inventory") -> bool:
        """Return whether both have the same figures, or one does not know them."""
        if any(each.is_rough or each.is_partial for each in (self, other)):
            return True
        tables = dict.fromkeys((*self._stocks, *other._stocks))
        return all(self.of(table_id) == other.of(table_id) for table_id in tables)

    def figures(self) -> list[tuple[bytes, int, int]] | None:
        """Return id, records and bytes of all tables that have any; None if they are unknown."""
        if self.is_partial:
            return None
        return [(each, *self.of(each)) for each, stock in self._stocks.items() if stock.bytes > 0]

    @property
    def records(self) -> int:
        """The number of records of all tables, as far as they are counted."""
        return sum([stock.records for stock in self._stocks.values()])

    # Reading.

    def finds(self, key: bytes) -> bool:
        """Return whether a walk over the table of a record would find it."""
        return key >= self.found_to or self._stock(key).places.has(key)

    def runs(self, table_id: bytes, at: bytes, end: bytes, most: int) -> list[tuple[bytes, bytes]]:
        """Return the next ranges of engine keys in which a table may have records.

        They lie between ``at`` and ``end``, and have about ``most`` places of the table, or all
        that are left. Records of other tables may be in them, too.
        """
        if at >= self.found_to:
            return [(at, end)]
        stock = self._stocks.get(table_id)
        until = min(end, self.found_to)
        found: list[tuple[bytes, bytes]] = []
        if stock is not None:
            # Fewer than none, if a damaged record goes that was not counted.
            gap = SEEK_ROWS * PLACES // (max(self._entries, 0) + 1)
            for first, last in stock.places.runs(place_from(at), gap, most):
                low, high = max(at, key_at(first)), min(until, key_at(last))
                if low >= high:
                    break
                found.append((low, high))
        return found or ([(until, end)] if until < end else [])

    def found_nothing(self, table_id: bytes, low: bytes, high: bytes) -> None:
        """Note that the table has no record between two engine keys."""
        stock = self._stocks.get(table_id)
        if stock is not None and high <= self.found_to:
            first = place_from(low)
            stock.places.clear(first + (key_at(first) < low), place_from(high))

    # For the checkpoint.

    def encoded(self) -> list[Encoded] | None:
        """Return all of it; None if it is to be found anew."""
        if self.is_rough or self.is_partial or self.found_to < SPACE_HINTS:
            return None
        return [
            (table_id, *self.of(table_id), *stock.places.encoded())
            for table_id, stock in self._stocks.items()
            if not stock.places.is_empty
        ]

    def load(self, encoded: list[Encoded]) -> None:
        """Take what ``encoded`` has returned."""
        for table_id, records, size, noted, leaves in encoded:
            stock = self._stocks[table_id] = _Stock()
            stock.records, stock.bytes = records, size
            stock.places = Places(noted, leaves)


def _has_value(copy: bytes) -> bool:
    """Return whether an entry is that of a key which is there for clients, or has expired."""
    if not copy:
        return False
    offset = HEAD_BYTES + (copy[2] | copy[3] << 8)
    return not copy[offset + 1] & HAS_TOMBSTONE or holds_value(copy, offset, 0)

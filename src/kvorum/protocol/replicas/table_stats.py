"""Statistics for each table in one store: its records, their size, and their ring positions.

Every write updates the statistics. A table's size is therefore known without a scan, and the cost
of listing a table depends on its own size rather than on the size of the store.

Every flush stores the statistics (``record_summary.py``), and so does a clean shutdown. If they are
unknown after a restart, the task that recomputes the Merkle trees rebuilds them. During the
rebuild, only the records below ``counted_to`` have been counted, and only writes below that key
change the counts. Likewise, any position at or after ``found_to`` may hold records of any table.
"""

from operator import attrgetter
from typing import Final

from kvorum.base.thresholds import POSITIONS_MAX
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SPACE_HINTS, SPACE_RECORDS, TABLE_ID_OFFSET
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import is_damaged, record_offset
from kvorum.protocol.replicas.table_positions import (
    PREFIXES,
    TablePositions,
    key_at,
    prefix_of_bound,
)

FIRST_KEY: Final = SPACE_RECORDS + b"\0\0"
# Number of records that can be read sequentially in the time that one seek takes.
SEEK_ROWS: Final = 8
# A table with at most this many positions always keeps them, because a bitmap would save little.
SMALL_TABLE_POSITIONS: Final = 4096
POSITIONS_PER_CHECK: Final = 16_384  # The limit is enforced after this many new positions.

# The saved statistics of one table: its id, record count, size in bytes, and the two parts of
# ``TablePositions.encoded``.
EncodedTableStats = tuple[bytes, int, int, bytes, bytes]


class _TableStats:
    """The statistics of one table."""

    __slots__ = ("bytes", "exact", "positions", "records")

    def __init__(self) -> None:
        self.records = 0
        self.bytes = 0
        self.positions = TablePositions()
        # The individual positions that replace a bitmap once the records have been counted again.
        self.exact: TablePositions | None = None


class TableStatsIndex:
    """The statistics of all tables in one store.

    Deleted keys are not counted as records, but their tombstones count toward the size until they
    are removed.
    """

    __slots__ = ("_entries", "_tables", "_unchecked", "counted_to", "found_to", "is_estimate")

    def __init__(self) -> None:
        self._tables: dict[bytes, _TableStats] = {}
        # The number of stored records in all tables, including tombstones.
        self._entries = 0
        # The number of positions that were added since their limit was last enforced.
        self._unchecked = 0
        self.counted_to = SPACE_HINTS
        self.found_to = SPACE_HINTS
        # Whether the counts are only estimates. That happens when records disappear without being
        # subtracted one by one, because a whole partition is dropped or a record is damaged.
        self.is_estimate = False

    # Counting.

    def reset_counts(self) -> None:
        """Reset all counts, so that the next scan counts the records again."""
        for stats in self._tables.values():
            stats.records = stats.bytes = 0
        self._entries = 0
        self.counted_to = FIRST_KEY
        self.is_estimate = False

    def refine_bitmaps(self) -> None:
        """Count the records again if that can replace the bitmaps of some tables by positions.

        A table has a needless bitmap if it has shrunk, or if an earlier release has filled it.
        """
        if not self.is_exact:
            return
        room = POSITIONS_MAX.value // 2 - sum(
            [each.positions.count for each in self._tables.values()]
        )
        is_needed = False
        for stats in sorted(self._tables.values(), key=attrgetter("records")):
            if stats.positions.is_bitmap and stats.records <= room:
                room -= stats.records
                stats.exact = TablePositions()
                is_needed = True
        if is_needed:
            self.reset_counts()

    def reset_all(self) -> None:
        """Reset the counts and the positions, because nothing is known about the
        store's contents.
        """
        self.reset_counts()
        self.found_to = FIRST_KEY

    @property
    def is_partial(self) -> bool:
        """Whether some records have yet to be counted."""
        return self.counted_to < SPACE_HINTS

    def change(self, key: bytes, held: bytes | None, copy: bytes | None) -> None:
        """Account for replacing the record ``held`` by ``copy``.

        None means that there is no record.
        """
        stats = self._stats_for(key)
        if key < self.counted_to:
            if copy is not None:
                stats.records += _has_value(copy)
                stats.bytes += len(copy)
                self._entries += 1
            if held is not None:
                stats.records -= _has_value(held)
                stats.bytes -= len(held)
                self._entries -= 1
            if is_damaged(held):
                # The old record was damaged, so its contribution to the statistics is unknown and
                # cannot be subtracted.
                self.is_estimate = True
        if not held and copy is not None:
            # Track the ring position of a new record. This includes a record that replaces a
            # damaged one, because a scan might have skipped the damaged record and not tracked its
            # position.
            self._add_position(stats, key)

    def _add_position(self, stats: _TableStats, key: bytes) -> None:
        """Track a position. If there are too many, the largest tables switch to bitmaps."""
        stats.positions.add(key)
        if stats.exact is not None:
            stats.exact.add(key)
        self._unchecked += 1
        if self._unchecked < POSITIONS_PER_CHECK and self._unchecked < POSITIONS_MAX.value:
            return
        self._unchecked = 0
        tables = [each.positions for each in self._tables.values()]
        small = min(SMALL_TABLE_POSITIONS, POSITIONS_MAX.value)
        large = [positions for positions in tables if positions.count > small]
        large.sort(key=attrgetter("count"))
        while POSITIONS_MAX.is_exceeded_by(sum([positions.count for positions in large])):
            large.pop().switch_to_bitmap()

    def scanned(self, rows: list[tuple[bytes, bytes]], start: bytes, end: bytes) -> int:
        """Account for the result of a scan. ``rows`` are all records from ``start`` to ``end``.

        Returns the number of records whose position should have been tracked but was not. Any such
        record indicates a bug.
        """
        counts = start <= self.counted_to < end
        finds = start <= self.found_to < end
        wrong = 0
        for key, copy in rows:
            stats = self._stats_for(key)
            if counts and key >= self.counted_to:
                stats.records += _has_value(copy)
                stats.bytes += len(copy)
                self._entries += 1
                if stats.exact is not None:
                    stats.exact.add(key)
            if finds and key >= self.found_to:
                self._add_position(stats, key)
            elif not self.finds(key):
                stats.positions.add(key)
                wrong += 1
        if counts:
            self.counted_to = end
        if counts and not self.is_partial:
            for stats in self._tables.values():
                if stats.exact is not None:
                    stats.positions, stats.exact = stats.exact, None
        if finds:
            self.found_to = end
        return wrong

    def _stats_for(self, key: bytes) -> _TableStats:
        table_id = key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET]
        stats = self._tables.get(table_id)
        if stats is None:
            stats = self._tables[table_id] = _TableStats()
        return stats

    def forget(self, table_id: bytes) -> None:
        """Remove the statistics of a table that has no records left."""
        self._tables.pop(table_id, None)

    def on_damaged(self, key: bytes) -> None:
        """Track the ring position of a damaged record.

        Scans skip damaged records and would never report the position, although the record may be
        included in the counts.
        """
        self._add_position(self._stats_for(key), key)
        self.is_estimate = self.is_estimate or key < self.counted_to

    def drop(self, part: int, whole: int) -> None:
        """Scale all counts down, after about ``part / whole`` of all records were removed."""
        for stats in self._tables.values():
            stats.records -= stats.records * part // whole
            stats.bytes -= stats.bytes * part // whole
        self._entries -= self._entries * part // whole
        self.is_estimate = part < whole

    def of(self, table_id: bytes) -> tuple[int, int]:
        """Return a table's record count and size in bytes, as far as they have been counted."""
        stats = self._tables.get(table_id)
        return (0, 0) if stats is None else (max(0, stats.records), max(0, stats.bytes))

    def partition_keys_max(self, table_id: bytes) -> int:
        """Return an upper estimate of the number of a table's partition keys."""
        stats = self._tables.get(table_id)
        return 0 if stats is None else min(stats.records, stats.positions.count or stats.records)

    def agrees_with(self, other: "TableStatsIndex") -> bool:
        """Return whether two indexes have the same counts, or True if either has only estimates."""
        if any(index.is_estimate or index.is_partial for index in (self, other)):
            return True
        tables = dict.fromkeys((*self._tables, *other._tables))
        return all(self.of(table_id) == other.of(table_id) for table_id in tables)

    def sizes(self) -> list[tuple[bytes, int, int]] | None:
        """Return the id, record count and size of each non-empty table.

        The result is None while the statistics are being rebuilt.
        """
        if self.is_partial:
            return None
        return [
            (table_id, *self.of(table_id))
            for table_id, stats in self._tables.items()
            if stats.bytes > 0
        ]

    @property
    def records(self) -> int:
        """The number of records in all tables, as far as they have been counted."""
        return sum([stats.records for stats in self._tables.values()])

    @property
    def size_bytes(self) -> int | None:
        """The size of the records of all tables, or None until they have been counted."""
        if self.is_partial:
            return None
        return max(0, sum([stats.bytes for stats in self._tables.values()]))

    # Support for table scans.

    def finds(self, key: bytes) -> bool:
        """Return whether a scan of the record's table would find the record."""
        return key >= self.found_to or self._stats_for(key).positions.has(key)

    def runs(self, table_id: bytes, at: bytes, end: bytes, most: int) -> list[tuple[bytes, bytes]]:
        """Return the next ranges of storage engine keys in which a table may have records.

        The ranges lie between ``at`` and ``end``, and cover about ``most`` of the table's tracked
        ring positions, or all that remain. They may also contain records of other tables.
        """
        if at >= self.found_to:
            return [(at, end)]
        stats = self._tables.get(table_id)
        until = min(end, self.found_to)
        ranges: list[tuple[bytes, bytes]] = []
        if stats is not None:
            # Clamp the record count, because it can be negative after the removal of a damaged
            # record that was never counted.
            gap = SEEK_ROWS * PREFIXES // (max(self._entries, 0) + 1)
            runs = stats.positions.runs(prefix_of_bound(at), prefix_of_bound(until), gap, most)
            for first, last in runs:
                low, high = max(at, key_at(first)), min(until, key_at(last))
                if low >= high:
                    break
                ranges.append((low, high))
        return ranges or ([(until, end)] if until < end else [])

    def found_nothing(self, table_id: bytes, low: bytes, high: bytes) -> None:
        """Record that the table has no records between two engine keys."""
        stats = self._tables.get(table_id)
        if stats is not None and high <= self.found_to:
            first = prefix_of_bound(low)
            stats.positions.clear(first + (key_at(first) < low), prefix_of_bound(high))

    # Checkpoints.

    @property
    def is_exact(self) -> bool:
        """Whether the counts and positions of all tables are known, and are not estimates."""
        return not self.is_estimate and not self.is_partial and self.found_to >= SPACE_HINTS

    def encoded(self, sort: bool = True) -> list[EncodedTableStats] | None:
        """Return the statistics for the checkpoint, or None if they must be rebuilt.

        See ``TablePositions.encoded`` for ``sort``.
        """
        if not self.is_exact:
            return None
        return [
            (table_id, *self.of(table_id), *stats.positions.encoded(sort))
            for table_id, stats in self._tables.items()
            if not stats.positions.is_empty
        ]

    def load_sizes(self, keys: list[bytes], sizes: list[tuple[bytes, int, int]] | None) -> None:
        """Account for writes of some keys, given the exact ``sizes`` after them, if known."""
        for key in keys:
            self._add_position(self._stats_for(key), key)
        if sizes is None:
            self.is_estimate = True
        elif not self.is_partial:
            known = {table_id: (records, size) for table_id, records, size in sizes}
            for table_id, stats in self._tables.items():
                stats.records, stats.bytes = known.get(table_id, (0, 0))
            self._entries = self.records

    @property
    def table_count(self) -> int:
        return len(self._tables)

    def load(self, encoded: list[EncodedTableStats]) -> None:
        """Restore the statistics from the result of ``encoded``."""
        for table_id, records, size, noted, leaves in encoded:
            stats = self._tables[table_id] = _TableStats()
            stats.records, stats.bytes = records, size
            # The number of tombstones is not saved. That only makes table scans seek less often.
            self._entries += records
            stats.positions = TablePositions(noted, leaves)


def _has_value(copy: bytes) -> bool:
    """Return whether a stored record is live. An expired record counts until it is removed."""
    return len(copy) > 0 and is_live(copy, record_offset(copy), 0)

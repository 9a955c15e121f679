"""Reads a period of the log in the order of time, for ``kvorum backup history``.

Records have no usable time of their own, so each is dated by the polls between which it was logged.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import datetime
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest

from kvorum.backup.continuous.log_file import Batch, Row
from kvorum.backup.continuous.overlay import Overlay, merge_logged
from kvorum.backup.continuous.periods import microseconds_of, time_of
from kvorum.backup.continuous.replay import LockedItem, replay
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.continuous.transactions import (
    lock_in,
    only_removes_undo_values,
    without_undo_values,
)
from kvorum.backup.formats.manifest import BackupTable, is_named
from kvorum.backup.repository import Backup
from kvorum.backup.stores.location import BackupPath
from kvorum.model.dynamodb_names import is_storage_name, parse_storage_name
from kvorum.model.key_hashing import SORT_KEY_OFFSET, table_id_of
from kvorum.model.merkle import leaf_of
from kvorum.model.records.liveness import is_live
from kvorum.model.records.merge import lacks_data
from kvorum.model.records.record import HEAD_BYTES, Value, split_values

# Replicas can log one write in different polls, so this many records are remembered.
REMEMBERED_RECORDS: Final = 200_000


class Step(NamedTuple):
    """The time from one restore point to the next."""

    point: int
    after: datetime  # A restore to this time has none of the step's writes.
    by: datetime
    dropped: list[BackupTable]


class Minute(NamedTuple):
    """The records that were logged in one minute, and the tables that were dropped."""

    start: datetime
    writes: int
    deletes: int
    drops: list[Step]


class Version(NamedTuple):
    """A record of a key. ``step`` is None for the record at the start of the period."""

    step: Step | None
    table: BackupTable
    sort_key: bytes
    record: bytes


def has_items(table: BackupTable) -> bool:
    return table["resolution"] == "atomic" and is_storage_name(table["name"])


class History:
    """A period of one table, or of all tables. Reading it can raise ``BackupDamaged``."""

    def __init__(
        self,
        location: BackupPath,
        timeline: Timeline,
        table: str,
        period: tuple[datetime, datetime],
        progress: Callable[[float], None],
    ) -> None:
        self._location = location
        self._timeline = timeline
        self._name = table
        self._progress = progress
        self._since_us, self._until_us = map(microseconds_of, period)
        self.spans = [
            span
            for span in timeline.spans
            if span.end_us >= self._since_us and span.start_us <= self._until_us
        ]
        self.names: set[str] = set()  # Of all tables so far.
        self.tables: dict[bytes, BackupTable] = {}  # The selected tables so far, by id.
        self._current: set[bytes] = set()

    @property
    def start_us(self) -> int:
        return max(self._since_us, self.spans[0].start_us)

    def _events(self) -> Iterator[Batch | Step]:
        """Yield the batches of the period, and after the batches of each point, its step."""
        timeline, last_span = self._timeline, self.spans[-1]
        start_file = timeline.file_at(self.spans[0], self.start_us)
        points = timeline.files.header(start_file).points
        previous = next(each for each in points if each.ended_us <= self.start_us <= each.until_us)
        self._update_tables(timeline.catalog_at(self.spans[0], self.start_us).tables)
        start, first = (start_file, previous.number), timeline.first_batch_file(start_file)
        last = timeline.file_at(last_span, min(self._until_us, last_span.end_us))
        for header, batches in timeline.files.read_range(first, last):
            self._progress((header.number - first) / (last + 1 - first))
            file = max(header.number, start_file)
            yield from (batch for batch in batches if (file, batch.point) > start)
            for point in header.points:
                if header.number == last and point.ended_us > self._until_us:
                    return
                if (header.number, point.number) > start:
                    dropped = self._update_tables(point.catalog.tables) if point.catalog else []
                    times = time_of(previous.ended_us), time_of(point.ended_us)
                    yield Step(point.number, *times, dropped)
                    previous = point

    def _update_tables(self, tables: list[BackupTable]) -> list[BackupTable]:
        """Note the tables at a point, and return the selected ones that have disappeared."""
        if not tables:
            return []  # A service that has just started does not know the tables yet.
        current = {bytes.fromhex(table["id"]): table for table in tables}
        self.names.update(table["name"] for table in tables)
        self.tables |= {key: table for key, table in current.items() if self._is_selected(table)}
        gone, self._current = self._current - current.keys(), set(current)
        return [table for key, table in self.tables.items() if key in gone]

    def _is_selected(self, table: BackupTable) -> bool:
        if self._name:
            return is_named(table, self._name)
        parts = parse_storage_name(table["name"])
        return not (has_items(table) and (parts is None or parts.is_index))

    def _is_internal(self, row: Row) -> bool:
        """Return whether a record only locks an item, or drops the data of an expired value."""
        table = self.tables.get(table_id_of(row[0]))
        return lacks_data(row[2], 0) or bool(table and has_items(table) and lock_in(row[2]))

    def _written_record(self, row: Row, with_undo: dict[bytes, int]) -> bytes | None:
        """Return a record without its undo values, or None if it only removes such values.

        ``with_undo`` maps the keys of the items that have undo values to digests of their data.
        """
        key, _, record = row
        table = self.tables.get(table_id_of(key))
        if table is None or not has_items(table):
            return record
        written, earlier = without_undo_values(record), with_undo.pop(key, None)
        digest = xxh3_64_intdigest(Value(written[HEAD_BYTES:]).data)
        if written != record:
            with_undo[key] = digest
        return None if digest == earlier else written

    def minutes(self) -> list[Minute]:
        """Count the writes and deletes of each minute that has a restore point."""
        pending: dict[int, Counter[tuple[bytes, bool]]] = {}
        minutes: dict[datetime, Minute] = {}
        recent, older = set[int](), set[int]()
        with_undo: dict[bytes, int] = {}
        for event in self._events():
            if isinstance(event, Batch):
                counts = pending.setdefault(event.point, Counter())
                for row in event.records:
                    digest = xxh3_64_intdigest(row[0] + row[2])
                    if digest not in recent and digest not in older and not self._is_internal(row):
                        recent.add(digest)
                        if record := self._written_record(row, with_undo):
                            counts[table_id_of(row[0]), is_live(record, 0, 0)] += 1
                if len(recent) > REMEMBERED_RECORDS:
                    recent, older = set(), recent
                continue
            start = event.by.replace(second=0, microsecond=0)
            _, writes, deletes, drops = minutes.get(start) or Minute(start, 0, 0, [])
            for point in [point for point in pending if point <= event.point]:
                for (table_id, is_write), count in pending.pop(point).items():
                    if table_id in self.tables:
                        writes += count if is_write else 0
                        deletes += 0 if is_write else count
            minutes[start] = Minute(start, writes, deletes, drops + [event] * bool(event.dropped))
        return sorted(minutes.values())

    def versions(self, spellings: set[bytes]) -> Iterator[Version | Step]:
        """Yield the versions of a key with any of some stored forms, and drops of its table."""
        pending: list[tuple[int, Row]] = []
        records: dict[bytes, bytes] = {}
        loaded: set[bytes] = set()
        shown: set[bytes] = set()
        for event in self._events():
            if isinstance(event, Batch):
                rows = chain(event.records, event.reap_notes)
                pending += [(event.point, row) for row in rows if row[1] in spellings]
                continue
            due = [row for point, row in pending if point <= event.point]
            pending = [each for each in pending if each[0] > event.point]
            for row in due:
                key, _, record = row
                table = self.tables.get(table_id_of(key))
                if table is None or self._is_internal(row):
                    continue
                prefix, sort_key = key[:SORT_KEY_OFFSET], key[SORT_KEY_OFFSET:]
                if prefix not in loaded:
                    loaded.add(prefix)
                    records |= self._initial_records(prefix)
                old = records.get(key)
                records[key] = merge_logged(old, record) if old else record
                if records[key] != old and split_values(record):  # A reap note is no write.
                    if old and has_items(table) and only_removes_undo_values(old, record):
                        continue
                    if old and key not in shown:
                        yield Version(None, table, sort_key, old)
                    shown.add(key)
                    yield Version(event, table, sort_key, records[key])
            if event.dropped:
                yield event

    def _initial_records(self, prefix: bytes) -> dict[bytes, bytes]:
        """Return a partition key's records at the start of the period, if a base has them."""
        if self.spans[0].verdict.base is None:
            return {}
        time = time_of(self.start_us)
        point = self._timeline.point_at(time, time, allow_incomplete=True)
        with (
            closing(Backup(self._location / point.base.name)) as base,
            closing(Overlay(base.contents, base.rows)) as overlay,
        ):
            batches = partial(self._timeline.files.batches, point.base.first_file, point.file)
            cut = point.base.start, point.number, point.manifest.tables, {table_id_of(prefix)}
            try:
                replay(overlay, batches({leaf_of(prefix)}), *cut, {prefix})
            except LockedItem:
                overlay.clear()
                replay(overlay, batches(), *cut)
            rows = overlay.rows(leaf_of(prefix))
            return {row.engine_key: row.record for row in rows if row.engine_key.startswith(prefix)}

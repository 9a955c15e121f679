"""Reads and stores the pages in which a log's stored changes are copied between replicas.

A copy proceeds backward from the receiver's horizons (``history.py``). The receiver stores each
page as spared entries and lowers its horizons, so its history is valid after every page. A copy can
therefore continue after a crash, or from another replica, and the sender keeps no state.
"""

from typing import Final

from kvorum.base.thresholds import HISTORY_PAGE_BYTES, HISTORY_PAGE_ENTRIES
from kvorum.features.atomic.raft.entry import checked_records, log_key, term_and_time
from kvorum.features.atomic.raft.history import Horizon, spared_key
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.atomic.raft.unread_changes import UnreadChanges
from kvorum.storage.engine import EngineDamaged
from kvorum.storage.store import Store
from kvorum.wire.messages.log_history import HistoryExtent

OTHER_TABLES: Final = b""  # The key of the horizon that applies to all unlisted tables.

PageEntries = list[tuple[bytes, int, bytes]]  # See ``HistoryResponse.entries``.


def extent_of(log: RaftLog) -> HistoryExtent:
    """Return how far back a replica has the changes of each table."""
    history, first = log.history, log.first_stored_index
    if not history.first_index:
        entry = log.entry_at(first) if first <= log.last_index else b""
        horizon = first - 1, term_and_time(entry)[1] if entry else 0
        return HistoryExtent({OTHER_TABLES: horizon}, [], log.has_full_history)
    horizons: dict[bytes, tuple[int, int]] = {
        table_id: history.horizon_of(table_id)
        for table_id in (*history.tables, *log.trimmed_tables)
    }
    horizons[OTHER_TABLES] = history.horizon
    return _extent(horizons, list(log.trimmed_tables), history.is_from_start)


def _extent(
    horizons: dict[bytes, tuple[int, int]], trimmed: list[bytes], is_from_start: bool
) -> HistoryExtent:
    """Return an extent that lists only the tables which differ from the others."""
    listed = {
        table_id: horizon
        for table_id, horizon in horizons.items()
        if table_id == OTHER_TABLES or table_id in trimmed or horizon[0] > horizons[OTHER_TABLES][0]
    }
    return HistoryExtent(listed, trimmed, is_from_start)


def _horizon_in(horizons: dict[bytes, tuple[int, int]], table_id: bytes) -> tuple[int, int]:
    return horizons.get(table_id, horizons[OTHER_TABLES])


class HistoryPage:
    """The next older changes that this node's log can add to another replica."""

    def __init__(
        self, store: Store, unread: UnreadChanges, log: RaftLog, receiver: HistoryExtent
    ) -> None:
        self._store = store
        self._unread = unread
        self._log = log
        self._own = extent_of(log)
        self._receiver = receiver
        # The receiver's horizons and trimmed tables, as they will be after this page.
        others = dict.fromkeys(log.history.tables, receiver.horizons[OTHER_TABLES])
        self._horizons = others | receiver.horizons
        self._trimmed = dict.fromkeys(receiver.trimmed)
        self.entries: PageEntries = []
        self.read_count = self.read_bytes = 0
        self.has_met_damage = False

    @property
    def extent(self) -> HistoryExtent:
        """The receiver's extent once it has stored this page."""
        own, start = self._own, self._horizons[OTHER_TABLES][0]
        is_from_start = self._receiver.is_from_start or (
            own.is_from_start and own.horizons[OTHER_TABLES][0] == start
        )
        return _extent(self._horizons, list(self._trimmed), is_from_start)

    def read(self) -> bool:
        """Fill the page. Return False if this log ends before the receiver's changes begin.

        Raises ``EngineFailed``.
        """
        wanted = {
            table_id: index
            for table_id, (index, _) in self._horizons.items()
            if table_id not in self._trimmed
            and index > _horizon_in(self._own.horizons, table_id)[0]
        }
        last = max(wanted.values(), default=0)
        if last > self._log.applied_index:
            return False
        if last >= self._log.first_stored_index:
            self._read_log(last)
        else:
            for table_id, index in wanted.items():
                self._read_spared(table_id, index)
        return True

    def _read_log(self, last: int) -> None:
        """Add the entries up to ``last`` that are still in the log, which all tables share."""
        partition, first = self._log.partition, self._log.first_stored_index
        reached = Horizon(last)
        try:
            entries = self._scan(log_key(partition, first), log_key(partition, last + 1))
        except EngineDamaged:
            entries = self._read_until_damage(last)
        for index, entry in entries:
            if index != reached.log_index:
                break
            self._add(self._unread.table_of(entry), index, entry)
            reached = Horizon(index - 1, term_and_time(entry)[1])
        self.has_met_damage = reached.log_index == last
        for table_id in self._horizons:
            self._lower(table_id, reached)

    def _read_until_damage(self, last: int) -> list[tuple[int, bytes]]:
        """Like ``_scan``, for a log with an unreadable entry, which makes a whole scan fail.

        The receiver may need one of the later entries to repair its own log.
        """
        self.read_count = self.read_bytes = 0
        entries = []
        for index in range(last, self._log.first_stored_index - 1, -1):
            entry = self._store.get(log_key(self._log.partition, index))
            if not entry or self._is_full():
                break
            entries.append((index, entry))
            self.read_count += 1
            self.read_bytes += len(entry)
        return entries

    def _read_spared(self, table_id: bytes, last: int) -> None:
        """Add one table's spared entries up to ``last``, as far as the page has room."""
        reached = _horizon_in(self._own.horizons, table_id)
        table = self._log.history.tables.get(table_id)
        if table is not None and table.spared_bytes:
            if self._is_full():
                return
            low = spared_key(self._log.partition, table_id, reached[0] + 1)
            high = spared_key(self._log.partition, table_id, last + 1)
            rows = self._scan(low, high)
            if self._is_full():
                index, entry = rows[-1]
                low = spared_key(self._log.partition, table_id, index)
                reached = index - 1, term_and_time(entry)[1]
            if self._store.buffer.holds_damaged(low, high):
                self.has_met_damage = True
                self.read_count = self.read_bytes = 0  # The other tables must still advance.
                return
            for index, entry in rows:
                self._add(table_id, index, entry)
        self._lower(table_id, reached)

    def _is_full(self) -> bool:
        has_all_entries = HISTORY_PAGE_ENTRIES.is_reached_by(self.read_count)
        return has_all_entries or HISTORY_PAGE_BYTES.is_reached_by(self.read_bytes)

    def _scan(self, low: bytes, high: bytes) -> list[tuple[int, bytes]]:
        """Return the last entries in a range of keys with their indexes, until the page is full."""
        entries = []
        while not self._is_full() and (
            rows := self._store.scan(
                low, high, HISTORY_PAGE_ENTRIES.value, True, HISTORY_PAGE_BYTES.value
            )
        ):
            entries += [(int.from_bytes(key[-8:], "big"), entry) for key, entry in rows]
            self.read_count += len(rows)
            self.read_bytes += sum(len(entry) for _, entry in rows)
            high = rows[-1][0]
        return entries

    def _add(self, table_id: bytes, index: int, entry: bytes) -> None:
        """Add an entry if the receiver lacks it and a consumer may ask for it."""
        is_lacking = index <= _horizon_in(self._horizons, table_id)[0]
        if table_id and table_id not in self._trimmed and is_lacking:
            time = term_and_time(entry)[1]
            if time < self._unread.before(table_id):
                self._horizons[table_id] = index, time
                self._trimmed[table_id] = None
            else:
                self.entries.append((table_id, index, entry))

    def _lower(self, table_id: bytes, horizon: tuple[int, int]) -> None:
        if table_id not in self._trimmed and horizon[0] < self._horizons[table_id][0]:
            self._horizons[table_id] = horizon


def store_page(store: Store, log: RaftLog, extent: HistoryExtent, entries: PageEntries) -> None:
    """Store a page that was read for the log's current extent. Raises ``RecordInvalid``."""
    for _, _, entry in entries:
        checked_records(entry)
    history, common = log.history, Horizon(*extent.horizons[OTHER_TABLES])
    if not history.first_index:
        log.begin_history(common.time)
        history.first_index = log.first_stored_index
    for table_id, index, entry in entries:
        store.put(spared_key(log.partition, table_id, index), entry)
        table = history.table(table_id)
        table.spared_bytes += len(entry)
        table.spared_since = term_and_time(entry)[1]
    history.horizon, history.is_from_start = common, extent.is_from_start
    for table_id in (*history.tables, *extent.horizons):
        if table_id != OTHER_TABLES:
            history.table(table_id).horizon = Horizon(*extent.horizons.get(table_id, (0, 0)))
    log.trimmed_tables = dict.fromkeys(extent.trimmed)
    # The horizons follow the entries in the write-ahead log, so a crash cannot hide a gap.
    log.save()

"""Limits how long compacted log entries stay on disk for change feed consumers.

Entries are discarded after a day. If a node's entries exceed its size limit before that, the tables
that use the most space lose their oldest changes, and the others lose nothing. ``history.py``
describes how that is possible in a log that all tables share. Changes that nobody can read
(``unread_changes.py``) are discarded in the same way, as soon as that frees enough space.
"""

from typing import Final

from kvorum.base.thresholds import RETAINED_CHANGES_BYTES, RETENTION_US, UNREAD_HORIZONS_MAX
from kvorum.features.atomic.raft.entry import log_key, term_and_time
from kvorum.features.atomic.raft.history import FORMAT, Horizon, read_spared, spared_key
from kvorum.features.atomic.raft.log import SCAN_ENTRIES, RaftLog, stored_change_bytes
from kvorum.features.atomic.raft.unread_changes import UnreadChanges
from kvorum.model.key_hashing import TABLE_ID_BYTES
from kvorum.model.records.liveness import NEVER
from kvorum.storage.engine import EngineFailed
from kvorum.storage.store import Store

# Entries expire in this many steps per retention period. If they expired continuously, a consumer
# that starts with the oldest change would lose the next ones before its second request.
EXPIRY_STEPS: Final = 144
# The limit with the memory engine. It is small because the entries outlive their tables, so that a
# test suite which creates and deletes tables would fill any limit.
VOLATILE_RETAINED_BYTES_MAX: Final = 32 << 20
# On a small disk, the limit is this fraction of the store's capacity, but at least the given size.
DISK_DIVISOR: Final = 4
SMALL_DISK_BYTES_MIN: Final = 8 << 20
# Changes that nobody can read are discarded once a node's entries take this fraction of its limit.
UNREAD_NODE_DIVISOR: Final = 256
UNREAD_LOG_DIVISOR: Final = 1 << 18  # The same for the unreadable changes in one log.
# Discarding them means copying the other entries, which may be at most this many times as large.
UNREAD_COPY_FACTOR: Final = 2
# Counting can begin with millions of entries, so it is limited to this many in each second. That is
# more than a node can write.
COUNTED_PER_SECOND: Final = 20_000


def fair_share(sizes: list[int], bytes_max: int) -> int:
    """Return the size to which the largest tables must shrink, so that all fit into the limit."""
    remaining = len(sizes)
    bytes_left = bytes_max
    for size in sorted(sizes):
        if size * remaining > bytes_left:
            return bytes_left // remaining
        bytes_left -= size
        remaining -= 1
    return bytes_max


class Retention:
    """Limits the disk space of the old log entries that one node keeps for change feeds."""

    __slots__ = (
        "_bytes",
        "_disk_limit",
        "_store",
        "_stores",
        "_table_bytes",
        "_unopened",
        "bytes_max",
        "count_budget",
        "retry_window_us",
        "unread",
    )

    def __init__(self, store: Store, unread: UnreadChanges) -> None:
        self._store = store
        self.unread = unread
        # Changes that no consumer can read are kept this long if their puts can still be retried,
        # because the response to a retry is rebuilt from its entry.
        self.retry_window_us = 0
        # How many more log entries may be read in this interval to measure each table's stored
        # changes.
        self.count_budget: int = COUNTED_PER_SECOND
        # The sizes of the logs that have not been checked since the start, by partition.
        self._unopened: dict[int, int] = {}
        self.bytes_max: int = RETAINED_CHANGES_BYTES.value
        if store.volatile:
            self.bytes_max = min(self.bytes_max, VOLATILE_RETAINED_BYTES_MAX)
        self._disk_limit = 0  # The highest limit that the disk has allowed since the start.
        self._stores = 1  # The highest number of stores that have shared the disk.
        self._bytes = 0  # The sum of ``accounted_bytes`` over all logs.
        # The sums of ``accounted_table_bytes`` over all logs, by ``_share_key``.
        self._table_bytes: dict[bytes, int] = {}

    @property
    def size_bytes(self) -> int:
        """The size of the old entries in all logs."""
        return self._bytes + sum(self._unopened.values())

    def fit_disk(self, capacity: int, stores: int = 1) -> None:
        """Adapt the limit to the store's capacity, which is 0 if it is unknown.

        The limit falls only when the number of ``stores`` that share the disk rises. Otherwise,
        another program that fills the disk for a minute would cost consumers their changes.
        """
        if stores > self._stores:
            self._stores, self._disk_limit = stores, 0
        limit = min(
            max(capacity // DISK_DIVISOR, SMALL_DISK_BYTES_MIN), RETAINED_CHANGES_BYTES.value
        )
        if capacity and limit > self._disk_limit:
            self.bytes_max = limit if self._disk_limit else min(limit, self.bytes_max)
            self._disk_limit = limit

    def renew_budget(self, interval_ms: int) -> None:
        self.count_budget = COUNTED_PER_SECOND * interval_ms // 1000

    def add_unopened(self, partition: int, state: bytes) -> None:
        self._unopened[partition] = stored_change_bytes(state)

    def enforce(self, log: RaftLog, wall: int, log_count: int) -> bool:
        """Discard a batch of a log's expired or excess entries. Return whether work remains."""
        before = wall - wall % max(RETENTION_US.value // EXPIRY_STEPS, 1) - RETENTION_US.value
        self._account(log)
        has_more = False
        excess: dict[bytes, int] = {}
        until = NEVER  # Only older entries are discarded as excess.
        seeks_unread = (
            UNREAD_NODE_DIVISOR * self._bytes > self.bytes_max and self.unread.may_discard
        )
        try:
            # Counting reads every entry, so a node with plenty of space does without it.
            if seeks_unread or 4 * self._bytes > self.bytes_max:
                has_more = self._count(log)
                self._account(log)
                excess = self._excess(log, log_count)
            if seeks_unread and not excess:
                until = self._add_unread(log, excess)
                if log.saved_put_ids.is_in_use and self.retry_window_us:
                    until = min(until, wall - self.retry_window_us)
            for table_id, table in log.history.tables.items():
                due_before = max(before, until) if table_id in excess else before
                if table.spared_bytes and table.spared_since < due_before:
                    self._discard_spared(log, table_id, wall, before, until, excess)
                    has_more = True
                if table.spared_bytes:
                    excess.pop(table_id, 0)  # Its entries in the log are newer, and must go later.
        except EngineFailed:
            return True  # The store reports the failure, and the next check tries again.
        if excess or log.first_stored_time < before:
            has_more = self._trim(log, wall, before, until, excess) or has_more
        self._account(log)
        return has_more

    def forget(self, log: RaftLog) -> None:
        """Subtract the size of a log from the node's totals."""
        self._unopened.pop(log.partition, 0)
        self._bytes -= log.accounted_bytes
        for table_id, size in log.accounted_table_bytes.items():
            self._table_bytes[table_id] -= size
            if not self._table_bytes[table_id]:
                del self._table_bytes[table_id]
        log.accounted_bytes = 0
        log.accounted_table_bytes.clear()

    def _account(self, log: RaftLog) -> None:
        """Update a log's share of the node's totals."""
        self.forget(log)
        log.accounted_bytes = log.retained_bytes
        for table_id, table in log.history.tables.items():
            size = table.size_bytes
            if size:
                log.accounted_bytes += table.spared_bytes
                key = self._share_key(log, table_id)
                log.accounted_table_bytes[key] = size
                self._table_bytes[key] = self._table_bytes.get(key, 0) + size
        self._bytes += log.accounted_bytes

    def _share_key(self, log: RaftLog, table_id: bytes) -> bytes:
        """Return the key of a table's share of the node's space. It begins with the table id.

        The catalog has a share for each log, because the order of a busy stream would otherwise
        push out the orders of all other streams.
        """
        if self.unread.is_catalog(table_id):
            return table_id + log.partition.to_bytes(2, "big")
        return table_id

    def _count(self, log: RaftLog) -> bool:
        """Add a batch of compacted entries to their tables' sizes. Return whether more remain."""
        history = log.history
        # Compatibility with data of 0.2.0: it counted all changes of the catalog as one table.
        if history.format < FORMAT:
            history.reset_sizes()
        first = max(history.counted_index + 1, log.first_stored_index)
        end = min(first + min(SCAN_ENTRIES, self.count_budget), log.compacted_index + 1)
        self.count_budget -= max(0, end - first)
        for index in range(first, end):
            entry = log.entry_at(index)
            if entry:
                history.table(self.unread.table_of(entry)).log_bytes += len(entry)
            elif self._store.buffer.unavailable_reason:
                return True
            history.counted_index = index
        return end <= log.compacted_index

    def _excess(self, log: RaftLog, log_count: int) -> dict[bytes, int]:
        """Return the bytes to discard from a log, for each table that exceeds its share.

        A table loses entries only in logs that hold more than an equal part of its share. A few
        busy partitions can therefore use most of the space.
        """
        excess: dict[bytes, int] = {}
        if RETAINED_CHANGES_BYTES.note(self._bytes > self.bytes_max):
            share = fair_share(list(self._table_bytes.values()), self.bytes_max)
            for key, size in log.accounted_table_bytes.items():
                surplus = min(self._table_bytes[key] - share, size - share // log_count)
                if surplus > 0:
                    excess[key[:TABLE_ID_BYTES]] = surplus
        return excess

    def _add_unread(self, log: RaftLog, excess: dict[bytes, int]) -> int:
        """Add the changes that nobody can read to ``excess``, if discarding them is worthwhile.

        Return the time before which all of them are known to be unreadable.
        """
        until, other_bytes = NEVER, 0
        for table_id, table in log.history.tables.items():
            unread_before = self.unread.before(table_id) if table.size_bytes else 0
            if unread_before > 0:
                excess[table_id] = table.size_bytes
                until = min(until, unread_before)
            elif table_id:
                other_bytes += table.log_bytes
        least = max(self.bytes_max // UNREAD_LOG_DIVISOR, other_bytes // UNREAD_COPY_FACTOR)
        if sum(excess.values()) < least:
            excess.clear()
        return until

    def _forget_unread_horizons(self, log: RaftLog) -> None:
        """Keep these recent horizons from being merged into the one that applies to all tables."""
        tables = log.history.tables
        if UNREAD_HORIZONS_MAX.is_exceeded_by(len(tables)):
            unread = [
                (table.horizon, table_id)
                for table_id, table in tables.items()
                if not table.size_bytes and table.horizon.time < self.unread.before(table_id)
            ]
            for _, table_id in sorted(unread)[: -UNREAD_HORIZONS_MAX.value]:
                del tables[table_id]

    def _discard_spared(
        self,
        log: RaftLog,
        table_id: bytes,
        wall: int,
        before: int,
        until: int,
        excess: dict[bytes, int],
    ) -> None:
        """Discard up to a batch of a table's spared entries. Raises ``EngineFailed``."""
        table, end = log.history.table(table_id), log.first_stored_index
        count = 0
        is_due = True
        while is_due and table.spared_bytes and count < SCAN_ENTRIES:
            first = table.horizon.log_index + 1
            entries = read_spared(self._store, log.partition, table_id, first, end).entries
            if not entries:  # The remaining entries are damaged.
                log.record_discarded(table_id, Horizon(end - 1, wall))
                table.spared_bytes = 0
            for index, entry in entries:
                table.spared_since = term_and_time(entry)[1]
                is_due = table.spared_since < (max(before, until) if table_id in excess else before)
                if not is_due:
                    break
                log.record_discarded(table_id, Horizon(index, table.spared_since))
                table.spared_bytes = max(0, table.spared_bytes - len(entry))
                _reduce(excess, table_id, len(entry))
                count += 1
        # Save the horizon first, so that a crash cannot leave an unrecorded gap.
        log.save()
        self._store.drop_range(
            spared_key(log.partition, table_id, 0),
            spared_key(log.partition, table_id, table.horizon.log_index + 1),
        )

    def _trim(
        self, log: RaftLog, wall: int, before: int, until: int, excess: dict[bytes, int]
    ) -> bool:
        """Remove a batch of entries from the start of a log. Return whether more may be due."""
        history, first = log.history, log.first_stored_index
        log.first_stored_time = 0
        for index in range(first, min(first + SCAN_ENTRIES, log.compacted_index + 1)):
            entry = log.entry_at(index)
            if not entry and self._store.buffer.unavailable_reason:
                break
            time = term_and_time(entry)[1] if entry else wall
            if entry and time >= before and (not excess or time >= until):
                log.first_stored_time = time
                break
            if not history.first_index:
                log.begin_history(time)
            if entry:
                self._discard_or_spare(log, index, entry, before, excess)
            else:
                # The damaged entry may have belonged to any table, so all sizes are counted again.
                history.forget_up_to(Horizon(index, time))
                history.reset_sizes()
            log.retained_bytes = max(0, log.retained_bytes - len(entry))
            history.first_index = log.first_stored_index = index + 1
        if log.first_stored_index > log.compacted_index:
            log.retained_bytes = 0  # The sizes of damaged entries could not be subtracted.
        if log.first_stored_index > first:
            if not history.joined_at:  # The horizons are also the progress of a running copy.
                self._forget_unread_horizons(log)
                history.limit_size(before)
            log.save()
            self._store.drop_range(
                log_key(log.partition, 0), log_key(log.partition, log.first_stored_index)
            )
        return log.first_stored_index - first == SCAN_ENTRIES

    def _discard_or_spare(
        self, log: RaftLog, index: int, entry: bytes, before: int, excess: dict[bytes, int]
    ) -> None:
        """Record that the first entry leaves the log, and keep a copy unless it is due."""
        table_id, time = self.unread.table_of(entry), term_and_time(entry)[1]
        table = log.history.table(table_id)
        if index <= log.history.counted_index:
            table.log_bytes = max(0, table.log_bytes - len(entry))
        is_due = not table_id or RETENTION_US.note(time < before) or table_id in excess
        if is_due and not table.spared_bytes:
            log.record_discarded(table_id, Horizon(index, time))
            _reduce(excess, table_id, len(entry))
        else:
            if not table.spared_bytes:
                table.spared_since = time
            table.spared_bytes += len(entry)
            self._store.put(spared_key(log.partition, table_id, index), entry)


def _reduce(excess: dict[bytes, int], table_id: bytes, size: int) -> None:
    """Subtract a discarded entry from a table's excess, and remove the table if none is left."""
    remaining = excess.pop(table_id, 0) - size
    if remaining > 0:
        excess[table_id] = remaining

"""Reads a table's committed changes from this node's Raft logs, for ``change_feed.py``.

**Recreated tables.** A position does not name its table, and a consumer keeps its position when the
table is dropped and created again. A read for the old table must therefore never pass an entry of
the new one. Raft can deliver such an entry before this node has heard of the drop, so a read stops
at an entry of an unknown table, or of another table with the same name. If that lasts, the entry's
table id decides, because the ids of atomic tables are derived from their names. The read passes an
unrelated table's entry. At a successor's entry, it reports that this owner cannot continue, so that
the consumer is served by another owner or gets an error.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from kvorum.base.thresholds import CHANGES_PAGE_BYTES, RETENTION_US
from kvorum.features.atomic.mutations import index_of
from kvorum.features.atomic.raft.entry import (
    EXPIRED,
    changed_table_of,
    changes_of,
    log_key,
    previous_record_of,
    term_and_time,
)
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.history import end_of_spared, read_spared
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.model.records.stored_record import record_offset
from kvorum.model.tables import TableSettings
from kvorum.protocol.core import Core
from kvorum.protocol.tables.table_ids import ids_from_name
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages.changes import GONE, NO_ANSWER, NOW, OLDEST, ChangesAnswer

# The approximate limit on the bytes of Raft log entries that are read for one response. A log is
# shared by all atomic tables, so most entries may be irrelevant to the consumer.
READ_BYTES: Final = 1 << 20
# How long reads stop at the entries of a possible successor of their table. The wait must end,
# because a table's settings can be lost with their disks, and a name conflict can last.
SUCCESSOR_WAIT_US: Final = 30_000_000
# A successor is recognized even if this node has missed this many recreations of the table.
SUCCESSORS_MAX: Final = 256


class _Read:
    """A response that is being built."""

    __slots__ = (
        "changes_max",
        "read_bytes",
        "response",
        "response_bytes",
        "successor_ids",
        "table",
    )

    def __init__(self, table: TableSettings, response: ChangesAnswer, changes_max: int) -> None:
        self.table = table
        self.changes_max = changes_max
        self.response = response
        self.read_bytes = self.response_bytes = 0
        self.successor_ids: set[bytes] = set()  # Computed when first needed.

    @property
    def is_full(self) -> bool:
        return (
            CHANGES_PAGE_BYTES.is_reached_by(self.response_bytes)
            or self.read_bytes >= READ_BYTES
            or 0 < self.changes_max <= len(self.response.changes)
        )

    def add(self, partition: int, index: int, entry: bytes) -> None:
        time, expired = term_and_time(entry)[1], entry[1] & EXPIRED != 0
        # A log entry stores the overwritten record only for the first key that it changes.
        previous = previous_record_of(entry)
        for key, stored in changes_of(entry):
            record_index = index_of(stored, record_offset(stored))
            self.response.changes.append((partition, record_index, time, expired, key, stored))
            self.response.details.append((index, previous))
            self.response_bytes += len(key) + len(stored) + len(previous)
            previous = b""


def _is_at_end(log: RaftLog, index: int) -> bool:
    """Return whether an index is the end of a healthy log that has applied all its entries."""
    return (
        log.applied_index == log.last_index
        and index in (log.last_index, NOW)
        and log.is_readable
        and log.is_voting
        and not log.is_uninitialized
    )


class ChangeReader:
    """Responds to change feed queries as one owner."""

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups
        # When a read first stopped at an entry of each table, by table id.
        self._stopped_at: dict[bytes, int] = {}

    def read(
        self, request: int, table_id: bytes, position: list[int], changes_max: int = 0
    ) -> ChangesAnswer:
        """Return a table's committed changes after a position."""
        response = ChangesAnswer(request, [NO_ANSWER] * len(position), [])
        table = self._core.registry.live(table_id)
        if table is None:
            return response
        read = _Read(table, response, changes_max)
        groups = self._groups
        owns, logs = groups.primary_region.owns, groups.logs
        for partition, index in enumerate(position[: self._core.ring.partitions]):
            if index == NO_ANSWER or not owns(partition):
                continue
            log = logs.get(partition)
            # ``find`` makes a log active. If every read did that to every log, the next periodic
            # check would visit all of them, which costs several times as much as the read.
            if log is None or not _is_at_end(log, index):
                log = groups.find(partition)
            elif index > 0:
                response.position[partition] = index
                continue
            if log is not None and not log.is_readable:
                continue  # Another owner may be able to read its own replica of the log.
            if (index == NOW and not self._is_current(partition, log)) or (
                index == OLDEST and log is not None and self._has_joined_recently(log)
            ):
                response.uncertain.append(partition)
            response.position[partition] = self._read_log(read, log, index)
        return response

    def _is_current(self, partition: int, log: RaftLog | None) -> bool:
        """Return whether this replica has applied every entry that it has ever acknowledged."""
        core = self._core
        if not core.ring.is_settled(partition) or self._groups.primary_region.is_moving:
            return False
        if log is None:
            return core.partitions.get(partition).complete
        return log.is_voting and log.applied_index == log.last_index

    def _has_joined_recently(self, log: RaftLog) -> bool:
        return log.history.joined_at > self._core.peer_clocks.wall - RETENTION_US.value

    def _read_log(self, read: _Read, log: RaftLog | None, index: int) -> int:
        """Add one log's changes after ``index`` to the response, and return the new index."""
        if log is None or not log.last_index:
            return GONE if index > 0 else 0
        if index <= 0 and log.is_new:
            # Keep the consumer at position 0. This log has no committed entry yet, so a new leader
            # may still replace the whole log with one that starts at a different index.
            return 0
        if index in (NOW, log.applied_index):
            return log.applied_index
        if index > log.applied_index:
            read.response.ahead.append(log.partition)
            return index
        if log.awaits_changes(read.table.id, index):
            return NO_ANSWER
        horizon = log.horizon_of(read.table.id)
        if index == OLDEST or (index == 0 and log.has_all_changes(read.table.id)):
            index = horizon
        if index >= horizon:
            index = index if read.is_full else self._read_entries(read, log, index)
            whole_log = log_key(log.partition, 0), end_of_spared(log.partition)
            if index == GONE and log.awaits_entry(*whole_log):
                return NO_ANSWER
        else:
            index = GONE
        if index == GONE and self._core.store.buffer.unavailable_reason:
            return NO_ANSWER
        if index < log.applied_index:
            read.response.unread.append(log.partition)
        return index

    def _read_entries(self, read: _Read, log: RaftLog, start: int) -> int:
        reached = start
        for index, entry in self._entries_after(log, read.table.id, start):
            if not entry:
                failure = NO_ANSWER if entry is None else GONE
                return reached if reached > start else failure
            table_id = changed_table_of(entry)
            if table_id == read.table.id:
                read.add(log.partition, index, entry)
            elif table_id and self._may_succeed(read.table, table_id):
                now = self._core.env.now
                if now < self._stopped_at.setdefault(table_id, now) + SUCCESSOR_WAIT_US:
                    return reached
                if self._is_successor(read, table_id):
                    return reached if reached > start else GONE
            reached = index
            read.read_bytes += len(entry)
            if read.is_full:
                return reached
        return log.applied_index

    def _entries_after(
        self, log: RaftLog, table_id: bytes, start: int
    ) -> Iterator[tuple[int, bytes | None]]:
        """Yield a table's spared entries and then all applied ones.

        A damaged entry is empty. None means that the engine has failed, which may be temporary.
        """
        store, first = self._core.store, start + 1
        while first < log.first_stored_index:
            try:
                spared = read_spared(store, log.partition, table_id, first, log.first_stored_index)
            except EngineFailed:
                yield first, None
                return
            if spared.is_damaged:
                yield first, b""
                return
            yield from spared.entries
            first = spared.end
        for index in range(first, log.applied_index + 1):
            yield index, log.entry_at(index)

    def _may_succeed(self, table: TableSettings, other_id: bytes) -> bool:
        """Return whether another table may have replaced ``table`` without this node knowing."""
        other = self._core.registry.by_id(other_id)
        return other is None or (not other.dropped and other.name == table.name)

    def _is_successor(self, read: _Read, other_id: bytes) -> bool:
        """Return whether another table was created under the name of the table being read."""
        if not read.successor_ids:
            ids = ids_from_name(self._core.registry, self._core.ring.hash_key, read.table.name)
            read.successor_ids.update(islice(ids, SUCCESSORS_MAX + 1))
        return other_id in read.successor_ids

"""The due index: a stored list of the work that records need, ordered by due time.

Each partition has one queue of rows for each kind of work. A queue that is blocked, for example
because its partition has no leader, therefore keeps its rows where they are and delays no other.
Memory holds only the position at which each queue begins.

A row is only a reminder to read a record again, so an outdated row is harmless. Rows are local to a
replica, and are not replicated, hashed or backed up. ``record_store.py`` adds them, and
``due_work.py`` acts on them.

The rows have format 1:

    row key     06, u16 BE partition, u8 queue, u64 BE due time, first 256 bytes of the engine key,
                XXH3-128 of the engine key if it is longer
    row value   u8 format, u16 length of the rest of the engine key, rest of the engine key, data

These are the queues, by number:

- 0: Examine the record when a value expires, the record becomes removable, or its expired data can
  be discarded.
- 1: Delete a value of an atomic table when it expires.
- 2: Reap the record. The due time is always 0.
- 3: Remove obsolete entries of the version vector. The due time is always 0.
- 4: Unlock a DynamoDB item when its transaction times out or the item expires.
- 5: Compare a DynamoDB index entry with its item, six to seven minutes after the entry was written.
- 6: Release the index entries of an expired item once it is deleted. The row's data is the item's
  stored value.
- 7: Remove the undo values of a DynamoDB item. The due time is the cut of the oldest one.
- 8: Give a commit record its expiry time, when all regions have the writes up to the due time. The
  row's data is the transaction's id.

The key ``00 "due"`` holds the format (u8) and the nonce of the last start in which the index was
complete. Unless that is the previous start, the node rebuilds the rows from its records.
"""

from itertools import product
from struct import Struct
from typing import Final

from xxhash import xxh3_128_digest

from kvorum.model.cluster.ring import Ring
from kvorum.model.keyspace import BEYOND_DUE, KEY_DUE, SPACE_DUE
from kvorum.storage.engine import SCAN_BYTES
from kvorum.storage.store import Store

# The queues. Their numbers are stored.
EXAMINE: Final = 0  # This replica must look at a record, for example because a value expires.
EXPIRE: Final = 1  # The Raft leader must delete a value of an atomic table.
# The next two queues await reap rounds. Their rows have the time 0, so a key has at most one.
REAP: Final = 2  # The whole record can be removed.
RETIRE: Final = 3  # The version vector may have obsolete entries.
UNLOCK: Final = 4  # The transaction that has locked a DynamoDB item has timed out.
CONFIRM: Final = 5  # The write that has claimed a DynamoDB index entry must have ended.
# An expired DynamoDB item must be removed from its secondary indexes. The row stores the item,
# because its record is deleted.
RELEASE: Final = 6
UNDO: Final = 7  # A DynamoDB item has undo values (``model/dynamodb_cuts.py``).
CONCLUDE: Final = 8  # The locks of a transaction that this node has run are all removed.
QUEUES: Final = 9
END_OF_TIME: Final = (1 << 63) - 1  # All rows are due by then.

FORMAT: Final = b"\1"
# A longer engine key continues in the row's value, because engines limit the length of keys.
INLINE_KEY_BYTES: Final = 256
PEEKED_ROWS: Final = 2  # The number of rows at the start of a queue that are read even if not due.
_EMPTY_VALUE: Final = b"\1\0\0"
_row_head: Final = Struct(">cHBQ")  # The key space, the partition, the queue and the due time.
_pack_head: Final = _row_head.pack
_HEAD_BYTES: Final = 12


class DueRow:
    """A decoded row."""

    __slots__ = ("at", "data", "key", "position")

    def __init__(self, position: bytes, value: bytes) -> None:
        # The engine key of the row itself. ``key`` is that of the record to which the row refers.
        self.position = position
        self.at = _time_of(position)
        end = 3 + (value[1] | value[2] << 8)
        self.key = position[_HEAD_BYTES : _HEAD_BYTES + INLINE_KEY_BYTES] + value[3:end]
        self.data = value[end:]


class DueIndex:
    """The queues of one store. Keys are the engine keys of records, and times are wall times."""

    __slots__ = (
        "_buffer",
        "_is_marked",
        "_ring",
        "_starts",
        "_store",
        "latest_wall",
        "reap_counts",
        "rebuild_at",
    )

    def __init__(self, store: Store, ring: Ring) -> None:
        self._store = store
        self._buffer = store.buffer
        self._ring = ring
        # By queue and partition, a position that no row precedes. An empty queue needs no entry.
        self._starts: list[dict[int, bytes]] = [{} for _ in range(QUEUES)]
        # The estimated length of each ``REAP`` queue. An exact count would need a read per delete.
        self.reap_counts: dict[int, int] = {}
        # Records from this engine key on may lack their rows. It is None if the index is complete.
        self.rebuild_at: bytes | None = None
        # The latest wall time on which the rows depend. Rows up to this time may have been removed,
        # and others postponed from it, so the index is rebuilt if the clock goes back.
        self.latest_wall = 0
        self._is_marked = False
        if store.start_count > 1:
            self._find_starts()
            # An earlier release writes records without rows, and does not renew the marker.
            previous_nonce = bytes.fromhex("".join(store.identity.earlier[-1:]))
            if store.get(KEY_DUE) != FORMAT + previous_nonce:
                self.rebuild_at = b""

    def _find_starts(self) -> None:
        if self._store.scan(SPACE_DUE, BEYOND_DUE, 1):
            queues = product(range(QUEUES), range(self._ring.partitions))
            self._buffer.read_ahead([_queue_start(queue, number) for queue, number in queues])
        start = SPACE_DUE
        while rows := self._store.scan(start, BEYOND_DUE, 1):
            _, partition, queue, _ = _row_head.unpack_from(rows[0][0])
            if queue < QUEUES:  # A later release may have more queues.
                self._starts[queue][partition] = rows[0][0]
            start = _queue_start(queue + 1, partition)
        self.reap_counts = dict.fromkeys(self._starts[REAP], 1)

    def update_marker(self) -> None:
        """Store whether the next start may trust the index."""
        store, is_complete = self._store, self.rebuild_at is None
        if is_complete != self._is_marked and store.writable and not store.volatile:
            store.put(KEY_DUE, FORMAT + (store.nonce if is_complete else b"incomplete"))
            self._is_marked = is_complete

    def add(self, queue: int, at: int, key: bytes, data: bytes = b"") -> None:
        """Store a row. This never reads the disk."""
        partition = self._ring.partition_of_engine_key(key)
        position = _position(queue, partition, at, key)
        if not at and self._buffer.is_in_memory(position) and self._buffer.get(position):
            return
        value = _EMPTY_VALUE
        if data or len(key) > INLINE_KEY_BYTES:
            rest = key[INLINE_KEY_BYTES:]
            value = FORMAT + len(rest).to_bytes(2, "little") + rest + data
        self._buffer.put(position, value)
        starts = self._starts[queue]
        if position < starts.get(partition, BEYOND_DUE):
            starts[partition] = position
        if queue == REAP:
            self.reap_counts[partition] = self.reap_counts.get(partition, 0) + 1

    def remove(self, queue: int, at: int, key: bytes) -> None:
        """Remove a row, which need not exist."""
        partition = self._ring.partition_of_engine_key(key)
        position = _position(queue, partition, at, key)
        if position >= self._starts[queue].get(partition, BEYOND_DUE):
            self._buffer.delete(position)
            if queue == REAP and self.reap_counts.get(partition):
                self.reap_counts[partition] -= 1

    def drop(self, partition: int) -> None:
        """Remove a partition's rows, except for the queues that no other replica has."""
        self.reap_counts.pop(partition, None)
        removed = [starts.pop(partition, b"") for starts in self._starts[:RELEASE]]
        if any(removed):
            self._store.drop_range(_queue_start(0, partition), _queue_start(RELEASE, partition))
        if self._starts[UNDO].pop(partition, b""):
            self._store.drop_range(_queue_start(UNDO, partition), _queue_start(UNDO + 1, partition))

    def has(self, queue: int, at: int, key: bytes) -> bool:
        partition = self._ring.partition_of_engine_key(key)
        return self._buffer.get(_position(queue, partition, at, key)) is not None

    def may_be_due(self, queue: int, partition: int, by: int) -> bool:
        """Return False if a queue certainly has no row up to the time ``by``."""
        start = self._starts[queue].get(partition)
        return start is not None and _time_of(start) <= by

    def due_partitions(self, queue: int, by: int) -> list[int]:
        """Return the partitions for which ``may_be_due`` is true."""
        time = by.to_bytes(8, "big")
        starts = self._starts[queue]
        return [partition for partition, start in starts.items() if start[4:_HEAD_BYTES] <= time]

    def bounds(self, queue: int, partition: int, after: bytes) -> tuple[bytes, bytes]:
        """Return the key range with the rows of a queue that follow the position ``after``."""
        end = _queue_start(queue + 1, partition)
        return max(self._starts[queue].get(partition, end), after + b"\0"), end

    def read(self, queue: int, partition: int, most: int, after: bytes = b"") -> list[DueRow]:
        """Return the next rows of a queue, whether due or not. Raises ``EngineFailed``."""
        start, end = self.bounds(queue, partition, after)
        rows = [DueRow(position, value) for position, value in self._store.scan(start, end, most)]
        if not after:
            if rows:
                self._starts[queue][partition] = rows[0].position
            else:
                self._starts[queue].pop(partition, None)
            if queue == REAP and not self.reap_counts.get(partition, 0) > len(rows) == most:
                self.reap_counts[partition] = len(rows)
        return rows

    def read_due(
        self, queue: int, partition: int, most: int, after: bytes, by: int
    ) -> tuple[list[DueRow], bool]:
        """Return the next rows that are due at the time ``by``, and whether more may follow.

        Unlike ``read``, this reads hardly any rows that are not due. Raises ``EngineFailed``.
        """
        rows: list[DueRow] = []
        if not after:
            # These rows also show where the queue begins, and so when it must be read again.
            first = self.read(queue, partition, PEEKED_ROWS)
            rows = [row for row in first if row.at <= by]
            if len(rows) < PEEKED_ROWS:
                return rows, _may_be_cut_short(rows)
            after = rows[-1].position
        start = self.bounds(queue, partition, after)[0]
        end = _position(queue, partition, by + 1, b"")
        if start < end and len(rows) < most:
            found = self._store.scan(start, end, most - len(rows))
            rows += [DueRow(position, value) for position, value in found]
        return rows, len(rows) >= most or _may_be_cut_short(rows)


def _may_be_cut_short(rows: list[DueRow]) -> bool:
    """Return whether the scan of these rows may have ended at its limit of bytes."""
    return 2 * sum([len(row.key) + len(row.data) for row in rows]) > SCAN_BYTES


def _position(queue: int, partition: int, at: int, key: bytes) -> bytes:
    if len(key) > INLINE_KEY_BYTES:
        key = key[:INLINE_KEY_BYTES] + xxh3_128_digest(key)
    return _pack_head(SPACE_DUE, partition, queue, at) + key


def _queue_start(queue: int, partition: int) -> bytes:
    return _pack_head(SPACE_DUE, partition, queue, 0)


def _time_of(position: bytes) -> int:
    return int.from_bytes(position[4:_HEAD_BYTES], "big")

"""Records which changes of each table a replica has discarded from the start of its Raft log.

All atomic tables share a partition's log, and entries leave the log only at its start. When
``retention.py`` discards the changes of one table, it therefore moves the entries of other tables
that lie between them to separate keys. These *spared* entries precede the log's first stored entry.

A consumer can continue from any position at or after its table's *horizon*, which is the table's
last discarded entry. It therefore gets no error just because other tables' entries are gone.

Each replica discards entries on its own. A replica that starts in the middle of the log copies the
older changes from the others, and stores them as spared entries (``history_pages.py``).
"""

from typing import Final, NamedTuple

import msgspec

from kvorum.base.thresholds import HORIZONS_MAX
from kvorum.features.atomic.raft.entry import log_key
from kvorum.storage.store import Store

FORMAT: Final = 2
# The index in the keys of spared entries, which places them after all entries of the log.
SPARED_INDEX: Final = (1 << 64) - 1
READ_ENTRIES: Final = 256
READ_BYTES: Final = 256 << 10


class Horizon(NamedTuple):
    """The point in a log up to which changes may be missing."""

    log_index: int = 0
    time: int = 0  # No missing change was made later than this, by its leader's wall clock.


class TableHistory(msgspec.Struct, array_like=True):
    """One table's share of the compacted entries of one log."""

    horizon: Horizon = Horizon()
    log_bytes: int = 0  # The size of its entries in the log, up to ``LogHistory.counted_index``.
    spared_bytes: int = 0
    spared_since: int = 0  # The time of the oldest spared entry.

    @property
    def size_bytes(self) -> int:
        return self.log_bytes + self.spared_bytes


class LogHistory(msgspec.Struct, array_like=True):
    """The part of a log's persistent state that describes its compacted entries."""

    # The index of the log's first stored entry, or 0 if no removal has been recorded.
    first_index: int = 0
    # Nothing is known about the entries up to this point, so it is a horizon for all tables.
    horizon: Horizon = Horizon()
    is_from_start: bool = False  # Whether the log had no entries before ``horizon``.
    counted_index: int = 0  # The last entry that was added to its table's ``log_bytes``.
    tables: dict[bytes, TableHistory] = {}
    # When this replica started in the middle of the log, or 0 once it has copied the older changes.
    joined_at: int = 0
    # The format in which the tables' ``log_bytes`` were counted.
    format: int = 1
    # Whether the replica was voting until it started in the middle of the log, and has lost
    # nothing since. It then lacks only entries that a majority had without it.
    was_voting: bool = False

    def table(self, table_id: bytes) -> TableHistory:
        """Return a table's history, which is added if necessary."""
        table = self.tables.get(table_id)
        if table is None:
            table = self.tables[table_id] = TableHistory()
        return table

    def horizon_of(self, table_id: bytes) -> Horizon:
        table = self.tables.get(table_id)
        return self.horizon if table is None else max(self.horizon, table.horizon)

    def has_all_changes(self, table_id: bytes) -> bool:
        return self.is_from_start and self.horizon_of(table_id) == self.horizon

    def forget_up_to(self, horizon: Horizon) -> None:
        """Treat the changes of all tables up to ``horizon`` as missing."""
        self.horizon = max(self.horizon, horizon)
        self.is_from_start = False

    def reset_sizes(self) -> None:
        """Have the entries in the log counted again."""
        self.format, self.counted_index = FORMAT, 0
        for table in self.tables.values():
            table.log_bytes = 0

    def limit_size(self, expired_before: int) -> None:
        """Merge the oldest horizons into the common one, so that dropped tables do not pile up.

        A horizon that has not expired stays, because it would cut off the changes of other tables.
        """
        if HORIZONS_MAX.is_exceeded_by(len(self.tables)):
            idle = [(one.horizon, key) for key, one in self.tables.items() if not one.size_bytes]
            for horizon, table_id in sorted(idle)[: -HORIZONS_MAX.value]:
                if horizon.time < expired_before:
                    self.forget_up_to(horizon)
                    del self.tables[table_id]


_EMPTY: Final = LogHistory()


def encode_history(history: LogHistory) -> bytes:
    """Return a history with its length (u32) before it, or ``b""`` if it is empty."""
    if history == _EMPTY:
        return b""
    encoded = msgspec.msgpack.encode(history)
    return len(encoded).to_bytes(4, "little") + encoded


def decode_history(data: bytes) -> LogHistory:
    """Decode the result of ``encode_history``, and ignore anything that follows it."""
    encoded = data[4 : 4 + int.from_bytes(data[:4], "little")]
    return msgspec.msgpack.decode(encoded, type=LogHistory) if encoded else LogHistory()


def spared_key(partition: int, table_id: bytes, index: int) -> bytes:
    """Return the engine key of a spared entry."""
    return log_key(partition, SPARED_INDEX) + table_id + index.to_bytes(8, "big")


def end_of_spared(partition: int) -> bytes:
    """Return an engine key that is higher than those of all entries of a partition."""
    return spared_key(partition, b"\xff" * 8, SPARED_INDEX)


class SparedEntries(NamedTuple):
    """All spared entries of a table from a requested index up to, but excluding, ``end``."""

    entries: list[tuple[int, bytes]]  # Pairs of log index and entry.
    end: int
    is_damaged: bool  # Whether damaged entries are missing.


def read_spared(
    store: Store, partition: int, table_id: bytes, first: int, end: int
) -> SparedEntries:
    """Read the first spared entries in a range of indexes. Raises ``EngineFailed``."""
    low, high = spared_key(partition, table_id, first), spared_key(partition, table_id, end)
    rows = store.scan(low, high, READ_ENTRIES, False, READ_BYTES)
    entries = [(int.from_bytes(key[-8:], "big"), entry) for key, entry in rows]
    if rows and store.scan(rows[-1][0] + b"\0", high, 1):
        end, high = entries[-1][0] + 1, rows[-1][0]
    return SparedEntries(entries, end, store.buffer.holds_damaged(low, high))

"""Keeps the put ids of log entries that are compacted while their puts can still be retried.

A replica normally finds the ids of all recent puts in its uncompacted entries. A large log is
compacted early, though. The ids of all applied entries then move here and are stored in rows of
their own, so that they survive a restart. A replica that starts in the middle of the log copies
them from its leader before it votes (``features/atomic/put_id_transfer.py``).

Rows have no time, because a wall clock can jump across a restart. Loaded or copied ids count as
new, and are thus kept longer than necessary, but never too briefly.

The rows have format 1. A key is ``SPACE_PUT_IDS``, the partition (u16 BE) and an index (u64 BE).

- With the highest log index of its ids in the key, a value is the format (u8), followed by pairs of
  a put id (16 bytes) and the log index of its entry (u64).
- With the index 0 in the key, a value is the format (u8) and a log index (u64). It says that the
  ids of the entries up to that index have not been copied yet.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from kvorum.base.thresholds import PUT_IDS_PER_ROW
from kvorum.model.binary import u64
from kvorum.model.keyspace import SPACE_PUT_IDS
from kvorum.storage.store import Store

FORMAT: Final = b"\x01"
PUT_ID_BYTES: Final = 16
PAIR_BYTES: Final = 24
GAP_INDEX: Final = 0
SCAN_ROWS: Final = 64

PutIdPairs = list[tuple[bytes, int]]  # Put ids, each with the log index of its entry.
Rows = list[tuple[bytes, bytes]]


def row_key(partition: int, index: int) -> bytes:
    return SPACE_PUT_IDS + partition.to_bytes(2, "big") + index.to_bytes(8, "big")


def read_rows(store: Store) -> dict[int, Rows]:
    """Return the rows of all logs, by partition. Raises ``EngineFailed``."""
    found: dict[int, Rows] = {}
    low, high = SPACE_PUT_IDS, SPACE_PUT_IDS + b"\xff" * 11
    while rows := store.scan(low, high, SCAN_ROWS):
        for key, value in rows:
            found.setdefault(int.from_bytes(key[-10:-8], "big"), []).append((key, value))
        low = rows[-1][0] + b"\0"
    return found


def decode_pairs(encoded: bytes) -> PutIdPairs:
    return [
        (encoded[at : at + PUT_ID_BYTES], u64(encoded, at + PUT_ID_BYTES))
        for at in range(0, len(encoded) - PAIR_BYTES + 1, PAIR_BYTES)
    ]


class PutIdBatch:
    """The ids of one row, which expire together."""

    __slots__ = ("encoded", "last_index", "noted_at")

    def __init__(self, last_index: int, noted_at: int, encoded: bytes) -> None:
        self.last_index = last_index  # The highest log index of its ids.
        self.noted_at = noted_at
        self.encoded = encoded


class SavedPutIds:
    """The ids that one replica keeps apart from its log entries."""

    __slots__ = (
        "_clock", "_gap_noted_at", "_partition", "_store", "batches", "gap_index",
        "index_by_id", "is_awaited",
    )  # fmt: skip

    def __init__(self, store: Store, partition: int, clock: Callable[[], int]) -> None:
        self._store = store
        self._partition = partition
        self._clock = clock
        self.index_by_id: dict[bytes, int] = {}
        self.batches: deque[PutIdBatch] = deque()  # Oldest first.
        # If not 0, the ids of recent entries up to this index may be missing.
        self.gap_index = 0
        self._gap_noted_at = 0
        # Whether the leader has yet to be asked for those ids. It may lack some of them too.
        self.is_awaited = False

    def load(self, rows: Rows) -> None:
        """Take over the log's result of ``read_rows``."""
        for key, value in rows:
            assert value[:1] == FORMAT, "the put ids of a Raft log have an unknown format"
            index = int.from_bytes(key[-8:], "big")
            if index == GAP_INDEX:
                self._note_gap(u64(value, 1))
            else:
                self.index_by_id.update(decode_pairs(value[1:]))
                self.batches.append(PutIdBatch(index, self._clock(), value[1:]))

    @property
    def is_in_use(self) -> bool:
        """Whether the log's uncompacted entries lack the id of some recent put."""
        return self.gap_index != 0 or len(self.batches) > 0

    def add(self, pairs: PutIdPairs) -> None:
        """Remember and store the ids of committed entries."""
        new = [pair for pair in pairs if pair[0] not in self.index_by_id]
        self.index_by_id.update(new)
        PUT_IDS_PER_ROW.note(len(new) > PUT_IDS_PER_ROW.value)
        for start in range(0, len(new), PUT_IDS_PER_ROW.value):
            part = new[start : start + PUT_IDS_PER_ROW.value]
            encoded = b"".join([put_id + index.to_bytes(8, "little") for put_id, index in part])
            last_index = max([index for _, index in part])
            self._write_row(last_index, encoded)
            self.batches.append(PutIdBatch(last_index, self._clock(), encoded))

    def _write_row(self, index: int, content: bytes) -> None:
        self._store.put(row_key(self._partition, index), FORMAT + content)

    def batch_after(self, index: int) -> PutIdBatch | None:
        """Return the batch with the lowest ``last_index`` above an index, if any."""
        found: PutIdBatch | None = None
        for batch in self.batches:
            if batch.last_index > index and (found is None or batch.last_index < found.last_index):
                found = batch
        return found

    def open_gap(self, index: int) -> None:
        """Record that the ids up to an index must be copied. Call this before the log restarts."""
        self._note_gap(index)
        self._write_row(GAP_INDEX, index.to_bytes(8, "little"))

    def _note_gap(self, index: int) -> None:
        self.gap_index, self._gap_noted_at, self.is_awaited = index, self._clock(), True

    def close_gap(self) -> None:
        self.gap_index, self.is_awaited = 0, False
        self._store.delete(row_key(self._partition, GAP_INDEX))

    def expire(self, before: int) -> None:
        """Forget the ids, and a gap, that were noted before a time."""
        if self.gap_index and self._gap_noted_at < before:
            self.close_gap()
        while self.batches and self.batches[0].noted_at < before:
            batch = self.batches.popleft()
            for put_id, _ in decode_pairs(batch.encoded):
                self.index_by_id.pop(put_id, 0)
            self._store.delete(row_key(self._partition, batch.last_index))

    @property
    def oldest_time(self) -> int:
        """When the oldest ids or the gap were noted, or the current time if there are none."""
        time = self._gap_noted_at if self.gap_index else self._clock()
        return min(time, self.batches[0].noted_at) if self.batches else time

    def delete(self) -> None:
        self.expire(self._clock() + 1)

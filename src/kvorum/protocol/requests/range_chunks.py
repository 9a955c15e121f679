"""Reads chunks of a key range, and compares them with another node's chunks.

A *chunk* is the next part of a range: up to ``ROWS_MAX`` records, or about 64 KiB. It is read
within one event loop iteration. A node compares at most ``CHUNKS_PER_ITERATION_MAX`` chunks per
iteration and tells further peers to retry, so that many or long range reads do not delay other
requests.

The coordinator sends the hashes of its records. A replica whose records have the same hashes sends
an empty response. Otherwise it returns the records that the coordinator lacks, and identifies the
hashes for which it has no record.

A *probe* skips tombstones. It asks only how far a replica has no live record, which the replica
usually remembers (``protocol/replicas/dead_ranges.py``).
"""

from typing import Final

from kvorum.model.key_hashing import (
    SECOND_HASH_OFFSET,
    SORT_KEY_OFFSET,
    SPACE_HINTS,
    SPACE_RECORDS,
    TABLE_ID_OFFSET,
    table_id_of,
)
from kvorum.model.merkle import entry_hash
from kvorum.model.records.hint import stored_record_of_hint
from kvorum.model.records.liveness import is_live, live_until
from kvorum.model.records.stored_record import record_of, record_offset
from kvorum.protocol.environment import Environment
from kvorum.protocol.replicas.dead_ranges import DeadRanges, DeadRun
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import READ_BYTES, ROWS_MAX, Scanner
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.storage.prefetch import Wait
from kvorum.storage.store import Store
from kvorum.wire.messages.ranges import RangeChunkQuery, RangeChunkResponse

# Range reads proceed in parts called chunks. This node serves at most this many chunks to its peers
# in one event loop iteration.
CHUNKS_PER_ITERATION_MAX: Final = 4
HASH_BYTES: Final = 8
# A search for live records reads at most this many chunks in one event loop iteration.
SEARCH_CHUNKS_MAX: Final = 8
# For each dead record that such a search has met, its next chunk has this many additional rows. A
# poll of a queue thus passes the last job's tombstone without reading a whole chunk of jobs.
ROWS_PER_DEAD_RECORD: Final = 3


class RangeChunk:
    """The records that one node has in a part of a range."""

    __slots__ = ("damaged", "end", "start", "stored_records")

    def __init__(
        self, start: bytes, end: bytes, stored_records: dict[bytes, bytes], damaged: bool = False
    ) -> None:
        # The chunk contains all records from ``start`` (inclusive) to ``end`` (exclusive).
        self.start = start
        self.end = end
        # Stored records by engine key, in the order in which they were read.
        self.stored_records = stored_records
        self.damaged = damaged  # Whether the range also contains records that cannot be read.

    def hashes(self) -> bytes:
        """Return the concatenated hashes of the records."""
        return b"".join(
            entry_hash(key, copy).to_bytes(HASH_BYTES, "little")
            for key, copy in self.stored_records.items()
        )


class LiveChunk(RangeChunk):
    """A chunk that has only the live records of one table."""

    __slots__ = ("dead_count", "dead_runs", "is_recalled", "parts")

    def __init__(self, start: bytes, end: bytes) -> None:
        super().__init__(start, end, {})
        self.dead_count = 0  # The number of records that were read and left out.
        self.dead_runs: list[DeadRun] = []
        # The bounds of what remains of the chunk without the dead ranges that were skipped.
        self.parts: list[tuple[bytes, bytes]] = []
        # Whether the chunk repeats another read's unconfirmed result, and nothing was read for it.
        self.is_recalled = False

    def add_part(self, low: bytes, high: bytes) -> None:
        if self.parts and (self.parts[-1][1] == low or self.parts[-1][0] == high):
            last_low, last_high = self.parts.pop()
            low, high = min(low, last_low), max(high, last_high)
        if low < high:
            self.parts.append((low, high))

    def add_dead_start(self, table_id: bytes, chunk: RangeChunk, reverse: bool, wall: int) -> None:
        """Add the dead records with which ``chunk`` begins to ``dead_runs``."""
        last, count, since = b"", 0, 0
        for key, stored in chunk.stored_records.items():
            until = live_until(stored, record_offset(stored))
            if until > wall:
                break
            last, count, since = key, count + 1, max(since, until)
        if not count:
            return
        low, high = (last, chunk.end) if reverse else (chunk.start, last + b"\0")
        runs = self.dead_runs
        if runs and (runs[-1].high == low or runs[-1].low == high):
            other = runs.pop()
            low, high = min(low, other.low), max(high, other.high)
            since, count = max(since, other.since), count + other.count
        runs.append(DeadRun(table_id, low, high, since, count))


class ChunkReader:
    """Reads chunks from the local store, for this node's range reads and for its peers."""

    __slots__ = (
        "_backward",
        "_counted_at",
        "_env",
        "_forward",
        "_lost_leaves",
        "_served",
        "_store",
        "_table_stats",
        "confirmed_ranges",
        "dead_ranges",
    )

    def __init__(self, env: Environment, store: Store, records: RecordStore) -> None:
        self._env = env
        self._store = store
        self._table_stats = records.table_stats
        self._lost_leaves = records.lost_leaves
        self.dead_ranges = DeadRanges(records)
        # The dead ranges that do not rest on this node's disk alone.
        self.confirmed_ranges = DeadRanges(records)
        self._forward = Scanner(store)
        self._backward = Scanner(store, reverse=True)
        # The start time of the event loop iteration to which the count in ``_served`` applies.
        self._counted_at = -1
        self._served = 0

    def read(
        self, start: bytes, end: bytes, reverse: bool, hinted: bool, most: int = ROWS_MAX
    ) -> RangeChunk:
        """Read the next chunk between two engine keys, from the hints if ``hinted`` is set.

        Raises ``EngineFailed``.
        """
        if hinted:
            start, end = _to_hint_space(start), _to_hint_space(end)
        walk = self._backward if reverse else self._forward
        walk.begin(start, end)
        rows = walk.read(most)
        low, high = (walk.end, end) if reverse else (start, walk.at)
        damaged = self._store.buffer.holds_damaged(low, high) or self._has_lost_leaf(low, high)
        if hinted:
            rows = [(SPACE_RECORDS + key[1:], stored_record_of_hint(hint)) for key, hint in rows]
            low, high = _to_record_space(low), _to_record_space(high)
        return RangeChunk(low, high, dict(rows), damaged)

    def read_table(self, table_id: bytes, start: bytes, end: bytes) -> RangeChunk:
        """Read the next chunk of one table's records. Raises ``EngineFailed``."""
        walk = TableScanner(self._store, self._table_stats, table_id, start, end)
        rows = walk.read(ROWS_MAX)
        damaged = self._has_lost_leaf(start, walk.at) or any(
            start <= key < walk.at and key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == table_id
            for key in self._store.buffer.quarantined()
        )
        return RangeChunk(start, walk.at, dict(rows), damaged)

    def _has_lost_leaf(self, start: bytes, end: bytes) -> bool:
        lost = self._lost_leaves
        return len(lost.numbers) > 0 and len(lost.starts_between(start, end)) > 0

    def read_live(
        self, table_id: bytes, start: bytes, end: bytes, reverse: bool, wall: int, most: int
    ) -> LiveChunk:
        """Read about ``most`` of a table's next records that are live at the time ``wall``.

        The result may be empty although more records follow. Raises ``EngineFailed``.
        """
        chunk = self._read_between(self.dead_ranges, table_id, start, end, reverse, wall, most)
        for run in chunk.dead_runs:
            self.dead_ranges.add(run)
        return chunk

    def read_for_check(
        self, table_id: bytes, start: bytes, end: bytes, reverse: bool, wall: int, most: int
    ) -> LiveChunk:
        """Like ``read_live``, but skip only confirmed ranges, and remember nothing.

        The caller must have the result's ``parts`` confirmed. They contain few enough records for
        another replica to read them in one step.
        """
        ranges = self.confirmed_ranges
        low, high = ranges.skip(table_id, start, end, reverse, wall)
        rest_low, rest_high = ranges.skip_proposed(table_id, low, high, reverse, wall, ROWS_MAX)
        if rest_low == low and rest_high == high:
            return self._read_between(ranges, table_id, start, end, reverse, wall, most)
        # Another request has just read these tombstones. If each of a queue's consumers read them
        # again, a new leader would have that many times the work.
        chunk = LiveChunk(rest_high, end) if reverse else LiveChunk(start, rest_low)
        chunk.parts.append((rest_high, high) if reverse else (low, rest_low))
        chunk.is_recalled = True
        return chunk

    def _read_between(
        self,
        skipped: DeadRanges,
        table_id: bytes,
        start: bytes,
        end: bytes,
        reverse: bool,
        wall: int,
        most: int,
    ) -> LiveChunk:
        """Read the next live records that are outside the ranges in ``skipped``."""
        result = LiveChunk(start, end)
        live, size = result.stored_records, 0
        bytes_max = READ_BYTES * max(1, most // ROWS_MAX)
        is_one_key = reverse or start[:TABLE_ID_OFFSET] == end[:TABLE_ID_OFFSET]
        # If the store is cold, only the first ``ROWS_MAX`` consecutive rows have been prefetched.
        is_cold, rows_max = self._store.buffer.is_cold, ROWS_MAX
        for _ in range(SEARCH_CHUNKS_MAX):
            low, high = skipped.skip(table_id, start, end, reverse, wall)
            if is_cold and result.parts and (low != start or high != end):
                break
            start, end = low, high
            if start >= end:
                break
            if is_one_key:
                wanted = most - len(live) + ROWS_PER_DEAD_RECORD * result.dead_count
                chunk = self.read(start, end, reverse, False, min(wanted, rows_max))
            else:
                chunk = self.read_table(table_id, start, end)
            start, end = (start, chunk.start) if reverse else (chunk.end, end)
            result.add_part(chunk.start, chunk.end)
            result.damaged = chunk.damaged
            for key, stored in chunk.stored_records.items():
                size += len(stored)
                if not is_live(stored, record_offset(stored), wall):
                    result.dead_count += 1
                elif table_id_of(key) == table_id:
                    live[key] = stored
            if chunk.damaged or not (is_one_key or result.dead_count):
                break
            if result.dead_count:
                result.add_dead_start(table_id, chunk, reverse, wall)
            if is_cold:
                rows_max -= len(chunk.stored_records) if is_one_key else rows_max
            if len(live) >= most or size > bytes_max or rows_max <= 0:
                break
        if reverse:
            result.start = end
        else:
            result.end = start
        return result

    def probe(self, start: bytes, end: bytes, reverse: bool, hinted: bool, wall: int) -> RangeChunk:
        """Return the bounds of the next part of a range that has no live record.

        The part may be empty. Raises ``EngineFailed``.
        """
        chunk: RangeChunk
        if hinted:
            chunk = self.read(start, end, reverse, True)
        else:
            chunk = self.read_live(table_id_of(start), start, end, reverse, wall, 1)
        low, high = chunk.start, chunk.end
        for key in chunk.stored_records:
            low, high = (max(low, key + b"\0"), high) if reverse else (low, min(high, key))
        return RangeChunk(low, high, {}, chunk.damaged)

    def prefetch(self, start: bytes, end: bytes, reverse: bool, wait: Wait, wall: int = 0) -> bool:
        """Return whether ``read`` can run now. If not, add the read in a thread to ``wait``.

        With ``wall``, this prepares for ``probe`` instead.
        """
        if wall:
            start, end = self.dead_ranges.skip(table_id_of(start), start, end, reverse, wall)
        return Scanner(self._store, start, end, reverse).prefetch(ROWS_MAX, wait)

    def prefetch_table(self, table_id: bytes, start: bytes, end: bytes, wait: Wait) -> bool:
        """Like ``prefetch``, for ``read_table``."""
        walk = TableScanner(self._store, self._table_stats, table_id, start, end)
        return walk.prefetch(ROWS_MAX, wait)

    def admit_peer_chunk(self) -> bool:
        """Count a peer's chunk request. Return False if the limit per loop iteration is reached."""
        now = self._env.now
        if now != self._counted_at:
            self._counted_at = now
            self._served = 0
        self._served += 1
        return self._served <= CHUNKS_PER_ITERATION_MAX

    def compare(
        self, start: bytes, query: RangeChunkQuery, behind: bool, hinted: bool
    ) -> RangeChunkResponse:
        """Compare the local chunk with the hashes in a query. Raises ``EngineFailed``."""
        if query.probe_at:
            chunk = self.probe(start, query.end, query.reverse, hinted, query.probe_at)
            return _response(chunk, behind, [], [])
        chunk = self.read(start, query.end, query.reverse, hinted)
        hashes = query.hashes
        unknown = {
            int.from_bytes(hashes[at : at + HASH_BYTES], "little"): at // HASH_BYTES
            for at in range(0, len(hashes), HASH_BYTES)
        }
        rows: list[tuple[bytes, bytes]] = []
        for key, copy in chunk.stored_records.items():
            if unknown.pop(entry_hash(key, copy), None) is None:
                rows.append((key[SORT_KEY_OFFSET:], record_of(copy)))
        return _response(chunk, behind, sorted(unknown.values()), rows)


def _response(
    chunk: RangeChunk, behind: bool, lacking: list[int], rows: list[tuple[bytes, bytes]]
) -> RangeChunkResponse:
    damaged = chunk.damaged
    return RangeChunkResponse(chunk.start, chunk.end, behind or damaged, lacking, rows, damaged)


def is_equal(answer: RangeChunkResponse, start: bytes, end: bytes) -> bool:
    """Return whether a response says that both nodes have the same, complete chunk."""
    return (
        not answer.rows
        and not answer.missing
        and not answer.catching_up
        and answer.start <= start
        and answer.end >= end
    )


def end_of_key(key: bytes) -> bytes:
    """Return the first storage engine key after all records of a partition key.

    ``key`` must be the storage engine key for that partition key and an empty sort key.
    """
    return (int.from_bytes(key, "big") + 1).to_bytes(len(key), "big")


def _to_hint_space(key: bytes) -> bytes:
    """Map an engine key or range bound from the key space of records to that of hints."""
    return bytes((key[0] + 1,)) + key[1:]


def _to_record_space(key: bytes) -> bytes:
    """Map an engine key or range bound from the key space of hints to that of records."""
    return bytes((key[0] - 1,)) + key[1:]


assert SPACE_HINTS[0] == SPACE_RECORDS[0] + 1

"""Flushes a frozen memtable to the engine, in a series of small commits called chunks.

Chunks are small because a commit can delay reads for its whole duration, and because the cost per
record stops falling at about a thousand records. A partially flushed memtable is harmless: reads
check the memtable first, and the write-ahead log (WAL) is replayed after a crash. The server runs
the flush in a thread, while the simulator and the tests call `drain`.

Removing records takes disk space before it frees any, because an engine logs or copies the pages
that it changes. A chunk for which the disk has no room is therefore committed in parts.
"""

from collections.abc import Callable, Iterator
from itertools import chain, filterfalse, pairwise
from struct import Struct
from typing import Final

from kvorum.base.thresholds import FLUSH_CHUNK_RECORDS
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.model.keyspace import KEY_FLUSHED, SPACE_GENERATIONS, SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.engine import Engine, Ranges
from kvorum.storage.engines.error_classification import EngineOutOfSpace
from kvorum.storage.layout import RecordLayout
from kvorum.storage.stored_keys import table_bound
from kvorum.storage.write_buffer import (
    Memtable,
    MemtableState,
    WriteBuffer,
    add_checksum,
    strip_checksum,
)

CHUNK_BYTES: Final = 1 << 20
_BEYOND_GENERATIONS: Final = SPACE_GENERATIONS + b"\xff" * 3

# The flush marker records in the engine how far the write-ahead log has been flushed. It consists
# of the node's start count and a log position.
_flush_marker = Struct("<QQ")


class MemtableFlush:
    """The flush of one frozen memtable. A step that has failed can be retried."""

    def __init__(self, layout: RecordLayout, frozen: Memtable) -> None:
        assert frozen.state is not MemtableState.ACTIVE, "only a frozen memtable is flushed"
        assert all(first[1] < second[0] for first, second in pairwise(frozen.drops)), (
            "dropped ranges are sorted and disjoint"
        )
        self._layout = layout
        self._frozen = frozen
        self._entries = frozen.entries
        self._summary = frozen.summary
        # The stored ranges of each drop, with the tables that it may leave without rows.
        self._drops: list[tuple[list[bytes], Ranges]] = [
            ([], layout.stored_ranges(lo, hi)) for lo, hi in frozen.drops
        ]
        if tables := sorted(frozen.table_drops):
            # The tables share their commits, each of which waits for the disk.
            stored = [
                (table_bound(table, lo), table_bound(table, hi))
                for table in tables
                for lo, hi in frozen.table_drops[table]
            ]
            self._drops.append((tables, stored))
        # Flush the keys in sorted order, because page-based engines write sorted keys faster.
        self._keys: Iterator[bytes] = iter(frozen.order)
        if layout.is_by_table:
            self._keys = _grouped_by_table(self._keys)
        # Reap generations come last. If the WAL is lost in mid-flush, a generation must not claim
        # that the engine is free of the deleted values that a reap round has removed.
        if last := frozen.order.between(
            SPACE_GENERATIONS, _BEYOND_GENERATIONS, len(frozen.entries)
        ):
            self._keys = chain(filterfalse(set(last).__contains__, self._keys), last)
        self._chunk: list[bytes] = []  # The chunk's keys that have yet to be committed.
        self._remaining = len(frozen.entries)
        self.chunk_records = FLUSH_CHUNK_RECORDS.value
        self._trusted = layout.engine.capabilities.trusted
        # The marker that records how far the write-ahead log has been flushed. It is committed with
        # the last chunk.
        self._marker = (
            encode_flush_marker(frozen.start_count, frozen.position) if frozen.start_count else b""
        )
        self._update_state()

    @property
    def done(self) -> bool:
        """Whether the entire memtable has been flushed."""
        return not self._drops and not self._remaining and not self._marker

    @property
    def progress(self) -> float:
        """The share of the entries that have been flushed."""
        return 1 - self._remaining / max(len(self._entries), 1)

    def commit_chunk(self) -> None:
        """Commit the next chunk, of up to ``chunk_records`` records, to the engine.

        If this raises `EngineFull` or `EngineFailed`, the chunk was not committed.
        """
        if self._summary is not None:
            self._layout.engine.commit(*self._summary)
            self._summary = None
        if self._drops:
            # Adjacent records share their pages, so these chunks need not shrink on a slow disk.
            _commit_what_fits(self._step_drop, FLUSH_CHUNK_RECORDS.value)
        else:
            if not self._chunk:
                self._fill_chunk()
            _commit_what_fits(self._step_entries, len(self._chunk))
        self._update_state()

    def _update_state(self) -> None:
        if self.done:
            assert self._summary is None, "no flush ends without its summary"
            self._frozen.state = MemtableState.FLUSHED

    def _step_entries(self, count: int) -> None:
        deletes: list[bytes] = []
        puts: list[tuple[bytes, bytes]] = []
        value_bytes = 0
        for key in sorted(self._chunk[:count]):
            entry = self._entries[key]
            value_bytes += len(entry)
            if not entry:
                deletes.append(key)
            else:
                puts.append((key, entry if self._trusted else add_checksum(key, entry)))
        left = self._remaining - count
        assert left >= 0, "no key is flushed twice"
        assert count or not left, "the sorted keys include every entry"
        last = not left and self._marker
        if last:
            puts.insert(0, (KEY_FLUSHED, self._marker))
        self._layout.commit(deletes, puts)
        self._frozen.value_bytes -= value_bytes
        del self._chunk[:count]
        self._remaining = left
        if last:
            self._marker = b""

    def _fill_chunk(self) -> None:
        size = 0
        for key in self._keys:
            self._chunk.append(key)
            size += len(key) + len(self._entries[key])
            if len(self._chunk) == self.chunk_records or size >= CHUNK_BYTES:
                FLUSH_CHUNK_RECORDS.note(size < CHUNK_BYTES)
                break

    def _step_drop(self, count: int) -> None:
        """Remove up to ``count`` rows from the engine, for the first of the remaining drops."""
        tables, ranges = self._drops[0]
        ranges = self._layout.drop_chunk(ranges, count)
        if ranges:
            self._drops[0] = (tables, ranges)
            return
        for table in tables:
            self._layout.forget_if_empty(table)
        del self._drops[0]


def _commit_what_fits(commit: Callable[[int], None], count: int) -> None:
    """Commit ``count`` rows, and halve that number for as long as the disk has no room for them."""
    while True:
        try:
            return commit(count)
        except EngineOutOfSpace:
            count //= 2
            if not count:
                raise


def _grouped_by_table(keys: Iterator[bytes]) -> Iterator[bytes]:
    """Reorder sorted keys so that the records come in the order of their table keys."""
    tables: dict[bytes, list[bytes]] = {}
    following: list[bytes] = []
    for key in keys:
        if key < SPACE_RECORDS:
            yield key
        elif key < SPACE_HINTS:
            tables.setdefault(key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET], []).append(key)
        else:
            following.append(key)
            break
    for table in sorted(tables):
        yield from tables[table]
    yield from chain(following, keys)


def encode_flush_marker(start_count: int, position: int) -> bytes:
    """Return the marker which records that the engine has all WAL entries up to ``position``."""
    return add_checksum(KEY_FLUSHED, _flush_marker.pack(start_count, position))


def flushed_up_to(engine: Engine) -> tuple[int, int]:
    """Return the start count and the WAL position up to which the engine has all writes.

    Both are 0 if the engine has no flush marker.
    """
    marker = strip_checksum(KEY_FLUSHED, engine.get(KEY_FLUSHED) or b"")
    if len(marker) != _flush_marker.size:
        return (0, 0)
    start_count, position = _flush_marker.unpack(marker)
    return (start_count, position)


def sync_now(buffer: WriteBuffer) -> bool:
    """Sync the WAL in this thread. Return False if that failed (see `WriteBuffer.refusal`).

    While another sync is in progress, this does nothing, and the newest writes stay unsynced.
    """
    ticket = buffer.begin_sync()
    if ticket is None:
        return buffer.log is None or not buffer.log.failed
    error = None
    try:
        ticket.run()
    except OSError as failure:
        error = failure
    buffer.finish_sync(ticket, error)
    return error is None


def drain(buffer: WriteBuffer) -> bool:
    """Flush everything to the engine in this thread. Return False if that is not possible now.

    This is used by tests and benchmarks. If it raises `EngineFull` or `EngineFailed`,
    the memtable stays frozen and nothing is lost.
    """
    while True:
        frozen = buffer.frozen
        if frozen is None:
            if not buffer.end_turn():
                return False
            if not buffer.freeze():
                return buffer.empty and not buffer.refusal
            continue
        if buffer.flushable is None and not sync_now(buffer):
            return False
        if buffer.flushable is None:
            return False
        flush = MemtableFlush(buffer.layout, frozen)
        while not flush.done:
            flush.commit_chunk()
        buffer.retire()
        sync_now(buffer)

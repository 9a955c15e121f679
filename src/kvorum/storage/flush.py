"""Flushes a frozen memtable to the engine, in a series of small commits called chunks.

Chunks are small because a commit can delay reads for its whole duration, and because the cost per
record stops falling at about a thousand records. A partially flushed memtable is harmless: reads
check the memtable first, and the write-ahead log (WAL) is replayed after a crash. The server runs
the flush in a thread, while the simulator and the tests call `drain`.
"""

from collections.abc import Iterator
from struct import Struct
from typing import Final

from kvorum.model.keyspace import KEY_FLUSHED
from kvorum.storage.engine import Engine
from kvorum.storage.write_buffer import Buffer, Overlay, sealed, unsealed

SLICE_RECORDS: Final = 1024
SLICE_BYTES: Final = 1 << 20

_moved = Struct("<QQ")  # The flush marker: start count and WAL position.


class Commit:
    """The flush of one frozen memtable. A step that has failed can be retried."""

    __slots__ = (
        "_drops", "_engine", "_entries", "_keys", "_left", "_note", "_slice", "_trusted",
    )  # fmt: skip

    def __init__(self, engine: Engine, frozen: Overlay) -> None:
        self._engine = engine
        self._entries = frozen.entries
        self._drops = list(frozen.drops)
        # Page-based engines write sorted keys faster.
        self._keys: Iterator[bytes] = iter(frozen.order)
        self._slice: list[bytes] = []  # The keys of the chunk that is being committed.
        self._left = len(frozen.entries)
        self._trusted = engine.capabilities.trusted
        # The flush marker is committed with the last chunk.
        self._note = moved_note(frozen.start_count, frozen.position) if frozen.start_count else b""

    @property
    def done(self) -> bool:
        """Whether the entire memtable has been flushed."""
        return not self._drops and not self._left and not self._note

    def commit_slice(self) -> None:
        """Commit the next chunk to the engine.

        If this raises `EngineFull` or `EngineFailed`, nothing was committed.
        """
        if self._drops:
            self._step_drop()
            return
        if not self._slice:
            self._take_slice()
        deletes: list[bytes] = []
        puts: list[tuple[bytes, bytes]] = []
        for key in self._slice:
            entry = self._entries[key]
            if not entry:
                deletes.append(key)
            else:
                puts.append((key, entry if self._trusted else sealed(key, entry)))
        left = self._left - len(self._slice)
        last = not left and self._note
        if last:
            puts.insert(0, (KEY_FLUSHED, self._note))
        self._engine.commit([], deletes, puts)
        self._slice = []
        self._left = left
        if last:
            self._note = b""

    def _take_slice(self) -> None:
        size = 0
        for key in self._keys:
            self._slice.append(key)
            size += len(key) + len(self._entries[key])
            if len(self._slice) == SLICE_RECORDS or size >= SLICE_BYTES:
                break

    def _step_drop(self) -> None:
        """Remove one chunk of keys from the first dropped range."""
        lo, hi = self._drops[0]
        rows = self._engine.scan(lo, hi, SLICE_RECORDS)
        if rows:
            middle = rows[-1][0] + b"\0"
            self._engine.commit([(lo, middle)], [], [])
            self._drops[0] = (middle, hi)
        if not rows or middle >= hi:
            del self._drops[0]


def moved_note(start_count: int, position: int) -> bytes:
    """Return the marker which records that the engine has all WAL entries up to ``position``."""
    return sealed(KEY_FLUSHED, _moved.pack(start_count, position))


def moved_up_to(engine: Engine) -> tuple[int, int]:
    """Return the start count and WAL position of the engine's flush marker, or zeros if absent."""
    note = unsealed(KEY_FLUSHED, engine.get(KEY_FLUSHED) or b"")
    if len(note) != _moved.size:
        return (0, 0)
    start_count, position = _moved.unpack(note)
    return (start_count, position)


def sync_now(buffer: Buffer) -> bool:
    """Sync the WAL in this thread. Return False if that failed (see `WriteBuffer.refusal`)."""
    ticket = buffer.begin_sync()
    if ticket is None:
        return buffer.log is None or not buffer.log.failed
    error = ""
    try:
        ticket.run()
    except OSError as failure:
        error = str(failure) or type(failure).__name__
    buffer.finish_sync(ticket, error)
    return not error


def drain(buffer: Buffer) -> bool:
    """Flush everything to the engine in this thread. Return False if that is not possible now.

    This is used by the tests, by the simulator, and when a store is opened. If it raises
    `EngineFull` or `EngineFailed`, the memtable stays frozen and nothing is lost.
    """
    while True:
        frozen = buffer.frozen
        if frozen is None:
            if not buffer.end_turn():
                return False
            if not buffer.freeze():
                return buffer.empty and not buffer.refusal
            continue
        if buffer.committable is None and not sync_now(buffer):
            return False
        if buffer.committable is None:
            return False
        commit = Commit(buffer.engine, frozen)
        while not commit.done:
            commit.commit_slice()
        buffer.retire()
        sync_now(buffer)

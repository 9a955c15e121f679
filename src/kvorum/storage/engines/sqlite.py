"""The SQLite storage engine, which needs no extra package and uses one portable file.

This module works around the following pitfalls:

- Without WAL mode, readers and the writer block each other. With it, recovery stops silently at a
  damaged byte in SQLite's log. The store detects this from the marker that each flush writes to the
  engine (`kvorum.storage.flush`).
- An unfinished statement pins an old snapshot and makes the log grow, so every cursor is closed.
- A WITHOUT ROWID table is three to five times slower for values of 1 KiB, so the table has rowids.
- Scattered deletes of small records free no pages, which ``sqlite_pages.py`` makes up for.
- Other programs may lock the file. A commit then fails transiently. A read may fail too, because
  it must not block the event loop.
- Some builds, such as Debian's, overwrite each freed page with zeros, so that a delete needs as
  much room in the log as it frees. ``secure_delete = FAST`` prevents that.
- The log keeps its largest size, even after a failed commit, so `trim` truncates it.
- The log can be truncated only after a checkpoint, which may enlarge the database. If the log has
  taken the space for that, neither can ever proceed, so a commit on a nearly full disk holds it.
- A truncated file returns garbage, so the file's length is checked before it is opened.
- SQLite has no checksums, so the write buffer's CRC detects corrupt records. This module detects
  corruption that changes a value's type to text or a number.
"""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext
from struct import Struct
from tempfile import TemporaryFile
from threading import Lock
from typing import ClassVar, Final

from kvorum.base.overrides import override
from kvorum.storage.engine import (
    RECOVERY_ADVICE,
    SAMPLE,
    SCAN_BYTES,
    Capabilities,
    Engine,
    EngineFailed,
    EngineFull,
    EngineStats,
    Ranges,
    Rows,
)
from kvorum.storage.engines.compaction_space import free_bytes_for_commit
from kvorum.storage.engines.error_classification import (
    COMMIT,
    OPEN,
    READ,
    EngineOutOfSpace,
    failure,
)
from kvorum.storage.engines.sqlite_pages import FAILURES_MAX, Packer, page_bytes

DATA_FILE: Final = "records.sqlite"
LOG_SUFFIX: Final = "-wal"
# The disk is nearly full if less than this is free beside a commit's values. Each row changes a few
# pages, however small it is.
LOG_ROOM_BYTES: Final = 64 << 20
# Partly empty pages are packed once the rest of the free space is less than this fraction of the
# database, which is before the node stops accepting writes.
PACKING_SPACE_DIVISOR: Final = 16
ROW_OVERHEAD_BYTES: Final = 32
CACHE_KIB: Final = 64 << 10
LOCK_SECONDS: Final = 1.0  # How long a commit waits for a lock before it fails.
READ_LOCK_SECONDS: Final = 0.05  # How long a read waits for a lock before it fails.
# The record count is estimated from this many rows at each of ``SAMPLE_POINTS`` positions.
ROWS_PER_SAMPLE: Final = 16
SAMPLE_POINTS: Final = 16

_TABLE: Final = "CREATE TABLE IF NOT EXISTS records (key BLOB PRIMARY KEY, value BLOB NOT NULL)"
_GET: Final = "SELECT value FROM records WHERE key = ?"
_SCAN: Final = "SELECT key, value FROM records WHERE key >= ? AND key < ? ORDER BY key"
_COUNT_FIRST_ROWS: Final = (
    "SELECT count(*), (SELECT max(rowid) FROM records) FROM (SELECT key FROM records LIMIT ?)"
)
_SAMPLE_ROWIDS: Final = (
    "SELECT count(*), max(rowid) FROM "
    "(SELECT rowid FROM records WHERE rowid > ? ORDER BY rowid LIMIT ?)"
)
_PUT: Final = (
    "INSERT INTO records (key, value) VALUES (?, ?) "
    "ON CONFLICT (key) DO UPDATE SET value = excluded.value"
)
# File header: page size, change counter, page count, and the change counter for which the page
# count is valid.
_head = Struct(">16xH6xI4xI60xI")


class SqliteEngine(Engine):
    """An SQLite file in its own directory, with one connection for reads and one for commits."""

    capabilities: ClassVar = Capabilities(
        "sqlite", durable=True, trusted=False, instant=False, file=DATA_FILE, logs_values=True
    )

    def __init__(self, folder: str) -> None:
        """Open or create the database. Raises `EngineFailed` if its file is damaged or unusable."""
        self._folder = folder
        self._path = os.path.join(folder, DATA_FILE)
        self._read_lock = Lock()
        try:
            os.makedirs(folder, exist_ok=True)
            check_length(self._path)
            with ExitStack() as opened:  # Close both connections if any step fails.
                self._writer = opened.enter_context(closing(self._connect()))
                self._writer.execute("PRAGMA journal_mode = WAL").fetchall()
                self._writer.execute(_TABLE)
                self._reader = opened.enter_context(closing(self._connect(READ_LOCK_SECONDS)))
                self._reader.execute("PRAGMA query_only = ON")
                self._packer = Packer(self._writer)
                opened.pop_all()
        except (sqlite3.Error, OSError) as error:
            raise failure("SQLite", OPEN, error, folder) from error

    def _connect(self, lock_seconds: float = LOCK_SECONDS) -> sqlite3.Connection:
        # The thread check can be disabled, because only one thread at a time uses each connection.
        connection = sqlite3.connect(
            self._path, timeout=lock_seconds, isolation_level=None, check_same_thread=False
        )
        try:
            for setting in (
                "synchronous = FULL",
                "fullfsync = ON",  # Flush the drive's cache on macOS. No effect elsewhere.
                f"cache_size = -{CACHE_KIB}",
                "secure_delete = FAST",
            ):
                connection.execute(f"PRAGMA {setting}").fetchall()
        except sqlite3.Error:
            connection.close()
            raise
        return connection

    @override
    def get(self, key: bytes) -> bytes | None:
        try:
            with self._read_lock:
                rows: list[tuple[bytes]] = self._reader.execute(_GET, (key,)).fetchall()
        except sqlite3.Error as error:
            raise failure("SQLite", READ, error) from error
        if rows and not isinstance(rows[0][0], bytes):
            raise EngineFailed("an SQLite record is damaged: its value is not of type BLOB")
        return rows[0][0] if rows else None

    @override
    def scan(
        self, lo: bytes, hi: bytes, limit: int, reverse: bool = False, most_bytes: int = SCAN_BYTES
    ) -> Rows:
        rows: list[tuple[bytes, bytes]] = []
        if lo >= hi or limit <= 0:
            return rows
        size = 0
        order = f"{_SCAN}{' DESC' if reverse else ''} LIMIT ?"
        try:
            with self._read_lock, closing(self._reader.execute(order, (lo, hi, limit))) as cursor:
                for key, value in cursor:
                    if not isinstance(key, bytes):
                        continue  # A key or value that is not a BLOB is damaged.
                    rows.append((key, value if isinstance(value, bytes) else b""))
                    size += len(rows[-1][1])
                    if size > most_bytes:
                        break
        except sqlite3.Error as error:
            raise failure("SQLite", READ, error) from error
        return rows

    @override
    def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        try:
            size = page_bytes(self._writer).total
            # A checkpoint can add as much to the database as the log has.
            room = free_bytes_for_commit(self._folder) - self._log_bytes() - LOG_ROOM_BYTES
        except (sqlite3.Error, OSError) as error:
            raise failure("SQLite", COMMIT, error, self._folder) from error
        added = sum([2 * len(key) + len(value) + ROW_OVERHEAD_BYTES for key, value in puts])
        is_nearly_full = room < 2 * added
        if room < size // PACKING_SPACE_DIVISOR:
            self._pack(added, is_nearly_full)
        with self._transaction(is_nearly_full) as writer:
            writer.executemany("DELETE FROM records WHERE key >= ? AND key < ?", drops)
            writer.executemany("DELETE FROM records WHERE key = ?", [(key,) for key in deletes])
            writer.executemany(_PUT, puts)

    def _pack(self, wanted_bytes: int, is_nearly_full: bool) -> None:
        """Try to get this many bytes of free pages, so that the file need not grow."""
        failures = 0
        while failures < FAILURES_MAX:
            try:
                with self._transaction(is_nearly_full) as writer:
                    if page_bytes(writer).free >= wanted_bytes:
                        return
                    if not self._packer.move_window():
                        failures += 1
                        writer.execute("ROLLBACK")
            except EngineOutOfSpace:
                return  # The commit itself may be smaller, and may free pages.

    @contextmanager
    def _transaction(self, is_nearly_full: bool) -> Iterator[sqlite3.Connection]:
        """Commit the block's changes, unless the block rolls them back. Raises `EngineFailed`."""
        writer = self._writer
        if is_nearly_full and not self._empty_log():
            raise EngineFull(
                "SQLite cannot commit now, because the disk is nearly full and another program is "
                "using its log. That program must finish its transaction or close the file"
            )
        try:
            writer.execute("BEGIN IMMEDIATE")
            size = page_bytes(writer).total
            yield writer
            if writer.in_transaction:
                growth = page_bytes(writer).total - size
                with self._holding(growth) if is_nearly_full else nullcontext():
                    writer.execute("COMMIT")
        except (sqlite3.Error, OSError) as error:
            self._roll_back()
            raise failure("SQLite", COMMIT, error, self._folder) from error
        finally:
            if is_nearly_full:
                self._empty_log()  # The node's own log needs the space, also after a failure.

    @contextmanager
    def _holding(self, size: int) -> Iterator[None]:
        """Keep this much disk space from the log, so that it is free for the checkpoint."""
        with TemporaryFile(dir=self._folder) as placeholder:
            placeholder.write(os.urandom(size))  # Zeros could be compressed away.
            placeholder.flush()
            yield

    def _roll_back(self) -> None:
        """Roll back a failed transaction, unless SQLite has already done so."""
        try:
            if self._writer.in_transaction:
                self._writer.execute("ROLLBACK")
        except sqlite3.Error as error:
            raise failure("SQLite", COMMIT, error) from error

    @override
    def trim(self) -> None:
        self._empty_log()

    def _empty_log(self) -> bool:
        """Move the log into the database, or return False if another program still uses it."""
        try:
            ((is_busy, _, _),) = self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        except sqlite3.Error as error:
            raise failure("SQLite", COMMIT, error, self._folder) from error
        return not is_busy

    def _log_bytes(self) -> int:
        log = self._path + LOG_SUFFIX
        return os.path.getsize(log) if os.path.exists(log) else 0

    @override
    def stats(self) -> EngineStats:
        try:
            files = os.path.getsize(self._path) + self._log_bytes()
        except OSError as error:
            raise EngineFailed(f"cannot determine the size of SQLite's file: {error}") from error
        try:
            with self._read_lock:
                used, reusable = page_bytes(self._reader)
        except sqlite3.Error as error:
            raise failure("SQLite", READ, error) from error
        return EngineStats(self._count(), used, 0, reusable, temporary_bytes=max(files - used, 0))

    def _count(self) -> int:
        """Estimate the number of records without reading any values.

        Rowids are assigned in sequence, and deleted rows leave gaps. The estimate is the highest
        rowid multiplied by the density of rowids at several sample points.
        """
        try:
            with self._read_lock:
                ((exact_count, last),) = self._reader.execute(
                    _COUNT_FIRST_ROWS, (SAMPLE,)
                ).fetchall()
                if exact_count < SAMPLE:
                    return int(exact_count)
                density = 0.0
                for sample_point in range(SAMPLE_POINTS):
                    begin = last * sample_point // SAMPLE_POINTS
                    ((count, end),) = self._reader.execute(
                        _SAMPLE_ROWIDS, (begin, ROWS_PER_SAMPLE)
                    ).fetchall()
                    density += count / ((end if count == ROWS_PER_SAMPLE else last) - begin)
        except sqlite3.Error as error:
            raise failure("SQLite", READ, error) from error
        return round(int(last) * density / SAMPLE_POINTS)

    @override
    def close(self) -> None:
        with self._read_lock:
            self._reader.close()
        self._writer.close()


def check_length(path: str) -> None:
    """Raise `EngineFailed` if the file is shorter than its header says and there is no WAL file."""
    if not os.path.exists(path) or os.path.getsize(path) == 0:
        return
    log = path + LOG_SUFFIX
    if os.path.exists(log) and os.path.getsize(log) > 0:
        # With a WAL file, a short database is not an error: a checkpoint may have been interrupted,
        # and SQLite will redo it.
        return
    with open(path, "rb") as file:
        head = file.read(_head.size)
    if len(head) == _head.size:
        page_size, counter, pages, valid_for = _head.unpack(head)
        expected = pages * (page_size if page_size > 1 else 1 << 16)
        if counter != valid_for or os.path.getsize(path) >= expected:
            return
        detail = f"it has {os.path.getsize(path)} bytes and should have {expected}"
    else:
        detail = "it ends within its header"
    raise EngineFailed(f"{path} is truncated: {detail}. {RECOVERY_ADVICE}")

"""The Berkeley DB storage engine, which most instances of the original Dynamo used.

This module works around the following pitfalls:

- A read blocks on pages that a transaction has changed, and a plain cursor blocks the transaction
  in turn. Reads therefore use snapshots, which take no locks.
- A checkpoint would delay a commit for a long time, so `trim` runs checkpoints between flushes.
  The log is removed only after a checkpoint, which needs free space itself. A commit therefore
  begins with one if the log has grown to a part of the free space.
- The log has each value that a commit removes or replaces, even if the commit then fails. A commit
  that would fill the disk in this way is refused before it begins.
- With Berkeley DB's checksums enabled, every read of a damaged page makes the whole environment
  unusable. They are therefore disabled, and the write buffer's CRC detects corrupt records.
- After some errors, the environment refuses all operations until it is reopened with recovery.
- Recovery stops silently at a damaged byte in the transaction log. The store detects this from the
  marker that each flush writes to the engine (`kvorum.storage.flush`).
"""

import os
from contextlib import closing, contextmanager, suppress
from threading import Lock
from time import monotonic
from typing import TYPE_CHECKING, Any, ClassVar, Final

from berkeleydb import db

from kvorum.base.overrides import override
from kvorum.storage.engine import (
    SCAN_BYTES,
    Capabilities,
    Engine,
    EngineFailed,
    EngineFull,
    EngineStats,
    Ranges,
    Rows,
)
from kvorum.storage.engines.compaction_space import allocated_bytes, free_bytes_for_commit
from kvorum.storage.engines.error_classification import (
    COMMIT,
    OPEN,
    READ,
    EngineOutOfSpace,
    failure,
)
from kvorum.storage.key_ranges import size_of

if TYPE_CHECKING:
    from collections.abc import Iterator

NAME: Final = "Berkeley DB"
DATA_FILE: Final = "records.db"
CACHE_BYTES: Final = 64 << 20
# Large log files are faster, but the newest one is never removed. A new file therefore gets at most
# a fraction of the free disk space.
LOG_FILE_BYTES_MIN: Final = 1 << 20
LOG_FILE_BYTES_MAX: Final = 16 << 20
LOG_FILE_SPACE_DIVISOR: Final = 64
# `trim` runs a checkpoint after this much has been written to the transaction log.
CHECKPOINT_BYTES: Final = 32 << 20
# A checkpoint is also due at this fraction of the free disk space. If another program takes that
# space, the checkpoint must fit into the part of the ballast that the node then releases.
LOG_SPACE_DIVISOR: Final = 16
REMOVAL_SPACE_DIVISOR: Final = 4  # A flush removes at most this fraction of it in one commit.
# The log's headers add less than this fraction to large values, and about this much to each row.
LOG_OVERHEAD_DIVISOR: Final = 8
ROW_LOG_BYTES: Final = 256
# New small values split pages, which are logged too. This factor covers them and the new pages.
SPLIT_FACTOR: Final = 4
CHECKPOINT_KIB_MAX: Final = (1 << 31) - 1  # The binding takes a C int.
# Recovery cannot repair a page that a power loss has torn, so a page is no larger than the unit in
# which the kernel writes files. An existing file keeps its page size.
PAGE_BYTES: Final = 4096
REOPEN_PAUSE_SECONDS: Final = 2.0  # The pause between attempts to reopen the environment.
# The maximum number of locks. It is high because a commit holds one lock for each page that it
# changes.
LOCKS_MAX: Final = 200_000

_ENVIRONMENT: Final = (
    db.DB_CREATE
    | db.DB_RECOVER
    | db.DB_PRIVATE
    | db.DB_THREAD
    | db.DB_INIT_MPOOL
    | db.DB_INIT_LOG
    | db.DB_INIT_LOCK
    | db.DB_INIT_TXN
)
SAMPLE_POINTS: Final = 8
# The number of keys that are read at each sample point when estimating the record count.
KEYS_PER_SAMPLE: Final = 128
# The length of the key prefix over which the sample points are spread.
SAMPLE_PREFIX_BYTES: Final = 9
# Cursor arguments that skip the values, which may be large.
_KEY_ONLY: Final = {"dlen": 0, "doff": 0}


class BdbEngine(Engine):
    """A Berkeley DB environment with one B-tree, in its own directory."""

    capabilities: ClassVar = Capabilities(
        "bdb",
        durable=True,
        trusted=False,
        instant=False,
        file=DATA_FILE,
        logs_values=True,
        logs_removals=True,
    )

    def __init__(self, folder: str) -> None:
        """Open or create the database.

        Raises `EngineFailed` if its files are damaged or unusable.
        """
        self._folder = folder
        self._usable = False
        self._reopen_error = ""  # The error from the last failed attempt to reopen the environment.
        # The earliest time for the next attempt to reopen the environment. Attempts are spaced out
        # because each can be slow.
        self._opens_at = 0.0
        # Held during each read, and while the environment is being reopened.
        self._read_lock = Lock()
        try:
            os.makedirs(folder, exist_ok=True)
        except OSError as error:
            raise failure(NAME, OPEN, error, folder) from error
        self._open()

    def _open(self) -> None:
        # Typed as Any, because the binding has no type annotations.
        self._env: Any = db.DBEnv()
        self._env.set_cachesize(0, CACHE_BYTES)
        self._env.set_lg_max(LOG_FILE_BYTES_MIN)
        self._env.set_lk_max_locks(LOCKS_MAX)
        self._env.set_lk_max_objects(LOCKS_MAX)
        self._env.set_lk_detect(db.DB_LOCK_DEFAULT)
        try:
            self._env.open(self._folder, _ENVIRONMENT, 0o600)
            self._env.log_set_config(db.DB_LOG_AUTO_REMOVE, 1)
            self._db: Any = db.DB(self._env)
            self._db.set_pagesize(PAGE_BYTES)
            flags = db.DB_CREATE | db.DB_AUTO_COMMIT | db.DB_MULTIVERSION | db.DB_THREAD
            self._db.open(DATA_FILE, None, db.DB_BTREE, flags, 0o600)
            self._usable = True
        except db.DBError as error:
            # Berkeley DB reports a full disk with the same error as corruption. Pass the folder, so
            # that ``failure`` can check its free space.
            raise failure(NAME, OPEN, error, self._folder) from error

    @contextmanager
    def _snapshot(self) -> "Iterator[Any]":
        """Open a transaction that reads a consistent snapshot. Raises `EngineFailed`."""
        with self._read_lock:
            if not self._usable:
                self._reopen_if_unusable()
            try:
                txn = self._env.txn_begin(flags=db.DB_TXN_SNAPSHOT)
                try:
                    yield txn
                finally:
                    txn.abort()
            except db.DBError as error:
                failed = failure(NAME, READ, error, self._folder)
                if isinstance(error, db.DBRunRecoveryError):
                    self._reopen_if_unusable()
                raise failed from error

    @override
    def get(self, key: bytes) -> bytes | None:
        with self._snapshot() as txn:
            value: bytes | None = self._db.get(key, None, txn)
        return value

    @override
    def scan(
        self, lo: bytes, hi: bytes, limit: int, reverse: bool = False, most_bytes: int = SCAN_BYTES
    ) -> Rows:
        rows: list[tuple[bytes, bytes]] = []
        if lo >= hi or limit <= 0:
            return rows
        size = 0
        with self._snapshot() as txn:
            cursor = self._db.cursor(txn)
            try:
                if reverse:
                    row = cursor.prev() if cursor.set_range(hi) else cursor.last()
                    step = cursor.prev
                else:
                    row, step = cursor.set_range(lo), cursor.next
                while row and lo <= row[0] < hi and len(rows) < limit:
                    rows.append(row)
                    size += len(row[1])
                    if size > most_bytes:
                        break
                    row = step()
            finally:
                cursor.close()
        return rows

    @override
    def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        if not self._usable:
            with self._read_lock:
                self._reopen_if_unusable()
        try:
            self._make_room(drops, deletes, puts)
            txn = self._env.txn_begin()
            try:
                for lo, hi in drops:
                    self._drop(txn, lo, hi)
                for key in deletes:
                    with suppress(db.DBNotFoundError):
                        self._db.delete(key, txn)
                for key, value in puts:
                    self._db.put(key, value, txn)
            except db.DBError:
                txn.abort()
                raise
            txn.commit()
        except db.DBError as error:
            failed = failure(NAME, COMMIT, error, self._folder)
            with self._read_lock:
                self._reopen_if_unusable()
            raise failed from error

    def _free_bytes(self) -> int:
        return free_bytes_for_commit(self._folder)

    def _checkpoint(self, log_bytes: int) -> None:
        """Run a checkpoint and remove the old log, if this much was logged since the last one."""
        self._env.txn_checkpoint(min(log_bytes >> 10, CHECKPOINT_KIB_MAX))

    def _make_room(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        """Raise `EngineOutOfSpace` unless a commit and its checkpoint fit into the free space."""
        needed, free = self._needed_bytes(drops, deletes, puts), self._free_bytes()
        file_bytes = max(free // LOG_FILE_SPACE_DIVISOR, LOG_FILE_BYTES_MIN)
        self._env.set_lg_max(min(file_bytes, LOG_FILE_BYTES_MAX))
        # The other half is for the pages of earlier commits, which may be only in the cache.
        if needed <= free // 2:
            self._checkpoint(free // LOG_SPACE_DIVISOR)
            return
        self._checkpoint(0)
        if (free := self._free_bytes()) < needed:
            raise EngineOutOfSpace(NAME, f"a commit needs {needed:,} bytes, but {free:,} are free")

    def _needed_bytes(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> int:
        """Estimate the disk space of a commit.

        The margins omit the largest value, because a flush can divide its commits but not a value.
        """
        replaced = [self._stored_bytes(key) for key, _ in puts]
        removed = replaced + [self._stored_bytes(key) for key in deletes]
        added = [max(len(put[1]) - old, 0) for put, old in zip(puts, replaced, strict=True)]
        logged = sum(removed) + sum([self._range_bytes(lo, hi) for lo, hi in drops]) + size_of(puts)
        needed = logged + logged // LOG_OVERHEAD_DIVISOR + ROW_LOG_BYTES * len(removed)
        needed += SPLIT_FACTOR * (sum(added) - max(added, default=0))
        # Only a flush removes more than one scan returns. It must leave space for the node's log.
        if sum(removed) - max(removed, default=0) > SCAN_BYTES:
            needed = max(needed, REMOVAL_SPACE_DIVISOR * sum(removed))
        return needed

    def _stored_bytes(self, key: bytes) -> int:
        """Return the size of a key's value without reading it, or 0 if the key does not exist."""
        try:
            return int(self._db.get_size(key))
        except db.DBNotFoundError:
            return 0

    def _range_bytes(self, lo: bytes, hi: bytes) -> int:
        """Return about how much the removal of a range will log."""
        size = 0
        with closing(self._db.cursor()) as cursor:
            row = cursor.set_range(lo, **_KEY_ONLY) if lo < hi else None
            while row and row[0] < hi:
                size += cursor.get_current_size() + ROW_LOG_BYTES
                row = cursor.next(**_KEY_ONLY)
        return size

    def _drop(self, txn: Any, lo: bytes, hi: bytes) -> None:
        cursor = self._db.cursor(txn)
        try:
            row = cursor.set_range(lo) if lo < hi else None
            while row and row[0] < hi:
                cursor.delete()
                row = cursor.next()
        finally:
            cursor.close()

    def _reopen_if_unusable(self) -> None:
        """Reopen the environment if it has become unusable. The caller must hold the read lock.

        Raises `EngineFull` if the environment cannot be reopened yet. Further attempts are spaced
        ``REOPEN_PAUSE_SECONDS`` apart.
        """
        if self._usable:
            with suppress(db.DBError):
                self._db.get(b"\0")
                return
        self._usable = False
        if monotonic() < self._opens_at:
            raise EngineFull(self._reopen_error)
        for part in (self._db, self._env):
            with suppress(db.DBError):
                part.close()
        try:
            self._open()
        except EngineFailed as error:
            self._reopen_error = str(error)
            self._opens_at = monotonic() + REOPEN_PAUSE_SECONDS
            raise

    @override
    def trim(self) -> None:
        if not self._usable:
            with self._read_lock:
                self._reopen_if_unusable()
        try:
            self._checkpoint(min(self._free_bytes() // LOG_SPACE_DIVISOR, CHECKPOINT_BYTES))
        except db.DBError as error:
            raise failure(NAME, COMMIT, error, self._folder) from error

    @override
    def stats(self) -> EngineStats:
        try:
            files = allocated_bytes(self._folder, "")
        except OSError as error:
            raise EngineFailed(
                f"cannot determine the size of Berkeley DB's files: {error}"
            ) from error
        with self._snapshot() as txn:
            # New pages may be only in the cache, and will take the place of the log.
            pages = self._db.stat(db.DB_FAST_STAT, txn)
        used = pages["pagecnt"] * pages["pagesize"]
        return EngineStats(self._count(), used, 0, temporary_bytes=max(files - used, 0))

    def _count(self) -> int:
        """Estimate the number of records without reading any values.

        Berkeley DB can report the fraction of all keys that sort below a given key. It is therefore
        enough to count a few keys in each of several key ranges, and to extrapolate.
        """
        with self._snapshot() as txn:
            cursor = self._db.cursor(txn)
            try:
                first_keys = _sample_keys(cursor, b"\0")
                if len(first_keys) < KEYS_PER_SAMPLE:
                    return len(first_keys)
                end: bytes = cursor.last(**_KEY_ONLY)[0][:SAMPLE_PREFIX_BYTES]
                last = int.from_bytes(end.ljust(SAMPLE_PREFIX_BYTES, b"\0"))
                count, begin = 0.0, 0.0
                for sample_point in range(SAMPLE_POINTS):
                    low, high = (
                        (last * at // SAMPLE_POINTS).to_bytes(SAMPLE_PREFIX_BYTES)
                        for at in (sample_point, sample_point + 1)
                    )
                    end_of_part = self._db.key_range(high, txn)[0]
                    keys = _sample_keys(cursor, low)
                    first, final = (self._db.key_range(key, txn)[0] for key in (keys[0], keys[-1]))
                    if final > first:
                        count += (end_of_part - begin) * (len(keys) - 1) / (final - first)
                    begin = end_of_part
            finally:
                cursor.close()
        return round(count)

    @override
    def close(self) -> None:
        # Errors on close can be ignored, because Berkeley DB recovers unwritten changes from its
        # transaction log.
        with self._read_lock, suppress(db.DBError):
            self._db.close()
            # Run two checkpoints, so that the next start has nothing to replay. Berkeley DB's
            # recovery starts at the second-to-last checkpoint.
            for _ in range(2):
                self._env.txn_checkpoint(0, 0, db.DB_FORCE)
            self._env.close()


def _sample_keys(cursor: Any, start: bytes) -> list[bytes]:
    keys: list[bytes] = []
    row = cursor.set_range(start, **_KEY_ONLY)
    while row and len(keys) < KEYS_PER_SAMPLE:
        keys.append(row[0])
        row = cursor.next(**_KEY_ONLY)
    return keys

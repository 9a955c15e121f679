"""A real engine on a small disk, with a node's meter and reclaimer, on virtual time.

The write-ahead log is on a simulated disk. The driver stands in for the flush threads, and lets a
compaction take several checks, so that writes and restarts can happen meanwhile.
"""

import shutil
from contextlib import closing
from itertools import count
from time import sleep

from kvorum.model.keyspace import SPACE_ASIDE, SPACE_HINTS, SPACE_RECORDS
from kvorum.server.disk import space_reclaimer
from kvorum.server.disk.space_reclaimer import SpaceReclaimer
from kvorum.simulator.runtime.disk import Disk
from kvorum.storage import compaction, removed_values, space
from kvorum.storage.engine import EngineFull
from kvorum.storage.engines import compaction_space, rocksdb, rocksdb_tuning
from kvorum.storage.engines.compaction_space import file_bytes
from kvorum.storage.engines.rocksdb import RocksdbEngine
from kvorum.storage.flush import MemtableFlush, drain, sync_now
from kvorum.storage.space import SpaceLevel, SpaceMeter
from tests.support.fakes.stores import store_on

KB = 1 << 10
DISK_BYTES = 4 << 20
GAIN_BYTES_MIN = 16 * KB
COMPACTION_SECONDS = 3
SCAN_NS = 500_000  # The virtual time of every scan. It counts only if the scan skips many keys.


class DiskFull(AssertionError):
    """A write was refused for good."""


def shrink_thresholds(monkeypatch):
    """Scale the sizes down, so that a store of a megabyte behaves like a large one."""
    for module, name, value in (
        (rocksdb_tuning, "WRITE_BUFFER_BYTES", 64 * KB),
        (rocksdb, "BUFFERED_BYTES_MAX", 0),
        (rocksdb, "SMALL_STORE_BYTES", 0),
        (rocksdb, "thread_time_ns", count(0, SCAN_NS).__next__),
        (rocksdb, "release_free_memory", lambda: None),
        (compaction, "OBSOLETE_BYTES_MIN", GAIN_BYTES_MIN),
        (compaction, "REMOVED_BYTES_MIN", 4 * GAIN_BYTES_MIN),
        (space_reclaimer, "PEAK_STEP_BYTES_MIN", 4 * KB),
        (removed_values, "SAMPLE_DISTANCE_BYTES", KB),
        (space, "SMALL_RESERVE_BYTES", 0),
        (space, "RESERVE_BYTES_MIN", 1),
        (compaction_space, "SPARE_BYTES", 0),
    ):
        monkeypatch.setattr(module, name, value)


def record_key(table, position, sort_key=b""):
    return SPACE_RECORDS + position.ljust(16, b"\0") + table * 8 + bytes(8) + sort_key


class CompactingStore:
    """``rows`` has what the store must contain, and ``compactions`` counts those that finished."""

    def __init__(self, folder, random, monkeypatch, disk_bytes=DISK_BYTES):
        self._folders = (folder / str(number) for number in count())
        self._random = random
        self.disk_bytes = disk_bytes
        self.rows = {}
        self.data_bytes = self.compactions = self.now = 0
        self._log_disk = Disk()
        monkeypatch.setattr(compaction_space, "free_disk_bytes", lambda _: self.free_bytes())
        self._open(next(self._folders))

    def _open(self, folder):
        self._folder, self._pending = folder, None
        self.engine = RocksdbEngine(str(folder))
        self.store = store_on(self._log_disk, self.engine, self._random.randbytes)
        self.meter = SpaceMeter(self.store.buffer, self.free_bytes)
        self.reclaimer = SpaceReclaimer(
            self.store.buffer, self.meter, lambda: self.data_bytes, self
        )
        self._wait_for_merges()
        self.meter.measure(None)

    def close(self):
        self.engine.close()

    def file_bytes(self):
        return file_bytes(str(self._folder), ".sst")[1]

    def free_bytes(self):
        return self.disk_bytes - self.file_bytes() - self.store.buffer.log.size_on_disk()

    # The flush threads.

    def request_trim(self):
        self.engine.trim()

    def request_compaction(self, on_end):
        assert self._pending is None, "two compactions run at once"
        self._pending = (self.now + COMPACTION_SECONDS, on_end)

    def _wait_for_merges(self):
        value = self.engine._db.property_int_value
        while value("rocksdb.num-running-compactions") or (
            value("rocksdb.compaction-pending") and self._runs() > self.engine._compaction_runs
        ):
            sleep(0.001)

    def _runs(self):
        files = self.engine._db.live_files()
        return len({file["level"] or file["name"] for file in files})

    def flush(self):
        assert drain(self.store.buffer)
        self.engine.trim()
        self._wait_for_merges()
        # RocksDB can begin such a merge by itself at any time.
        assert self.file_bytes() < self.free_bytes(), "a merge of all files would not fit"

    def _compact(self, on_end):
        self._pending = None
        try:
            finish_compaction(self.engine)
        except EngineFull:
            on_end(False)
            return
        self.compactions += 1
        on_end(True)

    def wait(self, seconds=1):
        for _ in range(seconds):
            self.now += 1
            if self._pending and self.now >= self._pending[0]:
                self._compact(self._pending[1])
            self.meter.on_probe_interval()
            self.meter.measure(None)
            self.reclaimer.check(self.now)
            self._end_turn()

    def _end_turn(self):
        assert self.store.end_turn()
        if self.store.buffer.wants_freeze:
            self.flush()

    # What a node does to its store.

    def put(self, key, value):
        """Wait as long as a client does. Raises ``DiskFull``."""
        if self.meter.is_outdated:
            self.meter.measure(None)
        began = self.now
        while self.meter.level >= SpaceLevel.FULL:
            if self.meter.lasting_level >= SpaceLevel.FULL:
                raise DiskFull(f"disk full with {self.data_bytes / self.disk_bytes:.0%} of data")
            assert self.now - began < 4 * COMPACTION_SECONDS, "a write waits in vain"
            self.wait()
        self.meter.pace.allowance -= len(value)
        self._change(key, value)
        self.store.put(key, value)
        self._end_turn()

    def delete(self, key):
        self._change(key, b"")
        self.store.delete(key)
        self._end_turn()

    def drop(self, table):
        for key in [key for key in self.rows if key[17:25] == table * 8]:
            self._change(key, b"")
        self.store.buffer.drop_table_range(table * 8, SPACE_RECORDS, SPACE_HINTS)
        self._end_turn()

    def _change(self, key, value):
        before = self.rows.pop(key, b"")
        self.store.buffer.removed_values.add(before)
        if value:
            self.rows[key] = value
        if not key.startswith(SPACE_ASIDE):  # These stand for rows whose size the node lacks.
            self.data_bytes += len(value) - len(before)

    def restart(self):
        assert self.store.close_clean(0)
        self.engine.close()
        self._open(self._folder)

    def crash(self):
        """Lose the power after a sync, possibly in the middle of a flush."""
        buffer = self.store.buffer
        assert self.store.end_turn()
        assert sync_now(buffer)
        if self._random.random() < 0.5 and buffer.freeze() and sync_now(buffer):
            flush = MemtableFlush(buffer.layout, buffer.frozen)
            flush.chunk_records = 5
            flush.commit_chunk()
        self.engine._db.cancel_all_background(True)
        image = shutil.copytree(self._folder, next(self._folders))
        self.store.close_abruptly()
        self.engine.close()
        shutil.rmtree(self._folder)
        self._log_disk.crash(self._random)
        self._open(image)

    # What the tests compare.

    def stored_rows(self):
        spaces = ((SPACE_RECORDS, SPACE_HINTS), (SPACE_ASIDE, SPACE_ASIDE + b"\xff"))
        scans = (self.store.scan(lo, hi, 1 << 30, False, 1 << 30) for lo, hi in spaces)
        return {key: value for rows in scans for key, value in rows}

    def fresh_bytes(self):
        """Return the size of the files of a new store with the same rows."""
        folder = next(self._folders)
        with closing(RocksdbEngine(str(folder))) as engine:
            buffer = store_on(Disk(), engine).buffer
            for key, value in self.rows.items():
                buffer.put(key, value)
            assert drain(buffer)
            engine.trim()
            engine._db.compact_range(None, None)
        return file_bytes(str(folder), ".sst")[1]


def finish_compaction(engine):
    has_more = engine.compact(True)
    while has_more:
        has_more = engine.compact(False)

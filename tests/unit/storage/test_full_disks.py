"""On a real disk that is full, every engine can remove records, and then takes new ones."""

import shutil
import sqlite3
from contextlib import closing
from random import Random

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.model.key_hashing import engine_key
from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.server.disk.datadir import open_data
from kvorum.server.disk.engine_registry import open_engine
from kvorum.storage.engine import EngineFull
from kvorum.storage.flush import drain
from kvorum.storage.space import SpaceLevel, SpaceMeter
from tests.support.processes.disks import small_disk
from tests.support.requirements import requires

pytestmark = [requires("tmpfs-mounts"), pytest.mark.long]

MIB = 1 << 20
DISK_BYTES = 40 * MIB
TOPOLOGY = make_topology((Member(1, "a", "127.0.0.1", 7400),), 1, 4, bytes(ENTROPY_BYTES))
TABLE = b"table 01"
SMALL, LARGE = 600, 200_000
BDB = pytest.param("bdb", marks=requires("bdb"))


@pytest.fixture
def disk(tmp_path):
    with small_disk(tmp_path / "disk", DISK_BYTES):
        yield tmp_path / "disk"


def leave_free(disk, size):
    """Let another program take the rest of the disk."""
    (disk / "other").unlink(missing_ok=True)
    (disk / "other").write_bytes(bytes(shutil.disk_usage(disk).free - size))


class Node:
    """A store that admits writes and flushes them as a node does, but in one thread."""

    def __init__(self, disk, engine):
        self._disk, self._engine = disk, engine
        self._random = Random(1)
        self.values = {}
        self._open()

    def _open(self):
        member = TOPOLOGY.members[0]
        self._opened = open_data(TOPOLOGY, member, self._disk, self._engine, NodeConfig())
        self.buffer = self._opened.store.buffer
        self._meter = SpaceMeter(self.buffer, lambda: shutil.disk_usage(self._disk).free)

    def close(self):
        assert self._opened.close(1)

    def restart(self):
        self.close()
        self._open()

    def flush(self):
        assert drain(self.buffer)
        self.buffer.engine.trim()

    def _data_bytes(self):
        return sum(map(len, self.values.values()))

    def fill(self, size):
        """Write until the disk is full, and return the number of new records."""
        before = len(self.values)
        self._meter.measure(self._data_bytes())
        while self._meter.level < SpaceLevel.FULL:
            while not self.buffer.wants_freeze:
                key = engine_key(TOPOLOGY.hash_key, TABLE, self._random.randbytes(8), b"")
                self.values[key] = self._random.randbytes(size)
                self.buffer.put(key, self.values[key])
            self.flush()
            self._meter.measure(self._data_bytes())
        return len(self.values) - before

    def remove(self, remedy):
        """Remove all or every other record in one flush, and return their number."""
        keys = sorted(self.values)[:: 1 if remedy == "drop" else 2]
        for key in keys:
            del self.values[key]
            if remedy == "delete":
                self.buffer.delete(key)
            elif remedy == "overwrite":  # Tombstones and expired values are stored in this way too.
                self.values[key] = b"small"
                self.buffer.put(key, b"small")
        if remedy == "drop":
            self.buffer.drop_table_range(TABLE, SPACE_RECORDS, SPACE_HINTS, len(keys))
        self.flush()
        return len(keys)

    def put_largest_record(self):
        self._meter.measure(self._data_bytes())
        key = engine_key(TOPOLOGY.hash_key, TABLE, b"largest", b"")
        self.values[key] = self._random.randbytes(min(self._meter.record_bytes_max, 16 * MIB))
        self.buffer.put(key, self.values[key])
        self.flush()

    def compact(self):
        engine = self.buffer.engine
        if engine.stats().compaction_bytes:  # The other engines must do without a compaction.
            engine.data_bytes = self._data_bytes()
            has_more = engine.compact(True)
            while has_more:
                has_more = engine.compact(False)

    def assert_stored(self):
        assert all(self.buffer.get(key) == value for key, value in self.values.items())


@pytest.mark.parametrize("remedy", ["delete", "overwrite", "drop"])
@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize("engine", ["lmdb", "rocksdb", "sqlite", BDB])
def test_full_store_takes_writes_again_after_removals(engine, size, remedy, disk):
    with closing(Node(disk, engine)) as node:
        assert node.fill(size) * size > DISK_BYTES // 4
        removed = node.remove(remedy)
        node.compact()
        node.restart()
        added = node.fill(size)
        # Small records free only parts of pages, which not every new record can use.
        # LMDB also keeps a tenth of this small disk for the copies of the pages that it changes.
        assert added > removed * (0.8 if size == LARGE else 0.4 if engine == "lmdb" else 0.6)
        node.assert_stored()


@pytest.mark.parametrize("remedy", ["delete", "drop"])
@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize("engine", ["lmdb", "sqlite", BDB])
def test_removals_are_flushed_with_a_fraction_of_the_reserve(engine, size, remedy, disk):
    with closing(Node(disk, engine)) as node:
        node.fill(size)
        leave_free(disk, 2 * MIB)
        node.remove(remedy)
        node.assert_stored()


@pytest.mark.parametrize("engine", ["lmdb", "sqlite", BDB])
def test_largest_record_can_be_flushed_and_removed_after_the_disk_was_full(engine, tmp_path):
    with small_disk(tmp_path / "disk", 160 * MIB), closing(Node(tmp_path / "disk", engine)) as node:
        for _ in range(2):
            node.put_largest_record()
            node.fill(LARGE)
            node.remove("drop")


def rows_of(count, size, seed=0):
    random = Random(seed)
    return sorted((b"\x01" + random.randbytes(16), random.randbytes(size)) for _ in range(count))


@pytest.mark.parametrize("name", ["sqlite", BDB])
def test_commit_that_does_not_fit_leaves_the_space_to_smaller_ones(name, disk):
    """Its rows fit into the log, but not into the log and the database together."""
    rows = rows_of(10, LARGE)
    with closing(open_engine(name, str(disk / "engine"), "")) as engine:
        leave_free(disk, 3 * MIB)
        with pytest.raises(EngineFull):
            engine.commit([], [], rows)
        assert shutil.disk_usage(disk).free > 2 * MIB
        for row in rows[:5]:
            engine.commit([], [], [row])
        assert engine.scan(b"\x01", b"\x02", 99) == rows[:5]


@pytest.mark.parametrize("name", ["sqlite", BDB])
def test_log_is_not_counted_as_data_and_gives_way_when_space_is_short(name, tmp_path):
    rows = rows_of(60, LARGE)
    with (
        small_disk(tmp_path / "disk", 160 * MIB),
        closing(open_engine(name, str(tmp_path / "disk" / "engine"), "")) as engine,
    ):
        engine.commit([], [], rows)
        engine.commit([], [], [(key, value[::-1]) for key, value in rows])
        assert engine.stats().used_bytes == pytest.approx(60 * LARGE, rel=0.1)
        leave_free(tmp_path / "disk", 24 * MIB)
        engine.trim()
        stats = engine.stats()
        assert stats.used_bytes + stats.temporary_bytes < 60 * LARGE + 4 * MIB


@requires("bdb")
def test_bdb_leaves_most_of_the_free_space_to_the_node_during_a_flush(disk):
    rows = rows_of(60, LARGE)
    with closing(open_engine("bdb", str(disk / "engine"), "")) as engine:
        for row in rows:
            engine.commit([], [], [row])
            assert sum(file.stat().st_size for file in disk.glob("engine/log.*")) < 6 * MIB
        with pytest.raises(EngineFull):
            engine.commit([], [key for key, _ in rows], [])


def test_sqlite_reuses_the_space_of_scattered_small_records(disk):
    old, new = rows_of(12_000, SMALL), rows_of(3000, SMALL, seed=1)
    with closing(open_engine("sqlite", str(disk / "engine"), "")) as engine:
        engine.commit([], [], old)
        engine.commit([], [key for key, _ in old[::4]], [])
        del old[::4]
        before = engine.stats().used_bytes
        for first in range(0, len(new), 100):
            engine.commit([], [], new[first : first + 100])
        assert engine.stats().used_bytes - before < len(new) * SMALL // 4
        assert engine.scan(b"\x01", b"\x02", 99_999, most_bytes=DISK_BYTES) == sorted(old + new)


def test_sqlite_frees_large_values_without_logging_them(disk):
    rows = rows_of(60, LARGE)
    with closing(open_engine("sqlite", str(disk / "engine"), "")) as engine:
        engine.commit([], [], rows)
        leave_free(disk, MIB)
        engine.commit([], [key for key, _ in rows], [])
        assert engine.stats().reusable_bytes > 59 * LARGE


def test_sqlite_log_does_not_fill_the_disk_while_another_program_reads_it(disk):
    first, second, third = ([row] for row in rows_of(3, LARGE))
    with closing(open_engine("sqlite", str(disk), "")) as engine:
        engine.trim()
        with closing(sqlite3.connect(disk / "records.sqlite", isolation_level=None)) as other:
            other.execute("BEGIN")
            other.execute("SELECT count(*) FROM records").fetchall()
            engine.commit([], [], first)
            with pytest.raises(EngineFull, match="another program"):
                engine.commit([], [], second)
        engine.commit([], [], third)
        assert engine.scan(b"\x01", b"\x02", 9) == first + third

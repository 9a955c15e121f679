"""A store equals a dict, although its engine holds the records under table keys."""

from contextlib import closing
from random import Random

import pytest

from kvorum.base.thresholds import FLUSH_CHUNK_RECORDS, lowered
from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.merkle import leaf_of, leaf_start
from kvorum.server.disk.engine_registry import open_engine
from kvorum.storage import leaf_tables, table_discovery
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import MemtableFlush, drain
from kvorum.storage.key_ranges import limited
from kvorum.storage.write_buffer import WriteBuffer
from tests.support.seeds import first_seed

# The extreme values make the increment of a prefix carry.
TABLES = [bytes(8), b"\xff" * 8, *(bytes([number]) * 8 for number in range(1, 70))]
POSITIONS = [bytes(16), b"\xff" * 16, b"\x40\x00" + b"\xff" * 14, b"\x40\x01" + bytes(14)]


class BusyEngine(DurableMemoryEngine):
    """Lets the committing thread run before any read of another thread."""

    def __init__(self):
        super().__init__()
        self.other_thread = None

    def _yield(self):
        job, self.other_thread = self.other_thread, None
        if job is not None:
            job()
        self.other_thread = job

    def get(self, key):
        self._yield()
        return super().get(key)

    def scan(self, *arguments):
        self._yield()
        return super().scan(*arguments)


class LayoutAgainstDict:
    def __init__(self, seed, engine):
        self.random = random = Random(seed)
        self.tables = random.sample(TABLES, random.choice((1, 2, 5, len(TABLES))))
        self.positions = POSITIONS + [random.randbytes(16) for _ in range(40)]
        self.engine, self.expected = engine, {}
        self.flush = None
        self.buffer = WriteBuffer(engine)
        self.buffer.layout.load()

    def key(self):
        choice = self.random.choice
        space = choice((SPACE_RECORDS,) * 8 + (b"\0", SPACE_HINTS))
        tail = choice((bytes(8), b"\xff" * 8)) + choice((b"", b"\0", b"a", b"\xff"))
        return space + choice(self.positions) + choice(self.tables) + tail

    def bounds(self, count=2):
        keys = (self.key()[: self.random.choice((1, 3, 17, 20, 25, 33, 34))] for _ in range(count))
        return sorted(keys)

    def record_bounds(self, count):
        return [min(max(key, SPACE_RECORDS), SPACE_HINTS) for key in self.bounds(count)]

    def put(self):
        for _ in range(10):
            key, value = self.key(), self.random.randbytes(self.random.choice((1, 9, 300)))
            self.buffer.put(key, value)
            self.expected[key] = value

    def delete(self):
        key = self.random.choice([*self.expected, self.key()])
        self.buffer.delete(key)
        self.expected.pop(key, None)

    def drop(self):
        bounds = self.bounds(12)
        at = self.random.randrange(11)
        self.buffer.drop_range(*bounds[at : at + 2])
        self.forget(*bounds[at : at + 2])

    def drop_leaves(self):
        lo, hi = self.leaf_bounds()
        self.buffer.drop_range(lo, hi)
        self.forget(lo, hi)

    def drop_table(self):
        table, (lo, hi) = self.random.choice(self.tables), self.record_bounds(2)
        if self.random.random() < 0.3:
            lo, hi = SPACE_RECORDS, SPACE_HINTS
        self.buffer.drop_table_range(table, lo, hi)
        self.forget(lo, hi, table)

    def forget(self, lo, hi, table=b""):
        for key in [key for key in self.expected if lo <= key < hi and table in (b"", key[17:25])]:
            del self.expected[key]

    def commit_some(self):
        """Do what the committing thread may do next."""
        if self.flush is not None and not self.flush.done:
            self.flush.commit_chunk()

    def advance_flush(self):
        if self.flush is None and self.buffer.freeze():
            self.flush = MemtableFlush(self.buffer.layout, self.buffer.frozen)
        for _ in range(20):
            self.commit_some()
        if self.flush is not None and self.flush.done:
            self.buffer.retire()
            self.flush = None

    def reopen(self):
        drain(self.buffer)
        self.buffer, self.flush = WriteBuffer(self.engine), None
        self.buffer.layout.load()

    def read(self):
        if isinstance(self.engine, BusyEngine) and self.random.random() < 0.5:
            self.engine.other_thread = self.commit_some
        for key in self.random.sample(list(self.expected), min(len(self.expected), 5)):
            assert self.buffer.get(key) == self.expected[key]
        limit, most = self.random.choice((1, 3, 50, 1000)), self.random.choice((0, 500, 1 << 20))
        self.check_scan(*self.random.choice((self.bounds(), (b"", b"\xff"))), limit, most)
        self.check_runs(limit, most)
        self.check_leaves()
        if isinstance(self.engine, BusyEngine):
            self.engine.other_thread = None

    def leaf_bounds(self):
        """Return a range that is so short that only the tables with rows in it are consulted."""
        leaf = leaf_of(SPACE_RECORDS + self.random.choice(self.positions))
        return leaf_start(leaf), leaf_start(leaf + self.random.choice((1, 64, 2000)))

    def check_leaves(self):
        lo, hi = self.leaf_bounds()
        self.check_scan(lo, hi, self.random.choice((2, 1000)), 1 << 20)
        if self.random.random() < 0.02:
            self.buffer.layout.distrust(lo, hi)

    def check_scan(self, lo, hi, limit, most):
        reverse = self.random.random() < 0.2
        rows = sorted((row for row in self.expected.items() if lo <= row[0] < hi), reverse=reverse)
        for _ in range(3):  # The later scans continue the first.
            found = self.buffer.scan(lo, hi, limit, reverse, most)
            assert found == limited(rows, limit, most)
            if found:
                rows = rows[len(found) :]
                lo, hi = (lo, found[-1][0]) if reverse else (found[-1][0] + b"\0", hi)

    def check_runs(self, limit, most):
        bounds = self.record_bounds(6)
        runs = [(lo, hi) for lo, hi in zip(bounds[::2], bounds[1::2], strict=True) if lo < hi]
        if runs:
            table = self.random.choice((b"", self.random.choice(self.tables)))
            found, end = self.buffer.scan_runs(runs, limit, most, table)
            assert end > runs[0][0]
            assert [row for row in found if table in (b"", row[0][17:25])] == [
                (key, value)
                for key, value in sorted(self.expected.items())
                if any(lo <= key < min(hi, end) for lo, hi in runs) and table in (b"", key[17:25])
            ]

    def run(self, steps):
        actions = [self.put, self.delete, self.drop, self.drop_table, self.advance_flush]
        actions += [self.reopen, self.read, self.drop_leaves]
        with lowered({FLUSH_CHUNK_RECORDS.name: 5}):
            for action in self.random.choices(actions, (12, 4, 1, 3, 10, 1, 12, 2), k=steps):
                action()
        self.reopen()
        stored = [key for key, _ in self.engine.scan(b"", b"\xff", 10_000)]
        assert len(stored) == len(self.expected)
        assert not any(key.startswith(SPACE_RECORDS) for key in stored)


@pytest.mark.parametrize(
    "batch", [0, *(pytest.param(batch, marks=pytest.mark.long) for batch in range(1, 6))]
)
def test_store_equals_a_dict_while_it_is_flushed(batch):
    for seed in range(6):
        LayoutAgainstDict(f"{first_seed()}/{batch}/{seed}", BusyEngine()).run(150)


@pytest.mark.pure
@pytest.mark.parametrize(
    ("module", "limit", "value"),
    [
        (leaf_tables, "SMALL_TABLE_LEAVES_MAX", 4),
        (leaf_tables, "INDEXED_LEAVES_MAX", 30),
        (table_discovery, "CHUNK_ROWS", 2),
        (table_discovery, "READ_BYTES_MAX", 2000),
    ],
)
def test_store_equals_a_dict_while_small_tables_become_large(module, limit, value, monkeypatch):
    monkeypatch.setattr(module, limit, value)
    for seed in range(3):
        LayoutAgainstDict(f"{first_seed()}/{limit}/{seed}", BusyEngine()).run(120)


@pytest.mark.long
@pytest.mark.parametrize("name", ["lmdb", "rocksdb", "sqlite"])
def test_real_engine_equals_a_dict(name, tmp_path):
    for seed in range(3):
        with closing(open_engine(name, str(tmp_path / str(seed)), "")) as engine:
            LayoutAgainstDict(f"{first_seed()}/{seed}", engine).run(80)

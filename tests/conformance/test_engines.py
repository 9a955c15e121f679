"""Checks every storage engine against the contract of ``kvorum.storage.engine``."""

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from shutil import rmtree
from tempfile import mkdtemp

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from kvorum.model.keyspace import KEY_NOTE_REAPED
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.storage.engine import MAX_KEY_BYTES, SCAN_BYTES, Engine
from kvorum.storage.engines import online_copy
from kvorum.storage.engines.lmdb import LmdbEngine
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.engines.mysql import MysqlEngine
from kvorum.storage.engines.rocksdb import RocksdbEngine
from kvorum.storage.engines.sqlite import SqliteEngine
from tests.support.fakes.recording import OneNode
from tests.support.log_reader import keys_since, poll, write
from tests.support.processes.mariadb import MariaDb, running_mariadb
from tests.support.requirements import missing, require

Open = Callable[[Path], Engine]


def open_memory(folder: Path) -> Engine:
    return DurableMemoryEngine()


def open_lmdb(folder: Path) -> Engine:
    return LmdbEngine(str(folder), map_bytes=1 << 20)


def open_bdb(folder: Path) -> Engine:
    require("bdb")
    from kvorum.storage.engines.bdb import BdbEngine

    return BdbEngine(str(folder))


def open_mysql(folder: Path) -> Engine:
    """Open a separate database for each folder."""
    require("mariadb")
    if folder not in databases:
        databases[folder] = servers[0].new_database()
    return MysqlEngine(databases[folder])


servers: list[MariaDb] = []
databases: dict[Path, str] = {}


@pytest.fixture(scope="module", autouse=True)
def _mariadb() -> Iterator[None]:
    if missing("mariadb"):
        yield
        return
    with running_mariadb() as server:
        servers.append(server)
        yield
    servers.clear()
    databases.clear()


OPENERS: dict[str, Open] = {
    "memory": open_memory,
    "lmdb": open_lmdb,
    "bdb": open_bdb,
    "mysql": open_mysql,
    "rocksdb": lambda folder: RocksdbEngine(str(folder)),
    "sqlite": lambda folder: SqliteEngine(str(folder)),
}
BASE = b"\x01" + b"p" * 509  # 510 bytes is the longest key that the LMDB engine stores unchanged.


@pytest.fixture(params=sorted(OPENERS))
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    opened = OPENERS[request.param](tmp_path / "engine")
    yield opened
    opened.close()


def put(engine: Engine, *rows: tuple[bytes, bytes]) -> None:
    engine.commit([], [], sorted(rows))


def scan_all(engine: Engine, limit: int = 1000) -> list[tuple[bytes, bytes]]:
    all_rows: list[tuple[bytes, bytes]] = []
    lo = b""
    while rows := engine.scan(lo, b"\xff" * 4, limit):
        assert len(rows) <= limit
        all_rows += rows
        lo = rows[-1][0] + b"\0"
    return all_rows


def test_commit_drops_ranges_first_then_deletes_keys_and_then_writes_keys(engine: Engine) -> None:
    put(engine, (b"a", b"1"), (b"b", b"2"), (b"c", b"3"), (b"d", b"4"))
    engine.commit([(b"a", b"c")], [b"c", b"d", b"nothing"], [(b"b", b"new"), (b"d", b"new")])
    assert scan_all(engine) == [(b"b", b"new"), (b"d", b"new")]


def test_scan_respects_its_row_and_byte_limits(engine: Engine) -> None:
    put(engine, *[(bytes([n]), bytes(SCAN_BYTES // 3)) for n in range(10)])
    assert len(engine.scan(b"", b"\xff", 2)) == 2
    assert 1 <= len(engine.scan(b"", b"\xff", 100)) <= 5
    assert len(scan_all(engine)) == 10
    assert 1 <= len(engine.scan(b"", b"\xff", 100, reverse=True)) <= 5
    assert len(engine.scan(b"", b"\xff", 100, most_bytes=SCAN_BYTES // 2)) == 2
    assert len(engine.scan(b"", b"\xff", 100, True, 1)) == 1


LONG_KEYS = [
    BASE[:-1],
    BASE,
    BASE + b"\0",
    BASE + b"\0\0",
    BASE + b"\x01",
    BASE + b"z" * (MAX_KEY_BYTES - len(BASE)),
    BASE + b"\xff" * 5,
    BASE[:-1] + b"q",
    BASE[:-1] + b"q" + b"\0" * 300,
    b"\x02",
]


def test_long_and_short_keys_are_scanned_in_byte_order(engine: Engine) -> None:
    put(engine, *[(key, b"value of %d" % len(key)) for key in LONG_KEYS])
    expected = sorted(LONG_KEYS)
    for limit in (1, 2, 3, 100):
        assert [key for key, _ in scan_all(engine, limit)] == expected
    for key in LONG_KEYS:
        assert engine.get(key) == b"value of %d" % len(key)
        assert engine.get(key + b"\0\0\0") is None
    for lo in expected:
        for hi in expected:
            wanted = [key for key in expected if lo <= key < hi]
            assert [key for key, _ in engine.scan(lo, hi, 100)] == wanted
            for limit in (1, 2, 100):
                last = wanted[::-1][:limit]
                assert [key for key, _ in engine.scan(lo, hi, limit, reverse=True)] == last


def test_dropping_a_range_of_long_keys_removes_exactly_that_range(engine: Engine) -> None:
    expected = sorted(LONG_KEYS)
    for cut in range(len(expected)):
        put(engine, *[(key, b"x") for key in expected])
        engine.commit([(expected[cut], expected[-1])], [], [])
        assert [key for key, _ in scan_all(engine)] == expected[:cut] + expected[-1:]
        engine.commit([], expected[:cut], [])
        assert [key for key, _ in scan_all(engine)] == expected[-1:]


def test_record_count_estimate_is_close_for_mixed_record_sizes(engine: Engine) -> None:
    """The keys are unevenly distributed, and almost half of the written records are deleted."""
    random = Random(1)
    few = [(b"\0%03d" % n, b"x") for n in range(300)]
    many = [(b"\1" + random.randbytes(16), bytes(100)) for _ in range(4000)]
    large = [(b"\1" + random.randbytes(16), bytes(200_000)) for _ in range(30)]
    put(engine, *few, *many, *large)
    deleted = [key for key, _ in many[:2000]]
    engine.commit([], sorted(deleted), [])
    assert 0.6 < engine.stats().records / 2330 < 1.6


keys = st.one_of(
    st.binary(min_size=1, max_size=3),
    st.sampled_from(LONG_KEYS),
    st.builds(lambda tail: BASE + tail, st.binary(max_size=3)),
)
values = st.one_of(st.binary(max_size=20), st.just(bytes(5_000)))


class EngineAgainstDict(RuleBasedStateMachine):
    """Compares an engine with a dict under random commits, reads and reopenings."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self.name = name

    @initialize()
    def begin(self) -> None:
        self.patch = pytest.MonkeyPatch()
        self.patch.setattr(online_copy, "STEP_RECORDS", 40)
        self.folder = Path(mkdtemp(prefix="kvorum-engine-"))
        self.engine = OPENERS[self.name](self.folder)
        self.model: dict[bytes, bytes] = {}

    @rule(
        drops=st.lists(st.tuples(keys, keys), max_size=1),
        deletes=st.lists(keys, max_size=3, unique=True),
        puts=st.dictionaries(keys, values, max_size=6),
    )
    def commit(
        self,
        drops: list[tuple[bytes, bytes]],
        deletes: list[bytes],
        puts: dict[bytes, bytes],
    ) -> None:
        self.engine.commit(drops, deletes, sorted(puts.items()))
        for lo, hi in drops:
            self.model = {key: self.model[key] for key in self.model if not lo <= key < hi}
        for key in deletes:
            self.model.pop(key, None)
        self.model.update(puts)

    @rule(many=st.integers(min_value=65, max_value=200), prefix=st.binary(min_size=1, max_size=2))
    def commit_many(self, many: int, prefix: bytes) -> None:
        puts = {prefix + b"%05d" % n: b"x" for n in range(many)}
        self.engine.commit([], [], sorted(puts.items()))
        self.model.update(puts)

    @rule(many=st.integers(min_value=65, max_value=200))
    def delete_many(self, many: int) -> None:
        deleted = sorted(self.model)[:many]
        self.engine.commit([], deleted, [])
        for key in deleted:
            del self.model[key]

    @rule(lo=keys, hi=keys, limit=st.integers(min_value=1, max_value=5))
    def scan(self, lo: bytes, hi: bytes, limit: int) -> None:
        wanted = [(key, self.model[key]) for key in sorted(self.model) if lo <= key < hi]
        assert self.engine.scan(lo, hi, limit) == wanted[:limit]
        assert self.engine.scan(lo, hi, limit, reverse=True) == wanted[::-1][:limit]
        for reverse, rows in ((False, wanted), (True, wanted[::-1])):
            assert (
                self.engine.scan_in_thread([(lo, hi)], limit, reverse, SCAN_BYTES) == rows[:limit]
            )
        for key in (lo, *dict(wanted[:limit])):
            assert self.engine.get_in_thread(key) == self.model.get(key)

    @rule(ends=st.lists(keys, unique=True, max_size=6), limit=st.integers(min_value=1, max_value=5))
    def scan_runs(self, ends: list[bytes], limit: int) -> None:
        ends.sort()
        runs = list(zip(ends[::2], ends[1::2], strict=False))
        wanted = [row for lo, hi in runs for row in sorted(self.model.items()) if lo <= row[0] < hi]
        assert self.engine.scan_runs(runs, limit) == wanted[:limit]
        assert self.engine.scan_for_commit(runs, limit, SCAN_BYTES) == wanted[:limit]

    @rule(key=keys)
    def get(self, key: bytes) -> None:
        assert self.engine.get(key) == self.model.get(key)

    @rule()
    def trim(self) -> None:
        self.engine.trim()

    @rule(steps=st.integers(min_value=1, max_value=4))
    def compact(self, steps: int) -> None:
        for step in range(steps):
            self.engine.compact(step == 0)

    @rule()
    def reopen(self) -> None:
        if self.name != "memory":
            self.engine.close()
            self.engine = OPENERS[self.name](self.folder)

    def teardown(self) -> None:
        if hasattr(self, "engine"):
            assert scan_all(self.engine, 50) == sorted(self.model.items())
            self.engine.close()
            rmtree(self.folder, ignore_errors=True)
            self.patch.undo()


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "examples"),
    {"memory": 30, "lmdb": 25, "bdb": 4, "mysql": 2, "rocksdb": 4, "sqlite": 4}.items(),
)
def test_engine_behaves_like_a_dict(name: str, examples: int) -> None:
    steps = 30 if examples > 20 else 20
    run_state_machine_as_test(
        lambda: EngineAgainstDict(name),
        settings=settings(max_examples=examples, stateful_step_count=steps),
    )


@pytest.mark.parametrize("name", OPENERS)
def test_retained_log_survives_flushes_and_a_clean_restart(name: str, tmp_path: Path) -> None:
    """A backup can read the write-ahead log from real files, whichever engine is behind it."""
    one, folder = OneNode(count=1, n=1), tmp_path / "engine"
    folder.mkdir()
    with (
        closing(DiskFolder(str(tmp_path / "store"))) as one.disk,
        closing(OPENERS[name](folder)) as one.engine,
    ):
        one.start()
        start = poll(one).end
        for key in (b"a", b"b"):
            one.store.log_note(KEY_NOTE_REAPED, b"key", b"record")
            write(one, key)
            one.restart()
        assert keys_since(one, start) == [b"a", b"b"]
        one.store.close_abruptly()

"""RocksDB after removals, during a write stall, and with the files of earlier releases."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager
from itertools import count
from random import Random
from threading import Event

import pytest
import rocksdict

from kvorum.storage.engine import CHECKSUM_BYTES, EngineFull
from kvorum.storage.engines import compaction_space, rocksdb, rocksdb_blocks
from kvorum.storage.engines.rocksdb import RocksdbEngine
from kvorum.storage.engines.rocksdb_tuning import database_options, family_options, new_cache
from kvorum.storage.write_buffer import WriteBuffer
from tests.support.compacting_store import finish_compaction as compact
from tests.support.fakes.cold_disk import ColdDisk
from tests.support.requirements import requires
from tests.support.waiting import wait_until

ROWS = [(b"\x01%04d" % number, Random(number).randbytes(1000)) for number in range(3000)]


@pytest.fixture
def engine(tmp_path):
    with closing(RocksdbEngine(str(tmp_path))) as engine:
        engine.commit([], [], ROWS)
        yield engine


def default_options():
    return family_options(rocksdb.COMPACTION_RUNS, new_cache())


@pytest.mark.parametrize("reverse", [False, True])
def test_scan_does_not_step_over_removed_keys_outside_its_range(engine, monkeypatch, reverse):
    engine.commit([], [key for key, _ in ROWS[:1500] + ROWS[1502:]], [])
    impatient = rocksdict.ReadOptions()
    impatient.set_max_skippable_internal_keys(100)  # RocksDB fails a scan that skips more.
    monkeypatch.setattr(rocksdict, "ReadOptions", lambda: impatient)
    monkeypatch.setattr(rocksdb, "SKIPPED_KEYS_MAX", 100)
    for first, expected in ((1495, ROWS[1500:1502]), (700, [])):
        found = engine.scan_in_thread([(ROWS[first][0], ROWS[first + 10][0])], 9, reverse, 1 << 20)
        assert found == sorted(expected, reverse=reverse)


def test_requested_compaction_returns_the_space_of_shrunken_records(engine, tmp_path):
    compact(engine)
    tombstones = [(key, b"deleted") for key, _ in ROWS[300:]]
    engine.commit([], [], tombstones)
    compact(engine)
    assert sum(file.stat().st_size for file in tmp_path.glob("*.sst")) < 400_000
    assert engine.scan(b"", b"\xff", 5000) == ROWS[:300] + tombstones


def test_compaction_needs_free_space_only_for_the_remaining_data(engine, tmp_path, monkeypatch):
    compact(engine)
    engine.commit([(ROWS[300][0], b"\xff")], [], [])
    monkeypatch.setattr(compaction_space, "SPARE_BYTES", 0)
    monkeypatch.setattr(compaction_space, "free_disk_bytes", lambda folder: 1_000_000)
    for data_bytes in (None, 1_000_000):
        engine.data_bytes = data_bytes
        with pytest.raises(EngineFull):
            compact(engine)
    engine.data_bytes = 300_000
    compact(engine)
    assert sum(file.stat().st_size for file in tmp_path.glob("*.sst")) < 400_000
    assert engine.scan(b"", b"\xff", 5000) == ROWS[:300]


@contextmanager
def constant_gets(engine):
    """Keep a thread inside RocksDB's get, so that one is running when a compaction ends."""

    def read():
        while not stop.is_set():
            with engine._thread_reads:
                engine._db.get([key for key, _ in ROWS] * 10)

    stop = Event()
    with ThreadPoolExecutor(1) as thread:
        reads = thread.submit(read)
        try:
            yield
        finally:
            stop.set()
        reads.result()


@pytest.mark.long
@pytest.mark.parametrize("is_requested", [True, False])
def test_input_of_a_compaction_is_deleted_although_a_get_was_using_it(
    engine, tmp_path, is_requested
):
    """A full node flushes nothing more, and its next compaction needs that space."""

    def has_one_file():
        engine.trim()
        return len(list(tmp_path.glob("*.sst"))) == 1

    for _ in range(3):
        engine.commit([], [], ROWS)
        with constant_gets(engine):
            if is_requested:
                compact(engine)
            else:
                engine._db.compact_range(None, None)  # Like a merge that RocksDB starts itself.
        wait_until(has_one_file, "the compaction's input remains")


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize(
    ("removed", "scan_ns", "is_waste"),
    [
        (ROWS[1:1000], 100_000, True),
        (ROWS[1::2], 100_000, False),
        (ROWS[1::2], 10_000_000, True),
        (ROWS[1:100], 10_000_000, False),
    ],
    ids=["many in a row", "scattered", "scattered and slow", "slow for another reason"],
)
def test_time_of_scans_is_wasted_only_if_removed_keys_explain_it(
    engine, monkeypatch, removed, scan_ns, is_waste, reverse
):
    compact(engine)
    engine.commit([], [key for key, _ in removed], [])
    monkeypatch.setattr(rocksdb, "thread_time_ns", count(0, scan_ns).__next__)
    expected = sorted({*ROWS[:1001]} - {*removed}, reverse=reverse)[:2]
    assert engine.scan(b"", ROWS[1001][0], 2, reverse) == expected
    assert (engine.stats().runs.skipping_ns > 0) == is_waste
    compact(engine)
    assert engine.scan(b"", ROWS[1001][0], 2, reverse) == expected
    assert engine.stats().runs.skipping_ns == 0


def test_statistics_count_each_stored_value_once_until_a_compaction(engine):
    def values():
        return engine.stats().runs.value_bytes // (len(ROWS[0][1]) - CHECKSUM_BYTES)

    assert values() == 3000
    compact(engine)
    engine.commit([], [key for key, _ in ROWS[:500]], ROWS[2000:])
    assert values() == 4000
    compact(engine)
    runs = engine.stats().runs
    assert (values(), runs.compacted_value_bytes, runs.marker_bytes) == (2500, runs.value_bytes, 0)


def test_compaction_that_a_reopening_has_canceled_does_not_count_as_finished(engine, monkeypatch):
    merge, is_canceled = engine._merge_files, Event()
    monkeypatch.setattr(engine, "_merge_files", lambda: is_canceled.wait(10) and merge())
    monkeypatch.setattr(rocksdb, "STALL_PAUSE_SECONDS", 0)
    assert engine.compact(True)
    monkeypatch.setattr(rocksdb, "wait", lambda *given: is_canceled.set() or wait(*given))
    engine._reopen()
    with pytest.raises(EngineFull, match="reopened"):
        engine.compact(False)
    compact(engine)
    assert engine.scan(b"", b"\xff", 5000) == ROWS


def test_engine_can_be_closed_during_a_compaction(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(rocksdb, "STALL_PAUSE_SECONDS", 0)
    engine.compact(True)
    engine.close()
    with closing(RocksdbEngine(str(tmp_path))) as reopened:
        assert reopened.scan(b"", b"\xff", 5000) == ROWS


def test_stalled_write_waits_in_python_so_that_reads_continue(tmp_path, monkeypatch):
    """If the write waited inside RocksDB, it would hold the GIL, and this test would hang."""
    options = default_options()
    options.set_level_zero_file_num_compaction_trigger(2)
    options.set_level_zero_slowdown_writes_trigger(2)
    options.set_level_zero_stop_writes_trigger(2)
    threads, database = rocksdict.Env(), database_options()
    database.set_env(threads)
    monkeypatch.setattr(rocksdb, "database_options", lambda: database)
    monkeypatch.setattr(rocksdb, "family_options", lambda *_: options)
    read_meanwhile = []

    def pause(seconds):
        read_meanwhile.append(engine.get(ROWS[0][0]))
        engine._db.set_options({"disable_auto_compactions": "true"})  # This ends the stall.

    monkeypatch.setattr(rocksdb, "sleep", pause)
    with closing(RocksdbEngine(str(tmp_path))) as engine:
        threads.set_background_threads(0)
        try:
            engine._db.set_options({"disable_auto_compactions": "true"})
            for row in ROWS[:3]:
                engine.commit([], [], [row])
                engine._db.flush(True)
            engine._db.set_options({"disable_auto_compactions": "false"})
            engine.commit([], [], ROWS[3:4])
        finally:
            threads.set_background_threads(3)
        assert read_meanwhile == [ROWS[0][1]]
        assert engine.scan(b"", b"\xff", 9) == ROWS[:4]


def test_files_can_move_between_leveled_and_universal_compaction(tmp_path, monkeypatch):
    """Earlier releases use leveled compaction, before an upgrade and after a rollback."""
    leveled = rocksdict.Options(raw_mode=True)
    for number, options in enumerate((leveled, default_options(), leveled)):
        monkeypatch.setattr(rocksdb, "family_options", lambda *_, options=options: options)
        with closing(RocksdbEngine(str(tmp_path))) as engine:
            engine.commit([], [], ROWS[number:1500:3])
            compact(engine)
            engine.commit([], [], ROWS[1500 + number :: 3])
            found = engine.scan(b"", b"\xff", 5000)
    assert found == ROWS


def test_cold_store_needs_no_thread_to_read_most_new_keys(engine):
    compact(engine)
    buffer = WriteBuffer(engine)
    disk = ColdDisk(buffer)
    assert not any(buffer.prefetch(key, None, 0) for key, _ in ROWS[:100])
    for key, _ in ROWS[:500]:
        buffer.prefetch(key + b"new", None, 0)
    assert buffer.is_cold
    assert len(disk.reads) < 125


def test_scan_of_close_runs_reads_ahead_and_returns_only_their_rows(engine, monkeypatch):
    rows = sorted((b"\2" + Random(key).randbytes(8), value) for key, value in ROWS)
    engine.commit([], [], rows)
    compact(engine)
    cursor, sizes = engine._cursor, []
    monkeypatch.setattr(engine, "_cursor", lambda hi, n=0, *_: sizes.append(n) or cursor(hi, n))
    for step, expected in ((20, [rocksdb.IO_BYTES]), (1000, [0, 0, 0])):
        sizes.clear()
        runs = [(key, key + b"\0") for key, _ in rows[::step]]
        assert engine.scan_in_thread(runs, 256, False, 1 << 20) == rows[::step]
        assert sizes == expected


def test_read_ahead_reads_each_stored_key(engine, monkeypatch):
    compact(engine)  # Rows in a memtable need no read.
    keys, read = [key for key, _ in ROWS[:100]], []
    monkeypatch.setattr(engine, "get_in_thread", read.append)
    engine.read_ahead([*keys, b"\2absent"])
    assert sorted(read) == keys


ALLOCATING_THREADS = """
import ctypes, sys, threading
from concurrent.futures import ThreadPoolExecutor
from kvorum.storage.engines.rocksdb import RocksdbEngine

engine, barrier = RocksdbEngine(sys.argv[1]), threading.Barrier(8)
list(ThreadPoolExecutor(8).map(lambda _: (bytearray(8192), barrier.wait()), range(8)))
ctypes.CDLL(None).malloc_stats()
engine.close()
"""


@requires("glibc")
@pytest.mark.parametrize(("setting", "arenas"), [(None, 2), ("5", 5)])
def test_threads_share_few_malloc_arenas(tmp_path, monkeypatch, setting, arenas):
    monkeypatch.delenv("MALLOC_ARENA_MAX", raising=False)
    if setting:
        monkeypatch.setenv("MALLOC_ARENA_MAX", setting)
    command = [sys.executable, "-c", ALLOCATING_THREADS, tmp_path]
    assert subprocess.check_output(command, stderr=subprocess.STDOUT).count(b"Arena ") == arenas


# Every 16th block stays in use, so that the heap cannot simply shrink at its end.
FRAGMENTED_HEAP = """
import sys, psutil
from kvorum.storage.engines.rocksdb import BUFFERED_BYTES_MAX, RocksdbEngine

engine = RocksdbEngine(sys.argv[1])
engine.commit([], [], [(b"%d" % number, bytes(BUFFERED_BYTES_MAX // 100)) for number in range(120)])
in_use = [b"x" * 50_000 for _ in range(2000)][15::16]
before = psutil.Process().memory_info().rss
engine.trim()
print(before - psutil.Process().memory_info().rss)
engine.close()
"""


@requires("glibc")
def test_flush_returns_freed_memory_to_the_system(tmp_path):
    assert int(subprocess.check_output([sys.executable, "-c", FRAGMENTED_HEAP, tmp_path])) > 70e6


def test_indexes_and_filters_need_the_memory_that_the_manual_states(engine, monkeypatch):
    """``production.md`` allows 1.5 bytes for each small record, and a fixed amount."""

    def memory_after_adding(records):
        rows = [(b"\7" * 9 + random.randbytes(24), bytes(90)) for _ in range(records)]
        engine.commit([], [], rows)
        engine.trim()
        compact(engine)
        return engine._db.property_int_value("rocksdb.estimate-table-readers-mem")

    random, fixed_bytes = Random(1), 80_000
    monkeypatch.setattr(rocksdb_blocks, "EXACT_INDEX_BYTES_MAX", fixed_bytes)
    assert memory_after_adding(50_000) < 1.5 * 50_000 + fixed_bytes
    memory_after_adding(25_000)  # The store outgrows its exact indexes.
    assert memory_after_adding(40_000) < 1.5 * 115_000


def test_small_store_merges_its_runs_earlier_than_a_large_one(tmp_path, monkeypatch):
    def runs_after(flushes):
        for _ in range(flushes):
            engine.commit([], [], ROWS[:100])
            engine.trim()
        wait_until(
            lambda: (
                not engine._db.property_int_value("rocksdb.num-running-compactions")
                and len(engine._db.live_files()) < engine._compaction_runs
            ),
            "RocksDB is still merging",
        )
        return len(engine._db.live_files())

    monkeypatch.setattr(rocksdb, "BUFFERED_BYTES_MAX", 0)
    with closing(RocksdbEngine(str(tmp_path))) as engine:
        assert runs_after(rocksdb.SMALL_STORE_RUNS) == 1
        monkeypatch.setattr(rocksdb, "SMALL_STORE_BYTES", 1000)
        assert runs_after(rocksdb.COMPACTION_RUNS - 2) == rocksdb.COMPACTION_RUNS - 1
        assert engine.scan(b"", b"\xff", 1000) == ROWS[:100]

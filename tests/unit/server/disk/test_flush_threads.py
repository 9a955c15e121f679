"""Tests for ``FlushThreads``: group commit, memtable flushes and engine failures."""

from collections.abc import Callable, Iterator
from queue import SimpleQueue
from threading import Event
from typing import Any

import pytest

from kvorum.server.disk.flush_threads import FlushThreads
from kvorum.simulator.runtime.disk import Disk, SimulatedFile
from kvorum.storage.engine import Capabilities, EngineFailed, EngineFull, Ranges, Rows
from kvorum.storage.engines.memory import DurableMemoryEngine, MemoryEngine
from kvorum.storage.filesystem import LogFile
from kvorum.storage.wal import WriteAheadLog
from kvorum.storage.wal_replay import replay
from kvorum.storage.write_buffer import WriteBuffer

SLOW = Capabilities("slow", durable=True, trusted=False, instant=False)


class SlowEngine(DurableMemoryEngine):
    """An engine whose commits wait for ``gate`` and raise the errors queued in ``failures``."""

    capabilities = SLOW

    def __init__(self) -> None:
        super().__init__()
        self.gate = Event()
        self.gate.set()
        self.failures: list[Exception] = []

    def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        assert self.gate.wait(10)
        if self.failures:
            raise self.failures.pop()
        super().commit(drops, deletes, puts)


class GatedFile(SimulatedFile):
    def sync(self) -> None:
        system = self._system
        assert isinstance(system, GatedFiles)
        assert system.gate.wait(10)
        system.syncs += 1
        super().sync()


class GatedFiles(Disk):
    def __init__(self) -> None:
        super().__init__()
        self.gate = Event()
        self.gate.set()
        self.syncs = 0

    def create(self, name: str) -> LogFile:
        super().create(name)
        return GatedFile(self, self._names[name])


class Loop:
    """A fake event loop that runs the flush threads' callbacks and counts state changes."""

    def __init__(self, engine: MemoryEngine, volatile: bool = False, freeze_bytes: int = 1000):
        self.jobs: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self.files = GatedFiles()
        self.engine = engine
        self.buffer = WriteBuffer(engine, freeze_bytes, 10_000)
        if not volatile:
            replayed = replay(self.files, b"datadata", self.buffer.apply_replayed)
            self.buffer.attach(WriteAheadLog(self.files, b"datadata", bytes, replayed))
        self.changes = 0
        self.flush_threads = FlushThreads(self.buffer, self.jobs.put, self.changed)

    def changed(self) -> None:
        self.changes += 1

    def run_iteration(self, *keys: bytes) -> None:
        for key in keys:
            self.buffer.put(key, bytes(300))
        self.buffer.end_turn()
        self.flush_threads.wake()

    def run_until(self, happened: Callable[[], bool]) -> None:
        while not happened():
            self.jobs.get(timeout=10)()

    def settle(self) -> None:
        self.run_until(lambda: self.buffer.durable_position == self.buffer.position)


Begin = Callable[..., Loop]


@pytest.fixture
def begin() -> Iterator[Begin]:
    """Return a factory for fake event loops, which are stopped when the test ends."""
    loops: list[Loop] = []

    def begin(engine: MemoryEngine, **options: Any) -> Loop:
        loops.append(Loop(engine, **options))
        return loops[-1]

    yield begin
    for loop in loops:
        loop.files.gate.set()
        if isinstance(loop.engine, SlowEngine):
            loop.engine.gate.set()
        loop.flush_threads.stop()
        if loop.buffer.log is not None:
            loop.buffer.log.close()


def test_writes_that_arrive_during_a_sync_are_committed_together_by_the_next_sync(
    begin: Begin,
) -> None:
    loop = begin(SlowEngine(), freeze_bytes=1 << 20)
    loop.run_iteration()
    loop.run_until(lambda: loop.changes == 1)  # Wait for the sync of the new log segment.
    before = loop.files.syncs
    loop.files.gate.clear()
    loop.run_iteration(b"first")
    for number in range(20):
        loop.run_iteration(b"%d" % number)
    assert loop.buffer.durable_position == 0
    loop.files.gate.set()
    loop.settle()
    assert loop.files.syncs - before == 2
    assert loop.buffer.durable_position == 21


def test_slow_disk_blocks_neither_event_loop_nor_reads(begin: Begin) -> None:
    engine = SlowEngine()
    loop = begin(engine)
    engine.gate.clear()
    loop.run_iteration(b"a", b"b", b"c")
    loop.settle()
    loop.run_until(lambda: loop.flush_threads._flushing)
    loop.files.gate.clear()
    for number in range(10):
        loop.run_iteration(b"%d" % number)
        assert loop.buffer.get(b"%d" % number) == bytes(300)
    assert loop.buffer.get(b"a") == bytes(300)
    assert engine.records == {}
    engine.gate.set()
    loop.files.gate.set()
    loop.run_until(lambda: b"9" in engine.records or b"0" in engine.records)


def test_memtables_are_flushed_to_engine_and_old_log_segments_removed(begin: Begin) -> None:
    loop = begin(SlowEngine())
    count = 0
    while count < 40 or len(loop.engine.records) < 20:
        # On a busy machine many iterations share one memtable, so more writes may be needed.
        loop.run_iteration(b"%d" % count)
        loop.settle()
        count += 1
    loop.run_until(lambda: loop.buffer.frozen is None)
    loop.run_until(lambda: len(loop.files.names()) == 1)
    for number in range(count):
        assert loop.buffer.get(b"%d" % number) == bytes(300)


def test_flush_to_full_engine_is_retried_until_it_succeeds(begin: Begin) -> None:
    engine = SlowEngine()
    engine.failures = [EngineFull("no space"), EngineFull("no space")]
    loop = begin(engine)
    loop.run_iteration(b"a", b"b", b"c")
    loop.run_until(lambda: loop.buffer.flush_error is not None)
    assert str(loop.buffer.flush_error) == "no space"
    loop.run_until(lambda: loop.buffer.empty)
    assert loop.buffer.flush_error is None
    assert loop.buffer.refusal is None


def test_range_drop_is_retried_while_engine_is_unavailable(begin: Begin) -> None:
    """Dropping a range scans it first, and that scan can fail just as a commit can."""
    engine = SlowEngine()
    engine.commit([], [], [(b"a", b"1"), (b"b", b"2")])
    scan, outages = engine.scan, [EngineFull("away"), EngineFull("away")]

    def scan_later(lo: bytes, hi: bytes, *limits: int) -> Rows:
        if outages:
            raise outages.pop()
        return scan(lo, hi, *limits)

    loop = begin(engine, freeze_bytes=1)
    engine.scan = scan_later
    loop.buffer.drop_range(b"a", b"c")
    loop.run_iteration()
    loop.run_until(lambda: str(loop.buffer.flush_error) == "away")
    loop.run_until(lambda: loop.buffer.empty)
    assert engine.records == {}
    assert loop.buffer.refusal is None


def test_engine_trim_retries_transient_error_and_reports_permanent_failure(begin: Begin) -> None:
    engine = SlowEngine()
    failures: list[Exception] = [EngineFailed("broken"), EngineFull("cannot be opened again yet")]

    def trim() -> None:
        raise failures.pop()

    engine.trim = trim
    loop = begin(engine)
    loop.run_until(lambda: loop.buffer.failed is not None)
    assert str(loop.buffer.refusal) == "the engine has failed: broken"


def test_engine_failure_refuses_further_writes_with_its_reason(begin: Begin) -> None:
    engine = SlowEngine()
    engine.failures = [EngineFailed("broken page")]
    loop = begin(engine)
    loop.run_iteration(b"a", b"b", b"c")
    loop.run_until(lambda: loop.buffer.failed is not None)
    assert str(loop.buffer.refusal) == "the engine has failed: broken page"
    assert loop.buffer.get(b"a") == bytes(300)
    loop.flush_threads.wake()
    assert not loop.flush_threads._flushing


def test_in_memory_node_flushes_on_event_loop(begin: Begin) -> None:
    loop = begin(MemoryEngine(), volatile=True)
    loop.run_iteration(b"a", b"b", b"c")
    assert loop.engine.records == {}
    loop.run_until(lambda: loop.buffer.empty)
    assert loop.engine.records == dict.fromkeys((b"a", b"b", b"c"), bytes(300))
    assert loop.buffer.durable_position == 0


def test_stop_leaves_no_sync_or_flush_in_progress(begin: Begin) -> None:
    loop = begin(SlowEngine(), freeze_bytes=1 << 20)
    loop.run_iteration(b"a")
    loop.flush_threads.stop()
    assert loop.buffer.begin_sync() is not None or loop.buffer.durable_position == 1
    loop.flush_threads.wake()
    assert not loop.flush_threads._flushing


class CheckedEngine(SlowEngine):
    """An engine whose checks last until they are interrupted or ``may_finish`` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.has_begun, self.may_finish = Event(), Event()
        self.checks: list[Ranges] = []

    def check_ranges(self, ranges: Ranges, is_interrupted: Callable[[], bool]) -> Ranges:
        self.checks.append(list(ranges))
        self.has_begun.set()
        while not self.may_finish.wait(0.001):
            if is_interrupted():
                return ranges
        return []


def test_checks_that_wait_are_merged_into_one(begin: Begin) -> None:
    engine = CheckedEngine()
    loop = begin(engine)
    for number in (*range(100), 150):
        loop.flush_threads.request_check(bytes([number]), bytes([number + 1]))
    engine.may_finish.set()
    loop.run_until(lambda: len(engine.checks) == 2)
    assert engine.checks == [[(b"\0", b"\1")], [(b"\1", b"\x64"), (b"\x96", b"\x97")]]


def test_flush_interrupts_a_check_which_continues_afterwards(begin: Begin) -> None:
    engine = CheckedEngine()
    loop = begin(engine)
    loop.flush_threads.request_check(b"a", b"b")
    assert engine.has_begun.wait(10)
    loop.flush_threads.request_check(b"x", b"y")
    loop.run_iteration(b"1", b"2", b"3")
    loop.run_until(lambda: loop.buffer.empty)
    assert engine.get(b"1") is not None
    engine.may_finish.set()
    loop.run_until(lambda: len(engine.checks) == 2)
    assert engine.checks[1] == [(b"a", b"b"), (b"x", b"y")]


@pytest.mark.pure
def test_flush_does_not_wait_for_the_retry_of_a_failed_compaction(
    begin: Begin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvorum.server.disk.flush_threads.TRIM_PAUSE_SECONDS", 3600)
    has_failed = Event()

    class Cramped(SlowEngine):
        def compact(self, is_requested: bool) -> bool:
            has_failed.set()
            raise EngineFull("no space for a copy")

    loop, results = begin(Cramped()), []
    loop.flush_threads.request_compaction(results.append)
    assert has_failed.wait(10)
    loop.run_until(lambda: results == [False])
    loop.run_iteration(b"1", b"2", b"3")
    loop.run_until(lambda: loop.buffer.empty)
    assert loop.engine.get(b"1") is not None


def test_compaction_begins_only_on_request_and_continues_after_a_flush(begin: Begin) -> None:
    steps, results = [], []

    class Compacting(SlowEngine):
        def compact(self, is_requested: bool) -> bool:
            steps.append(is_requested)
            return self.get(b"6") is None

    loop = begin(Compacting())
    loop.run_iteration(b"1", b"2", b"3")
    loop.run_until(lambda: loop.buffer.empty)
    loop.flush_threads.request_compaction(results.append)
    loop.run_iteration(b"4", b"5", b"6")
    loop.run_until(lambda: results == [True])
    assert steps == [True] + [False] * (len(steps) - 1)

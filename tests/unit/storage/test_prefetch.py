"""Prefetched results replace engine reads, but never after they have become outdated."""

from random import Random

import pytest

from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import drain
from kvorum.storage.prefetch import AGE_MAX, FAILED, FIRST_CREDIT, REQUEST_CREDIT
from kvorum.storage.scan_window import Scan, ScanWindow
from kvorum.storage.write_buffer import WriteBuffer
from tests.support.fakes.cold_disk import ColdDisk

KEY, END = b"\1key", b"\2"
SCAN = Scan([(KEY, END)], 10, False, 1000)


def fetching() -> tuple[WriteBuffer, ColdDisk]:
    """Return a buffer in which a get and a scan of ``KEY`` are running."""
    buffer = WriteBuffer(DurableMemoryEngine())
    buffer.put(KEY, b"old")
    disk = ColdDisk(buffer)
    for _ in range(2):
        assert not buffer.prefetch(KEY, None, 0)
        assert not disk.prefetcher.fetch_scan(SCAN, None)
    assert len(disk.reads) == 2
    return buffer, disk


def test_prefetched_results_replace_engine_reads_until_they_expire() -> None:
    buffer, disk = fetching()
    disk.finish()
    disk.finish()
    buffer.engine.commit([], [KEY], [])
    assert (buffer.get(KEY), buffer.scan(KEY, END, 10)) == (b"old", [(KEY, b"old")])
    for _ in range(AGE_MAX + 1):
        disk.prefetcher.age()
    assert buffer.scan(KEY, END, 10) == []


@pytest.mark.parametrize("flush_at", [0, 1, 2])
@pytest.mark.parametrize("new", [b"new", None])
def test_flush_outdates_finished_and_running_reads(flush_at: int, new: bytes | None) -> None:
    buffer, disk = fetching()
    results = [(on_read, read()) for read, on_read in disk.reads]
    for on_read, result in results[:flush_at]:
        on_read(result, True)
    if new:
        buffer.put(KEY, new)
    else:
        buffer.drop_range(KEY, END)
    assert drain(buffer)
    for on_read, result in results[flush_at:]:
        on_read(result, True)
    assert buffer.get(KEY) == new
    assert buffer.scan(KEY, END, 10) == ([(KEY, new)] if new else [])


def test_failed_prefetch_is_not_taken_for_an_absent_record() -> None:
    buffer, disk = fetching()
    for _, on_read in disk.reads:
        on_read(FAILED, False)
    assert buffer.prefetch(KEY, None, 0)
    assert disk.prefetcher.fetch_scan(SCAN, None)
    assert (buffer.get(KEY), buffer.scan(KEY, END, 10)) == (b"old", [(KEY, b"old")])


def test_store_becomes_warm_although_a_background_scan_reads_from_the_disk() -> None:
    buffer, disk = fetching()
    disk.finish()
    for number in range(REQUEST_CREDIT):
        assert not buffer.prefetch(b"%d" % number, None, 0)
        disk.finish(-1, has_waited=False)
    disk.finish()
    assert not buffer.is_cold
    assert disk.prefetcher.scans_are_cold


def test_store_becomes_warm_while_reads_overlap() -> None:
    buffer, disk = fetching()
    for number in range(REQUEST_CREDIT + 2):
        buffer.prefetch(b"%d" % number, None, 0)
        disk.finish(has_waited=False)
    assert not buffer.is_cold


def reads_until_warm(buffer: WriteBuffer) -> int:
    buffer.put(KEY, b"in memory")
    count = 0
    while buffer.is_cold:
        buffer.prefetch(KEY, None, 0)
        count += 1
    return count


def test_only_recurring_waits_keep_the_store_cold_for_long() -> None:
    buffer = WriteBuffer(DurableMemoryEngine())
    prefetcher = ColdDisk(buffer, waits=1).prefetcher
    assert reads_until_warm(buffer) == FIRST_CREDIT
    for _ in range(3):
        prefetcher.on_disk_wait()
    assert reads_until_warm(buffer) == REQUEST_CREDIT
    for _ in range(10):
        prefetcher.age()
    prefetcher.on_disk_wait()
    assert reads_until_warm(buffer) == FIRST_CREDIT


def test_window_serves_exactly_what_the_engine_returns() -> None:
    random, engine, served = Random(1), DurableMemoryEngine(), 0
    engine.commit([], [], [(bytes([n]), bytes(n % 5 + 1)) for n in range(20) if n % 3])

    def draw() -> Scan:
        ends = [bytes([n]) for n in sorted(random.sample(range(22), random.choice([2, 2, 4, 6])))]
        runs = list(zip(ends[::2], ends[1::2], strict=True))
        reverse = len(runs) == 1 and random.random() < 0.5
        return Scan(runs, random.randint(1, 10), reverse, random.randrange(30))

    for _ in range(10_000):
        first, second = draw(), draw()
        window = ScanWindow(first, engine.scan_in_thread(*first[:4]))
        assert window.serve(first) == engine.scan_in_thread(*first[:4])
        if (rows := window.serve(second)) is not None:
            assert rows == engine.scan_in_thread(*second[:4])
            served += 1
    assert served > 500

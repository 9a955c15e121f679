"""The write buffer: reads across memtables and the engine, flushes, and corrupted records."""

from typing import Any

import pytest

from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engine import SCAN_BYTES, EngineFull, Ranges, Rows
from kvorum.storage.engines.memory import DurableMemoryEngine, MemoryEngine
from kvorum.storage.flush import drain, sync_now
from kvorum.storage.wal import WriteAheadLog
from kvorum.storage.wal_replay import replay
from kvorum.storage.write_buffer import WriteBuffer

DATA_ID = b"datadata"


def durable_buffer(
    files: Disk | None = None,
    engine: MemoryEngine | None = None,
    freeze_bytes: int = 8 << 20,
    limit_bytes: int = 64 << 20,
) -> WriteBuffer:
    files = files or Disk()
    buffer = WriteBuffer(engine or DurableMemoryEngine(), freeze_bytes, limit_bytes)
    buffer.attach(
        WriteAheadLog(files, DATA_ID, bytes, replay(files, DATA_ID, buffer.apply_replayed))
    )
    return buffer


class FullEngine(DurableMemoryEngine):
    """An engine that accepts ``commits`` commits, and is then full until that number is raised."""

    def __init__(self, commits: int) -> None:
        super().__init__()
        self.commits = commits

    def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        if not self.commits:
            raise EngineFull("no space")
        self.commits -= 1
        super().commit(drops, deletes, puts)


class FlakyEngine(DurableMemoryEngine):
    """An engine whose next read fails with a transient error if ``absent`` is set."""

    absent = False
    why = "too many open files"

    def get(self, key: bytes) -> bytes | None:
        if self.absent:
            self.absent = False
            raise EngineFull(self.why)
        return super().get(key)


def rows(buffer: WriteBuffer, limit: int = 100) -> list[tuple[bytes, bytes]]:
    scanned: list[tuple[bytes, bytes]] = []
    lo = b""
    while batch := buffer.scan(lo, b"\xff", limit):
        assert len(batch) <= limit
        scanned += batch
        lo = batch[-1][0] + b"\0"
    return scanned


def test_scan_skips_deleted_keys_with_few_engine_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    buffer = durable_buffer()
    keys = [b"%05d" % number for number in range(5_000)]
    for key in keys:
        buffer.put(key, b"v")
    assert drain(buffer)
    for key in keys[1:-3]:
        buffer.delete(key)
    limits: list[int] = []
    scan = MemoryEngine.scan

    def counted(
        engine: MemoryEngine, lo: bytes, hi: bytes, limit: int, *more: int
    ) -> list[tuple[bytes, bytes]]:
        limits.append(limit)
        return scan(engine, lo, hi, limit, *more)

    monkeypatch.setattr(MemoryEngine, "scan", counted)
    assert buffer.scan(b"", b"\xff", 2) == [(keys[0], b"v"), (keys[-3], b"v")]
    assert len(limits) < 20
    assert buffer.scan(keys[-3] + b"\0", b"\xff", 2) == [(keys[-2], b"v"), (keys[-1], b"v")]


def test_adjacent_and_overlapping_dropped_ranges_are_merged() -> None:
    """Ranges are merged because every read that misses the memtable checks all of them."""
    buffer = durable_buffer()
    for number in (7, 1, 3, 2, 8, 4, 12, 0):
        buffer.drop_range(b"%02d" % number, b"%02d" % (number + 1))
    buffer.drop_range(b"08", b"10")
    buffer.drop_range(b"02", b"04")
    buffer.drop_range(b"11", b"11")
    buffer.end_turn()
    assert buffer.freeze()
    assert buffer.frozen.drops == [(b"00", b"05"), (b"07", b"10"), (b"12", b"13")]


def test_a_scan_is_bounded_in_bytes() -> None:
    buffer = durable_buffer()
    for number in range(6):
        buffer.put(b"%d" % number, bytes(SCAN_BYTES // 2))
        if number == 2:
            assert drain(buffer)
    scanned = buffer.scan(b"", b"\xff", 100)
    assert 3 <= len(scanned) < 6
    assert [key for key, _ in rows(buffer)] == [b"%d" % number for number in range(6)]


def test_storage_engine_receives_only_writes_already_synced_to_the_wal() -> None:
    buffer = durable_buffer()
    buffer.put(b"a", b"1")
    assert not buffer.freeze(), "the entry is not in the write-ahead log yet"
    buffer.end_turn()
    assert buffer.freeze()
    assert not buffer.freeze(), "only one may be in progress"
    assert buffer.flushable is None
    assert sync_now(buffer)
    assert buffer.flushable is buffer.frozen


def test_full_buffer_rejects_writes_until_it_is_flushed() -> None:
    engine = FullEngine(0)
    buffer = durable_buffer(engine=engine, freeze_bytes=1000, limit_bytes=4000)
    while not buffer.refusal:
        buffer.put(b"key %d" % buffer.position, bytes(300))
        buffer.end_turn()
    assert "write buffer is full" in str(buffer.refusal)
    assert buffer.wants_freeze
    with pytest.raises(EngineFull):
        drain(buffer)
    assert buffer.get(b"key 0") == bytes(300)
    assert "write buffer is full" in str(buffer.refusal)
    engine.commits = 100
    assert drain(buffer)
    assert buffer.refusal is None
    assert buffer.bytes == 0
    assert buffer.get(b"key 0") == bytes(300)


def test_failed_wal_write_is_retried_in_a_later_loop_iteration() -> None:
    files = Disk(free_bytes=300)
    buffer = durable_buffer(files)
    buffer.put(b"a", bytes(1000))
    assert not buffer.end_turn()
    assert "No space left" in str(buffer.refusal)
    assert not buffer.freeze()
    assert not drain(buffer)
    files.free_bytes = 5000
    assert buffer.end_turn()
    assert buffer.refusal is None
    assert drain(buffer)


def damage(buffer: WriteBuffer, key: bytes, bit: int = 0) -> None:
    assert isinstance(buffer.engine, MemoryEngine)
    stored = bytearray(buffer.engine.records[key])
    stored[bit // 8] ^= 1 << bit % 8
    buffer.engine.records[key] = bytes(stored)


def test_every_flipped_bit_is_quarantined_and_never_served() -> None:
    buffer = durable_buffer()
    buffer.put(b"k", b"value")
    buffer.put(b"l", b"other")
    assert drain(buffer)
    for bit in range(8 * (4 + 5)):
        damage(buffer, b"k", bit)
        assert buffer.get(b"k") == b""
        assert rows(buffer) == [(b"l", b"other")]
        damage(buffer, b"k", bit)
    assert buffer.get(b"k") == b"value"


def test_a_record_under_the_wrong_key_is_quarantined() -> None:
    buffer = durable_buffer()
    buffer.put(b"k", b"value")
    buffer.put(b"l", b"other")
    assert drain(buffer)
    assert isinstance(buffer.engine, MemoryEngine)
    buffer.engine.records[b"k"] = buffer.engine.records[b"l"]
    assert buffer.get(b"k") == b""


def test_quarantined_record_is_reported_once_and_repaired_by_the_next_put() -> None:
    buffer = durable_buffer()
    buffer.put(b"k", b"value")
    assert drain(buffer)
    damage(buffer, b"k")
    for _ in range(3):
        assert buffer.get(b"k") == b""
    assert buffer.quarantined_since(0) == [b"k"]
    assert buffer.quarantined_since(1) == []
    assert buffer.quarantined() == [b"k"]
    assert buffer.quarantine_count == 1
    buffer.put(b"k", b"healed")
    assert buffer.get(b"k") == b"healed"
    assert buffer.quarantined() == []
    assert drain(buffer)
    assert buffer.get(b"k") == b"healed"
    buffer.put(b"l", b"other")
    assert drain(buffer)  # This flush clears the cache of recent reads.
    damage(buffer, b"k")
    assert buffer.get(b"k") == b""
    assert buffer.quarantine_count == 2, "a record can be quarantined again"


def test_number_of_quarantined_corrupt_records_is_bounded() -> None:
    buffer = durable_buffer()
    assert isinstance(buffer.engine, MemoryEngine)
    for number in range(5000):
        buffer.engine.records[b"%d" % number] = b"rotten"
        buffer.get(b"%d" % number)
    assert buffer.quarantine_count == 5000
    assert len(buffer.quarantined()) == len(buffer.quarantined_since(0)) == 4096


def test_large_memtable_is_flushed_in_chunks() -> None:
    class Counting(DurableMemoryEngine):
        sizes: list[int] = []

        def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
            self.sizes.append(len(drops) + len(deletes) + len(puts))
            super().commit(drops, deletes, puts)

    engine = Counting()
    buffer = durable_buffer(engine=engine)
    for number in range(2500):
        buffer.put(b"%04d" % number, b"x")
    assert drain(buffer)
    assert engine.sizes == [1024, 1024, 452]
    engine.sizes.clear()
    buffer.drop_range(b"0", b"9")
    for number in range(4):
        buffer.put(b"%04d" % number, bytes(700_000))
    assert drain(buffer)
    assert engine.sizes == [1, 1, 1, 2, 2]
    assert len(rows(buffer)) == 4


def test_scan_within_a_dropped_range_does_not_read_the_engine() -> None:
    """A partition that has moved away is scanned many times before its drop is flushed."""

    class Counting(DurableMemoryEngine):
        scans = 0

        def scan(self, *arguments: Any) -> Rows:
            self.scans += 1
            return super().scan(*arguments)

    engine = Counting()
    buffer = durable_buffer(engine=engine)
    for number in range(200):
        buffer.put(b"%03d" % number, b"x")
    drain(buffer)
    buffer.drop_range(b"1", b"2")
    buffer.put(b"150", b"new")
    assert buffer.scan(b"1", b"2", 9) == [(b"150", b"new")]
    buffer.end_turn()
    buffer.freeze()
    assert buffer.scan(b"11", b"19", 9) == [(b"150", b"new")]
    assert engine.scans == 0
    assert len(buffer.scan(b"09", b"2", 99)) == 11
    assert engine.scans > 0


@pytest.mark.parametrize("why", ["too many open files", ""])
def test_transient_read_error_does_not_quarantine_the_record(why: str) -> None:
    """A writer must learn that the read failed, even if the engine has recovered in
    the meantime.
    """
    engine = FlakyEngine()
    engine.why = why
    buffer = durable_buffer(engine=engine)
    buffer.put(b"key", b"entry")
    assert drain(buffer)
    engine.absent = True
    assert buffer.get(b"key") == b""
    assert str(buffer.unavailable_reason) == (why or "the storage engine is unavailable")
    assert buffer.get(b"key") == b"entry"
    assert buffer.unavailable_reason is None
    assert buffer.quarantined() == []


def test_scans_check_for_disk_waits_within_one_iteration() -> None:
    buffer, checks = WriteBuffer(DurableMemoryEngine()), []
    buffer.watch_disk_waits(int, lambda: checks.append(True))
    for _ in range(16):
        buffer.scan(b"a", b"b", 1)
    assert checks

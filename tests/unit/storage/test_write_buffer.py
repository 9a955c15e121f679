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


def durable(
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


class AbsentEngine(DurableMemoryEngine):
    """An engine whose next read fails with a transient error if ``absent`` is set."""

    absent = False
    why = "too many open files"

    def get(self, key: bytes) -> bytes | None:
        if self.absent:
            self.absent = False
            raise EngineFull(self.why)
        return super().get(key)


def rows(buffer: WriteBuffer, limit: int = 100) -> list[tuple[bytes, bytes]]:
    found: list[tuple[bytes, bytes]] = []
    lo = b""
    while some := buffer.scan(lo, b"\xff", limit):
        assert len(some) <= limit
        found += some
        lo = some[-1][0] + b"\0"
    return found


def test_a_scan_passes_quickly_over_what_was_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    buffer = durable()
    keys = [b"%05d" % number for number in range(5_000)]
    for key in keys:
        buffer.put(key, b"v")
    assert drain(buffer)
    for key in keys[1:-3]:
        buffer.delete(key)
    asked: list[int] = []
    scan = MemoryEngine.scan

    def counted(
        engine: MemoryEngine, lo: bytes, hi: bytes, limit: int, *more: int
    ) -> list[tuple[bytes, bytes]]:
        asked.append(limit)
        return scan(engine, lo, hi, limit, *more)

    monkeypatch.setattr(MemoryEngine, "scan", counted)
    assert buffer.scan(b"", b"\xff", 2) == [(keys[0], b"v"), (keys[-3], b"v")]
    assert len(asked) < 20
    assert buffer.scan(keys[-3] + b"\0", b"\xff", 2) == [(keys[-2], b"v"), (keys[-1], b"v")]


def test_dropped_ranges_that_touch_are_one() -> None:
    """Ranges are merged because every read that misses the memtable checks all of them."""
    buffer = durable()
    for number in (7, 1, 3, 2, 8, 4, 12, 0):
        buffer.drop_range(b"%02d" % number, b"%02d" % (number + 1))
    buffer.drop_range(b"08", b"10")
    buffer.drop_range(b"02", b"04")
    buffer.drop_range(b"11", b"11")
    buffer.end_turn()
    assert buffer.freeze()
    assert buffer.frozen.drops == [(b"00", b"05"), (b"07", b"10"), (b"12", b"13")]


def test_a_scan_is_bounded_in_bytes() -> None:
    buffer = durable()
    for number in range(6):
        buffer.put(b"%d" % number, bytes(SCAN_BYTES // 2))
        if number == 2:
            assert drain(buffer)
    found = buffer.scan(b"", b"\xff", 100)
    assert 3 <= len(found) < 6
    assert [key for key, _ in rows(buffer)] == [b"%d" % number for number in range(6)]


def test_the_engine_is_never_ahead_of_the_synced_log() -> None:
    buffer = durable()
    buffer.put(b"a", b"1")
    assert not buffer.freeze(), "not before the turn's write"
    buffer.end_turn()
    assert buffer.freeze()
    assert not buffer.freeze(), "one at a time"
    assert buffer.flushable is None
    assert sync_now(buffer)
    assert buffer.flushable is buffer.frozen


def test_the_hard_bound_pushes_back_until_the_engine_has_caught_up() -> None:
    engine = FullEngine(0)
    buffer = durable(engine=engine, freeze_bytes=1000, limit_bytes=4000)
    while not buffer.refusal:
        buffer.put(b"key %d" % buffer.position, bytes(300))
        buffer.end_turn()
    assert "write buffer is full" in buffer.refusal
    assert buffer.wants_freeze
    with pytest.raises(EngineFull):
        drain(buffer)
    assert buffer.get(b"key 0") == bytes(300)
    assert "write buffer is full" in buffer.refusal
    engine.commits = 100
    assert drain(buffer)
    assert buffer.refusal == ""
    assert buffer.bytes == 0
    assert buffer.get(b"key 0") == bytes(300)


def test_a_refused_log_write_is_taken_up_by_a_later_turn() -> None:
    files = Disk(free_bytes=300)
    buffer = durable(files)
    buffer.put(b"a", bytes(1000))
    assert not buffer.end_turn()
    assert "No space left" in buffer.refusal
    assert not buffer.freeze()
    assert not drain(buffer)
    files.free_bytes = 5000
    assert buffer.end_turn()
    assert buffer.refusal == ""
    assert drain(buffer)


def damage(buffer: WriteBuffer, key: bytes, bit: int = 0) -> None:
    assert isinstance(buffer.engine, MemoryEngine)
    stored = bytearray(buffer.engine.records[key])
    stored[bit // 8] ^= 1 << bit % 8
    buffer.engine.records[key] = bytes(stored)


def test_every_flipped_bit_is_quarantined_and_never_served() -> None:
    buffer = durable()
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
    buffer = durable()
    buffer.put(b"k", b"value")
    buffer.put(b"l", b"other")
    assert drain(buffer)
    assert isinstance(buffer.engine, MemoryEngine)
    buffer.engine.records[b"k"] = buffer.engine.records[b"l"]
    assert buffer.get(b"k") == b""


def test_a_quarantine_is_told_once_and_healed_by_the_next_put() -> None:
    buffer = durable()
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
    assert buffer.quarantine_count == 2, "it may rot again"


def test_the_quarantine_is_bounded() -> None:
    buffer = durable()
    assert isinstance(buffer.engine, MemoryEngine)
    for number in range(5000):
        buffer.engine.records[b"%d" % number] = b"rotten"
        buffer.get(b"%d" % number)
    assert buffer.quarantine_count == 5000
    assert len(buffer.quarantined()) == len(buffer.quarantined_since(0)) == 4096


def test_large_overlays_move_in_slices() -> None:
    class Counting(DurableMemoryEngine):
        sizes: list[int] = []

        def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
            self.sizes.append(len(drops) + len(deletes) + len(puts))
            super().commit(drops, deletes, puts)

    engine = Counting()
    buffer = durable(engine=engine)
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


def test_what_was_dropped_as_a_whole_is_not_read_any_more() -> None:
    """A partition that has moved away is scanned many times before its drop is flushed."""

    class Counting(DurableMemoryEngine):
        scans = 0

        def scan(self, *arguments: Any) -> Rows:
            self.scans += 1
            return super().scan(*arguments)

    engine = Counting()
    buffer = durable(engine=engine)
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
def test_a_record_that_cannot_be_read_now_is_not_damaged(why: str) -> None:
    """A writer must learn that the read failed, even if the engine has recovered in
    the meantime.
    """
    engine = AbsentEngine()
    engine.why = why
    buffer = durable(engine=engine)
    buffer.put(b"key", b"entry")
    assert drain(buffer)
    engine.absent = True
    assert buffer.get(b"key") == b""
    assert buffer.unavailable_reason == (why or "the storage engine is unavailable")
    assert buffer.get(b"key") == b"entry"
    assert buffer.unavailable_reason == ""
    assert buffer.quarantined() == []

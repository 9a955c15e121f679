"""Durability of the write-ahead log and the store under truncation, bit flips and crashes."""

from itertools import pairwise
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engine import SCAN_BYTES, EngineFull, Ranges, Rows
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import MemtableFlush, drain
from kvorum.storage.store import Store
from kvorum.storage.wal import WalSyncTicket, WriteAheadLog
from kvorum.storage.wal_replay import DELETE, DROP, PUT, WalCorrupt, replay, segment_name
from tests.support.fakes.stores import store_on

DATA_ID = b"datadata"
Entry = tuple[int, bytes, bytes]

entries = st.tuples(
    st.sampled_from([PUT, PUT, PUT, DELETE, DROP]), st.binary(max_size=8), st.binary(max_size=30)
)
RECORD_KEY = b"\x01" + bytes(32)  # A sort key follows.
frame_lists = st.lists(st.lists(entries, min_size=1, max_size=4), min_size=1, max_size=5)


def write_log(frames: list[list[Entry]], synced: bool = True) -> tuple[Disk, list[int]]:
    """Write these frames to a new log. Return the disk and the file size after each frame."""
    files = Disk()
    log = WriteAheadLog(files, DATA_ID, lambda size: b"\x5a" * size, replay(files, DATA_ID, ignore))
    (name,) = files.names()
    sizes = [len(files.read(name))]
    for frame in frames:
        for operation, key, value in frame:
            log.add(operation, key, value)
        assert log.write_pending(log.written_position + len(frame))
        sizes.append(len(files.read(name)))
        if synced and (ticket := log.begin_sync()) is not None:
            ticket.run()
            log.finish_sync(ticket, None)
    log.close()
    return files, sizes


def ignore(operation: int, key: bytes, value: bytes) -> None:
    pass


def replay_bytes(content: bytes) -> list[Entry]:
    files = Disk()
    files.write(segment_name(0), content)
    replayed: list[Entry] = []
    replay(files, DATA_ID, lambda *entry: replayed.append(entry))
    return replayed


@pytest.mark.long
@settings(max_examples=25)
@given(frame_lists)
def test_truncated_write_ahead_log_replays_its_complete_frames(frames: list[list[Entry]]) -> None:
    files, sizes = write_log(frames)
    content = files.read(segment_name(0))
    for length in range(len(content) + 1):
        complete = sum(size <= length for size in sizes[1:])
        expected = [entry for frame in frames[:complete] for entry in frame]
        assert replay_bytes(content[:length]) == expected
        # The file size reached the disk, but the data did not.
        padded = content[:length] + bytes(len(content) - length)
        complete = sum(padded[:size] == content[:size] for size in sizes[1:])
        assert replay_bytes(padded) == [entry for frame in frames[:complete] for entry in frame]


@settings(max_examples=10)
@given(frame_lists)
def test_bit_flip_in_the_log_drops_the_last_frame_or_is_reported_as_corruption(
    frames: list[list[Entry]],
) -> None:
    """A flip in the last frame looks like a torn write. A flip anywhere else must
    raise an error.
    """
    files, sizes = write_log(frames)
    content = files.read(segment_name(0))
    without_last = [entry for frame in frames[:-1] for entry in frame]
    for bit in range(8 * len(content)):
        flipped = bytearray(content)
        flipped[bit // 8] ^= 1 << bit % 8
        try:
            replayed = replay_bytes(bytes(flipped))
        except WalCorrupt:
            assert bit // 8 < sizes[-2], "a flip in the last frame counts as a torn write"
        else:
            assert bit // 8 >= sizes[-2]
            assert replayed == without_last


@settings(max_examples=25)
@given(frame_lists)
def test_replay_stops_at_the_first_lost_unsynced_frame(frames: list[list[Entry]]) -> None:
    """A disk may write unsynced pages in any order, and these frames were never reported as
    durable.
    """
    files, sizes = write_log(frames, synced=False)
    content = files.read(segment_name(0))
    for number, (start, end) in enumerate(pairwise(sizes)):
        torn = content[:start] + bytes(end - start) + content[end:] + bytes(100)
        assert replay_bytes(torn) == [entry for frame in frames[:number] for entry in frame]


@given(st.binary(max_size=200), frame_lists)
def test_torn_log_tail_that_contains_valid_frames_is_not_reported_as_corruption(
    noise: bytes, frames: list[list[Entry]]
) -> None:
    """Frames of another segment that are embedded in a value have a different salt."""
    other, _ = write_log(frames)
    payload = noise + other.read(segment_name(0))
    files = Disk()
    log = WriteAheadLog(files, DATA_ID, lambda size: b"\x11" * size, replay(files, DATA_ID, ignore))
    log.add(PUT, b"k", payload)
    assert log.write_pending(1)
    log.close()
    assert replay_bytes(files.read(segment_name(0))[:-1]) == []


class StoreAgainstDict:
    """Compares a store with a history of dicts, while the process or the power fails at any point.

    ``history[p]`` is the content after position ``p``. After a crash, the store must be at a
    position between the last guaranteed one and the last written one, and have exactly the content
    of that position.
    """

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.files = Disk()
        self.engine = DurableMemoryEngine()
        self.store: Store = self.open()
        self.history: dict[int, dict[bytes, bytes]] = {0: {}}
        self.ticket: WalSyncTicket | None = None
        self.ran = False
        self.flush: MemtableFlush | None = None
        self.actors: set[tuple[bytes, int]] = set()

    def open(self) -> Store:
        return store_on(self.files, self.engine, self.random.randbytes)

    @property
    def current_content(self) -> dict[bytes, bytes]:
        return self.history[self.store.position]

    def record_content(self, content: dict[bytes, bytes]) -> None:
        self.history[self.store.position] = content

    def put(self, key: bytes, value: bytes) -> None:
        before = self.current_content
        self.store.put(key, value)
        self.record_content({**before, key: value})

    def delete(self, key: bytes) -> None:
        before = self.current_content
        self.store.delete(key)
        self.record_content({other: before[other] for other in before if other != key})

    def drop(self, lo: bytes, hi: bytes) -> None:
        before = self.current_content
        self.store.drop_range(lo, hi)
        self.record_content({key: before[key] for key in before if not lo <= key < hi})

    def stamp(self) -> None:
        stamp = self.store.next_stamp()
        actor = (self.store.store_id, stamp)
        assert actor not in self.actors, "an actor is never given out twice"
        self.actors.add(actor)

    def assert_gets_match_model(self) -> None:
        content = self.current_content
        for number in range(12):
            key = RECORD_KEY + b"%d" % number
            assert self.store.get(key) == content.get(key)

    def scan(self, lo: bytes, hi: bytes, limit: int) -> None:
        content = self.current_content
        expected = [(key, content[key]) for key in sorted(content) if lo <= key < hi]
        assert self.store.buffer.scan(lo, hi, limit, reverse=True) == expected[::-1][:limit]
        rows: list[tuple[bytes, bytes]] = []
        while batch := self.store.scan(lo, hi, limit):
            assert len(batch) <= limit
            rows += batch
            lo = batch[-1][0] + b"\0"
        assert rows == expected

    def scan_runs(self, ends: list[bytes], limit: int) -> None:
        content = self.current_content
        ends = sorted(ends)
        runs = list(zip(ends[::2], ends[1::2], strict=False))
        expected = [(key, content[key]) for key in sorted(content)]
        expected = [row for lo, hi in runs for row in expected if lo <= row[0] < hi]
        while runs:
            batch, end = self.store.scan_runs(runs, limit, SCAN_BYTES)
            assert batch == [row for row in expected if row[0] < end][:limit]
            expected = expected[len(batch) :]
            assert end > runs[0][0]
            runs = [(max(lo, end), hi) for lo, hi in runs if hi > end]
        assert not expected

    def end_turn(self) -> None:
        if self.store.end_turn():
            assert self.store.written_position == self.store.position

    def begin_sync(self) -> None:
        if self.ticket is None:
            self.ticket = self.store.buffer.begin_sync()
            self.ran = False

    def run_sync(self) -> None:
        if not self.ran:
            self.ticket.run()
            self.ran = True

    def finish_sync(self) -> None:
        self.store.buffer.finish_sync(self.ticket, None)
        self.ticket = None

    def freeze(self, turn_first: bool) -> None:
        if turn_first:
            self.store.end_turn()
        self.store.buffer.freeze()

    def flush_chunks(self, steps: int) -> None:
        for _ in range(steps):
            frozen = self.store.buffer.flushable
            if frozen is None:
                return
            if self.flush is None:
                self.flush = MemtableFlush(self.store.buffer.layout, frozen)
            if not self.flush.done:
                self.flush.commit_chunk()
            else:
                self.store.buffer.retire()
                self.flush = None

    def drain_all(self) -> None:
        if self.ticket is None and self.flush is None:
            drain(self.store.buffer)

    def fill_disk(self, size: int) -> None:
        self.files.free_bytes = size
        self.store.end_turn()
        self.files.free_bytes = 1 << 40

    def kill(self) -> None:
        """Kill the process, leaving its files as they are."""
        promised = self.store.written_position
        self.restart(promised)

    def lose_power(self) -> None:
        promised = self.store.durable_position
        self.files.crash(self.random)
        self.restart(promised)

    def stop_cleanly(self) -> None:
        if self.ticket is not None:
            self.run_sync()
            self.finish_sync()
        self.flush = None
        store_id, position, content = self.store.store_id, self.store.position, self.current_content
        assert self.store.close_clean(77)
        self.store = self.open()
        self.ticket = None
        assert self.store.clean_start
        assert self.store.store_id == store_id
        assert self.store.last_clock == 77
        assert self.store.position == position
        self.history = {position: content}

    def restart(self, promised: int) -> None:
        newest = self.store.written_position
        old_id = self.store.store_id
        self.store = self.open()
        self.ticket = self.flush = None
        assert not self.store.clean_start
        assert self.store.store_id != old_id
        position = self.store.position
        assert promised <= position <= newest
        assert self.store.durable_position == position
        content = self.history[position]
        assert {key: self.store.get(key) for key in content} == content
        assert self.store.scan(b"\x01", b"\x02", 100) == sorted(content.items())
        self.history = {position: content}


def run_random_operations(seed: int, steps: int) -> None:
    """Run random operations generated from ``seed``, weighted to reach rare cases."""
    random = Random(seed)

    def key() -> bytes:
        return RECORD_KEY + b"%d" % random.randrange(12)

    run = StoreAgainstDict(seed)
    operations = [
        (12, lambda: run.put(key(), random.randbytes(random.randint(1, 20)))),
        (3, lambda: run.delete(key())),
        (3, lambda: run.drop(*sorted((key(), key())))),
        (2, run.stamp),
        (3, lambda: run.scan(key(), key(), random.randint(1, 5))),
        (3, lambda: run.scan_runs([*{key() for _ in range(6)}], random.randint(1, 5))),
        (6, run.end_turn),
        (4, run.begin_sync),
        (4, lambda: run.run_sync() if run.ticket is not None else None),
        (4, lambda: run.finish_sync() if run.ticket is not None and run.ran else None),
        (4, lambda: run.freeze(random.random() < 0.7)),
        (6, lambda: run.flush_chunks(random.randint(1, 4))),
        (1, run.drain_all),
        (1, lambda: run.fill_disk(random.randrange(200))),
        (1, run.kill),
        (2, run.lose_power),
        (1, run.stop_cleanly),
    ]
    weights = [weight for weight, _ in operations]
    for _, operation in random.choices(operations, weights, k=steps):
        operation()
        run.assert_gets_match_model()


def test_store_matches_model_under_random_operations_and_crashes() -> None:
    """The failure message includes the seed."""
    for seed in range(300):
        try:
            run_random_operations(seed, 150)
        except Exception as error:
            raise AssertionError(f"walk({seed}, 150) failed: {error!r}") from error


@given(st.integers(min_value=0, max_value=10_000))
def test_store_opens_without_losing_data_if_the_engine_is_full(seed: int) -> None:
    random = Random(seed)
    files = Disk()
    engine = DurableMemoryEngine()
    store = store_on(files, engine, random.randbytes)
    for number in range(random.randrange(1, 20)):
        store.put(RECORD_KEY + b"%d" % number, random.randbytes(10))
    store.end_turn()
    content = store.scan(b"\x01", b"\x02", 100)
    full = _NoSpace()
    full.records.update(engine.records)
    assert store_on(files, full, random.randbytes).scan(b"\x01", b"\x02", 100) == content
    files.crash(random)
    last = store_on(files, engine, random.randbytes)
    assert last.scan(b"\x01", b"\x02", 100) == content


class _NoSpace(DurableMemoryEngine):
    def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        raise EngineFull("no space")

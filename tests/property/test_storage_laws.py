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
turns = st.lists(st.lists(entries, min_size=1, max_size=4), min_size=1, max_size=5)


def written(frames: list[list[Entry]], synced: bool = True) -> tuple[Disk, list[int]]:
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
            log.finish_sync(ticket, "")
    log.close()
    return files, sizes


def ignore(operation: int, key: bytes, value: bytes) -> None:
    pass


def read_back(content: bytes) -> list[Entry]:
    files = Disk()
    files.write(segment_name(0), content)
    found: list[Entry] = []
    replay(files, DATA_ID, lambda *entry: found.append(entry))
    return found


@settings(max_examples=25)
@given(turns)
def test_a_log_cut_anywhere_gives_back_its_whole_frames(frames: list[list[Entry]]) -> None:
    files, sizes = written(frames)
    content = files.read(segment_name(0))
    for cut in range(len(content) + 1):
        whole = sum(size <= cut for size in sizes[1:])
        expected = [entry for frame in frames[:whole] for entry in frame]
        assert read_back(content[:cut]) == expected
        # The file size reached the disk, but the data did not.
        padded = content[:cut] + bytes(len(content) - cut)
        whole = sum(padded[:size] == content[:size] for size in sizes[1:])
        assert read_back(padded) == [entry for frame in frames[:whole] for entry in frame]


@settings(max_examples=10)
@given(turns)
def test_a_flipped_bit_costs_the_last_frame_or_the_start(frames: list[list[Entry]]) -> None:
    """A flip in the last frame looks like a torn write. A flip anywhere else must
    raise an error.
    """
    files, sizes = written(frames)
    content = files.read(segment_name(0))
    without_last = [entry for frame in frames[:-1] for entry in frame]
    for bit in range(8 * len(content)):
        flipped = bytearray(content)
        flipped[bit // 8] ^= 1 << bit % 8
        try:
            found = read_back(bytes(flipped))
        except WalCorrupt:
            assert bit // 8 < sizes[-2], "the last frame alone may pass for torn"
        else:
            assert bit // 8 >= sizes[-2]
            assert found == without_last


@settings(max_examples=25)
@given(turns)
def test_what_was_lost_before_a_sync_takes_all_behind_it_along(frames: list[list[Entry]]) -> None:
    """A disk may write unsynced pages in any order, and these frames were never reported as
    durable.
    """
    files, sizes = written(frames, synced=False)
    content = files.read(segment_name(0))
    for number, (start, end) in enumerate(pairwise(sizes)):
        torn = content[:start] + bytes(end - start) + content[end:] + bytes(100)
        assert read_back(torn) == [entry for frame in frames[:number] for entry in frame]


@given(st.binary(max_size=200), turns)
def test_a_value_that_looks_like_a_log_does_not_make_a_torn_tail_damage(
    noise: bytes, frames: list[list[Entry]]
) -> None:
    """Frames of another segment that are embedded in a value have a different salt."""
    other, _ = written(frames)
    evil = noise + other.read(segment_name(0))
    files = Disk()
    log = WriteAheadLog(files, DATA_ID, lambda size: b"\x11" * size, replay(files, DATA_ID, ignore))
    log.add(PUT, b"k", evil)
    assert log.write_pending(1)
    log.close()
    assert read_back(files.read(segment_name(0))[:-1]) == []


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
        self.commit: MemtableFlush | None = None
        self.actors: set[tuple[bytes, int]] = set()

    def open(self) -> Store:
        return store_on(self.files, self.engine, self.random.randbytes)

    @property
    def now(self) -> dict[bytes, bytes]:
        return self.history[self.store.position]

    def note(self, content: dict[bytes, bytes]) -> None:
        self.history[self.store.position] = content

    def put(self, key: bytes, value: bytes) -> None:
        before = self.now
        self.store.put(key, value)
        self.note({**before, key: value})

    def delete(self, key: bytes) -> None:
        before = self.now
        self.store.delete(key)
        self.note({other: before[other] for other in before if other != key})

    def drop(self, lo: bytes, hi: bytes) -> None:
        before = self.now
        self.store.drop_range(lo, hi)
        self.note({key: before[key] for key in before if not lo <= key < hi})

    def stamp(self) -> None:
        stamp = self.store.next_stamp()
        actor = (self.store.store_id, stamp)
        assert actor not in self.actors, "an actor is never given out twice"
        self.actors.add(actor)

    def gives_back_what_was_written(self) -> None:
        content = self.now
        for number in range(12):
            key = b"\x01%d" % number
            assert self.store.get(key) == content.get(key)

    def scan(self, lo: bytes, hi: bytes, limit: int) -> None:
        content = self.now
        wanted = [(key, content[key]) for key in sorted(content) if lo <= key < hi]
        assert self.store.buffer.scan(lo, hi, limit, reverse=True) == wanted[::-1][:limit]
        found: list[tuple[bytes, bytes]] = []
        while some := self.store.scan(lo, hi, limit):
            assert len(some) <= limit
            found += some
            lo = some[-1][0] + b"\0"
        assert found == wanted

    def scan_runs(self, ends: list[bytes], limit: int) -> None:
        content = self.now
        ends = sorted(ends)
        runs = list(zip(ends[::2], ends[1::2], strict=False))
        wanted = [(key, content[key]) for key in sorted(content)]
        wanted = [row for lo, hi in runs for row in wanted if lo <= row[0] < hi]
        while runs:
            some, end = self.store.scan_runs(runs, limit, SCAN_BYTES)
            assert some == [row for row in wanted if row[0] < end][:limit]
            wanted = wanted[len(some) :]
            assert end > runs[0][0]
            runs = [(max(lo, end), hi) for lo, hi in runs if hi > end]
        assert not wanted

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
        self.store.buffer.finish_sync(self.ticket, "")
        self.ticket = None

    def freeze(self, turn_first: bool) -> None:
        if turn_first:
            self.store.end_turn()
        self.store.buffer.freeze()

    def commit_slices(self, steps: int) -> None:
        for _ in range(steps):
            frozen = self.store.buffer.flushable
            if frozen is None:
                return
            if self.commit is None:
                self.commit = MemtableFlush(self.engine, frozen)
            if not self.commit.done:
                self.commit.commit_chunk()
            else:
                self.store.buffer.retire()
                self.commit = None

    def drain_all(self) -> None:
        if self.ticket is None and self.commit is None:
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
        self.commit = None
        store_id, position, content = self.store.store_id, self.store.position, self.now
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
        self.ticket = self.commit = None
        assert not self.store.clean_start
        assert self.store.store_id != old_id
        position = self.store.position
        assert promised <= position <= newest
        assert self.store.durable_position == position
        content = self.history[position]
        assert {key: self.store.get(key) for key in content} == content
        assert self.store.scan(b"\x01", b"\x02", 100) == sorted(content.items())
        self.history = {position: content}


def walk(seed: int, steps: int) -> None:
    """Run random operations generated from ``seed``, weighted to reach rare cases."""
    random = Random(seed)

    def key() -> bytes:
        return b"\x01%d" % random.randrange(12)

    run = StoreAgainstDict(seed)
    moves = [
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
        (6, lambda: run.commit_slices(random.randint(1, 4))),
        (1, run.drain_all),
        (1, lambda: run.fill_disk(random.randrange(200))),
        (1, run.kill),
        (2, run.lose_power),
        (1, run.stop_cleanly),
    ]
    weights = [weight for weight, _ in moves]
    for _, move in random.choices(moves, weights, k=steps):
        move()
        run.gives_back_what_was_written()


def test_a_store_survives_long_walks_among_crashes() -> None:
    """The failure message includes the seed."""
    for seed in range(300):
        try:
            walk(seed, 150)
        except Exception as error:
            raise AssertionError(f"walk({seed}, 150) failed: {error!r}") from error


@given(st.integers(min_value=0, max_value=10_000))
def test_an_engine_without_space_at_the_start_costs_nothing(seed: int) -> None:
    random = Random(seed)
    files = Disk()
    engine = DurableMemoryEngine()
    store = store_on(files, engine, random.randbytes)
    for number in range(random.randrange(1, 20)):
        store.put(b"\x01%d" % number, random.randbytes(10))
    store.end_turn()
    content = store.scan(b"\x01", b"\x02", 100)
    full = _NoSpace()
    full.records.update(engine.records)
    with pytest.raises(OSError, match="the write-ahead log cannot be flushed to the engine"):
        # Log entries that exist only in memory must not be treated as durable.
        store_on(files, full, random.randbytes)
    last = store_on(files, engine, random.randbytes)
    assert last.scan(b"\x01", b"\x02", 100) == content


class _NoSpace(DurableMemoryEngine):
    def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        raise EngineFull("no space")

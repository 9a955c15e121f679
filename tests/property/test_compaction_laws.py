"""A real RocksDB store keeps its rows, its room and its speed through rewrites and restarts."""

from contextlib import closing
from random import Random

import pytest
import rocksdict

from kvorum.model.keyspace import SPACE_ASIDE
from kvorum.server.disk.space_reclaimer import SpaceReclaimer
from kvorum.storage import compaction, space
from kvorum.storage.compaction import History, Reason
from kvorum.storage.engines.rocksdb import SKIPPED_KEYS_MAX, RocksdbEngine
from kvorum.storage.stored_keys import table_key
from tests.support.compacting_store import (
    DISK_BYTES,
    GAIN_BYTES_MIN,
    CompactingStore,
    DiskFull,
    record_key,
    shrink_thresholds,
)

pytestmark = [pytest.mark.pure, pytest.mark.long]
PLANNED_BYTES = DISK_BYTES * 3 // 10
IDLE_SECONDS = 25
TABLES = (b"a", b"b", b"c")
# Beyond the last table, RocksDB would drop the markers of removed keys in any merge.
QUEUE = (record_key(b"A", b"queue"), record_key(b"A", b"queue", b"\xff"))


class Run:
    """Random steps on a store whose data never exceeds the planned share of its disk."""

    def __init__(self, store, random):
        self.store, self.random = store, random

    def value(self, size):
        return self.random.randbytes(size)

    def some_keys(self, share):
        keys = [key for key in self.store.rows if not key.startswith(SPACE_ASIDE)]
        return self.random.sample(keys, int(len(keys) * share))

    def fill(self, limit=PLANNED_BYTES, compresses=False):
        store, random = self.store, self.random
        table, size_max = random.choice(TABLES), random.choice([1500, 3000, 12_000])
        stored = sum(len(key) + len(value) for key, value in store.rows.items())
        while (stored := stored + (size := random.randrange(500, size_max)) + 33) < limit:
            value = bytes(size) if compresses else self.value(size)
            store.put(record_key(table, random.randbytes(16)), value)
        store.wait()

    def add_compressible_rows(self):
        self.fill(compresses=True)

    def add_uncounted_rows(self):
        self.delete(0.3)
        for number in range(30):
            self.store.put(SPACE_ASIDE + b"%d" % number, self.value(10_000))

    def overwrite(self, share=None):
        """Write as fast as the store allows, because no time passes unless a write must wait."""
        for key in self.some_keys(share or self.random.choice([0.25, 0.6, 1])):
            self.store.put(key, self.value(len(self.store.rows[key])))

    def shrink_values(self):
        for key in self.some_keys(0.4):
            self.store.put(key, self.value(40))

    def delete(self, share=None):
        for key in self.some_keys(share or self.random.choice([0.1, 0.25, 0.9])):
            self.store.delete(key)

    def drop(self):
        self.store.drop(self.random.choice(TABLES))

    def pause(self):
        self.store.wait(self.random.randrange(1, 6))

    def restart(self):
        self.random.choice([self.store.restart, self.store.crash])()
        assert self.store.stored_rows() == self.store.rows, "the store has the wrong rows"

    def empty_a_queue_and_poll_it(self):
        """The queue is too small to matter for the space, and nothing is written while polling."""
        store = self.store
        store.wait(IDLE_SECONDS)
        jobs = [QUEUE[0] + b"%04d" % number for number in range(4 * SKIPPED_KEYS_MAX)]
        for key in jobs:
            store.put(key, b"job")
        store.flush()
        for key in jobs:
            store.delete(key)
        store.flush()
        for _ in range(IDLE_SECONDS):
            assert not any(store.store.scan(*QUEUE, 16) for _ in range(20))
            store.wait()
        options = rocksdict.ReadOptions()
        options.set_iterate_upper_bound(table_key(QUEUE[1]))
        options.set_max_skippable_internal_keys(2 * SKIPPED_KEYS_MAX)  # Markers and their values.
        cursor = store.engine._db.iter(options)
        cursor.seek(table_key(QUEUE[0]))
        try:
            cursor.status()
        except Exception as error:
            raise AssertionError("a repeated scan still skips removed keys") from error
        finally:
            del cursor

    def rest(self):
        store = self.store
        store.wait(IDLE_SECONDS)
        compactions, size, fresh = store.compactions, store.file_bytes(), store.fresh_bytes()
        assert size <= 1.2 * fresh + GAIN_BYTES_MIN, "an idle store keeps obsolete rows"
        store.wait(IDLE_SECONDS)
        assert store.compactions == compactions, "an idle store is compacted again"

    def delete_a_few(self):
        store = self.store
        self.delete(0.5)
        self.rest()
        self.fill()
        store.wait(IDLE_SECONDS)
        compactions = store.compactions
        for key in self.some_keys(1)[:3]:
            store.delete(key)
        self.restart()
        store.wait(IDLE_SECONDS)
        assert store.compactions == compactions, "a few deletes have rewritten the store"

    def overfill(self):
        with pytest.raises(DiskFull):
            self.fill(DISK_BYTES)
        assert self.store.file_bytes() > 0.4 * DISK_BYTES
        self.delete(0.6)
        self.store.wait(IDLE_SECONDS)
        self.fill()


def run_seed(seed, folder, monkeypatch):
    random = Random(seed)
    with closing(CompactingStore(folder, random, monkeypatch)) as store:
        run = Run(store, random)
        changes = [run.overwrite, run.shrink_values, run.delete, run.drop, run.fill]
        extras = [run.add_compressible_rows, run.add_uncounted_rows, run.pause]
        episodes = [
            [run.fill, lambda: run.overwrite(1), run.restart, run.overwrite],
            [run.fill, lambda: run.delete(0.3), run.pause, run.restart, run.rest],
            [run.fill, run.rest, lambda: run.overwrite(0.25), run.rest],
            [run.fill, run.empty_a_queue_and_poll_it],
            [run.delete_a_few],
            [run.overfill],
            [*random.choices([*changes, *extras, run.restart], k=8), run.rest],
        ]
        random.shuffle(episodes)
        for steps in episodes:
            for step in steps:
                step()
            assert store.stored_rows() == store.rows, "the store has the wrong rows"


@pytest.mark.parametrize("seed", range(4))
def test_store_keeps_its_rows_room_and_speed(seed, tmp_path, monkeypatch):
    shrink_thresholds(monkeypatch)
    run_seed(seed, tmp_path, monkeypatch)


def obsolete_rows_count_as_data(monkeypatch):
    monkeypatch.setattr(compaction, "likely_gain", lambda *_: 0)


def scans_are_judged_only_after_a_flush(monkeypatch):
    stats, trim, judged = RocksdbEngine.stats, RocksdbEngine.trim, {}

    def trim_and_judge(engine):
        trim(engine)
        judged[engine] = stats(engine).runs.skipping_ns

    def judged_stats(engine):
        now = stats(engine)
        return now._replace(runs=now.runs._replace(skipping_ns=judged.get(engine, 0)))

    monkeypatch.setattr(RocksdbEngine, "trim", trim_and_judge)
    monkeypatch.setattr(RocksdbEngine, "stats", judged_stats)


def restart_forgets_the_obsolete_rows(monkeypatch):
    start = SpaceReclaimer.__init__

    def start_afresh(reclaimer, buffer, meter, data_bytes, compactor):
        start(reclaimer, buffer, meter, data_bytes, compactor)
        excess = buffer.engine.stats().runs.value_bytes - data_bytes()
        reclaimer._history = History(uncounted_bytes=max(excess, 0))

    monkeypatch.setattr(SpaceReclaimer, "__init__", start_afresh)


def only_removals_count_on_an_idle_node(monkeypatch):
    rule = compaction.reason_to_compact
    monkeypatch.setattr(
        compaction, "reason_to_compact", lambda f: None if rule(f) is Reason.IDLE else rule(f)
    )


def every_delete_causes_a_compaction(monkeypatch):
    monkeypatch.setattr(compaction, "OBSOLETE_DIVISOR", 10_000)
    monkeypatch.setattr(compaction, "OBSOLETE_BYTES_MIN", 1400)


def no_space_is_kept_for_compactions(monkeypatch):
    stats = RocksdbEngine.stats
    monkeypatch.setattr(RocksdbEngine, "stats", lambda e: stats(e)._replace(compaction_bytes=1))


def writes_wait_for_a_compaction_that_is_not_due(monkeypatch):
    monkeypatch.setattr(space, "is_room_short", lambda *_: False)
    monkeypatch.setattr(compaction, "IDLE_SECONDS_MIN", 12)


@pytest.mark.parametrize(
    ("mistake", "symptom"),
    [
        (obsolete_rows_count_as_data, "disk full"),
        (scans_are_judged_only_after_a_flush, "still skips"),
        (restart_forgets_the_obsolete_rows, "keeps obsolete rows|disk full"),
        (only_removals_count_on_an_idle_node, "keeps obsolete rows"),
        (every_delete_causes_a_compaction, "a few deletes"),
        (no_space_is_kept_for_compactions, "would not fit"),
        (writes_wait_for_a_compaction_that_is_not_due, "waits in vain"),
    ],
)
def test_mistake_is_caught(mistake, symptom, tmp_path, monkeypatch):
    def run_seeds():
        for seed in range(4):
            run_seed(seed, tmp_path / str(seed), monkeypatch)

    shrink_thresholds(monkeypatch)
    mistake(monkeypatch)
    with pytest.raises(AssertionError, match=symptom):
        run_seeds()

"""After a crash at any point, the recovered Merkle leaves and statistics equal a full rescan."""

from contextlib import suppress
from random import Random

import pytest

from kvorum.base.thresholds import AMENDMENT_WRITES, FLUSH_CHUNK_RECORDS
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.storage import flush
from kvorum.storage.engine import Ranges, Rows
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import drain, sync_now
from kvorum.storage.store import open_store
from kvorum.storage.stored_keys import table_key
from tests.support.fakes.recording import OneNode
from tests.support.fakes.summaries import assert_summary_matches_records
from tests.support.records import dot, value

TABLES = (DEFAULT_TABLE_ID, b"otherid\0")
RESTARTS = 8


class Crash(BaseException):
    """The process ends between two commits."""


class CrashingNode:
    """A node that writes at random, and crashes after a random number of engine commits."""

    def __init__(self, seed: int, patch: pytest.MonkeyPatch) -> None:
        self.random = Random(seed)
        self.harness = OneNode()
        self.has_dropped = False  # Whether the counts may be estimates.
        self.commits_left = -1  # The number of commits before the crash, or negative for no crash.
        commit = DurableMemoryEngine.commit

        def counted(
            engine: DurableMemoryEngine, drops: Ranges, keys: list[bytes], puts: Rows
        ) -> None:
            self.commits_left -= 1
            if self.commits_left == -1:
                raise Crash
            commit(engine, drops, keys, puts)

        patch.setattr(DurableMemoryEngine, "commit", counted)
        patch.setattr(FLUSH_CHUNK_RECORDS, "value", 4)
        if seed % 2:
            patch.setattr(AMENDMENT_WRITES, "value", seed)

    def write(self) -> None:
        """Create, overwrite, delete or remove some records, or drop a partition."""
        random, node = self.random, self.harness.node
        for _ in range(random.randrange(12)):
            name = b"%d" % random.randrange(20)
            key = node.requests.locator.engine_key(random.choice(TABLES), name, b"")
            held, choice = node.records.get(key), random.random()
            if choice < 0.01:
                node.records.drop(node.ring.partition_of_engine_key(key))
                self.has_dropped = True
            elif choice < 0.2 and held:
                node.records.forget(key, held)
            else:
                data = random.randbytes(random.randrange(3)) if choice > 0.4 else b""
                record = first_record(value(dot(8, 1), data, tombstone=choice <= 0.4))
                node.records.write(key, held, encode_stored_record(NO_LOCAL_DOT, name, record))
        assert self.harness.store.end_turn()

    def run_until_crash(self) -> None:
        random, buffer = self.random, self.harness.store.buffer
        self.commits_left = random.randrange(12)
        with suppress(Crash):
            for _ in range(random.randrange(1, 8)):
                self.write()
                if random.random() < 0.6 and buffer.freeze():
                    self.write()  # These writes arrive while the frozen memtable is being flushed.
                    assert sync_now(buffer)
                    commit = flush.MemtableFlush(buffer.layout, buffer.flushable)
                    while not commit.done:
                        commit.commit_chunk()
                    buffer.retire()
        self.commits_left = -1
        if random.random() < 0.15:
            assert self.harness.store.close_clean(0)
        else:
            self.harness.store.close_abruptly()
        if random.random() < 0.5:
            self.harness.disk.crash(random)  # A power loss, which discards unsynced log entries.

    def crash_during_a_start(self, is_earlier_release: bool) -> None:
        """Crash during a start, or while the replayed entries are flushed."""
        harness = self.harness
        self.commits_left = self.random.randrange(1, 4)
        with suppress(Crash):
            if is_earlier_release:
                open_store(
                    harness.disk,
                    harness.engine,
                    cluster_id=harness.ring.cluster_id,
                    member_id=harness.me,
                    member_name="a",
                    draw=harness.env.draw,
                ).close_abruptly()
            else:
                harness.start()
                drain(harness.store.buffer)
                harness.store.close_abruptly()
        self.commits_left = -1

    def check(self) -> None:
        for _ in range(RESTARTS):
            self.run_until_crash()
            if self.random.random() < 0.3:
                self.crash_during_a_start(is_earlier_release=False)
            self.harness.start()
            assert_summary_matches_records(self.harness.store, self.has_dropped)
            if self.has_dropped:
                self.harness.advance(100_000)  # Count the records again.
                self.harness.store.buffer.flush_requested = True
                assert drain(self.harness.store.buffer)
                self.has_dropped = False


@pytest.mark.parametrize("seed", range(8))
def test_recovered_leaves_and_statistics_equal_a_full_rescan(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    CrashingNode(seed, monkeypatch).check()


@pytest.mark.parametrize("seed", range(4))
def test_summary_is_ignored_after_a_start_that_does_not_update_it(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = CrashingNode(seed, monkeypatch)
    node.run_until_crash()
    node.crash_during_a_start(is_earlier_release=True)
    node.harness.start()
    assert node.harness.store.summary is None


def test_start_reads_only_the_records_written_after_the_last_amendment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = OneNode()
    node, count = harness.node, 2 * AMENDMENT_WRITES.value + 5
    record = first_record(value(dot(8, 1), b"data"))
    keys = [node.requests.locator.engine_key(TABLES[0], b"%d" % n, b"") for n in range(count)]
    for key in keys:
        node.records.write(key, None, encode_stored_record(NO_LOCAL_DOT, b"name", record))
    assert harness.store.end_turn()
    harness.store.close_abruptly()
    read, get = set(), DurableMemoryEngine.get
    monkeypatch.setattr(DurableMemoryEngine, "get", lambda self, k: read.add(k) or get(self, k))
    harness.start()
    assert read & set(map(table_key, keys)) == set(map(table_key, keys[-5:]))
    assert assert_summary_matches_records(harness.store) == count


def test_check_catches_a_summary_that_is_committed_after_the_records(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A partial flush then destroys the old records that the update of the summary needs."""
    commit_chunk = flush.MemtableFlush.commit_chunk

    def commit_summary_last(self: flush.MemtableFlush) -> None:
        summary, self._summary = self._summary, None
        commit_chunk(self)
        if self.done and summary is not None:
            self._layout.engine.commit(*summary)
        self._summary = summary

    monkeypatch.setattr(flush.MemtableFlush, "commit_chunk", commit_summary_last)
    with pytest.raises(AssertionError, match=r"are wrong|would miss a record"):
        CrashingNode(0, monkeypatch).check()

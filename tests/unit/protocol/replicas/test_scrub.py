"""Tests that Merkle leaves are recovered after a crash, recomputed if stale, and verified."""

from typing import Any

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import QUARANTINE_MAX
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.keyspace import KEY_SUMMARY
from kvorum.model.merkle import LEAF_BYTES, LEAVES, MerkleTrees, leaf_of
from kvorum.model.records.record import first_record
from kvorum.protocol.background.scheduler import STEP_UNITS_MAX
from kvorum.protocol.replicas.scrub import STEP_LEAVES, VERIFICATION_DELAY_MAX_US, Scrub
from kvorum.storage.engine import EngineFailed, Rows
from kvorum.storage.flush import drain
from kvorum.storage.stored_keys import table_key
from kvorum.storage.table_discovery import CHUNK_ROWS
from tests.support.fakes.recording import OneNode
from tests.support.records import dot, value

SECOND = 1_000_000


class ScrubScenario:
    """A node with some records, and the expected hashes of its Merkle leaves."""

    def __init__(self, records: int = 20, size: int = 4, config: NodeConfig | None = None) -> None:
        self.harness = OneNode(config=config)
        record = first_record(value(dot(8, 1), b"x" * size))
        self.keys = sorted(self.harness.hold(b"k%d" % number, record) for number in range(records))
        self.leaves = bytes(self.trees.encoded(0, LEAVES))

    @property
    def trees(self) -> MerkleTrees:
        return self.harness.node.records.trees

    @property
    def scrub(self) -> Scrub:
        return self.harness.node.scrub

    @property
    def leaves_are_correct(self) -> bool:
        """Whether all leaves are up to date and match the stored records."""
        return not self.trees.stale_count and bytes(self.trees.encoded(0, LEAVES)) == self.leaves

    def crash_and_restart(self, has_summary: bool = True) -> "ScrubScenario":
        self.harness.node.records.due.update_marker()  # As after the first probe interval.
        self.harness.sync()
        if not has_summary:
            self.harness.engine.commit([], [KEY_SUMMARY], [])
        self.harness.restart(clean=False)
        return self

    def fail_reads(self, monkeypatch: pytest.MonkeyPatch) -> list[int]:
        """Make all engine scans fail, and return a list that gets one item per attempt."""
        assert drain(self.harness.store.buffer)  # A scan skips an engine that has no tables.
        attempts: list[int] = []

        def scan(lo: bytes, hi: bytes, limit: int, *_: int) -> list[tuple[bytes, bytes]]:
            attempts.append(limit)
            raise EngineFailed("the disk is gone")

        monkeypatch.setattr(type(self.harness.engine), "scan", lambda _, *range: scan(*range))
        return attempts


# Restarts.


def test_checkpoint_with_wrong_number_of_leaves_is_ignored() -> None:
    scenario = ScrubScenario()
    checkpoint = scenario.scrub.encoded()
    assert len(checkpoint) == LEAVES * LEAF_BYTES
    scenario.harness.sync()
    assert scenario.harness.store.close_clean(0, b"\x92\xc4\x03abc\xc4\x00")
    scenario.harness.start()
    assert scenario.leaves_are_correct, "the leaves come from the summary"
    assert scenario.scrub._verified_to == 0


@pytest.mark.parametrize("records", [2000, 4000])
def test_restart_after_a_crash_reads_only_the_records_that_recent_writes_replaced(
    records: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    scenario = ScrubScenario(records)
    assert drain(scenario.harness.store.buffer)
    recent = scenario.harness.hold(b"k3")
    scenario.leaves = bytes(scenario.trees.encoded(0, LEAVES))
    engine, read, scanned = type(scenario.harness.engine), [], []
    get, scan = engine.get, engine.scan

    def watched_scan(*arguments: Any) -> Rows:
        rows = scan(*arguments)
        scanned.extend(key for key, _ in rows)
        return rows

    monkeypatch.setattr(engine, "get", lambda self, key: read.append(key) or get(self, key))
    monkeypatch.setattr(engine, "scan", watched_scan)
    scenario.crash_and_restart()
    places = set(map(table_key, scenario.keys))
    assert [key for key in read if key in places] == [table_key(recent)]
    # A start also reads the beginning of each table, to find out whether the table is small.
    assert len(places.intersection(scanned)) == CHUNK_ROWS
    assert scenario.leaves_are_correct
    assert scenario.harness.node.records.table_stats.records == records


def test_rebuilt_leaves_are_stored_even_if_the_node_receives_no_writes() -> None:
    scenario = ScrubScenario().crash_and_restart(has_summary=False)
    assert scenario.trees.stale_count == LEAVES
    buffer = scenario.harness.store.buffer
    assert drain(buffer)
    scenario.harness.advance(3 * SECOND)
    assert buffer.wants_freeze
    assert drain(buffer)
    scenario.harness.advance(3 * SECOND)
    assert not buffer.wants_freeze, "one flush is enough"
    assert scenario.crash_and_restart().leaves_are_correct


def test_leaf_of_a_damaged_record_is_still_stale_after_a_crash() -> None:
    scenario = ScrubScenario()
    scenario.harness.damage(scenario.keys[0])
    assert scenario.harness.store.get(scenario.keys[0]) == b""
    scenario.harness.hold(b"another key")
    assert drain(scenario.harness.store.buffer)
    scenario.crash_and_restart()
    assert scenario.trees.stale_count == 1
    assert scenario.trees.stale[leaf_of(scenario.keys[0])]


# The verification pass after a crash.


def test_partition_catches_up_again_if_the_recovered_leaves_hid_a_lost_record() -> None:
    scenario = ScrubScenario()
    harness, lost = scenario.harness, scenario.keys[7]
    assert drain(harness.store.buffer)
    harness.engine.commit([], [table_key(lost)], [])
    assert scenario.crash_and_restart().leaves_are_correct, "nothing reveals the loss yet"
    assert not harness.node.catch_up.count
    harness.advance(SECOND)
    assert harness.env.counters.leaves_mended == 1
    assert not scenario.trees.leaves[leaf_of(lost)]
    assert harness.node.partitions.behind[harness.ring.partition_of_engine_key(lost)]
    assert harness.node.records.table_stats.is_estimate


def test_verification_waits_for_catching_up_but_not_for_long() -> None:
    scenario = ScrubScenario().crash_and_restart()
    harness = scenario.harness
    harness.node.catch_up.await_all()
    harness.advance(VERIFICATION_DELAY_MAX_US - SECOND)
    assert harness.env.counters.records_scanned == 0
    harness.advance(4 * SECOND)
    assert harness.env.counters.records_scanned == len(scenario.keys)
    assert not harness.node.background.busy


# Corruption and engine failures.


def test_corrupt_hint_does_not_make_a_merkle_leaf_stale() -> None:
    scenario = ScrubScenario()
    hint = SPACE_HINTS + scenario.keys[0][1:]
    scenario.harness.store.put(hint, b"\0" * 40)
    scenario.harness.damage(hint)
    assert scenario.harness.store.get(hint) == b""
    scenario.scrub.check_quarantine()
    assert scenario.trees.stale_count == 0
    assert not scenario.harness.node.background.busy


def test_scrub_waits_for_next_timer_after_an_engine_failure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scenario = ScrubScenario(config=NodeConfig(scrub_interval_s=1_024))
    scenario.crash_and_restart(has_summary=False)
    attempts = scenario.fail_reads(monkeypatch)
    assert scenario.scrub.work_for(STEP_UNITS_MAX) == 0
    assert attempts
    scenario.harness.advance(SECOND // 2)
    assert len(attempts) <= 3, "no busy loop"
    monkeypatch.undo()
    scenario.harness.advance(4 * SECOND)
    assert scenario.leaves_are_correct


# The periodic scrub.


def test_scrub_reads_every_record_once_per_interval() -> None:
    scenario = ScrubScenario(records=100, config=NodeConfig(scrub_interval_s=2))
    scenario.harness.advance(SECOND)
    assert 20 < scenario.harness.env.counters.records_scanned < 80
    scenario.harness.advance(SECOND)
    assert 95 <= scenario.harness.env.counters.records_scanned <= 105
    scenario.harness.advance(4 * SECOND)
    assert 290 <= scenario.harness.env.counters.records_scanned <= 310
    assert scenario.leaves_are_correct


@pytest.mark.parametrize("clean", [True, False])
def test_scrub_continues_after_a_restart(clean: bool) -> None:
    scenario = ScrubScenario(config=NodeConfig(scrub_interval_s=8))
    scenario.harness.advance(6 * SECOND)
    scenario.harness.sync()
    scenario.harness.restart(clean=clean)
    scenario.scrub._verified_to = LEAVES  # Leave the work to the periodic scrub.
    scenario.trees.signed[LEAVES - 1] ^= 1
    scenario.harness.advance(3 * SECOND)
    assert scenario.leaves_are_correct


def test_scrub_does_not_skip_a_block_whose_scan_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = ScrubScenario(config=NodeConfig(scrub_interval_s=1_024))
    scenario.trees.signed[0] ^= 1
    with monkeypatch.context() as patch:
        scenario.fail_reads(patch)
        scenario.harness.advance(2 * SECOND)
    scenario.harness.advance(2 * SECOND)
    assert scenario.leaves_are_correct


def test_scrub_repairs_and_reports_an_incorrect_merkle_leaf() -> None:
    scenario = ScrubScenario(config=NodeConfig(scrub_interval_s=1))
    leaf = leaf_of(scenario.keys[3])
    scenario.trees.signed[leaf] ^= 1
    assert not scenario.leaves_are_correct
    scenario.harness.advance(2 * SECOND)
    assert scenario.leaves_are_correct
    assert scenario.harness.env.counters.leaves_mended == 1
    (detail,) = (
        fields for event, fields in scenario.harness.env.reported if event == "leaves_mended"
    )
    assert detail["count"] == 1
    assert detail["first_leaf"] <= leaf < detail["first_leaf"] + STEP_LEAVES


def test_scrub_finishes_when_corrupt_records_overflow_the_quarantine(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A corrupt record that no longer fits in the quarantine must not restart the scrub forever."""
    monkeypatch.setattr(QUARANTINE_MAX, "value", 16)
    scenario = ScrubScenario(200)
    for key in scenario.keys[:100]:
        scenario.harness.damage(key)
    scenario.trees.mark_all_stale()
    scenario.harness.node.background.wake(scenario.scrub)
    scenario.harness.advance(SECOND)
    assert scenario.trees.stale_count == 0
    assert scenario.harness.store.buffer.quarantine_count <= 200


@pytest.mark.parametrize("occasion", ["doubt", "crash", "recount"])
def test_verification_finishes_when_it_meets_more_corrupt_records_than_the_quarantine_holds(
    monkeypatch: pytest.MonkeyPatch, occasion: str
) -> None:
    monkeypatch.setattr(QUARANTINE_MAX, "value", 1)
    scenario = ScrubScenario(200)
    harness = scenario.harness
    assert drain(harness.store.buffer)
    for key in scenario.keys[:100]:
        stored = harness.engine.records[table_key(key)]
        harness.engine.records[table_key(key)] = stored[:-1] + bytes([stored[-1] ^ 1])
    if occasion == "doubt":
        scenario.scrub.verify(SPACE_RECORDS, SPACE_HINTS, None)
    elif occasion == "crash":
        scenario.crash_and_restart()
        harness.env.now += VERIFICATION_DELAY_MAX_US
    else:
        harness.node.records.table_stats.reset_counts()
    assert any(scenario.scrub.work_for(10_000) == 0 for _ in range(200))
    assert (scenario.trees.stale_count, harness.env.counters.leaves_mended) == (0, 0)
    rows = [(key, scenario.harness.store.get(key) or b"") for key in scenario.keys[100:]]
    assert scenario.trees.matches(0, LEAVES, rows)


def test_scrub_finishes_when_one_step_meets_more_corrupt_records_than_the_quarantine_holds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(QUARANTINE_MAX, "value", 1)
    scenario = ScrubScenario(200)
    for key in scenario.keys[:100]:
        scenario.harness.damage(key)
        assert scenario.harness.store.get(key) == b""
    scenario.harness.advance(2 * SECOND)
    assert scenario.trees.stale_count == 0
    rows = [(key, scenario.harness.store.get(key) or b"") for key in scenario.keys[100:]]
    assert scenario.trees.matches(0, LEAVES, rows)
    assert not scenario.harness.node.background.busy

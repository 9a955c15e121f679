"""Tests how the summary of the records is stored, and when a stored summary is not trusted."""

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from kvorum.model.keyspace import KEY_AMENDMENT, KEY_SUMMARY
from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engine import EngineFull
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import drain, sync_now
from kvorum.storage.summary import (
    BLOCK_BYTES,
    Changes,
    RangeDrop,
    RecordChange,
    Summary,
    SummaryWriter,
)
from kvorum.storage.wal_replay import segment_number
from tests.support.fakes.stores import store_on

SUMMARY = {b"first": b"a" * 3 * BLOCK_BYTES + b"end", b"second": bytes(BLOCK_BYTES + 1) + b"b"}
FIRST_BLOCK = KEY_SUMMARY + b"/first\0\0\0\0"


class Scenario:
    """A store that has flushed one record together with ``SUMMARY``."""

    def __init__(self) -> None:
        self.disk, self.engine = Disk(), DurableMemoryEngine()
        self.draw = Random(1).randbytes
        self.changes: list[RecordChange | RangeDrop] = []
        self.open()
        self.flush(SUMMARY)

    def open(self) -> None:
        self.store = store_on(self.disk, self.engine, self.draw, update_summary=self._update)

    def _update(self, summary: Summary, changes: Changes) -> Summary:
        self.changes = list(changes)
        return summary

    def flush(self, summary: Summary) -> None:
        self.store.summaries.source = lambda: summary
        self.store.put(b"\1key", b"flushed")
        assert drain(self.store.buffer)

    def recover(self) -> Summary | None:
        """Crash and restart, and return the recovered summary."""
        assert self.store.end_turn()
        self.store.close_abruptly()
        self.open()
        return self.store.summary


def test_update_receives_the_later_writes_of_records_with_the_records_that_they_replace() -> None:
    scenario = Scenario()
    store = scenario.store
    store.put(b"\1key", b"newer")
    store.put(b"\2hint", b"not a record")
    store.delete(b"\1key")
    store.put(b"\1other", b"dropped")
    store.drop_range(b"\1m", b"\3")
    store.drop_range(b"\5", b"\6")
    store.put(b"\1other", b"again")
    assert scenario.recover() == SUMMARY
    assert scenario.changes == [
        RecordChange(b"\1key", b"flushed", b"newer"),
        RecordChange(b"\1key", b"newer", None),
        RecordChange(b"\1other", None, b"dropped"),
        RangeDrop(b"\1m", b"\2"),
        RecordChange(b"\1other", None, b"again"),
    ]
    assert scenario.store.scan(b"\1", b"\6", 10) == [(b"\1other", b"again")]
    assert scenario.recover() == SUMMARY
    assert scenario.changes == [], "the start has stored the updated summary"


@pytest.mark.parametrize("is_flushing", [False, True])
def test_clean_shutdown_stores_the_summary_unless_it_interrupts_a_flush(is_flushing: bool) -> None:
    scenario, newer = Scenario(), {b"first": b"newer"}
    store = scenario.store
    store.summaries.source = lambda: newer
    store.put(b"\1key", b"newer")
    if is_flushing:
        assert store.end_turn()
        assert store.buffer.freeze()
    assert store.close_clean(0)
    scenario.open()
    assert scenario.store.summary == (SUMMARY if is_flushing else newer)
    assert len(scenario.changes) == is_flushing
    assert scenario.store.get(b"\1key") == b"newer"


def test_flush_writes_only_the_header_and_the_blocks_that_changed() -> None:
    writer = SummaryWriter(b"nonce", SUMMARY)
    writer.source = lambda: {b"first": b"b" + SUMMARY[b"first"][1:]}
    drops, deletes, puts = writer.on_freeze(7)
    assert not drops
    assert deletes == [KEY_SUMMARY + b"/second" + BLOCK_BYTES.to_bytes(4, "big")]
    assert [key for key, _ in puts] == [KEY_SUMMARY, FIRST_BLOCK]


def test_sections_can_shrink_and_become_zeros() -> None:
    scenario = Scenario()
    smaller = {b"first": bytes(BLOCK_BYTES) + b"aa", b"third": bytes(5)}
    scenario.flush(smaller)
    assert scenario.recover() == smaller


@pytest.mark.parametrize(
    "damage",
    [
        lambda engine: engine.commit([], [KEY_SUMMARY], []),
        lambda engine: engine.commit([], [FIRST_BLOCK], []),
        lambda engine: engine.commit([], [], [(KEY_SUMMARY, b"garbage")]),
        lambda engine: engine.commit([], [], [(FIRST_BLOCK, b"garbage")]),
    ],
    ids=["no header", "no block", "damaged header", "damaged block"],
)
def test_damaged_summary_is_ignored_and_replaced_by_the_next_flush(
    damage: Callable[[DurableMemoryEngine], None],
) -> None:
    scenario = Scenario()
    damage(scenario.engine)
    scenario.store.put(b"\1later", b"logged")
    assert scenario.recover() is None
    assert scenario.store.get(b"\1later") == b"logged"
    replacement = {b"second": bytes(2 * BLOCK_BYTES)}
    scenario.flush(replacement)
    assert scenario.recover() == replacement


def test_summary_of_an_unknown_format_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as later_release:
        later_release.setattr("kvorum.storage.summary.FORMAT", 2)
        scenario = Scenario()
    assert scenario.recover() is None


def test_flush_without_a_source_removes_the_summary() -> None:
    scenario = Scenario()
    scenario.recover()
    scenario.store.put(b"\1key", b"unobserved")
    assert drain(scenario.store.buffer)
    assert not [key for key in scenario.engine.records if key.startswith(KEY_SUMMARY)]


def test_summary_is_ignored_if_the_log_was_truncated_before_its_position() -> None:
    scenario = Scenario()
    buffer = scenario.store.buffer
    (segment,) = (name for name in scenario.disk.names() if segment_number(name) >= 0)
    truncated = scenario.disk.read(segment)
    scenario.store.put(b"\1key", b"lost")
    assert buffer.end_turn()
    assert buffer.freeze()
    assert sync_now(buffer)
    scenario.engine.commit(*buffer.frozen.summary)
    scenario.store.close_abruptly()
    scenario.disk.remove(max(name for name in scenario.disk.names() if segment_number(name) >= 0))
    scenario.disk.write(segment, truncated)
    scenario.open()
    assert scenario.store.get(b"\1key") == b"flushed"
    assert scenario.store.summary is None


def test_summary_is_ignored_if_the_engine_is_newer_than_the_other_files() -> None:
    """An earlier release has changed the engine, and the files of before are then put back."""
    scenario = Scenario()
    scenario.store.close_abruptly()
    old_files = scenario.disk.copied()
    earlier_release = store_on(scenario.disk, scenario.engine, scenario.draw)
    earlier_release.put(b"\1key", b"not in the summary")
    assert drain(earlier_release.buffer)
    scenario.disk = old_files
    scenario.open()
    assert scenario.store.summary is None


def recover_with_full_engine(scenario: Scenario) -> Summary | None:
    def refuse(*arguments: Any) -> None:
        raise EngineFull("the disk is full")

    with pytest.MonkeyPatch.context() as full_disk:
        full_disk.setattr(DurableMemoryEngine, "commit", refuse)
        return scenario.recover()


def test_summary_survives_starts_with_a_full_engine() -> None:
    """A recomputed summary would hide that the engine has lost records."""
    scenario = Scenario()
    scenario.store.put(b"\1key", b"first start")
    assert recover_with_full_engine(scenario) == SUMMARY
    scenario.store.put(b"\1other", b"second start")
    scenario.store.put(KEY_AMENDMENT, b"covers only the second start")
    assert recover_with_full_engine(scenario) == SUMMARY
    assert scenario.recover() == SUMMARY
    assert scenario.changes == [
        RecordChange(b"\1key", b"flushed", b"first start"),
        RecordChange(b"\1other", None, b"second start"),
    ]


def test_flush_without_a_source_removes_the_summary_of_an_earlier_start() -> None:
    scenario = Scenario()
    recover_with_full_engine(scenario)
    scenario.store.put(b"\1key", b"unobserved")
    assert drain(scenario.store.buffer)
    assert KEY_SUMMARY not in scenario.engine.records

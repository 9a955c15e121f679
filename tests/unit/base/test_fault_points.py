"""Every fault injection point is declared, is used exactly once, and has its documented effect."""

import re
from pathlib import Path

import pytest

from kvorum.base.fault_points import NO_FAULTS, POINTS
from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.wal import WriteAheadLog
from kvorum.storage.wal_replay import PUT, replay
from kvorum.wire.batch_client import LATER, OK
from tests.support.fakes.recording import OneNode
from tests.support.fault_points import Died, HitsAt

SOURCE = Path(__file__).parents[3] / "src" / "kvorum"
USE = re.compile(r"faults\.(?:hit|crash)\(([^)]*)\)")
SHAPE = re.compile(r"[a-z_]+\.[a-z_]+")
NONE = 0
DATA_ID = b"datadata"


def uses() -> list[str]:
    """Return the argument text of every fault point call in the source."""
    texts = [
        path.read_text() for path in sorted(SOURCE.rglob("*.py")) if path.name != "fault_points.py"
    ]
    return USE.findall("\n".join(texts))


def test_each_fault_point_is_used_once_with_a_literal_name() -> None:
    """Passing a variable would hide the name from text searches, and from this test."""
    assert sorted(uses()) == [f'"{name}"' for name in sorted(POINTS)]


def test_fault_points_have_valid_sorted_names_and_descriptions() -> None:
    for name, meaning in POINTS.items():
        assert SHAPE.fullmatch(name), name
        assert meaning[0].islower(), meaning
        assert not meaning.endswith("."), meaning
    assert list(POINTS) == sorted(POINTS)


@pytest.mark.parametrize("name", POINTS)
def test_fault_points_never_trigger_in_production(name: str) -> None:
    assert not NO_FAULTS.hit(name)
    NO_FAULTS.crash(name)


def open_log(faults: HitsAt) -> WriteAheadLog:
    """Return a write-ahead log on an empty disk, with one pending entry."""
    files = Disk()
    replayed = replay(files, DATA_ID, lambda *_: None)
    log = WriteAheadLog(files, DATA_ID, lambda size: bytes(range(1, size + 1)), replayed, faults)
    log.add(PUT, b"k", b"v")
    return log


def node_with(*names: str) -> OneNode:
    harness = OneNode().connect()
    harness.env.faults = HitsAt(*names)
    return harness


def test_injected_fault_sends_the_hedged_get_immediately() -> None:
    for names, asked in ((), 1), (("get.hedge_at_once",), 2):
        harness = node_with(*names)
        harness.get(r=2)
        assert sum(len(harness.asked(member)) for member in harness.others) == asked
    for member in harness.others:
        harness.answers(member, OK)
    assert len(harness.client.take()) == 1, "answered once, whoever answers"


def test_injected_fault_skips_read_repair_but_the_get_is_answered() -> None:
    for names, repaired in ((), 1), (("repair.drop",), 0):
        harness = node_with(*names)
        harness.put(w=1, durability=NONE)
        for member in harness.others:
            harness.accepts(member)
        harness.client.take()
        harness.get(r=2)
        (asked,) = [member for member in harness.others if harness.asked(member)]
        harness.answers(asked, OK)
        assert len(harness.client.take()) == 1
        assert len(harness.asked(asked)) == repaired


def test_injected_fault_makes_a_replica_defer_a_put_without_storing_it() -> None:
    harness = node_with("replica.answer_later")
    sender = OneNode(me=2).connect()
    sender.put()
    (entry,) = sender.asked(1)
    harness.node.replica_handler.begin()
    assert harness.node.replica_handler.on_put(entry.key, entry.body, 1, 0) == LATER
    assert harness.store.get(entry.key) is None
    assert harness.env.counters.replica_refusals == 0, "asked again, so not refused"
    harness.env.faults = NO_FAULTS
    harness.node.replica_handler.begin()
    assert harness.node.replica_handler.on_put(entry.key, entry.body, 1, 0) == OK


def test_injected_crash_happens_between_the_local_write_and_replication() -> None:
    harness = node_with("put.before_replicate")
    with pytest.raises(Died):
        harness.put()
    assert harness.store.get(harness.key()) is not None
    assert not any(harness.asked(member) for member in harness.others)


def test_injected_sync_failure_marks_the_write_ahead_log_as_failed() -> None:
    log = open_log(HitsAt("log.sync_fails"))
    assert log.write_pending(1)
    ticket = log.begin_sync()
    assert ticket is not None
    ticket.run()
    log.finish_sync(ticket, None)
    assert "could not be synced" in str(log.failed)
    assert log.durable_position == 0


def test_injected_wal_write_failure_keeps_the_data_pending_for_a_retry() -> None:
    faults = HitsAt("log.write_refused")
    log = open_log(faults)
    assert not log.write_pending(1)
    assert log.refused
    assert not log.failed
    faults.names = ()
    assert log.write_pending(1)
    assert log.written_position == 1
    assert not log.refused

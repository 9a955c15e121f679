"""A node that starts from a torn copy of its directory brings no deleted value back."""

import pytest

from kvorum.base.thresholds import FLUSH_CHUNK_RECORDS, lowered
from kvorum.simulator.runtime import machine as machines
from kvorum.testing import Cluster
from tests.simulation.disks.test_damage import Damaged

KEYS = [f"user-{number}" for number in range(40)]


@pytest.fixture
def lab(monkeypatch):
    monkeypatch.setattr(machines, "SUMMARY_LOSS_PERIOD", 1_000)
    with lowered({FLUSH_CHUNK_RECORDS.name: 8}), Cluster() as cluster:
        yield Damaged(cluster)


def delete_and_reap(lab, name):
    lab.client.table(name).delete_many(KEYS)
    rows = [lab.key(name, key.encode()) for key in KEYS]
    for _ in range(100):
        lab.cluster.sleep(5)
        if not any(lab.machine(node).stored(row) for node in "abc" for row in rows):
            return
    pytest.fail("the tombstones stay")


def start_from(lab, log, records):
    """Start node a with the write-ahead log of a snapshot, and with an engine that is newer."""
    machine = lab.machine("a")
    machine.kill()
    machine.restore(log._replace(records=records, is_damaged=True))
    machine.start()


@pytest.mark.parametrize("name", ["default", pytest.param("accounts", marks=pytest.mark.long)])
@pytest.mark.parametrize("restarts", [False, True], ids=["same start", "later start"])
def test_log_is_not_replayed_over_a_newer_engine(lab, name, restarts):
    table = lab.client.table(name)
    table.set_many(dict.fromkeys(KEYS, b"private"))
    lab.cluster.sleep(0.5)
    log = lab.machine("a").snapshot()
    if restarts:
        lab.cluster.kill("a")
        lab.cluster.start("a")
    delete_and_reap(lab, name)
    lab.flush()
    start_from(lab, log, lab.machine("a").snapshot().records)
    assert lab.refilled() == ["a"]
    assert not any(table.get_many(KEYS))


def test_writes_that_only_the_newer_engine_has_are_handed_over(lab):
    log = lab.machine("a").snapshot()
    lab.cluster.kill("bc")
    lab.cluster.client("a").table("default").put("only on a", b"value", w=1)
    lab.flush("a")
    start_from(lab, log, lab.machine("a").snapshot().records)
    lab.cluster.start("bc")
    assert lab.refilled() == ["a"]
    assert lab.client.table("default").get("only on a", r=3).value == b"value"


@pytest.mark.parametrize("chunks", [2, 4, 6, 8])
def test_engine_that_was_copied_during_a_flush_revives_nothing(lab, chunks):
    table, engine = lab.client.table("default"), lab.machine("a").engine
    table.set_many(dict.fromkeys(KEYS, b"private"))
    lab.flush()
    log = lab.machine("a").snapshot()
    delete_and_reap(lab, "default")
    copies, commit = [], engine.commit

    def commit_and_copy(*changes):
        commit(*changes)
        copies.append(dict(engine.records))

    engine.commit = commit_and_copy
    lab.flush()
    assert chunks < len(copies) - 1
    start_from(lab, log, copies[chunks])
    assert lab.refilled() == ["a"]
    assert not any(table.get_many(KEYS, r=3))

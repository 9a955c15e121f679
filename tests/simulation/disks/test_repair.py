"""Accident seeds exercise the whole repair of damaged files, and catch mistakes in it."""

import pytest

from kvorum.model.keyspace import SPACE_LOG
from kvorum.protocol.health.repair import Repair, RepairState
from kvorum.simulator.runtime import machine as machines
from kvorum.simulator.simulation import checker_of
from kvorum.storage.damage_report import RepairStage
from kvorum.testing import Cluster
from tests.simulation.disks.test_damage import Damaged, count_stored, write_on_a_alone
from tests.simulation.mistakes import repair as mistakes
from tests.support.accidents.files import WatchedFiles
from tests.support.accidents.plans import FILE_OPERATIONS, Accident, AccidentPlan, draw_repair
from tests.support.accidents.run import Run

pytestmark = pytest.mark.long


def test_seeds_pass_and_reach_every_state(monkeypatch):
    states = set()

    def record(repair, name, value):
        if name == "state":
            states.add(value)
        object.__setattr__(repair, name, value)

    monkeypatch.setattr(Repair, "__setattr__", record)
    for seed in (9, 12, 16, 22, 27, 34, 56, 60):
        assert Run(draw_repair(seed)).run() == [], draw_repair(seed)
    assert states == set(RepairState)


@pytest.mark.parametrize("operations", range(FILE_OPERATIONS))
def test_repair_survives_a_power_loss_between_any_two_file_operations(monkeypatch, operations):
    monkeypatch.setattr(machines, "SUMMARY_LOSS_PERIOD", 1_000)
    with Cluster() as cluster:
        lab, keys = Damaged(cluster), [f"device-{number}" for number in range(5)]
        machine = lab.machine("a")
        files = WatchedFiles(machine, [operations], loses_power=True)
        write_on_a_alone(lab, keys)
        lab.damage("a", lab.key("default"))
        cluster.start("bc", at_once=True)
        for _ in range(2):  # A crash can come before the node has recorded the damage.
            lab.verify("a", lab.key("default"))
        assert lab.refilled() == ["a"]
        cluster.sleep(2)
        assert machine.repair.current.stored_report().stage is RepairStage.DONE
        assert not machine.disk.names_in("damaged")
        assert not files.deleted_early
        assert count_stored(lab, keys) == len(keys)
        if operations == FILE_OPERATIONS - 1:
            assert files.crashes, "a repair has more file operations than the seeds allow for"


@pytest.mark.pure
@pytest.mark.parametrize(
    ("mistake", "check", "seed"),
    [
        (mistakes.gives_up_the_last_replica_after_a_timeout, "lost", 374),
        (mistakes.replays_an_old_log_over_a_newer_engine, "lost", 77),
        (mistakes.deletes_the_old_files_before_the_refill_ends, "early deletion", 11),
        (mistakes.deletes_archived_files, "early deletion", 1),
    ],
)
def test_mistake_is_caught(mistake, check, seed):
    with pytest.MonkeyPatch.context() as patch:
        mistake(patch)
        assert check in map(checker_of, Run(draw_repair(seed)).run())
    assert Run(draw_repair(seed)).run() == []


@pytest.mark.pure
def test_deletion_after_a_refill_from_an_empty_disk_is_caught():
    accidents = (Accident("hidden row", "a"), Accident("new disk", "b", 5))
    plan = AccidentPlan(1, 2, accidents, stalls_refills=True)
    with pytest.MonkeyPatch.context() as patch:
        mistakes.trusts_a_source_that_has_lost_its_data(patch)
        assert "lost" in map(checker_of, Run(plan).run())
    assert Run(plan).run() == []


def test_unreadable_raft_log_is_sent_again_while_the_refill_must_wait(monkeypatch):
    monkeypatch.setattr(machines, "SUMMARY_LOSS_PERIOD", 1_000)
    with Cluster() as cluster:
        lab = Damaged(cluster)
        cluster.kill("a", at_once=True)
        entries = [key for key in lab.machine("a").engine.records if key.startswith(SPACE_LOG)]
        lab.damage("a", max(entries), "unreadable")
        cluster.start("a", at_once=True)
        cluster.sleep(0.5)
        assert lab.accounts.add("k").value == b"1001"
        cluster.sleep(0.7)
        cluster.kill("c", at_once=True)
        assert lab.refilled() == []
        assert lab.accounts.add("k").value == b"1002"

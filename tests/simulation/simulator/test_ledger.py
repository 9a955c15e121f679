"""All checkers learn of lost data from one ledger, which excuses no more than was lost."""

from pathlib import Path

import pytest

import kvorum.simulator
from kvorum.client.arguments import PutOptions
from kvorum.client.ops.requests import make_put
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.simulator.checks import data_loss
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.run import run_plan
from kvorum.simulator.runtime.ledger import BUFFERED, SYNCED, WRITTEN, Cause
from kvorum.simulator.runtime.machine import Machine
from kvorum.simulator.simulation import World, checker_of
from kvorum.simulator.trace import Trace
from tests.simulation.simulator.test_exemptions import exemptions_used_in


def started_world(volatile=()):
    table = TablePlan("default", 2, 2, Durability.NONE)
    atomic = TablePlan("atomic", 2, 2, Durability.NONE, atomic=True)
    world = World(Plan(1, 3, 3, 4, (table, atomic), volatile=volatile), Trace(False))
    world.start()
    world.atomic.create(atomic)
    world.schedule.run_until(SECOND)
    return world


def key_of(world):
    return engine_key(world.ring.hash_key, bytes(8), b"k", b"")


def test_only_one_module_of_the_simulator_names_the_exemptions_for_lost_data():
    sources = Path(kvorum.simulator.__file__).parent.rglob("*.py")
    named = {file: exemptions_used_in(file) for file in sources}
    # An older placement is also a violation in itself, without any loss.
    losses = named.pop(Path(data_loss.__file__)) - {"OLDER_PLACEMENT"}
    assert "LOST_REPLICAS" in losses
    assert not {file: names & losses for file, names in named.items() if names & losses}


@pytest.mark.parametrize(
    ("fault", "volatile", "lost"),
    [
        (Machine.kill, (), [BUFFERED]),
        (Machine.lose_power, (), [WRITTEN, BUFFERED]),
        (Machine.kill, (1,), [SYNCED, WRITTEN, BUFFERED]),
        (Machine.stop_clean, (1,), [SYNCED, WRITTEN, BUFFERED]),
    ],
)
def test_stop_loses_only_the_writes_that_were_not_durable_enough(fault, volatile, lost):
    world = started_world(volatile)
    machine = world.machines[1]
    fault(machine)
    levels = (SYNCED, WRITTEN, BUFFERED)
    assert [one for one in levels if world.ledger.losses(machine, causes=one)] == lost
    assert not world.ledger.losses(world.machines[2], causes=BUFFERED)


@pytest.mark.parametrize("kind", ["crash", "new disk", "memory"])
def test_stopped_memory_node_counts_like_a_lost_disk_for_every_checker(kind):
    world = started_world((1, 2, 3) if kind == "memory" else ())
    loss, key, (a, b, c) = world.data_loss, key_of(world), world.machines.values()
    for machine in (a, b, c):
        machine.kill()
        if kind == "new disk":
            machine.wipe()
    verdicts = [
        loss.of_atomic_key(key),
        loss.of_table("carts"),
        loss.of_metadata(a, 0),
        loss.of_reap(a, 0),
        loss.of_receipt(key, {a: 0, b: 0}),
        loss.of_lease(key, a, (), 0),
        loss.of_synced_copies(key, 2),
    ]
    assert set(map(bool, verdicts)) == {kind != "crash"}
    assert not loss.of_metadata(a, SECOND + 1)


@pytest.mark.parametrize("catching_up", [1, 2])
def test_memory_node_loses_changes_only_while_another_replica_catches_up(catching_up, monkeypatch):
    world = started_world(volatile=(1,))
    put = make_put("atomic", b"k", b"value", None, b"", PutOptions())
    world.add_client().ask(put, lambda: None)
    world.schedule.run_until(2 * SECOND)
    key = engine_key(world.ring.hash_key, put.table_id, b"k", b"")
    monkeypatch.setattr(
        data_loss, "_is_catching_up", lambda process, *_: process.machine.member == catching_up
    )
    world.machines[1].stop_clean()
    expected = Exemption.UNCOPIED_CHANGES.when(catching_up == 2)
    assert world.data_loss.of_change(key, SECOND) is expected


def test_corrupt_records_excuse_no_receipt_of_another_key():
    world = started_world()
    key, stored_at = key_of(world), dict.fromkeys(world.machines.values(), 0)
    for machine in stored_at:
        machine.note_loss(Cause.CORRUPT_RECORD, key)
    assert world.data_loss.of_receipt(key, stored_at)
    assert not world.data_loss.of_receipt(key + b"other", stored_at)


def test_restoring_a_snapshot_undoes_only_the_later_losses():
    world = started_world()
    machine = world.machines[1]
    machine.kill()
    machine.wipe()
    world.schedule.run_until(2 * SECOND)
    snapshot = machine.snapshot()
    world.schedule.run_until(3 * SECOND)
    machine.wipe()
    assert world.ledger.lacks(machine, 2 * SECOND)
    machine.restore(snapshot)
    assert [at for at in (1, 2, 3, 4) if world.ledger.lacks(machine, at * SECOND)] == [1, 3]


def lost_departure(n, table):
    """Return a plan in which a member leaves, and all others then lose their disks."""
    quorum = min(n, 2)
    wipes = (PlannedFault(9 * SECOND, "wiped_disk", one + 1, duration=1_000) for one in range(n))
    return Plan(
        1,
        n + 1,
        n,
        8,
        tuple(TablePlan(name, quorum, quorum, Durability.ALL) for name in ("default", "carts")),
        duration=10 * SECOND,
        clients=1,
        keys=12,
        inside=False,
        work=tuple(PlannedWork(0, 1, "blind", table, key) for key in range(12)),
        faults=(PlannedFault(SECOND, "leave", n + 1), *wipes),
    )


@pytest.mark.parametrize("table", ["default", "carts"])
@pytest.mark.parametrize("n", [1, 2, 3])
def test_cluster_that_has_lost_a_departure_heals_once_the_member_is_removed_again(n, table):
    result = run_plan(lost_departure(n, table))
    assert result.counts["departures lost"] == 1
    assert not result.failures


def test_lost_departure_does_not_excuse_keys_that_stay_unreadable(monkeypatch):
    monkeypatch.setattr("kvorum.simulator.run.recover", lambda world: None)
    assert "unavailable" in map(checker_of, run_plan(lost_departure(2, "default")).failures)

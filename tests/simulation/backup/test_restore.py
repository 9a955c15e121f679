"""Records from a backup are restored correctly while nodes are killed and restarted."""

from random import Random
from typing import Any

import pytest

from kvorum.client.arguments import PutOptions
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.ops.requests import Put
from kvorum.features.backup.run_writer import _RunReplication
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.model.records.merge import encode
from kvorum.model.records.stored_record import NO_LOCAL_DOT, local_dot_of, record_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.simulator.checks.invariants import InvariantChecker
from kvorum.simulator.plans.plan import SECOND, Plan, TablePlan
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.simulator.workloads.key_value import SimulatedClient
from kvorum.wire.client_frames import TOMBSTONE, WHOLE_RECORD
from kvorum.wire.messages.backup import RestoreAnswer, RestoreQuery
from tests.support.records import dot, seen_of_dots, value

SIBLINGS = [dot(2, 1), dot(3, 5)]
RECORDS = {
    b"%d" % number: encode(
        seen_of_dots([dot(1, number), *SIBLINGS]), {sibling: value(sibling) for sibling in SIBLINGS}
    )
    for number in range(1, 80)
}


def put_of(key: bytes, record: bytes) -> Put[Any]:
    flags = TOMBSTONE | WHOLE_RECORD
    return Put("default", key, b"", record, b"", flags, PutOptions(retry=True))


def healthy_cluster() -> tuple[World, SimulatedClient]:
    """Return a running cluster of four nodes, and a client that knows all of them."""
    plan = Plan(
        seed=1,
        members=4,
        n=3,
        partitions=8,
        keys=9,
        steady=True,
        tables=(TablePlan("default", 2, 2, Durability.ONE),),
    )
    world = World(plan, Trace())
    world.start()
    world.schedule.run_until(SECOND)
    client = world.add_client(knows_all=True)
    world.schedule.run_until(2 * SECOND)
    return world, client


def test_a_restore_ends_with_the_same_record_on_every_owner(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # This check expects every put to create a new version, but restoring a record creates none.
    monkeypatch.setattr(InvariantChecker, "on_answer_leaves", lambda *_: None)
    world, client = healthy_cluster()
    schedule = world.schedule
    left = dict(RECORDS)
    for machine in (world.machines[1], world.machines[3]):
        puts = {key: put_of(key, record) for key, record in left.items()}
        for number, put in enumerate(puts.values()):
            schedule.after(
                number * 100,
                lambda put=put: client.call_session(lambda session: session.submit(put)),
            )
        schedule.after(len(puts) * 50, machine.kill)
        schedule.run_until(schedule.now + 12 * SECOND)
        machine.start()
        assert all(put.done for put in puts.values())
        # Send the failed puts again, and most of the others, so that the next kill also interrupts
        # many writes.
        left = {key: left[key] for key, put in puts.items() if put.error or int(key) % 4}
    schedule.run_until(schedule.now + 20 * SECOND)
    for key, record in RECORDS.items():
        stored = engine_key(world.ring.hash_key, DEFAULT_TABLE_ID, key, b"")
        for member in world.ring.owners_of_engine_key(stored):
            process = world.process(member)
            copy = process.store.get(stored) or b""
            assert (local_dot_of(copy), record_of(copy)) == (NO_LOCAL_DOT, record)


def runs_lost_in_power_failures(seed: int) -> list[bytes]:
    """Send runs while nodes lose power. Return the keys that were confirmed, but an owner lacks.

    The owners are examined right after their restart, before anti-entropy can repair them.
    """
    world, client = healthy_cluster()
    schedule, random = world.schedule, Random(seed)
    confirmed: list[bytes] = []
    missing: list[bytes] = []
    for step in range(6):
        runs = {}
        for number in range(30):
            key = b"%d/%d" % (step, number)
            query = RestoreQuery(0, b"", [(key, b"", RECORDS[b"1"]), (key, b"2", RECORDS[b"2"])])
            run = runs[key] = ControlRequest(query, RestoreAnswer, "default", key)
            run.repeatable = False
            schedule.after(
                number * 500,
                lambda run=run: client.call_session(lambda session: session.submit(run)),
            )
        schedule.run_until(schedule.now + random.randrange(2_000, 20_000))
        failed = random.sample([*world.machines.values()], random.randint(1, 4))
        for machine in failed:
            machine.lose_power()
        schedule.run_until(schedule.now + SECOND // 10)
        answered = {key: run.outcome() for key, run in runs.items() if run.done and not run.error}
        confirmed += [key for key, answer in answered.items() if answer.stored]
        for machine in failed:
            machine.start()
        for key in confirmed:
            stored = engine_key(world.ring.hash_key, DEFAULT_TABLE_ID, key, b"2")
            owners = world.ring.owners_of_engine_key(stored)
            if not all(world.process(member).store.get(stored) for member in owners):
                missing.append(key)
        schedule.run_until(schedule.now + 3 * SECOND)
    assert 0 < len(confirmed) < 6 * 30, "the failures must interrupt some runs, but not all"
    return missing


@pytest.mark.parametrize("seed", [1, 2])
def test_confirmed_runs_survive_power_failures(seed: int) -> None:
    assert runs_lost_in_power_failures(seed) == []


def test_run_that_is_confirmed_before_the_disk_sync_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    begin = _RunReplication.begin
    monkeypatch.setattr(_RunReplication, "begin", lambda self, run, _: begin(self, run, False))
    assert runs_lost_in_power_failures(1)

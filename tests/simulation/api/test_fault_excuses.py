"""A fault excuses a lost lock, a late lock or a repeated delivery only if it can have caused it."""

from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from kvorum.client.locks.lock import Lock
from kvorum.errors import LockLost
from kvorum.simulator.plans.plan import SECOND, PlannedFault, PlannedWork
from kvorum.simulator.simulation import checker_of
from kvorum.simulator.trace import Trace
from tests.support.api_model.caller import Caller
from tests.support.api_model.calls.consumers import REPEATS_MAX, Copy
from tests.support.api_model.calls.locks import OVERTAKES_MAX, LockModel, Waiter
from tests.support.api_model.model.history import RECOVERY_US, LockMismatch, Mismatch
from tests.support.api_model.model.tables import RECORD_KEYS
from tests.support.api_model.simulated import SimulatedProgram, run_program
from tests.support.api_model.tours import plan_tour

OF_OTHER_CLIENT = PlannedFault(0, "isolate_client", 2, duration=SECOND)
RECOVERED_AT = 5 * SECOND + RECOVERY_US


def lock_plan(*faults):
    plan = plan_tour("lww", ["work_under_lock"])
    work = PlannedWork(SECOND, 1, "work_under_lock", plan.tables[1].name)
    return replace(plan, work=(work,), faults=faults)


@pytest.mark.pure
def test_fault_of_another_client_excuses_no_lost_lock(monkeypatch):
    def lose(lock):
        raise LockLost("planted")

    monkeypatch.setattr(Lock, "check", lose)
    (failure, *_) = run_program(lock_plan(OF_OTHER_CLIENT)).failures
    assert checker_of(failure) == "unexpected error"
    assert "planted" in failure


@pytest.fixture
def caller(tmp_path):
    """A caller of a program that has an early fault, and whose cluster never starts."""
    program = SimulatedProgram(lock_plan(OF_OTHER_CLIENT), tmp_path, Trace(False))
    (table,) = program.tables.values()
    return Caller(program, None, table, RECORD_KEYS[0], Random(1), table.encodings[0])


def test_waiter_that_still_starves_after_a_fault_is_caught(caller):
    model = LockModel()
    model.waiters["starved"] = Waiter(None, 0, 0)

    def overtake(times):
        for _ in range(times):
            model.acquired(caller, "greedy", SimpleNamespace(token=model.token + 1, is_held=False))
            model.holders.clear()
            caller.program.world.schedule.run_until(caller.now + 2 * SECOND)

    caller.program.world.schedule.run_until(RECOVERED_AT)
    overtake(OVERTAKES_MAX + 1)
    assert caller.program.world.exemptions.uses["delayed_lock"]
    with pytest.raises(LockMismatch, match="starved"):
        overtake(OVERTAKES_MAX + 1)


def test_delivery_that_still_repeats_after_a_fault_is_caught(caller):
    copy = Copy("follower", None)
    change = SimpleNamespace(key="a", sort_key="", index=1, deleted=True)

    def deliver(times):
        for _ in range(times):
            copy.apply(caller, change)

    deliver(1)
    caller.program.world.schedule.run_until(RECOVERED_AT)
    deliver(REPEATS_MAX + 1)
    assert caller.program.world.exemptions.uses["repeated_delivery"]
    with pytest.raises(Mismatch, match="no progress"):
        deliver(REPEATS_MAX + 1)

"""A drop excuses only missing records and some errors, and only in the calls that overlap it."""

from dataclasses import replace

import pytest

import kvorum
from kvorum.client.api.sync_admin_methods import StoreCalls
from kvorum.client.api.sync_table_methods import TableCalls
from kvorum.simulator.plans.plan import SECOND, PlannedWork
from kvorum.simulator.simulation import checker_of
from tests.support.api_model.model.history import PERMANENT, Call, FaultPeriods, Mismatch, Outcome
from tests.support.api_model.model.records import CounterRecord, ElementRecord
from tests.support.api_model.model.tables import RECORD_KEYS, TableModel
from tests.support.api_model.simulated import run_program
from tests.support.api_model.tours import plan_tour

# For each type of table: what is written first, what replaces it, and what was never written.
CONTENTS = {
    "siblings": ({1}, {2}, {3}),
    "lww": ({1}, {2}, {3}),
    "atomic": ({1}, {2}, {3}),
    "set": ({1}, {2}, {3}),
    "map": ({1: 1}, {1: 2}, {1: 3}),
    "counter": (1, 2, 7),
}


def write(record, call, contents):
    if isinstance(record, CounterRecord):
        record.add(call, contents)
    elif isinstance(record, ElementRecord):
        written = contents if record.is_map else {name: name for name in contents}
        record.change(call, written, (), lambda old: PERMANENT)()
    else:
        record.write(call, min(contents), lambda: PERMANENT)


@pytest.mark.parametrize("resolution", CONTENTS)
def test_read_during_a_drop_may_miss_a_record_but_not_return_a_wrong_value(resolution):
    faults, table = FaultPeriods(), TableModel("carts", resolution)
    record = table.records[RECORD_KEYS[0]]
    replaced, current, unwritten = CONTENTS[resolution]

    def call(began, ended):
        made = Call(began * SECOND)
        made.end(ended * SECOND, Outcome.OK, faults)
        return made

    write(record, call(0, 1), replaced)
    record.delete(call(2, 2))
    write(record, call(3, 4), current)
    table.drop.attempts.append(call(7, 10))
    record.check(call(8, 9), current)
    assert not faults.exemptions
    record.check(call(8, 9), record.empty)
    assert faults.exemptions["concurrent_drop"]
    for read, wrong in [
        (call(8, 9), replaced),
        (call(8, 9), unwritten),
        (call(5, 6), record.empty),
    ]:
        with pytest.raises(Mismatch):
            record.check(read, wrong)


def drop_during_first_write():
    """Return a plan in which a table is dropped while its first write waits for an election."""
    plan = plan_tour("atomic", ["create_table"], members=3)
    name = plan.tables[1].name
    work = (
        PlannedWork(0, 1, "create_table", name),
        PlannedWork(SECOND, 1, "set_value", name),
        PlannedWork(SECOND + 1, 2, "drop_table", name),
    )
    return replace(plan, work=work)


def test_atomic_write_that_meets_a_drop_raises_unknown_table():
    result = run_program(drop_during_first_write())
    assert not result.failures
    assert result.exemptions["concurrent_drop"]


@pytest.mark.pure
def test_wrong_error_during_a_drop_is_caught(monkeypatch):
    set_value = TableCalls.set

    def with_wrong_error(self, *arguments, **options):
        try:
            return set_value(self, *arguments, **options)
        except kvorum.UnknownTable as error:
            raise kvorum.BadRequest(str(error)) from None

    monkeypatch.setattr(TableCalls, "set", with_wrong_error)
    (failure, *_) = run_program(drop_during_first_write()).failures
    assert checker_of(failure) == "unexpected error"


@pytest.mark.pure
def test_table_that_is_readable_after_its_drop_is_caught(monkeypatch):
    monkeypatch.setattr(StoreCalls, "drop_table", lambda self, name: None)
    (failure, *_) = run_program(drop_during_first_write()).failures
    assert checker_of(failure) == "not refused"

"""Checks that damage which no request has met is found and repaired too.

- ``unnoticed damage``: a node still has wrong or unreadable records after a scrub, or wrong rows of
  its own state after a restart.
- ``false damage``, ``no refill``: see ``runtime/damage_repair.py``.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from kvorum.model.keyspace import KEY_SUMMARY, SPACE_HINTS, SPACE_LOG, SPACE_RECORDS
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.runtime.engine import SimulatedEngine, key_of_place
from kvorum.storage.summary import BEYOND_SUMMARY

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process

SCRUB_TIMEOUT_US: Final = 20_000_000
READ_US: Final = 100_000  # Time for a node to read some rows.


def has_unprovable_row(process: "Process", key: bytes) -> bool:
    """Return whether a key's row is wrong now, and the node has no evidence against it.

    A node that has lost its stored Merkle leaves too computes them from the wrong row.
    """
    machine = process.machine
    return (
        not machine.world.plan.checksummed
        and process.has_wrong_row(key)
        and machine.has_damaged(KEY_SUMMARY, BEYOND_SUMMARY)
    )


def find_remaining_damage(machine: "Machine") -> None:
    """Scrub and restart a node now, so that a run need not wait for the next scrub."""
    world, process, engine = machine.world, machine.process, machine.engine
    if process is None or machine.repair.report.is_in_place:
        return
    assert isinstance(engine, SimulatedEngine)
    ends: list[bool] = []
    scrub = process.node.scrub
    process.defer(lambda: scrub.verify(SPACE_RECORDS, SPACE_HINTS, lambda: ends.append(True)))
    limit = world.schedule.now + SCRUB_TIMEOUT_US
    world.schedule.run_until(limit, lambda: bool(ends) or not process.alive)
    if process.alive and engine.is_damaged:
        machine.kill()
    machine.start()
    if machine.process is not None and _overlooks_damage(machine, engine):
        _check_wrong_rows(machine.process, engine)
        _meet_unreadable_rows(machine.process, engine)
    if _overlooks_damage(machine, engine):
        # The rest would be found when it is read, and would stop the node during the final checks.
        engine.wrong_rows.clear()
        engine.unreadable.clear()


def _overlooks_damage(machine: "Machine", engine: SimulatedEngine) -> bool:
    """Return whether a node runs on an engine without knowing of any damage."""
    is_running = machine.process is not None and machine.engine is engine
    return is_running and not machine.repair.report.is_in_place


def _check_wrong_rows(process: "Process", engine: SimulatedEngine) -> None:
    world, machine, buffer = process.world, process.machine, process.store.buffer
    for place, value in engine.wrong_rows.items():
        key = key_of_place(place)
        is_wrong = value != machine.true_row(key) and not buffer.overrides(key)
        # No check covers an old Raft entry, until a consumer or a follower needs it.
        is_unchecked = key.startswith(SPACE_LOG) and not world.plan.checksummed
        if is_wrong and not world.exemptions.use(Exemption.UNNOTICED_DAMAGE.when(is_unchecked)):
            world.fail(f"unnoticed damage: {machine.name} still has a wrong row {key.hex()}")


def _meet_unreadable_rows(process: "Process", engine: SimulatedEngine) -> None:
    """Make a node read the unreadable rows that no scrub covers, which must start a repair."""
    world, machine, buffer = process.world, process.machine, process.store.buffer
    keys = [key for key in map(key_of_place, engine.unreadable_rows) if not buffer.overrides(key)]
    for key in keys:
        if key.startswith(SPACE_RECORDS):
            world.fail(f"unnoticed damage: {machine.name} still cannot read the row {key.hex()}")
        process.defer(partial(_read_row, process, key))
    if keys:
        world.schedule.run_until(world.schedule.now + READ_US)
        machine.start()


def _read_row(process: "Process", key: bytes) -> None:
    process.store.scan(key, key + b"\0", 1)

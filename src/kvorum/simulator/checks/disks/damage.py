"""Checks that damage which no request has met is found and repaired too.

- ``unnoticed damage``: a node still has wrong records after a scrub, or wrong rows of its own state
  after a restart.
- ``false damage``, ``no refill``: see ``runtime/damage_repair.py``.
"""

from typing import TYPE_CHECKING, Final

from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.runtime.engine import SimulatedEngine, key_of_place

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine

SCRUB_TIMEOUT_US: Final = 20_000_000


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
    if machine.process is None or machine.engine is not engine or machine.repair.report.is_in_place:
        return
    buffer = machine.process.store.buffer
    for place, value in engine.wrong_rows.items():
        key = key_of_place(place)
        is_wrong = value != machine.true_row(key) and not buffer.overrides(key)
        if is_wrong and not world.exemptions.use(
            Exemption.UNNOTICED_DAMAGE.when(key >= SPACE_HINTS)
        ):
            world.fail(f"unnoticed damage: {machine.name} still has a wrong row {key.hex()}")
    # The rest would be found when it is read, and would stop the node during the final checks.
    engine.wrong_rows.clear()
    engine.unreadable.clear()

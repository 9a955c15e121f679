"""Damage to the files of one machine, which must be no worse than that machine being down.

With the ``amount`` 1, a fault hits a stopped node, and otherwise a running one. In an engine
with checksums, hidden and outdated rows become read errors.
"""

from collections.abc import Callable
from functools import wraps
from random import Random
from typing import Final

from kvorum.base.thresholds import CHECKED_ROWS_PER_SECOND
from kvorum.model.key_hashing import table_id_of
from kvorum.model.keyspace import SPACE_LOG, SPACE_RECORDS
from kvorum.model.quorum import Resolution
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import PlannedFault
from kvorum.simulator.runtime.engine import SimulatedEngine, key_of_place
from kvorum.simulator.runtime.ledger import Cause
from kvorum.simulator.runtime.machine import Machine
from kvorum.simulator.simulation import World
from kvorum.storage.expected_rows import FIRST_STATE_KEY
from kvorum.storage.wal_replay import segment_number

Strike = Callable[[Machine, SimulatedEngine, Random], str]
ROWS_MAX: Final = 3
LOG_KEY_BYTES: Final = 11


def _damage(strike: Strike) -> Callable[[World, PlannedFault, Random], str]:
    @wraps(strike)
    def inject(world: World, fault: PlannedFault, random: Random) -> str:
        machine = world.machines.get(fault.node)
        if machine is None or not isinstance(machine.engine, SimulatedEngine):
            return ""
        if fault.amount:
            if random.random() < 0.5 or not machine.stop_clean():
                machine.kill()
            world.until_healed(fault.duration, machine.start)
        done = strike(machine, machine.engine, random)
        machine.has_damaged_files |= bool(done)
        return f"{machine.name}: {done}" if done else ""

    return inject


def _choose_rows(machine: Machine, keys: list[bytes], random: Random) -> list[bytes]:
    """Choose a few records, Raft entries or rows of the node's state."""
    records = [key for key in keys if key.startswith(SPACE_RECORDS)]
    if not (machine.world.plan.checksummed or CHECKED_ROWS_PER_SECOND.value):
        # Without read checks, as under heavy load, only atomic tables are protected at once.
        machine.world.exemptions.avoid(Exemption.UNNOTICED_DAMAGE)
        atomic = {
            table.id
            for other in machine.world.all_machines.values()
            if other.process is not None
            for table in other.process.node.registry.tables()
            if table.resolution == Resolution.ATOMIC
        }
        records = [key for key in records if table_id_of(key) in atomic]
    state = [key for key in keys if FIRST_STATE_KEY <= key < SPACE_RECORDS]
    entries = [key for key in keys if key.startswith(SPACE_LOG) and len(key) == LOG_KEY_BYTES]
    rows = random.choice((records, records, records, state, entries)) or records or state
    return random.sample(rows, min(len(rows), random.randint(1, ROWS_MAX)))


@_damage
def hidden_rows(machine: Machine, engine: SimulatedEngine, random: Random) -> str:
    """Make the engine deny that some rows exist, as after a flipped bit in its structure."""
    keys = _choose_rows(machine, sorted(machine.rows), random)
    for key in keys:
        engine.misdirect(machine.place_of(key), None)
    return " ".join(key.hex() for key in keys)


@_damage
def old_rows(machine: Machine, engine: SimulatedEngine, random: Random) -> str:
    """Make the engine return rows that were replaced or removed, as from an outdated page."""
    replaced = {key_of_place(place): row for place, row in engine.replaced_rows.items()}
    keys = [key for key in sorted(replaced) if not key.startswith(SPACE_LOG)]
    keys = _choose_rows(machine, keys, random)
    for key in keys:
        engine.misdirect(machine.place_of(key), replaced[key])
    return " ".join(key.hex() for key in keys)


@_damage
def unreadable_range(machine: Machine, engine: SimulatedEngine, random: Random) -> str:
    """Make all reads of some neighboring keys fail, as for a block with a wrong checksum."""
    keys = sorted(engine.records)
    if not keys:
        return ""
    first = random.randrange(len(keys))
    last = keys[min(first + random.randrange(2 * ROWS_MAX), len(keys) - 1)]
    engine.unreadable.append((keys[first], last + b"\0"))
    return f"{keys[first].hex()} to {last.hex()}"


@_damage
def lost_log_end(machine: Machine, engine: SimulatedEngine, random: Random) -> str:
    """Truncate or delete the last segment of a stopped node's write-ahead log."""
    disk = machine.disk
    names = [name for name in disk.names() if segment_number(name) >= 0]
    # A log that loses its last syncs in a power loss is the documented case of a rolled-back disk.
    power_losses = machine.world.ledger.losses(
        machine, since=machine.started_at, causes=Cause.POWER_LOSS
    )
    if machine.process is not None or not names:
        return ""
    if power_losses:
        machine.world.exemptions.avoid(Exemption.ROLLED_BACK_VOTER)
        return ""
    size = random.randrange(disk.size(names[-1]) + 1) if random.random() < 0.8 else 0
    if size:
        disk.write(names[-1], disk.read(names[-1])[:size])
    else:
        disk.remove(names[-1])
    machine.note_log_damage()
    return f"{names[-1]} at {size}"


DAMAGE_FAULTS: Final = (hidden_rows, old_rows, unreadable_range, lost_log_end)

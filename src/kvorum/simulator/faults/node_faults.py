"""Faults of processes, machines, clocks and disks, which plans can combine freely.

A fault is a function that takes the world, its entry in the plan, and its own random generator. It
affects the node that the entry names, or the next node to which it can apply, and registers a
function that undoes it. It returns a description of its effect, or an empty string if it could not
be applied.

The cluster must keep all guarantees under the faults in ``generate.INSIDE``. The other faults may
destroy data, and the checkers use the history to decide which losses are acceptable. Network faults
are in ``network_faults.py``.
"""

from collections.abc import Callable
from random import Random
from typing import Final

from kvorum.base.probes import probe
from kvorum.simulator.faults.clock_faults import CLOCK_FAULTS
from kvorum.simulator.faults.damage_faults import DAMAGE_FAULTS
from kvorum.simulator.faults.machine_faults import MACHINE_FAULTS
from kvorum.simulator.faults.membership_changes import MEMBERSHIP_FAULTS
from kvorum.simulator.faults.network_faults import NETWORK_FAULTS
from kvorum.simulator.faults.region_faults import REGION_FAULTS
from kvorum.simulator.plans.generate import LONGEST_FAULT_US, draw_duration
from kvorum.simulator.plans.plan import PlannedFault
from kvorum.simulator.runtime.engine import SimulatedEngine
from kvorum.simulator.runtime.machine import UNLIMITED_BYTES, Machine
from kvorum.simulator.runtime.process import DIES_AFTER_LOG, DIES_BEFORE_LOG, DIES_HALF_FLUSHED
from kvorum.simulator.simulation import World

FaultFunction = Callable[[World, PlannedFault, Random], str]


def _running(world: World, fault: PlannedFault) -> Machine | None:
    """Return the node that the fault names if it is running, or else the next running node."""
    for offset in range(len(world.machines)):
        machine = world.pick(fault.node + offset)
        if machine.process is not None and not machine.paused:
            return machine
    return None


# Faults of processes and machines.


def _single_node_fault(
    strike: Callable[[Machine], None], heal: Callable[[Machine], None]
) -> FaultFunction:
    """Build a fault that affects one running node.

    ``strike`` injects the fault, and ``heal`` undoes it later.
    """

    def disaster(world: World, fault: PlannedFault, random: Random) -> str:
        machine = _running(world, fault)
        if machine is None:
            return ""
        strike(machine)
        world.until_healed(fault.duration, lambda: heal(machine))
        return machine.name

    return disaster


def _all_nodes_fault(strike: Callable[[Machine], None]) -> FaultFunction:
    """Build a fault that stops all nodes at once and restarts them one by one."""

    def disaster(world: World, fault: PlannedFault, random: Random) -> str:
        for machine in list(world.machines.values()):  # A stop can complete a departure.
            strike(machine)
            world.until_healed(draw_duration(random, LONGEST_FAULT_US), machine.start)
        return "all"

    return disaster


def kill_in_turn(world: World, fault: PlannedFault, random: Random) -> str:
    """Kill a process just before or after it writes its log or sends its responses."""
    machine = _running(world, fault)
    if machine is None or machine.process is None:
        return ""
    places = (DIES_BEFORE_LOG, DIES_AFTER_LOG, DIES_HALF_FLUSHED)
    machine.process.dies = places[fault.amount % len(places)]
    world.until_healed(fault.duration, machine.start)
    return machine.name


# Faults of clocks.


def clock_skew(world: World, fault: PlannedFault, random: Random) -> str:
    """Skew a node's clock by an allowed amount for the rest of the run."""
    machine = world.pick(fault.node)
    machine.skew = fault.amount
    world.expiry.on_clock_set(machine.skew)
    return f"{machine.name} by {fault.amount} us"


def clock_step(world: World, fault: PlannedFault, random: Random) -> str:
    """Make a node's clock jump, and jump back when the fault is healed."""
    machine = world.pick(fault.node)
    before = machine.skew
    world.until_healed(fault.duration, lambda: setattr(machine, "skew", before))
    return clock_skew(world, fault, random)


# Faults of disks.


def slow_disk(world: World, fault: PlannedFault, random: Random) -> str:
    machine = world.pick(fault.node)
    machine.slowness = max(fault.amount, 1)
    world.until_healed(fault.duration, lambda: setattr(machine, "slowness", 1))
    return machine.name


def full_disk(world: World, fault: PlannedFault, random: Random) -> str:
    machine = world.pick(fault.node)
    machine.disk.free_bytes = fault.amount
    world.until_healed(fault.duration, lambda: setattr(machine.disk, "free_bytes", UNLIMITED_BYTES))
    return machine.name


def full_engine(world: World, fault: PlannedFault, random: Random) -> str:
    """Make the engine run out of space for a while, so that the log and the memtable fill up."""
    machine = world.pick(fault.node)
    engine = machine.engine
    if not isinstance(engine, SimulatedEngine):
        probe("simulator.volatile_engine_not_filled")
        return ""  # An in-memory engine cannot run out of disk space.
    engine.full = True
    world.until_healed(fault.duration, lambda: setattr(engine, "full", False))
    return machine.name


def failing_disk(world: World, fault: PlannedFault, random: Random) -> str:
    """Make all disk writes fail for a while, often after part of the data has been written."""
    machine = world.pick(fault.node)
    machine.disk.fail_append = True
    world.until_healed(fault.duration, lambda: setattr(machine.disk, "fail_append", False))
    return machine.name


def failed_sync(world: World, fault: PlannedFault, random: Random) -> str:
    """Make disk syncs fail until the node is restarted."""
    machine = _running(world, fault)
    if machine is None or machine.volatile:
        return ""
    machine.disk.fail_sync = True

    def restart() -> None:
        machine.disk.fail_sync = False
        machine.kill()
        machine.start()

    world.until_healed(fault.duration, restart)
    return machine.name


def wiped_disk(world: World, fault: PlannedFault, random: Random) -> str:
    machine = world.pick(fault.node)
    machine.kill()
    machine.wipe()
    world.until_healed(fault.duration, machine.start)
    return machine.name


def rolled_back_disk(world: World, fault: PlannedFault, random: Random) -> str:
    """Take a backup of a disk, and restore it later.

    If the fault's ``amount`` is not zero, the backup is a disk image of a cleanly stopped node. The
    restored node is then started ``amount`` times before it can contact any peer. Otherwise it is
    taken while the node runs, and is either a disk image or a copy of the files.
    """
    machine = _running(world, fault)
    if machine is None or machine.volatile:
        return ""
    assert machine.process is not None
    store = machine.process.store
    if fault.amount:
        machine.stop_clean()
    snapshot = machine.snapshot(image=fault.amount > 0 or random.random() < 0.5)
    identity, position = store.identity, store.position
    machine.start()

    def restore() -> None:
        machine.kill()
        machine.restore(snapshot)
        world.rollbacks.on_rollback(machine, identity, position)
        for _ in range(fault.amount - 1):
            machine.start()
            machine.stop_clean()
        machine.start()

    world.until_healed(fault.duration, restore)
    return machine.name


def rot(world: World, fault: PlannedFault, random: Random) -> str:
    """Simulate bit rot by flipping bits in the records of one node's engine."""
    machine = world.pick(fault.node)
    keys = [key for key in sorted(machine.rows) if key[0] in (1, 2)]
    if machine.volatile or not keys:
        return ""
    for key in random.sample(keys, min(len(keys), fault.amount)):
        machine.rot(key)
    return machine.name


def flipped_bit(world: World, fault: PlannedFault, random: Random) -> str:
    """Kill a node and flip a bit in its write-ahead log."""
    machine = world.pick(fault.node)
    if machine.volatile:
        return ""
    machine.kill()
    done = machine.flip_log_bit(random)
    world.until_healed(fault.duration, machine.start)
    return f"{machine.name} in {done}" if done else ""


FAULTS: Final[dict[str, FaultFunction]] = {
    "kill": _single_node_fault(Machine.kill, Machine.start),
    "kill_all": _all_nodes_fault(Machine.kill),
    "power_loss": _single_node_fault(Machine.lose_power, Machine.start),
    "power_loss_of_all": _all_nodes_fault(Machine.lose_power),
    "pause": _single_node_fault(Machine.pause, Machine.resume),
    "clean_restart": _single_node_fault(Machine.stop, Machine.start),
    "clock_far_off": clock_step,  # The clock jumps by up to two hours.
    **MACHINE_FAULTS,
} | {
    disaster.__name__: disaster
    for disaster in (
        kill_in_turn, *NETWORK_FAULTS,
        clock_skew, clock_step, slow_disk, full_disk, full_engine, failing_disk,
        failed_sync, wiped_disk, rolled_back_disk, rot, flipped_bit, *MEMBERSHIP_FAULTS,
        *REGION_FAULTS, *CLOCK_FAULTS,
        *DAMAGE_FAULTS,
    )
}  # fmt: skip


def inject_fault(world: World, fault: PlannedFault) -> None:
    """Inject a planned fault, and record it in the trace."""
    done = FAULTS[fault.kind](world, fault, Random(fault.dice))
    if done:
        world.schedule.note(f"fault {fault.kind}: {done}")
        world.faults[fault.kind] += 1

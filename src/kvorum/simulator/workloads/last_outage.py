"""Ends a run with the sudden failure of one machine, while clients repeat the plan's work.

The planned faults overlap so much that few calls have the nodes that they need. In this phase most
calls have them, so ``checks/availability/`` notices a wrong refusal or a hang. It comes after all
other checks, because its calls would repair or replace what the planned faults have left behind.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.simulator.allowances import COMPLETION_TIMEOUT_US
from kvorum.simulator.checks.availability.health import RECOVERY_US
from kvorum.simulator.faults.membership_changes import MEMBERS_MAX, add_member
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.machine import UNLIMITED_BYTES, Machine
from kvorum.simulator.simulation import World

CALLS: Final = 90
JITTER_US_MAX: Final = 2_000  # With more, late deliveries would excuse most errors.
# When the machine fails and returns, and when the calls end. The outage is long enough for the
# other nodes to notice it, and the rest for the machine to count as healthy again.
FAILS_US: Final = SECOND // 4
RETURNS_US: Final = 4 * SECOND
ENDS_US: Final = 6 * SECOND
RESTART_US: Final = SECOND // 2
Undo = Callable[[], None]


def _kill(world: World, machine: Machine) -> Undo:
    machine.kill()
    return machine.start


def _pause(world: World, machine: Machine) -> Undo:
    machine.pause()
    return machine.resume


def _cut_off(world: World, machine: Machine) -> Undo:
    """Cut a node off from the other nodes. Clients still reach it."""
    others = [member for member in world.machines if member != machine.member]
    pairs = [way for other in others for way in ((machine.member, other), (other, machine.member))]
    world.network.cut(pairs)
    return partial(world.network.heal, pairs)


def _fill_disk(world: World, machine: Machine) -> Undo:
    machine.disk.free_bytes = 0
    return partial(setattr, machine.disk, "free_bytes", UNLIMITED_BYTES)


FAILURES: Final = (_kill, _kill, _pause, _cut_off, _fill_disk)


def _restart_others(world: World) -> None:
    """Kill all but one of the remaining nodes briefly, so that clients also meet refusals."""
    for process in [one for one in world.running if not one.machine.paused][1:]:
        process.machine.kill()
        world.schedule.after(RESTART_US, process.machine.start)


def _add_node(world: World) -> None:
    """Let partitions move. The simulator's checks of regions and machines have ended by now."""
    if not (world.plan.regions or world.plan.servers) and len(world.all_machines) < MEMBERS_MAX:
        add_member(world)


# What else happens when the machine fails.
COMPLICATIONS: Final = (lambda world: None, _restart_others, _add_node)


def run_last_outage(world: World) -> None:
    plan, schedule = world.plan, world.schedule
    random = schedule.random_for("last outage")
    tables = [table.name for table in plan.tables if not table.doomed]
    work = [one for one in plan.work if one.table in tables]
    if not (work and world.running):
        return
    world.network.limit_jitter(JITTER_US_MAX)
    clients = [world.add_client(knows_all=True) for _ in range(plan.clients)]
    for client in clients:
        client.session.routes.only_given = plan.only_given
    schedule.run_until(schedule.now + plan.stretched(RECOVERY_US))
    begin = schedule.now
    for one in random.sample(work, min(CALLS, len(work))):
        schedule.at(begin + random.randrange(ENDS_US), random.choice(clients).work, one)
    schedule.run_until(begin + FAILS_US)
    fail, server = (
        random.choice(FAILURES),
        world.server_of(random.choice(world.running).machine.name),
    )
    machines = [one.machine for one in world.running if world.server_of(one.machine.name) == server]
    schedule.note(f"last outage {fail.__name__}: {' '.join(one.name for one in machines)}")
    undos = [fail(world, machine) for machine in machines]
    random.choice(COMPLICATIONS)(world)
    schedule.run_until(begin + RETURNS_US)
    for undo in undos:
        undo()
    schedule.run_until(begin + ENDS_US)
    schedule.run_until(schedule.now + COMPLETION_TIMEOUT_US, lambda: not world.busy)
    world.count("last outages")

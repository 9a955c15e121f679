"""Faults that strike all nodes of a machine together.

``node_faults.py`` describes the signature of a fault. Here, the entry's ``node`` is the number of a
machine in ``Plan.servers``. The simulator says *server* for such a machine, because its class
``Machine`` holds a single node.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from kvorum.client.ops.control_requests import make_spread_request
from kvorum.simulator.faults.membership_changes import MEMBERS_MAX, MembershipRequest, decommission
from kvorum.simulator.plans.plan import PlannedFault
from kvorum.simulator.runtime.machine import Machine
from kvorum.simulator.simulation import World

FaultFunction = Callable[[World, PlannedFault, Random], str]


def _nodes_of(world: World, fault: PlannedFault) -> list[Machine]:
    return [node for node in world.machines.values() if world.server_of(node.name) == fault.node]


def _server_fault(
    strike: Callable[[Machine], None], heal: Callable[[Machine], None] = Machine.start
) -> FaultFunction:
    def disaster(world: World, fault: PlannedFault, random: Random) -> str:
        nodes = _nodes_of(world, fault)
        for node in nodes:
            strike(node)
            world.until_healed(fault.duration, partial(heal, node))
        return " ".join(node.name for node in nodes)

    return disaster


def _pause(node: Machine) -> None:
    if node.process is not None and not node.paused:
        node.pause()


def _destroy(node: Machine) -> None:
    node.lose_power()
    node.wipe()


def isolate_server(world: World, fault: PlannedFault, random: Random) -> str:
    """Cut a machine off from the others. Its nodes still reach each other, and all clients."""
    nodes = _nodes_of(world, fault)
    inside = [node.member for node in nodes]
    # Include the members that join during the fault.
    outside = [member for member in range(1, MEMBERS_MAX + 1) if member not in inside]
    pairs = [way for one in inside for other in outside for way in ((one, other), (other, one))]
    world.network.cut(pairs)
    world.until_healed(fault.duration, lambda: world.network.heal(pairs))
    return " ".join(node.name for node in nodes)


def leave_server(world: World, fault: PlannedFault, random: Random) -> str:
    """Decommission all nodes of a machine."""
    return " ".join([decommission(world, node) for node in _nodes_of(world, fault)])


def spread(world: World, fault: PlannedFault, random: Random) -> str:
    """Run ``kvorum spread``."""
    MembershipRequest(world, make_spread_request, lambda _: world.servers.on_spread())
    return "requested"


MACHINE_FAULTS: Final[dict[str, FaultFunction]] = {
    "kill_server": _server_fault(Machine.kill),
    "power_loss_of_server": _server_fault(Machine.lose_power),
    "pause_server": _server_fault(_pause, Machine.resume),
    "wiped_server": _server_fault(_destroy),
    "isolate_server": isolate_server,
    "leave_server": leave_server,
    "spread": spread,
}

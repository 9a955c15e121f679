"""Faults of entire regions, which lose power or all disks, leave, or are declared lost.

Like the other faults (see ``node_faults.py``), these are functions of the world and a planned
fault. They affect the region of the member that the planned fault names, and have no effect on a
cluster with a single region.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING, Final

from kvorum.client.ops.control_requests import ControlRequest
from kvorum.model.cluster.regions import region_name
from kvorum.simulator.faults.membership_changes import MembershipRequest, declare_lost
from kvorum.simulator.faults.network_faults import cut_regions
from kvorum.simulator.plans.generate import LONGEST_FAULT_US, draw_duration
from kvorum.simulator.plans.plan import PlannedFault
from kvorum.wire.messages.membership_changes import MemberChange, MemberChanged

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.simulation import World


def _machines(world: "World", fault: PlannedFault) -> "list[Machine]":
    """Return the machines in the region that a fault targets.

    The list is empty if that region is the cluster's only one.
    """
    if len(world.ring.topology.regions) == 1:
        # Skip the fault, because this is the only remaining region. Any other region has left or is
        # leaving.
        return []
    region = world.pick(fault.node).region
    machines = [machine for machine in world.machines.values() if machine.region == region]
    return machines if len(machines) < len(world.machines) else []


def _names(machines: "Iterable[Machine]") -> str:
    return " ".join(machine.name for machine in machines)


def power_loss_of_region(world: "World", fault: PlannedFault, random: Random) -> str:
    """Cut the power to all machines of a region at once, and restart them one by one."""
    machines = _machines(world, fault)
    for machine in machines:
        machine.lose_power()
        world.until_healed(draw_duration(random, LONGEST_FAULT_US), machine.start)
    return _names(machines)


def wiped_region(world: "World", fault: PlannedFault, random: Random) -> str:
    """Replace the disks of all machines in a region with empty ones.

    The operator restarts the nodes with the topology from another region. This is necessary because
    the initial topology may not include that region, and no local node remembers a later one.
    """
    machines = _machines(world, fault)
    for machine in machines:
        machine.kill()
        machine.wipe()
        machine.topology = world.ring.topology
        world.until_healed(draw_duration(random, LONGEST_FAULT_US), machine.start)
    if machines:
        world.wiped_regions.begin(machines[0].region)
    return _names(machines)


def leave_region(world: "World", fault: PlannedFault, random: Random) -> str:
    """Decommission all members of a region."""
    machines = _machines(world, fault)
    for name in [machine.name for machine in machines]:

        def ask(name: str = name) -> ControlRequest[MemberChanged]:
            return ControlRequest(MemberChange(0, name, "leave", fewer_copies=True), MemberChanged)

        MembershipRequest(world, ask, lambda _: world.count("members told to leave"))
    return _names(machines)


def lose_region(world: "World", fault: PlannedFault, random: Random) -> str:
    """Destroy all machines of a region permanently, and declare it lost from another region."""
    machines = _machines(world, fault)
    for machine in machines:
        machine.kill()
        machine.wipe()
        machine.should_run = False
    return _declare_region_lost(world, machines, machines)


def give_up_region(world: "World", fault: PlannedFault, random: Random) -> str:
    """Isolate the regions from each other, and declare one of them lost while it still runs.

    If the fault's ``amount`` is not zero, both sides declare each other lost.
    """
    machines = _machines(world, fault)
    if not machines:
        return ""
    cut_regions(world, replace(fault, amount=0), random)
    others = [machine for machine in world.machines.values() if machine not in machines]
    done = _declare_region_lost(world, machines)
    return f"{done}; {_declare_region_lost(world, others)}" if fault.amount else done


def _declare_region_lost(
    world: "World", machines: "list[Machine]", lost: "Sequence[Machine]" = ()
) -> str:
    """Have another region declare the region of these machines lost."""
    if not machines:
        return ""
    region = machines[0].region
    by = next(machine.region for machine in world.machines.values() if machine.region != region)
    declare_lost(world, region_name(by), [region_name(region)], lost)
    return f"{region_name(region)} is declared lost by {region_name(by)}"


def move_home(world: "World", fault: PlannedFault, random: Random) -> str:
    """Promote a member's region to be the primary region, which runs the atomic tables."""
    members = world.ring.topology.members
    region = next(
        (member.region for member in members if member.id == world.pick(fault.node).member), ""
    )
    name = region_name(region)

    def ask() -> ControlRequest[MemberChanged]:
        return ControlRequest(MemberChange(0, name, "home"), MemberChanged)

    MembershipRequest(world, ask, lambda _: world.count("changes of home"))
    return name


REGION_FAULTS: Final[tuple[Callable[["World", PlannedFault, Random], str], ...]] = (
    power_loss_of_region, wiped_region, leave_region, move_home,
    lose_region, give_up_region,
)  # fmt: skip

"""Checks that the cluster forgets a dead member only if no data depends on it.

Forgetting may lose a write whose own request has asked for ``w=1``. Every other write that the
member has acknowledged must survive, even if its other disks were destroyed or forgotten. The
member's copies of such writes therefore still count, so the checker ``lost`` reports their absence.
"""

from typing import TYPE_CHECKING

from kvorum.model.cluster.regions import holders
from kvorum.model.cluster.topology import Topology

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World


def check_forgotten_members(world: "World", before: Topology, after: Topology) -> None:
    """Check the members that ``after`` declares lost. No simulated operator has asked for it."""
    lost = [member.id for member in after.members if member.state == "lost"]
    for member in before.members:
        if member.id not in lost or member.state == "lost":
            continue
        world.count("members forgotten")
        for number, entry in enumerate(before.partitions):
            if member.id in holders(entry) and len({*entry.owners} - {member.id}) < before.n:
                world.fail(f"forgotten: partition {number} lacks a replica without {member.name}")
        if machine := world.all_machines.get(member.id):
            machine.is_forgotten = True
            world.data_loss.on_forgotten(machine)

"""Checks the promises about small disks, in plans that set ``disk_bytes``.

- No disk runs out of space, because nodes refuse new data first.
- With automatic repair, no node reports a full disk unless one is nearly full without the repair
  too. The plan's later writes must fit into the margin that a repair leaves to clients.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import msgspec

from kvorum.simulator.plans.plan import SECOND, Plan

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

POLL_INTERVAL_US: Final = SECOND // 4
FULL: Final = "statuses with a full disk"
NEARLY_FULL: Final = "statuses with a nearly full disk"
# A repair stores topologies and the states of Raft logs on every node. Their size does not scale
# down with the disks.
REPAIR_OVERHEAD_BYTES: Final = 16 << 10
PAUSED: Final = "statuses with paused transfers"


def watch_disks(world: "World", until: int) -> None:
    """Poll the nodes' statuses like a monitoring system, and enlarge the disks at ``until``."""
    for process in world.running:
        status = process.node.status(0)
        meter = process.node.space.meter
        # Hints are clients' data. Which node receives them is a matter of chance in either run.
        hint_bytes = process.node.hints.bytes
        world.counts[FULL] += status.uses_reserve and meter.room + hint_bytes < meter.reserve
        world.counts[NEARLY_FULL] += meter.room < meter.reserve + REPAIR_OVERHEAD_BYTES
        world.counts[PAUSED] += status.partitions_paused > 0
    for machine in world.machines.values():
        if machine.disk.has_run_out:
            machine.disk.has_run_out = False
            world.fail(f"no reserve: the disk of {machine.name} has run out of space")
        if world.schedule.now >= until:
            machine.disk.capacity = 0
    if world.schedule.now < until:
        world.schedule.after(POLL_INTERVAL_US, watch_disks, world, until)


def harm_of_repair(
    plan: Plan, counts: Mapping[str, int], counts_of: Callable[[Plan], Mapping[str, int]]
) -> list[str]:
    """Return the failures of a finished run. ``counts_of`` runs the plan for the comparison."""
    if not (plan.config.replace_after_s and counts.get(FULL)):
        return []
    config = msgspec.structs.replace(plan.config, replace_after_s=0, forget_after_s=0)
    if counts_of(replace(plan, config=config)).get(NEARLY_FULL):
        return []
    return ["harmful repair: a node refused writes for lack of space, but none does without repair"]

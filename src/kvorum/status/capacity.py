"""Says whether a cluster needs more or fewer nodes, by the same rule as ``kvorum_load_ratio``."""

from statistics import fmean
from typing import Annotated, Final

import msgspec

from kvorum.api.openapi_schemas import documented
from kvorum.base.quantities import counted
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.features.load.sizing import DISK_TARGET, FULL, Reason, Sizing, size_region
from kvorum.model.cluster.regions import region_name, views_of
from kvorum.model.cluster.topology import Topology
from kvorum.wire.messages import NodeLoad

NO_ADVICE: Final = {
    Reason.MEMBER_DOWN: "no advice while a node is unreachable",
    Reason.RELEASES_DIFFER: "no advice until all nodes have been upgraded",
    Reason.REBALANCING: "no advice until rebalancing has finished",
    Reason.MEASURING: "still being measured",
}


class Capacity(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The number of nodes that one region needs."""

    region: str
    nodes: int  # The nodes that respond.
    nodes_needed: int
    load_ratio: float
    reason: Annotated[str, documented(enum=[reason.value for reason in Reason])]
    advice: str


def capacities_of(topology: Topology, statuses: Statuses) -> list[Capacity]:
    """Return the advice for each region."""
    answers, capacities = answers_in(statuses), []
    for region, view in zip(topology.regions, views_of(topology), strict=True):
        running = [answers[member.name] for member in view.members if member.name in answers]
        down = {member.id for member in view.members if member.name not in answers}
        sizing = size_region(view, down, {answer.member: answer.load for answer in running})
        loads = {answer.name: answer.load for answer in running if answer.load is not None}
        is_shared = any(answer.disk_shared_with for answer in running)
        advice = NO_ADVICE.get(sizing.reason) or (
            f"{_usage_text(loads)}; {_advice(sizing, loads, is_shared)}"
        )
        name = region_name(region)
        capacities.append(
            Capacity(name, sizing.nodes, sizing.needed, sizing.ratio, sizing.reason, advice)
        )
    return capacities


def _usage_text(loads: dict[str, NodeLoad]) -> str:
    busy = fmean(load.busy for load in loads.values()) / FULL
    target = fmean(load.busy_target for load in loads.values()) / FULL
    disk = fmean(load.disk for load in loads.values()) / FULL
    return (
        f"nodes {busy:.0%} busy (target {target:.0%}), "
        f"disks {disk:.0%} full (target {DISK_TARGET / FULL:.0%})"
    )


def _advice(sizing: Sizing, loads: dict[str, NodeLoad], are_disks_shared: bool) -> str:
    change = counted(abs(sizing.needed - sizing.nodes), "node")
    if sizing.needed > sizing.nodes:
        if sizing.reason is not Reason.DISK:
            return f"add {change}"
        is_below_target = fmean(load.disk for load in loads.values()) <= DISK_TARGET
        purpose = ", to have room for the data of a failed node" if is_below_target else ""
        where = " on further disks" if are_disks_shared else ""
        return f"add {change}{where}, or enlarge the disks{purpose}"
    if sizing.needed < sizing.nodes:
        return f"{change} could leave, if this is the peak load"
    if sizing.reason is Reason.OVERLOADED:
        names = ", ".join(name for name, load in loads.items() if load.is_overloaded)
        return f"requests are refused nevertheless on {names}; check the disk and any CPU limit"
    if full := ", ".join(name for name, load in loads.items() if load.disk > DISK_TARGET):
        return f"disk use is above the target only on {full}; check the zones and weights"
    busy = ", ".join(name for name, load in loads.items() if load.busy > load.busy_target)
    if sizing.reason is Reason.HOT_KEY:
        return f"a hot key keeps {busy} busy, so more nodes would not help; see `kvorum top`"
    if busy:
        return f"the load is above the target only on {busy}; see `kvorum top`, and check the zones"
    return "no change is needed"

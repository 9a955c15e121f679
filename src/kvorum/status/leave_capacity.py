"""Estimates whether the remaining disks can hold the data of a node that is removed.

A disk's capacity is the size of the storage engines on it plus its free space. Other files
therefore do not count as use, and a small cluster can shrink on a disk that is nearly full.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.errors import BadRequest
from kvorum.features.rebalancing.transitions import gone_members
from kvorum.model.cluster.regions import views_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.placement.machine_spread import plans_by_machine
from kvorum.model.placement.rebalance import rebalance
from kvorum.status.rebalance_progress import present_placement
from kvorum.wire.messages import StatusAnswer

# The rest is needed for new writes, logs and compaction, and for errors of the estimate.
DISK_USE_MAX: Final = 0.7


def check_disk_space(
    topology: Topology,
    statuses: Statuses,
    name: str,
    nodes: Sequence[str] = (),
    is_lost: bool = False,
) -> None:
    """Raise ``BadRequest`` if the leave of ``name``, and those in progress, would fill a disk.

    If ``name`` stands for several nodes, ``nodes`` has their names. ``is_lost`` says that they are
    being force-removed.
    """
    members = tuple(
        replace(member, state="leaving") if member.name in nodes else member
        for member in topology.members
    )
    by_region = {one.region: one.name for one in members if one.name in (name, *nodes)}
    use: dict[str, float] = {}
    for node in by_region.values():
        use |= disk_use_without(replace(topology, members=members), statuses, node)
    if full := [f"{node} to {share:.0%}" for node, share in use.items() if share > DISK_USE_MAX]:
        advice = "Add a node" if is_lost else "Keep the node, add another one"
        command = f"remove {name} --lost" if is_lost else f"leave {name}"
        raise BadRequest(
            f"the other disks cannot hold the data of {name}: it would fill {', '.join(full)} "
            f"(the limit is {DISK_USE_MAX:.0%}). {advice} or enlarge the disks. To accept the "
            f"risk, run `kvorum {command} --ignore-disk-space`"
        )


def disk_use_without(topology: Topology, statuses: Statuses, name: str) -> dict[str, float]:
    """Return the share of its capacity that each disk would use after it has received replicas.

    The keys are the names of the receiving nodes, one for each disk. Nodes that do not respond or
    do not know their free space are omitted.
    """
    region = next((view for view in views_of(topology) if view.named(name)), None)
    if region is None:
        return {}
    answers = {node: status for node, status in answers_in(statuses).items() if region.named(node)}
    replicas = sum(map(_stored_replicas, answers.values()))
    if not replicas or not any(status.records for status in answers.values()):
        return {}
    replica_bytes = sum(map(_stored_bytes, answers.values())) / replicas
    planned = _planned_replicas(region, name, answers, plans_by_machine(topology))
    incoming = {
        node: max(planned[status.member] - _stored_replicas(status), 0)
        for node, status in answers.items()
    }
    use: dict[str, float] = {}
    for node, status in answers.items():
        on_disk = [node, *[other for other in status.disk_shared_with if other in answers]]
        # A node reports 0 both if its disk is full, and if it cannot measure the free space.
        knows_space = status.disk_free_bytes or not (status.writable or status.volatile)
        if incoming[node] and knows_space and use.keys().isdisjoint(on_disk):
            files = sum(answers[one].used_bytes for one in on_disk)
            capacity = max(files + status.disk_free_bytes, 1)
            if status.engine == "rocksdb":
                capacity = (capacity + 1) // 2  # The other half is reserved for compactions.
            sizes = [_stored_bytes(answers[one]) + incoming[one] * replica_bytes for one in on_disk]
            use[node] = sum(sizes) / capacity
    return use


def _planned_replicas(
    region: Topology, name: str, answers: dict[str, StatusAnswer], by_machine: bool
) -> Counter[int]:
    """Return how many replicas each member of a region owns after the leave."""
    members = tuple(
        replace(member, state="leaving") if member.name == name else member
        for member in region.members
    )
    if all(member.state for member in members):
        return Counter()  # The region leaves with its last node, and the others have its data.
    # An unreachable node may be dead, so do not rely on its disk.
    unreachable = [member.id for member in members if member.name not in answers]
    gone = gone_members(replace(region, members=members), unreachable)
    if any(member.state and member.id not in gone for member in members):
        # The leave will wait for the unreachable nodes, so they will take their share.
        gone = [member.id for member in members if member.state]
    planned = rebalance(members, region.n, present_placement(region), gone, (), by_machine)
    return Counter(owner for placed in planned for owner in placed.owners)


def _stored_replicas(status: StatusAnswer) -> int:
    return status.partitions_owned + status.partitions_filled


def _stored_bytes(status: StatusAnswer) -> int:
    return status.used_bytes - status.reusable_bytes

"""Decides whether it is safe to restart a node, for ``kvorum status --check``.

A restart is safe if any one node, in any region, can stop without making a table unavailable or
leaving an acknowledged write unreadable. That requires a cluster at full strength, so everything
that cannot be confirmed counts as an obstacle. Conditions that a restart does not make worse, such
as an old backup or stale replicas that were set aside, are ignored.
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from kvorum.base.quantities import counted, duration_text
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.errors import KvorumError
from kvorum.model.cluster.regions import region_name, views_of
from kvorum.model.cluster.topology import Topology
from kvorum.protocol.replicas.actions import MAJORITY, READ_QUORUM, REPORTED
from kvorum.status.fault_tolerance import Tables, impact_of_one_failure
from kvorum.status.network_partitions import NetworkPartitions
from kvorum.status.node_states import (
    certificate_text,
    damage_text,
    error_text,
    raft_problem_text,
    restrictions_of,
    resync_text,
    rollback_text,
)
from kvorum.status.rebalance_progress import moves_of
from kvorum.status.regions import STARTUP_GRACE_US, lag_into
from kvorum.wire.messages import LAG_UNKNOWN, StatusAnswer

# The highest replication lag at which a restart counts as safe. After each restart the lag grows
# until anti-entropy has compared the regions, and that comparison needs all nodes. Without this
# limit, the lag would keep growing throughout a rolling restart.
LAG_MAX_US: Final = 10_000_000


class RestartCheck(msgspec.Struct, frozen=True):
    """The result of the restart check. ``--json`` prints these fields unchanged."""

    safe: bool
    reasons: list[str]  # The reasons why a restart is not safe. Empty if a restart is safe.
    notes: list[str] = []  # Warnings that do not block a restart, and skipped checks.


def check_restart(topology: Topology, statuses: Statuses, tables: Tables) -> RestartCheck:
    """Return whether any one node can be restarted now."""
    answers = answers_in(statuses)
    unreachable = [name for name in statuses if name not in answers]
    splits = NetworkPartitions(topology, statuses)
    reasons, cut_off = splits.sentences(), splits.unreachable_peers()
    for name, status in statuses.items():
        if isinstance(status, KvorumError):
            reasons.append(f"node {name} is {error_text(status)}")
        else:
            obstacles = [
                *_node_obstacles(topology, status, REPORTED),
                *(damage_text(status, one) for one in status.damage if one.is_unrepaired),
                *_epoch_obstacles(topology, status),
                *_peer_obstacles(status, unreachable + cut_off.get(name, [])),
            ]
            if status.certificate_problem:
                obstacles.append(certificate_text(status))
            reasons += [f"node {name} {obstacle}" for obstacle in obstacles]
    reasons += _topology_obstacles(topology, statuses)
    reasons += _redundancy_obstacles(topology, tables)
    reasons += _lag_obstacles(topology, statuses)

    notes = [
        f"node {name} {rollback_text(status)}"
        for name, status in answers.items()
        if status.rollback_detected
    ]
    notes += _cluster_file_notes(answers)
    return RestartCheck(not reasons, reasons, notes)


def temporary_obstacles(topology: Topology, statuses: Statuses) -> list[str]:
    """Return the reasons why an unattended restart should wait.

    Unlike ``check_restart``, this accepts the conditions that can last for hours or forever: moving
    partitions, which tolerate a stopped node, dead members whose replicas have been re-created,
    quorums that can never spare a node, and full disks, which may need a restart to be enlarged.
    """
    answers = answers_in(statuses)
    unreachable = [name for name in statuses if name not in answers]
    replicas = {node for entry in topology.partitions for node in entry.owners + entry.others}
    reasons = [
        f"node {member.name} is unreachable"
        for member in topology.members
        if member.id in replicas and member.name not in answers
    ]
    for name, status in answers.items():
        obstacles = list(_node_obstacles(topology, status, READ_QUORUM | MAJORITY))
        obstacles += _peer_obstacles(status, unreachable)
        reasons += [f"node {name} {obstacle}" for obstacle in obstacles]
    return reasons


def _cluster_file_notes(answers: dict[str, StatusAnswer]) -> Iterator[str]:
    nodes: dict[str, list[str]] = {}
    for name, status in answers.items():
        if status.cluster_file_id:
            nodes.setdefault(status.cluster_file_id, []).append(name)
    if len(nodes) > 1:
        versions = "; ".join(f"{file} on {', '.join(names)}" for file, names in nodes.items())
        yield (
            f"the nodes have different versions of cluster.pem ({versions}). Give all of them the "
            "newest before you finish a rotation"
        )


def _epoch_obstacles(topology: Topology, status: StatusAnswer) -> Iterator[str]:
    if status.topology_epoch != topology.epoch:
        yield (
            f"uses version {status.topology_epoch} of the cluster topology instead of version "
            f"{topology.epoch}"
        )


def _node_obstacles(topology: Topology, status: StatusAnswer, actions: int) -> Iterator[str]:
    """Yield the restrictions of a node that forbid one of the actions, and its unfinished work."""
    explained = 0  # One reason is enough for each partition.
    for restriction in restrictions_of(status, actions):
        partitions = int.from_bytes(restriction.partitions, "little")
        if not partitions or partitions & ~explained:
            yield restriction.text
        explained |= partitions
    yield from (damage_text(status, one) for one in status.damage if one.stage == "refilling")
    if status.uptime < STARTUP_GRACE_US and len(topology.regions) > 1:
        # A node that has just started finds out about writes that it has missed in other regions
        # only after it has heard from them. For its own region, see ``_peer_obstacles``.
        yield f"started less than {duration_text(STARTUP_GRACE_US)} ago"
    if status.logs_behind:
        yield raft_problem_text(status)
    if status.leaves_stale:
        yield (
            "is rebuilding its Merkle trees (hashes of its data), which other nodes need in "
            "order to catch up"
        )


def _peer_obstacles(status: StatusAnswer, unreachable: list[str]) -> Iterator[str]:
    """Yield a node's problems with its peers, ignoring the peers in ``unreachable``."""
    peers = [peer for peer in status.peers if peer.name not in unreachable]
    if lost := [peer.name for peer in peers if not peer.connected or peer.silent]:
        yield f"cannot reach {', '.join(lost)}"
    doubted = [peer.name for peer in peers if peer.belief != "alive" and peer.name not in lost]
    if doubted:
        yield f"has not yet learned that these nodes are up: {', '.join(doubted)}"
    # An undelivered hint means that a write is stored on fewer owners than usual. A read could miss
    # that write if one of those owners stopped.
    if owners := [peer.name for peer in peers if peer.hints]:
        yield f"still has hinted writes to deliver to {', '.join(owners)}"
    # A node counts for reads at once after a clean restart or a network partition, although the
    # writes that it has missed are still on fewer owners than usual.
    yield from (resync_text(p) for p in peers if p.partitions_uncompared and p.name not in lost)


def _topology_obstacles(topology: Topology, statuses: Statuses) -> Iterator[str]:
    for name in moves_of(topology, statuses).joining:
        yield f"node {name} is joining the cluster"
    for member in topology.members:
        if member.state:
            change = "leaving" if member.state == "leaving" else "being removed from"
            yield f"node {member.name} is {change} the cluster"
    moving = {
        number % topology.ring_size
        for number, entry in enumerate(topology.partitions)
        if entry.others or entry.keepers
    }
    if moving:
        yield f"rebalancing is in progress for {counted(len(moving), 'partition')}"
    if topology.home_change is not None and topology.home_change.next is not None:
        yield f"region {region_name(topology.home_change.next)} is becoming the primary region"


def _redundancy_obstacles(topology: Topology, tables: Tables) -> Iterator[str]:
    """Yield the reasons why the cluster, even when healthy, cannot spare a single node."""
    impacts = impact_of_one_failure(topology, tables)
    for region, view in zip(topology.regions, views_of(topology), strict=True):
        where = f" in region {region_name(region)}" if len(topology.regions) > 1 else ""
        replicas = min(len(entry.owners) for entry in view.partitions)
        if replicas < topology.n:
            yield f"partitions{where} have only {replicas} of {topology.n} replicas"
        elif replicas == 1:
            yield f"each partition{where} has only one replica"
        elif impacts[region]:
            yield f"while one node{where} is stopped, {impacts[region]}"


def _lag_obstacles(topology: Topology, statuses: Statuses) -> Iterator[str]:
    if len(topology.regions) == 1:
        return
    for region in topology.regions:
        lag_us = lag_into(topology, answers_in(statuses), region)
        subject = f"the replication lag of region {region_name(region)}"
        if lag_us == LAG_UNKNOWN:
            yield f"{subject} is not known yet"
        elif lag_us > LAG_MAX_US:
            yield f"{subject} is {duration_text(lag_us)} (the limit is {duration_text(LAG_MAX_US)})"

"""Applies the newest topology that this node has learned (see ``protocol/topology/sync.py``).

The topology is applied to all components in one step, between two messages. Requests that are in
flight continue under the new topology. The topology is also stored, so that the next start uses it
even if the node is given an older file.

A topology that the cluster has agreed on may move partitions (``model/cluster/topology.py``). A
hand-edited topology may not, because the new owners would not have received the data. A running
node therefore applies a hand-edited topology only if it leaves every partition's nodes unchanged.
Otherwise the topology takes effect at the next start.
"""

from enum import Enum
from functools import partial

from kvorum.model.cluster.peer_selection import on_demand_members
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Topology, encode_topology
from kvorum.model.keyspace import KEY_TOPOLOGY
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import ReplicaRole, is_agreed


class RestartReason(Enum):
    """Why a topology takes effect only after a restart. The values are logged."""

    OTHER_RING = "the new topology has a different partition count or hash key"
    EDITED_MEMBERS = "the new topology was edited by hand and changes members or zones"
    EDITED_OWNERS = "the new topology was edited by hand and changes partition owners"


def why_restart_is_needed(ring: Ring, topology: Topology) -> RestartReason | None:
    """Return why a running node cannot apply this topology, or None if it can."""
    if topology.ring_size != ring.partitions or topology.hash_key != ring.hash_key:
        return RestartReason.OTHER_RING
    if is_agreed(topology):
        return None
    before = {member.id: member.zone for member in ring.topology.members}
    if before != {member.id: member.zone for member in topology.members}:
        return RestartReason.EDITED_MEMBERS
    if any(
        old.owners != new.owners or old.fallbacks != new.fallbacks
        for old, new in zip(ring.topology.partitions, topology.partitions, strict=True)
    ):
        return RestartReason.EDITED_OWNERS
    return None


class Reconfiguration:
    """Notifies a node's components and features of each new topology, in a fixed order."""

    def __init__(self, core: Core) -> None:
        self._core = core

    def apply_newest(self) -> None:
        """Apply the newest topology. This is called between messages, never during one."""
        core, sync = self._core, self._core.topology_sync
        if sync.is_new:
            sync.is_new = False
            topology = sync.newest
            if topology.removals == core.ring.topology.removals:
                self._apply(topology)
                return
            # The new topology declares a region lost, so this node will stop talking to nodes that
            # still have an older topology. Sync the new topology to disk first, so that a crash
            # cannot undo that decision.
            core.store.put(KEY_TOPOLOGY, encode_topology(topology))
            core.when_durable.then(partial(self._apply_once_synced, topology))

    def _apply_once_synced(self, topology: Topology) -> None:
        if topology is self._core.topology_sync.newest:
            self._apply(topology)

    def _apply(self, topology: Topology) -> None:
        core = self._core
        env = core.env
        reason = why_restart_is_needed(core.ring, topology)
        if reason:
            env.report(
                "topology_waits",
                epoch=topology.epoch,
                reason=f"{reason.value}; restart the node to apply it",
            )
            return
        others = [member for member in topology.members if member.id != core.me]
        env.on_topology(others, on_demand_members(topology, core.me, core.config.mesh_members_max))
        # Store the topology before any per-partition state that is derived from it. Otherwise,
        # after a crash, the stored state could belong to a topology that the node no longer has.
        core.store.put(KEY_TOPOLOGY, encode_topology(topology))
        before, last = core.ring.topology, core.ring.entries
        changed = core.partitions.change(topology)
        self.drop_unassigned_partitions()
        self._drop_records_as_fallback(
            [
                partition
                for partition in changed
                if core.me in (entry := last[partition]).owners + entry.others + entry.keepers
            ]
        )
        core.membership.on_topology([member.id for member in others])
        core.reap_generations.on_topology()
        core.hints.on_topology(changed)
        core.anti_entropy.on_topology(core.ring.affected)
        core.anti_entropy.lag.on_topology()
        core.requests.on_topology(changed)
        for feature in core.features:
            feature.on_topology(changed)
        core.handoff.wake()
        env.counters.topologies_followed += 1
        env.report("topology_in_force", epoch=topology.epoch, partitions_changed=len(changed))
        if before.removals != topology.removals:
            core.disconnect_all()
        has_moved = any(
            last[partition].owners != core.ring.owners(partition) for partition in changed
        )
        if has_moved or _addresses(before) != _addresses(topology):
            core.on_new_owners()

    def drop_unassigned_partitions(self) -> None:
        """Delete the local replicas of partitions that are no longer assigned to this node."""
        core = self._core
        partitions = core.partitions.pop_unassigned()
        for partition in partitions:
            core.stale_copies.end(partition)
            core.hints.drop(partition)
        self._drop_records(partitions)

    def drop_leftover_records(self) -> None:
        """At the start, delete the records of partitions for which this node only stores hints."""
        # Compatibility with data of 0.5.0: its nodes could keep such records.
        core = self._core
        if not core.store.clean_start:
            return  # After a crash or damage, the stored topology may be older than the records.
        shift, count = core.ring.shift, core.records.trees.count_nonempty
        fallbacks = [
            one.number for one in core.partitions.held() if one.role == ReplicaRole.FALLBACK
        ]
        self._drop_records_as_fallback(
            [number for number in fallbacks if count(number << shift, number + 1 << shift)]
        )

    def _drop_records_as_fallback(self, partitions: list[int]) -> None:
        """Delete the records of those partitions for which this node is a fallback node.

        A former owner is unassigned for an epoch before it becomes a fallback node, but it may skip
        that epoch. Reap rounds ignore a fallback node's records, so these could bring back deleted
        values if the partition returned.
        """
        core = self._core
        if is_agreed(core.ring.topology):
            role_in = core.partitions.role_in
            self._drop_records([one for one in partitions if role_in(one) == ReplicaRole.FALLBACK])

    def _drop_records(self, partitions: list[int]) -> None:
        core = self._core
        core.records.drop(*partitions)
        for partition in partitions:
            for feature in core.features:
                feature.on_partition_left(partition)
            core.env.counters.partitions_left += 1


def _addresses(topology: Topology) -> list[tuple[str, int]]:
    return [(member.host, member.port) for member in topology.members]

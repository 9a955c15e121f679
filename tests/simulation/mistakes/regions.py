"""Deliberate mistakes in multi-region replication, at least one for each rule.

The tests in ``tests/simulation/regions`` show that each mistake is caught.
"""

from collections.abc import Collection
from typing import Any

import pytest

from kvorum.features.atomic.raft.leader import RaftLeader
from kvorum.features.ranges.range_read import RangeChunkCoordinator
from kvorum.features.rebalancing import next_topology, paxos, primary_region_change, transitions
from kvorum.features.rebalancing.controller import RebalanceController
from kvorum.features.tombstones.reap_rounds import ReapRounds
from kvorum.model.cluster.regions import view_of
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Member, Topology
from kvorum.protocol.anti_entropy.sessions import AntiEntropy
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.core import Core
from kvorum.protocol.members import handshake
from kvorum.protocol.replicas.partition_state import ANY_COMPLETE_REPLICA, Partition, Partitions
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.requests import put
from kvorum.protocol.requests.cross_region_read import RemoteRegionRead
from kvorum.protocol.requests.cross_region_write import replicate_to_regions
from kvorum.protocol.requests.quorum_read import QuorumRead
from kvorum.protocol.requests.replica_set import RemoteReplica, ReplicaSet, ReplicaSets
from kvorum.protocol.topology import sync
from kvorum.protocol.topology.fencing import Fencing
from tests.simulation.mistakes.core import Patch


def counts_owners_of_all_regions(patch: Patch) -> None:
    original = ReplicaSets._make

    def make(self: ReplicaSets, partition: int) -> ReplicaSet:
        with pytest.MonkeyPatch.context() as scoped:
            scoped.setattr(Ring, "owners", Ring.all_owners)
            return original(self, partition)

    patch.setattr(ReplicaSets, "_make", make)


def syncs_with_only_one_complete_replica(patch: Patch) -> None:
    """A future owner that has synced with one complete replica skips all other replicas."""
    original = Partitions.on_synced

    def on_synced(
        self: Partitions, partition: Partition, member: int, is_whole: bool = False
    ) -> None:
        for peer in (*partition.awaited, *partition.unsynced_owners) if is_whole else ():
            original(self, partition, peer)
        original(self, partition, member, is_whole)

    patch.setattr(Partitions, "on_synced", on_synced)


def sends_writes_to_all_remote_owners(patch: Patch) -> None:
    def send(
        core: Core, key: bytes, copy: bytes, generation: int, regions: list[list[RemoteReplica]]
    ) -> None:
        for owner in [owner for owners in regions for owner in owners]:
            replicate_to_regions(core, key, copy, generation, [[owner]])

    patch.setattr(put, "replicate_to_regions", send)


def awaits_the_owners_of_all_regions(patch: Patch) -> None:
    """A node waits for remote owners after an unclean stop and before it takes over a partition."""
    original = Partitions._record_holders

    def copies(self: Partitions, number: int) -> tuple[int, ...]:
        return tuple(dict.fromkeys(original(self, number) + self.ring.all_owners(number)))

    def begin_to_meet(self: Partitions, partition: Partition) -> None:
        begin(self, partition)
        if partition.unsynced_owners:
            partition.unsynced_owners = self._without_self(self.ring.all_owners(partition.number))

    begin = Partitions._require_move_syncs
    patch.setattr(Partitions, "_record_holders", copies)
    patch.setattr(Partitions, "_require_move_syncs", begin_to_meet)


def trusts_new_disks(patch: Patch) -> None:
    """New disks count as complete once the local owners agree, even if all of them are empty."""

    def await_new(self: Partitions, partition: Partition, members: tuple[int, ...]) -> None:
        self.await_members(partition, members)

    patch.setattr(Partitions, "_await_new", await_new)


def trusts_new_fallback_nodes(patch: Patch) -> None:
    """Fallback nodes count for a read when no owner responds, although their disks are new too."""
    patch.setattr(QuorumRead, "_has_complete_owner", True)


def begins_at_the_first_generation(patch: Patch) -> None:
    """A node settles on a reap generation without a response from the other region."""
    patch.setattr(ReapGenerations, "_has_enough_reports", lambda self, partition, heard: True)


def reaps_in_one_region(patch: Patch) -> None:
    patch.setattr(Ring, "all_holders", Ring.holders)
    patch.setattr(Ring, "all_owners", Ring.owners)
    patch.setattr(Ring, "is_settled_everywhere", Ring.is_settled)


def reaps_without_an_unreachable_region(patch: Patch) -> None:
    original = ReapRounds._begin

    def begin(self: ReapRounds, partition: int) -> int:
        links = self._core.env.links

        def reachable_holders(ring: Ring, partition: int) -> tuple[int, ...]:
            holders = all_holders(ring, partition)
            return tuple(
                [
                    member
                    for member in holders
                    if not ring.is_remote(member) or links[member].connected
                ]
            )

        all_holders = Ring.all_holders
        with pytest.MonkeyPatch.context() as scoped:
            scoped.setattr(Ring, "all_holders", reachable_holders)
            scoped.setattr(Ring, "all_owners", Ring.owners)
            return original(self, partition)

    patch.setattr(ReapRounds, "_begin", begin)


def never_compares_regions(patch: Patch) -> None:
    patch.setattr(AntiEntropy, "counterparts", lambda self, partition: ())


def replaces_the_nodes_of_an_unreachable_region(patch: Patch) -> None:
    def find_dead(self: RebalanceController) -> tuple[int, ...]:
        members = self._core.members
        limit = self._core.env.now - self._replace_after_us
        return tuple(sorted(member for member in members.gone if members.since(member) <= limit))

    patch.setattr(RebalanceController, "find_dead", find_dead)


def spreads_votes_over_two_regions(patch: Patch) -> None:
    def choose(
        members: Collection[Member], present: Collection[int], absent: Collection[int] = ()
    ) -> tuple[int, ...]:
        return tuple(sorted(member.id for member in members if not member.state)[:3])

    patch.setattr(transitions, "choose_voters", choose)
    patch.setattr(paxos, "choose_voters", choose)


def compares_clocks_across_regions(patch: Patch) -> None:
    original = PeerClocks.__init__

    def begin(self: PeerClocks, env: Any, most: int, ring: Ring, *more: Any) -> None:
        original(self, env, most, Ring(view_of(ring.topology, ring.region)), *more)

    patch.setattr(PeerClocks, "__init__", begin)


def waits_for_the_next_primary_until_it_is_dead(patch: Patch) -> None:
    """While the primary region moves, writes keep waiting for the unreachable new primary."""
    original = primary_region_change.next_step
    patch.setattr(next_topology, "next_step", lambda *known: original(*known[:4]))


def keeps_serving_after_being_declared_lost(patch: Patch) -> None:
    patch.setattr(Fencing, "begin", lambda self, by: None)


def connects_to_a_region_declared_lost(patch: Patch) -> None:
    patch.setattr(handshake, "lineage_id", lambda topology: topology.cluster_id)


def follows_the_higher_epoch(patch: Patch) -> None:
    """When two regions have declared each other lost, the one with the higher epoch wins."""

    def is_newer(topology: Topology, other: Topology) -> bool:
        return topology.epoch > other.epoch

    patch.setattr(sync, "is_newer", is_newer)
    patch.setattr(sync, "is_fenced_by", lambda topology, before, member: False)
    patch.setattr(handshake, "lineage_id", lambda topology: topology.cluster_id)


def waits_for_a_lost_region(patch: Patch) -> None:
    """New replicas wait for a complete replica, although no remaining region can have one."""
    original = Partitions._stop_waiting_for

    def stop_waiting_for(self: Partitions, partition: Partition, member: int) -> None:
        if member != ANY_COMPLETE_REPLICA or self.ring.remote_entries:
            original(self, partition, member)

    patch.setattr(Partitions, "_stop_waiting_for", stop_waiting_for)


def streams_to_outdated_remote_owners(patch: Patch) -> None:
    """A Raft leader never notices that a region was added, or that its owners have changed."""
    patch.setattr(RaftLeader, "regions", property(lambda self: self.replicas.regions))


def reads_from_former_remote_owners(patch: Patch) -> None:
    """A read that has outlasted a move in another region asks the owners from before the move."""
    original = RemoteRegionRead.__init__

    def initialize(self: RemoteRegionRead, get: QuorumRead, partition: int) -> None:
        original(self, get, partition)
        self._untried_owners = [owner for owners in get.replicas.regions for owner in owners]

    patch.setattr(RemoteRegionRead, "__init__", initialize)


def reads_ranges_in_one_region_only(patch: Patch) -> None:
    """A range read never falls back to another region, although a get does."""
    patch.setattr(
        RangeChunkCoordinator, "send_remote_read", lambda self, link, epoch, handler: False
    )

"""The members of each Raft group: the partition's owners in the primary region.

Writes to a key are linearizable only if they all go through one leader. Atomic tables, their change
feeds and everything built on them therefore live in one region, and nodes in other regions forward
requests to it. The records of committed entries are replicated to the other regions like those of
any table.

While the primary role moves to another region (``features/rebalancing/primary_region_change.py``),
the owners in that region are *learners*, which receive all entries from the current leaders. At
first the leaders do not wait for them. In the final, joint phase, commits and reads also require a
majority of the learners (Raft paper, section 6).
"""

from collections.abc import Sequence

from kvorum.model.cluster.regions import Entries, entries_of, primary_region_of, region_name
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import NOT_READY
from kvorum.wire.batch_client import OVERDUE, RESPONSIVE


class PrimaryRegion:
    """Says which nodes own each partition's Raft log, and which of them are reachable."""

    __slots__ = (
        "_assignments",
        "_change_epoch",
        "_core",
        "_env",
        "_me",
        "_next_assignments",
        "_no_partitions",
        "_partitions",
        "_removals",
        "_ring",
        "is_here",
        "is_joint",
        "is_lost",
        "is_moving_here",
        "owned",
        "region",
        "replicated",
    )

    def __init__(self, core: Core) -> None:
        ring, partitions = core.ring, core.partitions
        self._core = core
        self._me = core.me
        self._ring = ring
        self._env = core.env
        self._partitions = partitions
        self._no_partitions = [NOT_READY] * ring.partitions
        # The partition assignments of the primary region, if this node is in another region.
        self._assignments: Entries = ()
        # The partition assignments of the region that is being promoted to primary, if any.
        self._next_assignments: Entries = ()
        # The epoch in which the promotion of a new primary region took its latest step.
        self._change_epoch = 0
        self.region = ""
        self.is_here = True
        # Whether this node's region is becoming the primary region.
        self.is_moving_here = False
        # Whether a promotion is in its joint consensus phase. Commits and reads then also require a
        # majority of the owners in the region that is being promoted.
        self.is_joint = False
        # Whether the latest topology declares the former primary region lost, which means that its
        # Raft logs are lost too.
        self.is_lost = False
        self._removals = len(ring.topology.removals)
        # Shortcuts to the lists in ``Partitions`` that give this node's role for each partition.
        # The methods ``owns`` and ``accepts_entries`` read these lists.
        self.owned = partitions.owned
        self.replicated = partitions.writable
        self.on_topology()

    def on_topology(self) -> bool:
        """Read the primary region from the topology, and return whether that region has changed.

        The result is also True whenever the promotion of another region advances by one step.
        """
        ring, partitions = self._ring, self._partitions
        topology, change = ring.topology, ring.topology.home_change
        before = self.region, self._change_epoch
        has_removed = len(topology.removals) > self._removals
        self._removals = len(topology.removals)
        self.region = primary_region_of(topology.members, topology.voters)
        self.is_here = self.region == ring.region
        self._assignments = () if self.is_here else entries_of(topology, self.region)
        self._next_assignments = ()
        self.is_moving_here = self.is_joint = False
        if change is not None:
            self._change_epoch = change.epoch
            if change.next is not None:
                self._next_assignments = entries_of(topology, change.next)
                self.is_moving_here = change.next == ring.region
                self.is_joint = change.joint
        self.owned = partitions.owned if self.is_here else self._no_partitions
        self.replicated = (
            partitions.writable if self.is_here or self.is_moving_here else self._no_partitions
        )
        self.is_lost = has_removed and self.region != before[0]
        return before != (self.region, self._change_epoch)

    def owns(self, partition: int) -> bool:
        """Return whether this node is an owner of a partition's log, and so may vote and lead."""
        return self.owned[partition] >= 0

    def accepts_entries(self, partition: int) -> bool:
        """Return whether this node replicates a partition's log, as an owner or as a learner."""
        return self.replicated[partition] >= 0

    def owners(self, partition: int) -> tuple[int, ...]:
        """Return the owners of a partition's log, with the preferred leader first."""
        return self._ring.owners(partition) if self.is_here else self._assignments[partition].owners

    def learners(self, partition: int) -> tuple[int, ...]:
        """Return a partition's owners in the region being promoted to primary, if any."""
        return self._next_assignments[partition].owners if self._next_assignments else ()

    def epoch_of(self, partition: int) -> int:
        """Return the epoch in which a Raft group's members last changed."""
        if self.is_here and not self._change_epoch:
            return self._ring.partition_epoch(partition)
        entries = self._ring.entries if self.is_here else self._assignments
        epoch = max(entries[partition].epoch, self._change_epoch)
        return (
            max(epoch, self._next_assignments[partition].epoch) if self._next_assignments else epoch
        )

    @property
    def is_moving(self) -> bool:
        """Whether the primary role is moving to another region."""
        return self._next_assignments != ()

    def sync_learner(self, partition: int, restart: bool = False) -> None:
        """Make this node, a Raft learner, run anti-entropy with the primary region's owners.

        Anti-entropy delivers the partition's records that were written before the first entry of
        the learner's log. Unless ``restart`` is set, a new run is required only if one of the peers
        that the learner was waiting for is no longer an owner.
        """
        if not self._ring.is_owner(self._me, partition):
            return
        owners = self.owners(partition)
        peers = tuple(
            [
                member
                for member in self._core.anti_entropy.counterparts(partition)
                if member in owners
            ]
        )
        unsynced = self._partitions.get(partition).unsynced_owners
        if restart or any(
            self._ring.is_remote(member) and member not in peers for member in unsynced
        ):
            self._core.catch_up.require_sync_with(partition, peers)

    def is_volatile(self, member: int) -> bool:
        """Return whether a member keeps its data in memory only."""
        return self._core.peer_features.volatile.get(member, False)

    def oldest_epoch(self, partition: int) -> int:
        """Return the oldest epoch that an AppendEntries request may carry."""
        if self.is_here and not self._change_epoch:
            return self._partitions.epochs[partition]
        return self.epoch_of(partition)

    def preferred_leader(self, partition: int) -> int:
        """Return the first responsive owner in this region, which is the preferred leader.

        Clients send most requests to that owner. A slow owner is skipped, as clients skip it.
        """
        for owner in self._ring.owners(partition):
            link = self._env.links.get(owner)
            if link is None:
                if owner != self._me or not self.is_too_slow_to_lead(partition):
                    return owner
            elif link.state == RESPONSIVE and not link.is_slow:
                return owner
        return self._me

    def is_too_slow_to_lead(self, partition: int) -> bool:
        """Return whether a majority of a partition's owners say that this node is slow.

        Those owners can commit without this node, and will not hand the leadership back.
        """
        owners, env = self._ring.owners(partition), self._env
        notices = 0
        for owner in owners:
            link = env.links.get(owner)
            if link is not None and link.state >= OVERDUE and env.now < link.finds_us_slow_until:
                notices += 1
        return 2 * notices > len(owners)

    def missing_majority(self, partition: int, for_us: int = 0) -> list[str] | None:
        """Return the names of the unreachable owners, or None if a majority is reachable.

        An owner counts as unreachable only once it has been so for ``for_us``.
        """
        owners, links = self._ring.owners(partition), self._env.links
        since = self._env.now - for_us
        missing = [
            member
            for member in owners
            if member != self._me
            and links[member].state < OVERDUE
            and links[member].down_since <= since
        ]
        if 2 * len(missing) < len(owners):
            return None
        missing_members = [self._ring.member(member) for member in missing]
        return [member.name for member in missing_members if member is not None]

    def route(self, partition: int) -> list[int]:
        """Return the reachable owners of a log, to which another region can forward a request.

        The list is ordered from the worst to the best choice. The best choice is the first owner in
        the preference list, because that owner is the leader unless it has failed.
        """
        return self._by_responsiveness(self.owners(partition))[::-1]

    def reachable_members(self) -> list[int]:
        """Return the reachable members of the primary region, with responsive members first."""
        members = self._ring.topology.members
        return self._by_responsiveness(
            [member.id for member in members if member.region == self.region]
        )

    def _by_responsiveness(self, members: Sequence[int]) -> list[int]:
        env = self._env
        reachable = [member for member in members if env.reaches(member)]
        return sorted(reachable, key=lambda member: not env.prefers(member))

    @property
    def name(self) -> str:
        """The display name of the primary region."""
        return region_name(self.region)

    @property
    def unreachable_message(self) -> str:
        """The error text for applications while the primary region is unreachable."""
        return (
            f"atomic tables are unavailable in this region, because the primary region {self.name} "
            "is unreachable. Try again later (kvorum status shows the state of the regions)"
        )

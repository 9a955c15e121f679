"""The ring: fast lookups of the nodes that are assigned to a partition in the current topology.

Owners are cached in lists, because every request looks them up. Information about moves is stored
only for the partitions that are moving. The number of partitions, ``n`` and the hash key are fixed
when the cluster is created. (Dynamo paper, sections 4.2, 4.3 and 6.2.)

In a cluster with several regions, a ring describes the local region. Only the methods in the last
part of the class take remote regions into account.
"""

from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.regions import entries_of, holders, view_of, working_region
from kvorum.model.cluster.topology import (
    FOUNDING_FORMAT,
    Member,
    PartitionEntry,
    Topology,
    changed_entries,
)
from kvorum.model.key_hashing import partition_of_key, partition_range, partition_shift
from kvorum.model.placement.derived_fallbacks import entries_with_fallbacks


class Ring:
    """The nodes assigned to every partition in the most recently applied topology.

    The *write replicas* of a partition store its writes as regular records rather than hints. They
    are the owners and, during a move, the next or the previous owners. The *holders* are all nodes
    that may store records of the partition: write replicas, fallback nodes and draining nodes.
    """

    __slots__ = (
        "_epochs",
        "_fallbacks",
        "_keepers",
        "_machines",
        "_me",
        "_members",
        "_owners",
        "_view",
        "_write_replicas",
        "affected",
        "cluster_id",
        "entries",
        "epoch",
        "hash_key",
        "member_ids",
        "n",
        "partitions",
        "region",
        "remote_entries",
        "shift",
        "topology",
    )  # fmt: skip

    def __init__(self, topology: Topology, me: int = 0) -> None:
        """Build the ring for the region of the member ``me``.

        If ``me`` is 0, the ring describes the first region.
        """
        self._me = me
        self._machines: FailureDomains | None = None
        self.cluster_id = topology.cluster_id
        self.hash_key = topology.hash_key
        self.n = topology.n
        self.partitions = topology.ring_size
        # The partitions whose assignment changed in any region with the last topology.
        self.affected: list[int] = []
        self.shift = partition_shift(self.partitions)
        self._set_topology(topology)
        self._rebuild_lookups()

    def apply_topology(self, topology: Topology) -> list[int]:
        """Switch to another topology of the same cluster.

        Returns the partitions whose assignment in the local region has changed, in ring order.
        """
        assert topology.cluster_id == self.cluster_id
        assert topology.ring_size == self.partitions
        before, old_entries = self.topology, self.entries
        self._set_topology(topology)
        if min(before.format, topology.format) == FOUNDING_FORMAT:
            # Topology format 1 derives a partition's fallback nodes from the adjacent partitions.
            # One changed assignment can therefore affect others, so all lookups are rebuilt.
            self._rebuild_lookups()
            entries = zip(old_entries, self.entries, strict=True)
            changed = [index for index, (old, new) in enumerate(entries) if old.epoch != new.epoch]
        else:
            changed = changed_entries(old_entries, self.entries)
            for partition in changed:
                self._update_lookups(partition, self.entries[partition])
        self.affected = changed
        if before.regions != topology.regions:
            self.affected = list(range(self.partitions))
        elif self.remote_entries:
            changed_in_any_region = changed_entries(before.partitions, topology.partitions)
            self.affected = sorted({number % self.partitions for number in changed_in_any_region})
        return changed

    def _set_topology(self, topology: Topology) -> None:
        self.topology = topology
        if self._machines is not None and self._machines.members != topology.members:
            self._machines = None
        self.region = working_region(topology, self._me)
        # The assignments of the local region, in ring order.
        self.entries = entries_of(topology, self.region)
        self._view: Topology | None = None
        self.remote_entries = [  # The assignments of each remote region.
            entries_of(topology, region) for region in topology.regions if region != self.region
        ]
        self.epoch = topology.epoch
        members = sorted(topology.members, key=lambda member: member.id)
        self.member_ids = tuple(member.id for member in members)
        self._members = {member.id: member for member in members}

    def _rebuild_lookups(self) -> None:
        is_format_1 = self.topology.format == FOUNDING_FORMAT
        entries = entries_with_fallbacks(self.topology) if is_format_1 else self.entries
        self._epochs = [entry.epoch for entry in entries]
        self._owners = [entry.owners for entry in entries]
        # This mapping has entries only for the partitions that are moving to other nodes.
        self._write_replicas: dict[int, tuple[int, ...]] = {}
        # For each partition, the former replicas that are still handing over their data. A
        # partition that has no such replicas is left out.
        self._keepers: dict[int, tuple[int, ...]] = {}
        self._fallbacks = [entry.fallbacks or () for entry in entries]
        for partition, entry in enumerate(entries):
            self._update_lookups(partition, entry)

    def _update_lookups(self, partition: int, entry: PartitionEntry) -> None:
        self._epochs[partition] = entry.epoch
        self._owners[partition] = entry.owners
        self._fallbacks[partition] = entry.fallbacks or ()
        if entry.next_owners or entry.last_owners:
            self._write_replicas[partition] = tuple(dict.fromkeys(entry.owners + entry.others))
        elif self._write_replicas:
            self._write_replicas.pop(partition, None)
        if entry.keepers:
            self._keepers[partition] = entry.keepers
        elif self._keepers:
            self._keepers.pop(partition, None)

    def copy(self, me: int) -> "Ring":
        """Return a copy of this ring for the member ``me``.

        Applying a topology to one of the two rings does not affect the other.
        """
        return Ring(self.topology, me)

    def partition_of_engine_key(self, key: bytes) -> int:
        return partition_of_key(key, self.shift)

    def owners_of_engine_key(self, key: bytes) -> tuple[int, ...]:
        """Return the current owners of a record, in preference order."""
        return self._owners[partition_of_key(key, self.shift)]

    def owners(self, partition: int) -> tuple[int, ...]:
        """Return the current owners of a partition, in preference order."""
        return self._owners[partition]

    def next_owners(self, partition: int) -> tuple[int, ...]:
        """Return the future owners of a partition, or none if no data is being transferred."""
        return self.entries[partition].next_owners

    def others(self, partition: int) -> tuple[int, ...]:
        """Return the next or previous owners, which also receive every write during a move."""
        return self.entries[partition].others

    def unsettled(self) -> list[int]:
        """Return the partitions that are moving or still being handed over, in ring order."""
        return sorted(self._write_replicas.keys() | self._keepers.keys())

    @property
    def is_stable(self) -> bool:
        """Whether no partition is moving, and no former replica still has data to hand over."""
        return not self._write_replicas and not self._keepers

    def is_settled(self, partition: int) -> bool:
        """Return whether a partition is not moving, and no former replica has data to hand over."""
        if not self._write_replicas and not self._keepers:
            return True  # Saves two lookups for each partition in a poll of a stream.
        return partition not in self._write_replicas and partition not in self._keepers

    def partition_epoch(self, partition: int) -> int:
        """Return the epoch in which the partition's nodes last changed."""
        return self._epochs[partition]

    def is_owner(self, member: int, partition: int) -> bool:
        return member in self._owners[partition]

    def write_replicas(self, partition: int) -> tuple[int, ...]:
        """Return the owners of the partition, followed by its next or previous owners."""
        return self._write_replicas.get(partition) or self._owners[partition]

    def fallbacks(self, partition: int) -> tuple[int, ...]:
        """Return the fallback nodes of a partition, in the order in which they replace owners."""
        return self._fallbacks[partition]

    def keepers(self, partition: int) -> tuple[int, ...]:
        """Return the former replicas of a partition that are still handing over their data.

        These nodes may still have records that an owner lacks.
        """
        return self._keepers.get(partition, ())

    def preference_list(self, partition: int) -> tuple[int, ...]:
        """Return the nodes that may accept writes: the write replicas, then the fallback nodes."""
        return self.write_replicas(partition) + self.fallbacks(partition)

    def holders(self, partition: int) -> tuple[int, ...]:
        """Return all members of the local region that may store records of the partition."""
        return self.preference_list(partition) + self.keepers(partition)

    @property
    def view(self) -> Topology:
        """The topology restricted to the local region, which is what clients receive."""
        if self._view is None:
            self._view = view_of(self.topology, self.region)
        return self._view

    @property
    def machines(self) -> FailureDomains:
        """Which members of all regions fail together."""
        if self._machines is None:
            self._machines = FailureDomains(self.topology.members)
        return self._machines

    # Lookups that take remote regions into account.

    def is_remote(self, member: int) -> bool:
        """Return whether a member belongs to another region."""
        if not self.remote_entries:
            return False
        known_member = self._members.get(member)
        return known_member is not None and known_member.region != self.region

    def all_owners(self, partition: int) -> tuple[int, ...]:
        """Return the owners in all regions. Every region computes the same order."""
        if not self.remote_entries:
            return self._owners[partition]
        entries = self.topology.partitions[partition :: self.partitions]
        return tuple([owner for entry in entries for owner in entry.owners])

    def all_holders(self, partition: int) -> tuple[int, ...]:
        """Return all members that may store records of the partition, the local region first."""
        members = self.holders(partition)
        for entries in self.remote_entries:
            members += tuple(holders(entries[partition]))
        return members

    def is_settled_everywhere(self, partition: int) -> bool:
        """Return whether all moves and handovers of the partition have finished in every region."""
        return self.is_settled(partition) and not any(
            entries[partition].others or entries[partition].keepers
            for entries in self.remote_entries
        )

    def last_epoch(self, partition: int) -> int:
        """Return the last topology version in which the partition's nodes changed in any region."""
        epoch = self._epochs[partition]
        for entries in self.remote_entries:
            epoch = max(epoch, entries[partition].epoch)
        return epoch

    def epoch_for(self, member: int, partition: int) -> int:
        """Return the epoch to send with a record of ``partition`` to ``member``.

        The receiver expects at least the epoch in which the partition's nodes last changed in the
        receiver's own region. That epoch differs between regions, so a member of another region is
        sent the epoch of the whole topology.
        """
        if not self.remote_entries or member in self.holders(partition):
            return self._epochs[partition]
        return self.epoch

    def partition_range(self, partition: int) -> tuple[bytes, bytes]:
        """Return the range of engine keys of a partition's records, as (start, exclusive end)."""
        return partition_range(partition, self.shift)

    @property
    def replica_groups(self) -> int:
        """How many times this region has as many members as a partition has owners, at least 1."""
        members = [member for member in self.topology.members if member.region == self.region]
        return max(1, len(members) // self.n)

    def partitions_of(self, member: int) -> list[int]:
        """Return the partitions that a member owns, in ring order."""
        return [p for p, owners in enumerate(self._owners) if member in owners]

    def member(self, member: int) -> Member | None:
        return self._members.get(member)

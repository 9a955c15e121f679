"""The ring: fast answers to who holds which partition, under the topology in force.

Owners are kept in lists, because every request asks for them. What only concerns partitions that
move is kept for those alone. The number of partitions, ``n`` and the hash key belong to the cluster
and never change. (Dynamo paper, sections 4.2, 4.3 and 6.2.)

With several regions, a ring answers for one of them, that of the node that asks: its partitions,
owners and holders are *near*. What it says of *far* ones names them so.
"""

from kvorum.model.cluster.regions import entries_of, holders, region_at, view_of
from kvorum.model.cluster.topology import (
    FOUNDING_FORMAT,
    Member,
    PartitionEntry,
    Topology,
    changed_entries,
)
from kvorum.model.key_hashing import partition_of_key, partition_range, partition_shift
from kvorum.model.placement.legacy_fallbacks import written_down


class Ring:
    """The holders of every partition, under the topology followed last.

    The *takers* of a partition are the members that take its writes as their own: the owners and,
    while it moves, the next or the last owners. Its *holders* are all who may have a record of it:
    takers, fallbacks and keepers.
    """

    __slots__ = (
        "_epochs",
        "_fallbacks",
        "_keepers",
        "_me",
        "_members",
        "_owners",
        "_takers",
        "_view",
        "affected",
        "cluster_id",
        "entries",
        "epoch",
        "far",
        "hash_key",
        "member_ids",
        "n",
        "partitions",
        "region",
        "shift",
        "topology",
    )  # fmt: skip

    def __init__(self, topology: Topology, me: int = 0) -> None:
        """``me`` is the member in whose region the owners are looked for; 0: in the first one."""
        self._me = me
        self.cluster_id = topology.cluster_id
        self.hash_key = topology.hash_key
        self.n = topology.n
        self.partitions = topology.ring_size
        self.affected: list[int] = []  # partitions of which the last topology changed any entry
        self.shift = partition_shift(self.partitions)
        self._take(topology)
        self._begin()

    def put_in_force(self, topology: Topology) -> list[int]:
        """Put another topology of the same cluster in force.

        Returns the partitions whose entries have changed, in the order of the ring.
        """
        assert topology.cluster_id == self.cluster_id
        assert topology.ring_size == self.partitions
        before, last = self.topology, self.entries
        self._take(topology)
        if min(before.format, topology.format) == FOUNDING_FORMAT:
            self._begin()  # Fallbacks follow from the neighbours.
            entries = zip(last, self.entries, strict=True)
            changed = [at for at, (old, new) in enumerate(entries) if old.epoch != new.epoch]
        else:
            changed = changed_entries(last, self.entries)
            for partition in changed:
                self._follow_entry(partition, self.entries[partition])
        self.affected = changed
        if before.regions != topology.regions:
            self.affected = list(range(self.partitions))
        elif self.far:
            everywhere = changed_entries(before.partitions, topology.partitions)
            self.affected = sorted({number % self.partitions for number in everywhere})
        return changed

    def _take(self, topology: Topology) -> None:
        self.topology = topology
        self.region = region_at(topology, self._me)
        self.entries = entries_of(topology, self.region)  # of this region, in the order of the ring
        self._view: Topology | None = None
        self.far = [  # those of the other regions
            entries_of(topology, region) for region in topology.regions if region != self.region
        ]
        self.epoch = topology.epoch
        members = sorted(topology.members, key=lambda member: member.id)
        self.member_ids = tuple(member.id for member in members)
        self._members = {member.id: member for member in members}

    def _begin(self) -> None:
        is_first = self.topology.format == FOUNDING_FORMAT
        entries = written_down(self.topology) if is_first else self.entries
        self._epochs = [entry.epoch for entry in entries]
        self._owners = [entry.owners for entry in entries]
        self._takers: dict[int, tuple[int, ...]] = {}  # of the partitions that move
        self._keepers: dict[int, tuple[int, ...]] = {}  # of those that have any
        self._fallbacks = [entry.fallbacks or () for entry in entries]
        for partition, entry in enumerate(entries):
            self._follow_entry(partition, entry)

    def _follow_entry(self, partition: int, entry: PartitionEntry) -> None:
        self._epochs[partition] = entry.epoch
        self._owners[partition] = entry.owners
        self._fallbacks[partition] = entry.fallbacks or ()
        if entry.next_owners or entry.last_owners:
            self._takers[partition] = tuple(dict.fromkeys(entry.owners + entry.others))
        elif self._takers:
            self._takers.pop(partition, None)
        if entry.keepers:
            self._keepers[partition] = entry.keepers
        elif self._keepers:
            self._keepers.pop(partition, None)

    def copy(self, me: int) -> "Ring":
        """Return an independent copy for a member, which can follow another topology."""
        return Ring(self.topology, me)

    def partition_of_engine_key(self, key: bytes) -> int:
        return partition_of_key(key, self.shift)

    def owners_of_engine_key(self, key: bytes) -> tuple[int, ...]:
        """Return the counting owners of a record, first owner first."""
        return self._owners[partition_of_key(key, self.shift)]

    def owners(self, partition: int) -> tuple[int, ...]:
        """Return the counting owners of a partition, first owner first."""
        return self._owners[partition]

    def next_owners(self, partition: int) -> tuple[int, ...]:
        """Return who will own the partition when its move is done; empty while it stays."""
        return self.entries[partition].next_owners

    def others(self, partition: int) -> tuple[int, ...]:
        """Return the second set of members that takes every write; empty while it stays."""
        return self.entries[partition].others

    def unsettled(self) -> list[int]:
        """Return the partitions that move or have keepers, in the order of the ring."""
        return sorted(self._takers.keys() | self._keepers.keys())

    @property
    def is_still(self) -> bool:
        """Whether no partition moves or has keepers."""
        return not self._takers and not self._keepers

    def is_settled(self, partition: int) -> bool:
        """Return whether owners and fallbacks are the only holders of the partition."""
        return partition not in self._takers and partition not in self._keepers

    def partition_epoch(self, partition: int) -> int:
        """Return the topology epoch that last changed the partition's entry."""
        return self._epochs[partition]

    def is_owner(self, member: int, partition: int) -> bool:
        return member in self._owners[partition]

    def takers(self, partition: int) -> tuple[int, ...]:
        """Return all members that take the partition's writes as their own, owners first."""
        return self._takers.get(partition) or self._owners[partition]

    def fallbacks(self, partition: int) -> tuple[int, ...]:
        """Return the listed fallbacks of a partition, in the order in which they replace owners."""
        return self._fallbacks[partition]

    def keepers(self, partition: int) -> tuple[int, ...]:
        """Return the former holders that may still have what an owner lacks."""
        return self._keepers.get(partition, ())

    def preference_list(self, partition: int) -> tuple[int, ...]:
        """Return who may take writes: owners, other takers, then the listed fallbacks."""
        return self.takers(partition) + self.fallbacks(partition)

    def holders(self, partition: int) -> tuple[int, ...]:
        """Return all members that may have a record of the partition."""
        return self.preference_list(partition) + self.keepers(partition)

    @property
    def view(self) -> Topology:
        """The topology as it would be if there was only this region, which clients are told."""
        if self._view is None:
            self._view = view_of(self.topology, self.region)
        return self._view

    # All regions.

    def is_far(self, member: int) -> bool:
        """Return whether a member belongs to another region."""
        if not self.far:
            return False
        found = self._members.get(member)
        return found is not None and found.region != self.region

    def all_owners(self, partition: int) -> tuple[int, ...]:
        """Return the owners in all regions, in an order that is the same in each."""
        if not self.far:
            return self._owners[partition]
        entries = self.topology.partitions[partition :: self.partitions]
        return tuple([owner for entry in entries for owner in entry.owners])

    def all_holders(self, partition: int) -> tuple[int, ...]:
        """Return all members that may have a record of the partition, near ones first."""
        found = self.holders(partition)
        for entries in self.far:
            found += tuple(holders(entries[partition]))
        return found

    def is_settled_everywhere(self, partition: int) -> bool:
        """Return whether owners and fallbacks are the only holders in every region."""
        return self.is_settled(partition) and not any(
            entries[partition].others or entries[partition].keepers for entries in self.far
        )

    def last_epoch(self, partition: int) -> int:
        """Return the topology epoch that last changed an entry of the partition in any region."""
        epoch = self._epochs[partition]
        for entries in self.far:
            epoch = max(epoch, entries[partition].epoch)
        return epoch

    def epoch_for(self, member: int, partition: int) -> int:
        """Return the epoch that a member may expect of who sends it a record.

        Far ones know their own entry. A sender that has the topology in which that changed last is
        new enough.
        """
        if not self.far or member in self.holders(partition):
            return self._epochs[partition]
        return self.epoch

    def partition_range(self, partition: int) -> tuple[bytes, bytes]:
        """Return the engine keys of a partition's records as (first included, end excluded)."""
        return partition_range(partition, self.shift)

    def partitions_of(self, member: int) -> list[int]:
        """Return the partitions that a member owns, in the order of the ring."""
        return [p for p, owners in enumerate(self._owners) if member in owners]

    def member(self, member: int) -> Member | None:
        return self._members.get(member)

r"""The state of each partition on this node: the node's role, and what its replica may be used for.

The topology assigns nodes to a partition: the owners, the future or former owners while the
partition moves, the listed fallback nodes, and former owners that are still draining their data.
This node keeps a ``Partition`` object for each partition that it knows something about. If the node
is assigned to the partition, its replica is in one of these states:

    ABSENT ---> INITIALIZING ---> SERVING <---> STALE
        \                            ^
         `----> VERIFYING ----------'

A new replica is INITIALIZING until it has learned the partition's reap generation
(``reap_generations.py``). A replica from before the current start is VERIFYING until another
assigned node has confirmed that it missed no reap round. A replica that did miss a reap round is
STALE: its records are set aside (``protocol/health/stale_copies.py``), and it then catches up from
the other owners. In any state, a replica that may lack acknowledged writes is *behind* until it has
run anti-entropy with every node that may have them (``catch_up.py``).

These are facts about the replica. **What a replica may do is decided only by the table in**
``protocol/health/conditions.py``, from which the list ``forbidden`` is derived. ``Standing`` is the
same answer in the form in which it is sent to other nodes.

Only ``Partitions`` modifies these objects. For speed, the request path reads the role and the reap
generation from flat lists: ``current``, ``writable``, ``owned`` and ``synced``.
"""

from collections.abc import Callable, Iterable
from enum import Enum, IntEnum, auto
from struct import Struct
from typing import Final

from kvorum.model.cluster.topology import Topology, skipped_nodes
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.keyspace import (
    KEY_COMPLETE,
    KEY_EPOCH,
    KEY_LOST,
    KEY_UNADOPTED,
    SPACE_GENERATIONS,
)
from kvorum.protocol.replicas.actions import HAND_OVER, READ, READ_QUORUM
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages.listing import Standing

# A placeholder in the list of members that a replica must sync with. It means "any member that has
# all of the partition's records". Syncing within the region is not always enough, because a write
# that all local replicas have missed exists only in another region.
ANY_COMPLETE_REPLICA: Final = 0
# The initial reap generation of every partition. The generation increases before each removal of
# tombstones, so that delayed records from before the removal can be refused.
FIRST_GENERATION: Final = 0
# Stored in place of a partition's reap generation while this node does not serve the partition.
NOT_READY: Final = -1

_generations: Final = Struct("<QQ")


class ReplicaRole(IntEnum):
    """The role that the topology gives this node for a partition."""

    NONE = 0
    DRAINING = 1  # A former owner that sends its data to the new owners, and accepts no writes.
    FALLBACK = 2  # Stores hints for unavailable owners.
    # A future or former owner during a move. It receives every write but does not coordinate.
    PENDING = 3
    OWNER = 4


class ReplicaState(IntEnum):
    """The state of this node's replica of a partition."""

    ABSENT = 0  # Not assigned to this node. Records left from an earlier topology are not served.
    # The replica is new, and has not yet learned the partition's reap generation from the other
    # nodes. It accepts no reads or writes.
    INITIALIZING = 1
    # After a restart, the replica waits for another node to confirm that it has missed no tombstone
    # removal. It accepts no reads or writes.
    VERIFYING = 2
    SERVING = 4  # Accepts writes and serves reads, although it may still be catching up.
    # The replica has missed a tombstone removal, so it might contain deleted values. Its records
    # are being set aside, and the replica will then be refilled from the other owners.
    STALE = 5


class ReplicaUse(Enum):
    """The purpose of a read, which determines the roles in which this node may serve it."""

    OWNER_READ = auto()  # A client's read, which only an owner serves.
    COPY = auto()  # A backup's read, which any replica that takes part in anti-entropy serves.
    HINTS = auto()  # A read of hints or by a substitute, which a node serves in any role.


class Partition:
    """This node's view of one partition. Only ``Partitions`` may modify it."""

    __slots__ = (
        "awaited",
        "complete",
        "dropped",
        "generation",
        "lost_at",
        "number",
        "owners",
        "role",
        "stale_proof",
        "state",
        "synced_regions",
        "unsynced_owners",
    )  # fmt: skip

    def __init__(self, number: int, owners: tuple[int, ...]) -> None:
        self.number = number
        # The owners' member ids, in the order of the preference list.
        self.owners = owners
        self.role = ReplicaRole.NONE
        self.state = ReplicaState.ABSENT
        # The partition's reap generation on this node. It increases before each removal of
        # tombstones, and records that were read under a lower generation are refused.
        self.generation = FIRST_GENERATION
        # The latest reap generation in which records are known to have been removed. A replica that
        # never reached this generation has missed that removal.
        self.dropped = FIRST_GENERATION
        # Whether this store has held all records of the partition at some time.
        self.complete = False
        # The members with which this replica must still run anti-entropy, because they might have
        # writes that it lacks.
        self.awaited: tuple[int, ...] = ()
        # While the replica awaits only ``ANY_COMPLETE_REPLICA``: the members that have supplied all
        # records of their own regions.
        self.synced_regions: tuple[int, ...] = ()
        # During a move: the owners that this node has not synced with since the partition's
        # assignment last changed.
        self.unsynced_owners: tuple[int, ...] = ()
        # The node's count of data loss events (``CatchUp.losses``) when this partition last lost
        # records.
        self.lost_at = 0
        # Evidence from another node that this replica has missed a tombstone removal, or None. The
        # evidence is kept here if it arrives while the store is not writable. It consists of the
        # reported ``generation`` and ``dropped``.
        self.stale_proof: tuple[int, int] | None = None

    def awaits(self, member: int) -> bool:
        """Return whether this node must still sync the partition with ``member``."""
        return (
            member in self.awaited
            or member in self.unsynced_owners
            or ANY_COMPLETE_REPLICA in self.awaited
        )


class Partitions:
    """The state of all partitions on this node, under the current topology."""

    def __init__(self, shared: SharedState) -> None:
        """Load the state of each partition from the store."""
        ring = shared.ring
        self._store = shared.store
        self.ring = ring
        self.me = shared.me
        self._all: dict[int, Partition] = {}
        # Indexes of the partitions in certain states, by partition number.
        self.initializing: dict[int, Partition] = {}
        self.verifying: dict[int, Partition] = {}
        self.stale: dict[int, Partition] = {}
        # The partitions that might be missing writes until this node has run anti-entropy with the
        # members in ``Partition.awaited``.
        self.awaiting: dict[int, Partition] = {}
        # The moving partitions that this node has not yet synced with all owners
        # (``Partition.unsynced_owners``).
        self.with_unsynced_owners: dict[int, Partition] = {}
        # The next four lists are indexed by partition. An item is the partition's reap generation
        # if this node serves the partition in a certain way, and ``NOT_READY`` otherwise.
        # ``current`` covers the partitions that this node serves in any role.
        self.current = [NOT_READY] * ring.partitions
        # For each partition, the reap generation if this node stores the partition's writes as
        # records and not as hints. Otherwise ``NOT_READY``.
        self.writable = [NOT_READY] * ring.partitions
        # For each partition, the reap generation if this node serves the partition as an owner.
        # Otherwise ``NOT_READY``.
        self.owned = [NOT_READY] * ring.partitions
        # For each partition, the reap generation if this node takes part in the partition's
        # anti-entropy. Otherwise ``NOT_READY``.
        self.synced = [NOT_READY] * ring.partitions
        # For each partition, the epoch in which the partition's assignment last changed, or 0 if it
        # has never changed. Requests from a coordinator with an older topology are refused.
        self.epochs = [0] * ring.partitions
        # For each partition, 1 if the replica may lack acknowledged writes.
        self.behind = [0] * ring.partitions
        # For each partition, the actions that the node's conditions forbid. ``Conditions`` derives
        # them when ``on_change`` passes it a partition whose state has changed.
        self.forbidden = [0] * ring.partitions
        self.on_change: Callable[[int], None] = lambda number: None
        # Partitions that are no longer assigned to this node and whose records must still be
        # deleted.
        self._unassigned: list[int] = []
        # A bitmap with each partition's ``complete`` flag, in its stored format. The bitmap is
        # updated in place, because rebuilding it for each write would be slow: it is written
        # thousands of times if all replicas on a disk turn out to be stale.
        self._complete = bytearray(ring.partitions + 7 >> 3)
        # The partitions that have lost records to damage and have not caught up since, even if the
        # node has restarted in between.
        lost = self._store.get(KEY_LOST) or b""
        self.damaged = {number for number in range(ring.partitions) if is_set(lost, number)}
        self._load()

    def _load(self) -> None:
        store, ring = self._store, self.ring
        end = SPACE_GENERATIONS + b"\xff" * 3
        for key, encoded in store.scan(SPACE_GENERATIONS, end, ring.partitions + 1):
            partition = self.get(int.from_bytes(key[len(SPACE_GENERATIONS) :], "big"))
            partition.generation, partition.dropped = _generations.unpack(encoded)
        unadopted = store.get(KEY_UNADOPTED)
        alone = len(ring.member_ids) == 1
        # Detect a node that has run as the only member of its cluster. Such a node has never stored
        # the list of uninitialized partitions, and has no reap generations to learn from other
        # nodes.
        was_alone = (
            unadopted is None
            and store.start_count > 1
            and bool(store.scan(SPACE_RECORDS, SPACE_HINTS, 1))
        )
        epoch = int.from_bytes(store.get(KEY_EPOCH) or b"\1", "little")
        complete_flags = store.get(KEY_COMPLETE) or b""
        for number in range(ring.partitions):
            self._update_epoch(number)
            if ring.partition_epoch(number) > epoch:
                # The partition's assignment changed while this node was down. The previous owners
                # were not stored, so treat the partition as reassigned.
                self._reassign(self.get(number))
                continue
            role = self._compute_role(number)
            if role == ReplicaRole.NONE:
                continue
            partition = self.get(number)
            partition.role = role
            self._set_complete(partition, is_set(complete_flags, number))
            self._require_move_syncs(partition)
            known = alone or was_alone if unadopted is None else not is_set(unadopted, number)
            if not known:
                self.set_state(partition, ReplicaState.INITIALIZING)
            elif alone or store.start_count == 1:
                self.open(partition)
            else:
                self.set_state(partition, ReplicaState.VERIFYING)
        if ring.epoch != epoch:
            self._store_epoch()
        elif self.initializing and unadopted is None:
            self.store_initializing()

    def get(self, number: int) -> Partition:
        """Return the partition with this number, whether or not it is assigned to this node."""
        partition = self._all.get(number)
        if partition is None:
            partition = self._all[number] = Partition(number, self.ring.owners(number))
        return partition

    def role_in(self, number: int) -> ReplicaRole:
        """Return this node's role for a partition."""
        partition = self._all.get(number)
        return ReplicaRole.NONE if partition is None else partition.role

    def standing(self, number: int, use: ReplicaUse = ReplicaUse.OWNER_READ) -> Standing:
        """Return whether this node's replica may serve a read, and how complete the result is.

        A read that takes several steps must ask afterwards, because the partition can move away or
        lose records in between. For speed, a get tests the same lists directly.
        """
        if use is ReplicaUse.OWNER_READ:
            generations = self.owned
        else:
            generations = self.synced if use is ReplicaUse.COPY else self.current
        if not 0 <= number < len(generations) or generations[number] == NOT_READY:
            return Standing.UNUSABLE
        forbidden = self.forbidden[number]
        if forbidden & (HAND_OVER if use is ReplicaUse.COPY else READ):
            return Standing.UNUSABLE
        if not forbidden & READ_QUORUM:
            return Standing.COMPLETE
        if ANY_COMPLETE_REPLICA in self.get(number).awaited:
            return Standing.UNFILLED
        return Standing.CATCHING_UP

    def serves(self, number: int, use: ReplicaUse = ReplicaUse.OWNER_READ) -> bool:
        """Return whether this node's replica may serve a read that tolerates missing writes."""
        return self.standing(number, use) is not Standing.UNUSABLE

    def held(self) -> Iterable[Partition]:
        """Return the partitions that are assigned to this node."""
        return [
            partition for partition in self._all.values() if partition.state != ReplicaState.ABSENT
        ]

    def entered(self) -> Iterable[Partition]:
        """Return the partitions whose reap generation was ever raised to remove tombstones.

        This includes partitions that are not assigned to this node.
        """
        return [partition for partition in self._all.values() if partition.generation]

    @property
    def not_ready(self) -> int:
        """The number of partitions that are assigned to this node but not served yet."""
        return len(self.initializing) + len(self.verifying) + len(self.stale)

    # Topology changes.

    def change(self, topology: Topology) -> list[int]:
        """Apply a newer topology, and return the partitions whose assignment has changed.

        This is the only way to change the topology. Where this node starts to receive a partition's
        writes, it must sync with all owners before it counts toward read quorums. Where it is no
        longer assigned, it stops serving the records. If the cluster itself has moved the
        partition, the node also deletes the records, because every owner has them by then.
        """
        had_far = bool(self.ring.remote_entries)
        changed = self.ring.apply_topology(topology)
        if had_far and not self.ring.remote_entries:
            for partition in list(self.awaiting.values()):
                # The last remote region has been removed, so stop waiting to sync with a replica in
                # another region.
                self._stop_waiting_for(partition, ANY_COMPLETE_REPLICA)
        if self.ring.remote_entries and not had_far:
            # The topology now has other regions, so a replica that is still fetching missed writes
            # may also need records from those regions. This happens when a node with a new disk
            # starts with the initial topology, which has only one region.
            for partition in list(self.awaiting.values()):
                self._await_new(partition, partition.awaited)
        for number in changed:
            self._update_epoch(number)
            self._reassign(self.get(number))
        self._store_epoch()
        return changed

    def _update_epoch(self, number: int) -> None:
        entry_epoch = self.ring.partition_epoch(number)
        self.epochs[number] = entry_epoch if is_agreed(self.ring.topology) else 0

    def _compute_role(self, number: int) -> ReplicaRole:
        """Compute this node's role for a partition from the topology."""
        entry, me = self.ring.entries[number], self.me
        if me in entry.owners:
            return ReplicaRole.OWNER
        if me in entry.next_owners or me in entry.last_owners:
            return ReplicaRole.PENDING
        if me in entry.keepers:
            return ReplicaRole.DRAINING
        return ReplicaRole.FALLBACK if me in self.ring.fallbacks(number) else ReplicaRole.NONE

    def _reassign(self, partition: Partition) -> None:
        """Update a partition after its assignment in the topology has changed."""
        ring, number = self.ring, partition.number
        previous_role, last_owners = partition.role, partition.owners
        role = partition.role = self._compute_role(number)
        partition.owners = ring.owners(number)
        self._require_move_syncs(partition)
        if role >= ReplicaRole.PENDING:
            if previous_role >= ReplicaRole.PENDING:
                skipped = skipped_nodes(ring.entries[number])
                awaited = [
                    member
                    for member in partition.awaited
                    if member == ANY_COMPLETE_REPLICA
                    or (member in self._record_holders(number) and member not in skipped)
                ]
                if not (is_agreed(ring.topology) and partition.complete):
                    # Either the topology was edited by hand, so that the new owners lack the data,
                    # or this replica lacks it, as on a new disk that began with an old topology.
                    awaited += [member for member in partition.owners if member not in last_owners]
                self.await_members(partition, tuple(awaited))
            else:
                self._set_complete(partition, False)
                self._await_new(
                    partition,
                    partition.owners if ring.next_owners(number) else self._record_holders(number),
                )
        else:
            self._set_complete(partition, False)
            self.await_members(partition, ())
        if role == ReplicaRole.NONE:
            self.set_state(partition, ReplicaState.ABSENT)
            if is_agreed(ring.topology):
                self._forget(partition)
        elif partition.state == ReplicaState.SERVING:
            # Recompute the per-partition lists that are consulted for every request, because the
            # lists depend on this node's role.
            self.open(partition)
        elif partition.state == ReplicaState.ABSENT:
            low, high = ring.partition_range(number)
            has_copy = partition.generation or self._store.scan(low, high, 1)
            self.set_state(
                partition, ReplicaState.VERIFYING if has_copy else ReplicaState.INITIALIZING
            )

    def _require_move_syncs(self, partition: Partition) -> None:
        """Record which owners this node must sync with because the partition is moving."""
        next_owners = self.ring.next_owners(partition.number)
        moves = self.me in next_owners or partition.role == ReplicaRole.DRAINING
        remote: tuple[int, ...] = ()
        if partition.role == ReplicaRole.OWNER:  # Only owners run anti-entropy with other regions.
            remote = tuple(
                [member for member in partition.unsynced_owners if self.ring.is_remote(member)]
            )
        self.require_sync(partition, remote + partition.owners if moves else remote)

    def require_sync(self, partition: Partition, members: tuple[int, ...]) -> None:
        """Require anti-entropy with these members, without excluding the replica from reads."""
        partition.unsynced_owners = self._without_self(members)
        if partition.unsynced_owners:
            self.with_unsynced_owners[partition.number] = partition
        else:
            self.with_unsynced_owners.pop(partition.number, None)

    def _record_holders(self, number: int) -> tuple[int, ...]:
        """Return the members that may store records of a partition, not counting hints."""
        return self.ring.write_replicas(number) + self.ring.keepers(number)

    def _without_self(self, members: tuple[int, ...]) -> tuple[int, ...]:
        others = dict.fromkeys(members)
        others.pop(self.me, None)
        return tuple(others)

    def _forget(self, partition: Partition) -> None:
        """Schedule the local replica for deletion and reset its state. The owners have the data."""
        self._unassigned.append(partition.number)
        if partition.generation:
            partition.generation = partition.dropped = FIRST_GENERATION
            self._store.delete(SPACE_GENERATIONS + partition.number.to_bytes(2, "big"))

    def pop_unassigned(self) -> list[int]:
        """Return and clear the list of partitions that are no longer assigned to this node."""
        left, self._unassigned = self._unassigned, []
        return left

    def _store_epoch(self) -> None:
        """Store the per-partition state that depends on the topology, then the topology version."""
        self.store_initializing()
        self.store_complete_flags()
        self._store.put(KEY_EPOCH, self.ring.epoch.to_bytes(8, "little"))

    # State transitions.

    def set_state(self, partition: Partition, state: ReplicaState) -> None:
        """Set the state of this node's replica, and update the lists that are derived from it."""
        number = partition.number
        for index in (self.initializing, self.verifying, self.stale):
            index.pop(number, None)
        partition.state = state
        partition.stale_proof = None
        role, generation = partition.role, partition.generation
        if state != ReplicaState.SERVING:
            role, generation = ReplicaRole.NONE, NOT_READY
        self.current[number] = generation
        self.writable[number] = generation if role >= ReplicaRole.PENDING else NOT_READY
        self.owned[number] = generation if role == ReplicaRole.OWNER else NOT_READY
        copied = role >= ReplicaRole.PENDING or role == ReplicaRole.DRAINING
        self.synced[number] = generation if copied else NOT_READY
        if state == ReplicaState.INITIALIZING:
            self.initializing[number] = partition
        elif state == ReplicaState.VERIFYING:
            self.verifying[number] = partition
        elif state == ReplicaState.STALE:
            self.stale[number] = partition
        self.on_change(number)

    def open(self, partition: Partition) -> None:
        """Start serving the partition."""
        self.set_state(partition, ReplicaState.SERVING)

    # Reap generations.

    def adopt(self, partition: Partition, generation: int, dropped: int) -> None:
        """Set a new replica's reap generation to the one that the other nodes have reported."""
        partition.generation = generation
        self.record_drop(partition, dropped)

    def enter(self, partition: Partition, generation: int, dropped: int) -> None:
        """Raise the partition's reap generation, in a single write-ahead log entry."""
        assert generation > partition.generation
        self.adopt(partition, generation, dropped)
        self.open(partition)

    def record_drop(self, partition: Partition, dropped: int) -> None:
        """Store the partition's reap generation, and the latest one that removed records.

        The latter, ``dropped``, never decreases.
        """
        partition.dropped = max(partition.dropped, dropped)
        state = _generations.pack(partition.generation, partition.dropped)
        self._store.put(SPACE_GENERATIONS + partition.number.to_bytes(2, "big"), state)

    def store_initializing(self) -> None:
        """Store the set of partitions that are INITIALIZING."""
        self._store.put(KEY_UNADOPTED, self.bitmap(self.initializing))

    def bitmap(self, partitions: Iterable[int]) -> bytes:
        """Return a bitmap with one bit for each partition, in which the given
        partitions are set.
        """
        bits = bytearray((self.ring.partitions + 7) >> 3)
        for number in partitions:
            bits[number >> 3] |= 1 << (number & 7)
        return bytes(bits)

    # Catching up.

    def await_members(self, partition: Partition, members: tuple[int, ...]) -> None:
        """Set the members that the replica must still sync with.

        If there are none, the replica is marked as having all of the partition's records.
        """
        number = partition.number
        awaited = partition.awaited = self._without_self(members) if members else ()
        partition.synced_regions = ()
        self.behind[number] = 1 if awaited else 0
        if awaited:
            self.awaiting[number] = partition
        else:
            self.awaiting.pop(number, None)
            if number in self.damaged and self._store.writable:
                self.damaged.remove(number)
                self._store_damaged()
            if partition.role >= ReplicaRole.PENDING:
                self._set_complete(partition, True)
        self.on_change(number)

    def await_all(self, partition: Partition) -> None:
        """Require anti-entropy with every member that may have records that this node lacks."""
        number = partition.number
        if partition.role >= ReplicaRole.PENDING:
            self._await_new(partition, self._record_holders(number))
        self._require_move_syncs(partition)

    def _await_new(self, partition: Partition, members: tuple[int, ...]) -> None:
        """Require anti-entropy with these members before the replica counts toward read quorums.

        A replica that has never had all of the partition's records must also sync with some replica
        that has them all.
        """
        if self.ring.remote_entries and not partition.complete:
            members += (ANY_COMPLETE_REPLICA,)
        self.await_members(partition, members)

    def on_synced(self, partition: Partition, member: int, is_whole: bool = False) -> None:
        """Record that anti-entropy with a member has finished.

        The run must have begun under the partition's current assignment. ``is_whole`` says that the
        member had all of the partition's records at that time.
        """
        if member in partition.unsynced_owners:
            partition.unsynced_owners = tuple(
                owner for owner in partition.unsynced_owners if owner != member
            )
            if not partition.unsynced_owners:
                del self.with_unsynced_owners[partition.number]
        self._stop_waiting_for(partition, member)
        if is_whole:
            self._stop_waiting_for(partition, ANY_COMPLETE_REPLICA)

    def on_region_synced(self, partition: Partition, member: int) -> None:
        """Record anti-entropy with a member that had all records of its own region.

        A new cluster has no complete replica. One becomes complete once it has synced in this way
        with every region, because no node can then have a record that it lacks.
        """
        number = partition.number
        if not self.waits_only_for_remote(number):
            return
        if member not in partition.synced_regions:
            partition.synced_regions += (member,)
        if all(
            any(owner in partition.synced_regions for owner in entries[number].owners)
            for entries in self.ring.remote_entries
        ):
            self._stop_waiting_for(partition, ANY_COMPLETE_REPLICA)

    def waits_only_for_remote(self, number: int) -> bool:
        """Return whether a replica has synced with its own region, but needs another region too."""
        return self.get(number).awaited == (ANY_COMPLETE_REPLICA,)

    def may_need_remote_read(self, key: bytes, are_behind: bool) -> bool:
        """Return whether the latest version of a key may exist only in another region.

        An owner knows whether it still needs records from another region. A fallback node cannot
        know that, so it assumes so whenever the owners that responded are catching up
        (``are_behind``).
        """
        partition = self.get(self.ring.partition_of_engine_key(key))
        if partition.role < ReplicaRole.PENDING:
            return are_behind and bool(self.ring.remote_entries)
        return ANY_COMPLETE_REPLICA in partition.awaited

    def _stop_waiting_for(self, partition: Partition, member: int) -> None:
        if member in partition.awaited:
            remaining = tuple(awaited for awaited in partition.awaited if awaited != member)
            self.await_members(partition, remaining)

    def mark_damaged(self, partition: Partition) -> None:
        """Store that a replica has lost records to damage. Catching up removes the mark."""
        if partition.awaited and partition.number not in self.damaged:
            self.damaged.add(partition.number)
            self._store_damaged()

    def _store_damaged(self) -> None:
        if self.damaged:
            self._store.put(KEY_LOST, self.bitmap(self.damaged))
        else:
            self._store.delete(KEY_LOST)

    def clear_complete(self, partitions: Iterable[Partition]) -> None:
        """Mark these partitions as incomplete, because records may have been lost."""
        for partition in partitions:
            self._set_complete(partition, False)
        self.store_complete_flags()

    def _set_complete(self, partition: Partition, complete: bool) -> None:
        partition.complete = complete
        number = partition.number
        if complete:
            self._complete[number >> 3] |= 1 << (number & 7)
        else:
            self._complete[number >> 3] &= ~(1 << (number & 7))

    @property
    def complete_flags(self) -> bytes:
        """A bitmap of the partitions for which this store has at some time held all records."""
        return bytes(self._complete)

    def store_complete_flags(self) -> None:
        """Store the bitmap of complete partitions, if it has changed and the store is writable."""
        marks = self.complete_flags
        if self._store.writable and marks != (self._store.get(KEY_COMPLETE) or bytes(len(marks))):
            self._store.put(KEY_COMPLETE, marks)


def is_agreed(topology: Topology) -> bool:
    """Return whether this topology was agreed by the cluster, and not written by an operator."""
    return bool(topology.previous)


def is_set(bits: bytes | bytearray, number: int) -> bool:
    """Return a partition's bit in a bitmap. Bits beyond the end of the bitmap count as unset."""
    return number >> 3 < len(bits) and bool(bits[number >> 3] >> (number & 7) & 1)

"""Tracks which partitions may lack acknowledged writes, and which members can supply them.

After a crash, or on a new disk, a node may lack writes that it has acknowledged. It accepts new
writes immediately and counts toward ``w``. But it counts toward ``r`` for a partition only after it
has run anti-entropy with *every* other owner, because any of them may hold the only replica of a
write that reached a disk. Until then the partition is **catching up**, and the node's responses to
gets say so. The same applies when a node becomes an owner. While a partition moves, the owners that
remain also sync with all the others, because any of them may hold the only replica of a write.

Each partition also has a durable **complete flag**, which says that this store has held all of the
partition's records at some time. A crash does not clear the flag. A replica without the flag must
also sync with a complete replica, if necessary in another region. Otherwise, if all disks of a
region were replaced, its empty replicas would agree with each other that they lack nothing.

A clean shutdown writes the outstanding anti-entropy runs to the checkpoint for the next start.

An empty store cannot tell whether it is the member's first store or replaces a lost disk. Its peers
cannot tell either, because the nodes that knew the lost store may be down or may have new disks
too. Only the command that creates a cluster knows, and it says so at each node's first start
(``mark_first_store``). Such a member has never acknowledged a write, so it starts as if after a
clean shutdown with nothing to catch up on. A new cluster is therefore fully available even if one
node never starts.
"""

from collections.abc import Callable, Collection
from typing import Final

import msgspec

from kvorum.model.cluster.ring import Ring
from kvorum.protocol.replicas.partition_state import ANY_COMPLETE_REPLICA, Partitions, ReplicaRole
from kvorum.protocol.replicas.table_stats import EncodedTableStats
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.store import Store

# Minimum size in bytes of a partition's bit mask of owners. The mask is larger if there are more
# than 15 owners.
MASK_BYTES: Final = 2
LATEST_EPOCH: Final = 1 << 62  # A value greater than any real epoch.


class Checkpoint(msgspec.Struct, array_like=True):
    """The state that a clean shutdown saves for the next start."""

    # The hashes in the leaves of the Merkle trees, 64 bits each, or empty if some hashes were
    # unknown.
    leaves: bytes = b""
    # For each partition, a bit mask of the owners with which this node must still run anti-entropy
    # (see ``CatchUp.encoded``). If the field is empty, every partition must sync with all owners.
    awaited: bytes = b""
    # Compatibility with data of 0.2.0: its checkpoints have this field, which is now ignored.
    noted: list[bytes] = msgspec.field(default_factory=list)
    # Compatibility with data of 0.2.0: its checkpoints have this field, which is now ignored.
    due: list[tuple[int, int]] = msgspec.field(default_factory=list)
    # Compatibility with data of 0199deb: its checkpoints have this field, which is now ignored.
    sizes: list[tuple[bytes, int, int]] | None = None
    # The statistics of each table, or None if they are unknown.
    table_stats: list[EncodedTableStats] | None = None
    # Compatibility with data of 0.2.0: its checkpoints have this field, which is now ignored.
    expiry: object = None


def encode_checkpoint(checkpoint: Checkpoint) -> bytes:
    return msgspec.msgpack.encode(checkpoint)


def decode_checkpoint(encoded: bytes) -> Checkpoint:
    """Decode a checkpoint. Returns an empty one if it is missing or this release cannot read it."""
    try:
        return msgspec.msgpack.decode(encoded, type=Checkpoint)
    except msgspec.DecodeError:
        return Checkpoint()


def mark_first_store(store: Store, ring: Ring) -> None:
    """Declare that ``store`` is the member's first data store, and replaces no lost disk.

    The member then cannot have lost any write, so it need not catch up. This has no effect on a
    store that existed before the current start.
    """
    if store.start_count == 1:
        empty_masks = bytes(_mask_bytes(ring) * ring.partitions)
        store.checkpoint = encode_checkpoint(Checkpoint(awaited=empty_masks))


def _mask_bytes(ring: Ring) -> int:
    return max(MASK_BYTES, ring.n + 8 >> 3)


class CatchUp:
    """Tracks the anti-entropy runs that this node's partitions need before they serve reads."""

    def __init__(self, shared: SharedState, partitions: Partitions, awaited: bytes) -> None:
        """Restore from the checkpoint which members each partition must still sync with.

        ``awaited`` is empty if there was no clean shutdown.
        """
        self._shared = shared
        self._partitions = partitions
        # Called when a run has ended the wait of the last partition.
        self.on_finished: Callable[[], None] = lambda: None
        # The number of events since startup, such as a damaged record, in which this node might
        # have lost data.
        self.losses = 0
        # The value of ``losses`` after the latest possible data loss that affected all partitions.
        self._lost_all = 0
        ring = partitions.ring
        size = self._mask_bytes = _mask_bytes(ring)
        if len(awaited) == size * ring.partitions:
            for partition in partitions.held():
                offset = size * partition.number
                mask = int.from_bytes(awaited[offset : offset + size], "little")
                owners = partition.owners
                if partition.awaited or partition.role < ReplicaRole.PENDING:
                    # Ignore the saved state of this partition. Either its owners have changed since
                    # the shutdown, and it is already waiting to sync with the new owners, or this
                    # node does not receive its writes and need not sync.
                    continue
                if mask >> len(owners):
                    partitions.await_all(partition)
                else:
                    remaining = [owner for offset, owner in enumerate(owners) if mask >> offset & 1]
                    partitions.await_members(partition, tuple(remaining))
            partitions.store_complete_flags()
        else:
            self.await_all()

    def await_all(self) -> None:
        """Require anti-entropy for all partitions, because any of them might lack records."""
        self.losses += 1
        self._lost_all = self.losses
        for partition in self._partitions.held():
            self._partitions.await_all(partition)

    def clear_complete_flags(self) -> None:
        """Mark all partitions as incomplete, because records may have been lost."""
        self._partitions.clear_complete(self._partitions.held())
        self.await_all()

    def clear_complete_flag(self, number: int) -> None:
        """Mark a partition as incomplete, because its local replica was found to be stale."""
        self._partitions.clear_complete([self._partitions.get(number)])
        self.on_record_lost(number)

    def on_record_lost(self, number: int) -> None:
        """Require anti-entropy for a partition, because its local replica has lost a record."""
        self.losses += 1
        partition = self._partitions.get(number)
        partition.lost_at = self.losses
        self._partitions.await_all(partition)

    def on_record_damaged(self, number: int) -> None:
        """Like ``on_record_lost``, for a loss of which the store will show no other trace.

        Without a stored mark, a restart would make the replica look as if it had merely crashed
        (``health/synced_writes.py``).
        """
        self.on_record_lost(number)
        self._partitions.mark_damaged(self._partitions.get(number))

    def require_sync_with(self, number: int, members: tuple[int, ...]) -> None:
        """Require a new anti-entropy run with each of these members. Earlier runs do not count."""
        self.losses += 1
        partition = self._partitions.get(number)
        partition.lost_at = self.losses
        self._partitions.require_sync(partition, members)

    def on_data_open(self, member: int) -> None:
        """Repeat the handovers to an owner, which may have lost their records in a crash.

        The owner's confirmation that everything is on its disk covers only its present process.
        """
        partitions = self._partitions
        for partition in map(partitions.get, partitions.ring.unsettled()):
            is_synced = member in partition.owners and member not in partition.unsynced_owners
            if partition.role == ReplicaRole.DRAINING and is_synced:
                self.require_sync_with(partition.number, (*partition.unsynced_owners, member))

    @property
    def count(self) -> int:
        """The number of partitions that are catching up."""
        return len(self._partitions.awaiting)

    @property
    def unreachable_awaited(self) -> list[int]:
        """The unreachable members for which the partitions that this node owns are waiting."""
        awaited = {
            member
            for partition in self._partitions.awaiting.values()
            if partition.role == ReplicaRole.OWNER
            for member in partition.awaited
            if member != ANY_COMPLETE_REPLICA
        }
        return [member for member in sorted(awaited) if not self._shared.env.reaches(member)]

    def waits_for(self, member: int) -> bool:
        """Return whether any partition still needs an anti-entropy run with this member."""
        partitions = self._partitions
        return any(
            partition.awaits(member)
            for partitions_by_number in (partitions.awaiting, partitions.with_unsynced_owners)
            for partition in partitions_by_number.values()
        )

    def waiting_for(self, member: int) -> list[int]:
        """Return the partitions that still need an anti-entropy run with this member."""
        partitions = self._partitions
        waiting = partitions.awaiting | partitions.with_unsynced_owners
        return [number for number, partition in waiting.items() if partition.awaits(member)]

    @property
    def busy(self) -> bool:
        """Whether any partition still needs an anti-entropy run."""
        return bool(self.count or self._partitions.with_unsynced_owners)

    def on_synced(
        self,
        member: int,
        numbers: list[int],
        losses: int = -1,
        epoch: int = LATEST_EPOCH,
        whole: Collection[int] = (),
        regional: Collection[int] = (),
    ) -> int:
        """Record that partitions were synced with ``member``, and return how many have caught up.

        ``losses`` is the value of ``self.losses`` when the anti-entropy run began, or -1 for the
        current value. A partition that has lost a record since then must sync again, because the
        record may have been compared before it was lost.

        ``epoch`` is the topology epoch in which the run began. A partition whose owners have
        changed since then must also sync again. Until that change, ``member`` could accept writes
        that reached only the previous owners.

        ``whole`` lists the partitions for which ``member`` had all records, and ``regional`` those
        for which it had all records of its own region.
        """
        shared = self._shared
        if losses < 0:
            losses = self.losses
        if losses < self._lost_all:
            return 0
        partitions = self._partitions
        done, was_busy = 0, self.busy
        for number in numbers:
            partition = partitions.get(number)
            if (
                partition.awaits(member)
                and partition.lost_at <= losses
                and partitions.epochs[number] <= epoch
            ):
                was_behind = partitions.behind[number]
                if number in regional:
                    partitions.on_region_synced(partition, member)
                partitions.on_synced(partition, member, number in whole)
                done += was_behind > partitions.behind[number]
        if done:
            shared.env.counters.caught_up += done
            self._partitions.store_complete_flags()
        if was_busy and not self.busy:
            self.on_finished()
        return done

    def encoded(self) -> bytes:
        """Encode, for the checkpoint, the members that each partition must still sync with.

        Each partition has a bit mask with one bit per owner. One extra bit means that the partition
        also waits for members that are not owners. It must then sync with all members that may have
        its records after the restart.
        """
        size = self._mask_bytes
        masks = bytearray(size * self._partitions.ring.partitions)
        for partition in self._partitions.held():
            owners = partition.owners
            mask = sum(
                1 << position for position, owner in enumerate(owners) if owner in partition.awaited
            )
            if mask.bit_count() < len(partition.awaited):
                mask = 1 << len(owners)
            position = size * partition.number
            masks[position : position + size] = mask.to_bytes(size, "little")
        return bytes(masks)

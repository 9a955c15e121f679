"""Tracks which partitions may lack acknowledged writes, and which members can supply them.

After an unclean stop, or on a new disk, a node may lack writes that it has acknowledged. It takes
new writes at once and counts for ``w``. It counts for ``r`` in a partition only after it has
exchanged with *every* other owner, since any of them may have the only copy that reached a disk.
Until then the partition is **behind**, and the node's answers to gets say so. The same holds where
a node becomes an owner. While a partition moves, those who stay owners exchange with all others,
too, as any of them may have the only copy of a write (``Partition.unmet``).

Each partition also has a durable **complete mark**: this store has once held all of its records. An
unclean stop does not clear the mark.

A clean stop writes the outstanding exchanges to the checkpoint, for the next start.

An empty store cannot tell whether it is the first one of its member or replaces a lost disk. Nor
can those whom it reaches: whoever met the lost store may be away, or have a new disk, too. But
whoever founds a cluster knows, and says so at the first start of each node (``note_first_store``).
No store of such a member has ever acknowledged a write, so it begins like one that has stopped
cleanly with nothing to catch up on, and a new cluster is whole even if one node never starts.
"""

from collections.abc import Collection
from typing import Final

import msgspec

from kvorum.model.cluster.ring import Ring
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import Part
from kvorum.protocol.replicas.table_stats import Encoded
from kvorum.storage.store import Store

MASK_BYTES: Final = 2  # of a partition's mask of owners; more if it has more than 15 owners
LATEST: Final = 1 << 62  # an epoch above all


class Checkpoint(msgspec.Struct, array_like=True):
    """The notes that a clean stop leaves for the next start."""

    leaves: bytes = b""  # of the hash trees, u64 each; empty: some were unknown
    awaited: bytes = b""  # a mask of owners for each partition (``CatchUp.encoded``); empty: all
    noted: list[bytes] = msgspec.field(default_factory=list)  # engine keys of records to be reaped
    # Partitions with more records to be reaped, and from which wall clock on.
    due: list[tuple[int, int]] = msgspec.field(default_factory=list)
    sizes: list[tuple[bytes, int, int]] | None = None  # for releases that know no ``inventory``
    inventory: list[Encoded] | None = None  # None: unknown


def encode_checkpoint(checkpoint: Checkpoint) -> bytes:
    """Return the checkpoint as msgpack."""
    return msgspec.msgpack.encode(checkpoint)


def decode_checkpoint(encoded: bytes) -> Checkpoint:
    """Return the checkpoint, or an empty one if there is none that this version understands."""
    try:
        return msgspec.msgpack.decode(encoded, type=Checkpoint)
    except msgspec.DecodeError:
        return Checkpoint()


def note_first_store(store: Store, ring: Ring) -> None:
    """Note that no store of this member has run before ``store``, so it lacks nothing.

    It has no effect on a store that was there before this start.
    """
    if store.start_count == 1:
        nobody = bytes(_mask_bytes(ring) * ring.partitions)
        store.checkpoint = encode_checkpoint(Checkpoint(awaited=nobody))


def _mask_bytes(ring: Ring) -> int:
    return max(MASK_BYTES, ring.n + 8 >> 3)


class CatchUp:
    """The outstanding exchanges of one node's partitions."""

    __slots__ = ("_core", "_lost_all", "_mask_bytes", "losses")

    def __init__(self, core: Core, awaited: bytes) -> None:
        """``awaited`` comes from the checkpoint of a clean stop; without one it is empty."""
        self._core = core
        partitions = core.partitions
        self.losses = 0  # events since the start in which records may have been lost
        self._lost_all = 0  # number of the last one that concerned all partitions
        ring = partitions.ring
        size = self._mask_bytes = _mask_bytes(ring)
        if len(awaited) == size * ring.partitions:
            for partition in partitions.held():
                place = size * partition.number
                mask = int.from_bytes(awaited[place : place + size], "little")
                owners = partition.owners
                if partition.awaited or partition.part < Part.TAKER:
                    continue  # In the first case its owners have changed since that stop.
                if mask >> len(owners):
                    partitions.await_all(partition)
                else:
                    left = [each for place, each in enumerate(owners) if mask >> place & 1]
                    partitions.await_members(partition, tuple(left))
            partitions.keep_complete()
        else:
            self.await_all()

    def await_all(self) -> None:
        """Require exchanges for all partitions: records may be missing in any of them."""
        self.losses += 1
        self._lost_all = self.losses
        for partition in self._core.partitions.held():
            self._core.partitions.await_all(partition)

    def forget_marks(self) -> None:
        """Clear all complete marks: this store may lack records that it once held."""
        self._core.partitions.forget_complete(self._core.partitions.held())
        self.await_all()

    def forget(self, number: int) -> None:
        """Clear the complete mark of a partition whose stale copy was taken out of use."""
        self._core.partitions.forget_complete([self._core.partitions.get(number)])
        self.miss(number)

    def miss(self, number: int) -> None:
        """Require exchanges for a partition that has lost a record."""
        self.losses += 1
        partition = self._core.partitions.get(number)
        partition.lost_at = self.losses
        self._core.partitions.await_all(partition)

    def meet(self, number: int, members: tuple[int, ...]) -> None:
        """Require exchanges with members that begin from now on."""
        self.losses += 1
        partition = self._core.partitions.get(number)
        partition.lost_at = self.losses
        self._core.partitions.meet(partition, members)

    @property
    def count(self) -> int:
        """The number of partitions that are behind."""
        return len(self._core.partitions.awaiting)

    def waits_for(self, member: int) -> bool:
        """Return whether an exchange with this member is outstanding for any partition."""
        partitions = self._core.partitions
        return any(
            each.awaits(member)
            for some in (partitions.awaiting, partitions.unmet)
            for each in some.values()
        )

    @property
    def busy(self) -> bool:
        """Whether any partition waits for an exchange."""
        return bool(self.count or self._core.partitions.unmet)

    def settle(
        self,
        member: int,
        numbers: list[int],
        losses: int = -1,
        epoch: int = LATEST,
        whole: Collection[int] = (),
    ) -> int:
        """Note that partitions were exchanged with ``member``; return how many have caught up.

        ``losses`` is the count when the exchange began, -1 for the present one. A partition that
        has lost a record since then stays behind: the record may have been compared before its
        loss. ``epoch`` is the topology epoch in which the exchange began. A partition whose entry
        is newer waits for another one: until then ``member`` could take writes that were counted
        among the holders of before. ``whole`` are those that were complete there.
        """
        core = self._core
        if losses < 0:
            losses = self.losses
        if losses < self._lost_all:
            return 0
        partitions = core.partitions
        done = 0
        for number in numbers:
            partition = partitions.get(number)
            if (
                partition.awaits(member)
                and partition.lost_at <= losses
                and partitions.epochs[number] <= epoch
            ):
                was_behind = partitions.behind[number]
                partitions.met(partition, member, number in whole)
                done += was_behind > partitions.behind[number]
        if done:
            core.env.counters.caught_up += done
            core.partitions.keep_complete()
        return done

    def encoded(self) -> bytes:
        """Return the outstanding exchanges for the checkpoint: a mask of owners per partition.

        A bit beyond the owners stands for everybody: other members are awaited, too.
        """
        size = self._mask_bytes
        masks = bytearray(size * self._core.partitions.ring.partitions)
        for partition in self._core.partitions.held():
            owners = partition.owners
            mask = sum(1 << place for place, each in enumerate(owners) if each in partition.awaited)
            if mask.bit_count() < len(partition.awaited):
                mask = 1 << len(owners)
            place = size * partition.number
            masks[place : place + size] = mask.to_bytes(size, "little")
        return bytes(masks)

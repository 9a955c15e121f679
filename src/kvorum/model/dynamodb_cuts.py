"""Cuts and undo values, which keep DynamoDB transactions whole in a failover.

Each record replicates to other regions on its own, so the region that survives a failover can have
any part of the latest transactions. In a cluster with several regions, each transaction therefore
belongs to a numbered period, called a **cut**. An item that the transaction changes keeps its old
value as an **undo value** of that cut. A failover keeps the cuts that the surviving region is known
to have completely, and reverts all later ones. Three rules make the result consistent:

1. A transaction's cut is at least that of every undo value in its items. A transaction that is kept
   thus never depends on one that is reverted.
2. The **cut record** in the catalog calls a cut *complete* in a region only when no transaction can
   join the cut any more, and the region has its locks and commit records.
3. An undo value is removed only when no region can have a cut record that reverts an item to it.

An item keeps only the first old value of each cut. While one of several secondary regions is down,
the cuts advance for the others. The region that is down *skips* those cuts, and needs only the
first undo value among them. So even a hot item has only a few undo values.
``dynamodb/operations/cut_rounds.py`` advances the cuts.

The high bits of a cut are its **generation**: the number of regions that had been declared lost
when the cut began. An undo value or a commit record of an earlier generation must be compared with
the cut record before it is used, because a failover may have reverted it.

An item with undo values has format 1: ``UNDO_PREFIX``, followed by ``Undo`` as a msgpack array. The
cut record has format 1: ``CutRecord`` as JSON.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from kvorum.model.cluster.regions import primary_region_of
from kvorum.model.cluster.topology import Topology

# No other stored item starts like this, because msgpack never uses the byte 0xC1.
UNDO_PREFIX: Final = b"\0\xc1undo\1"
CUT_RECORD_KEY: Final = (b"cuts", b"")  # The partition key and sort key in the catalog table.
GENERATION_SHIFT: Final = 40
# The name of an internal failure that is never sent to clients. A leader refuses to change an item
# until its undo values of an earlier generation have been checked.
UNDO_UNCHECKED: Final = "UndoUnchecked"


def generation_of(cut: int) -> int:
    return cut >> GENERATION_SHIFT


def first_cut(generation: int) -> int:
    return generation << GENERATION_SHIFT | 1


class RegionCuts(msgspec.Struct, frozen=True, array_like=True):
    """How far one region has followed the cuts."""

    # The next cut that can become complete here. The region skips the later ones until it has this.
    awaited: int
    complete: int  # The region has the transactions up to this cut.
    confirmed: int  # The region has a record in which this cut is complete for it.


class CutRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state of the cuts. It is stored once in the catalog, and changed by compare-and-set."""

    cut: int  # The cut that new transactions join.
    # The primary region, and the topology epoch in which it was recorded.
    region: str
    epoch: int
    complete: int = 0  # All regions have the transactions up to this cut.
    removable: int = 0  # All regions have a record in which this cut is complete.
    # For each failover, the two cuts between which all cuts were reverted. Both are exclusive.
    reverted: tuple[tuple[int, int], ...] = ()
    # The progress of each region, by its name. It is empty while all regions are level.
    regions: dict[str, RegionCuts] = {}

    def of_region(self, region: str) -> RegionCuts:
        return self.regions.get(region) or RegionCuts(self.cut - 1, self.complete, self.removable)

    def is_reverted(self, cut: int) -> bool:
        return any(after < cut < before for after, before in self.reverted)

    def advanced(self, reached: Mapping[str, int | None], at_least: int) -> "CutRecord":
        """Return the next record.

        ``reached`` has for each region the latest cut that it has completely, or None if the region
        still lacks its awaited cut. A region that has a cut also has the record that has closed it.
        """
        cut, regions = max(self.cut + 1, at_least), {}
        for name, complete in reached.items():
            own = self.of_region(name)
            regions[name] = own if complete is None else RegionCuts(cut - 1, complete, own.complete)
        return msgspec.structs.replace(
            self,
            cut=cut,
            complete=min(one.complete for one in regions.values()),
            removable=min(one.confirmed for one in regions.values()),
            regions=regions if len(set(regions.values())) > 1 else {},
        )

    def skipped(self) -> tuple[int, int]:
        """Return two cuts such that no failover, now or later, ends at a cut between them."""
        regions = self.regions.values()
        lagging = [one.awaited for one in regions if one.awaited < self.cut - 1]
        leading = [one.confirmed for one in regions if one.awaited == self.cut - 1]
        return (max(lagging), min(leading)) if lagging and leading else (0, 0)


def record_under(topology: Topology, record: CutRecord | None) -> CutRecord:
    """Return the cut record that a topology requires, which is usually ``record`` itself."""
    generation = len(topology.removals)
    region = primary_region_of(topology.members, topology.voters)
    cut = first_cut(generation)
    if record is None:
        # A lost region may have had a record that never arrived here.
        return CutRecord(cut, region, topology.epoch, reverted=((0, cut),) if generation else ())
    if record.cut < cut:
        reverted = record.reverted
        if record.region in topology.removals[generation_of(record.cut) :]:
            reverted += ((record.of_region(region).complete, cut),)
        return msgspec.structs.replace(
            record, cut=cut, region=region, epoch=topology.epoch, reverted=reverted
        )
    is_newer = generation == generation_of(record.cut) and topology.epoch > record.epoch
    if is_newer and region != record.region:
        return msgspec.structs.replace(record, region=region, epoch=topology.epoch)
    return record


class UndoValue(msgspec.Struct, array_like=True):
    """An item as it was before the first transaction of a cut changed it."""

    cut: int
    old: bytes | None
    expiry: int


class Undo(msgspec.Struct, array_like=True):
    """A stored item together with its undo values."""

    generation: int  # No failover up to this generation has reverted any of ``values``.
    values: list[UndoValue]  # In ascending order of their cuts.
    # The value that would be stored without undo values. It can have a lock, and is None if the
    # item is deleted.
    current: bytes | None
    expiry: int


_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(Undo).decode
# Takes the place of the previous value in a Raft entry that only reverts an item or removes undo
# values. Streams skip such an entry, because reads have reverted the item without waiting for it.
NO_VISIBLE_CHANGE: Final = UNDO_PREFIX + _pack(Undo(0, [], None, 0))


def undo_of(value: bytes | None) -> Undo | None:
    """Return the undo values in a stored value, if it has any."""
    if value is None or not value.startswith(UNDO_PREFIX):
        return None
    return _unpack(memoryview(value)[len(UNDO_PREFIX) :])


def stored_form(undo: Undo) -> bytes | None:
    """Return the value to store, which is just the current value if no undo value is left."""
    return UNDO_PREFIX + _pack(undo) if undo.values else undo.current


def without_undo(value: bytes | None) -> bytes | None:
    """Return the current value in a stored value, whether or not a failover has reverted it."""
    undo = undo_of(value)
    return value if undo is None else undo.current


def after_failovers(undo: Undo, record: CutRecord) -> Undo:
    """Return an item as it is after the failovers that a cut record lists.

    Later writes and locks go with a reverted transaction, because they have built on its result.
    """
    generation = max(undo.generation, generation_of(record.cut))
    for position, value in enumerate(undo.values):
        if record.is_reverted(value.cut):
            return Undo(generation, undo.values[:position], value.old, value.expiry)
    return Undo(generation, undo.values, undo.current, undo.expiry)


def with_undo_value(
    undo: Undo | None, added: UndoValue, removable: int, skipped: tuple[int, int]
) -> Undo:
    """Add an undo value unless its cut has one, and drop the earlier ones that nobody needs."""
    if undo is None:
        return Undo(generation_of(added.cut), [added], None, 0)
    values = undo.values
    if values and values[-1].cut >= added.cut:
        return undo
    if undo.generation >= generation_of(removable):
        values = [value for value in values if value.cut > removable]
    after, until = skipped
    if undo.generation >= generation_of(until):
        needless = [value.cut for value in values if after < value.cut <= until][1:]
        values = [value for value in values if value.cut not in needless]
    generation = min(undo.generation, generation_of(added.cut))
    return Undo(generation, [*values, added], undo.current, undo.expiry)

"""Detects that a consumer's receipts may have been lost with disks or with a region.

The lease of a consumer has a *footprint*, which names the disks and regions on which the consumer
depends. The worker sends it with each request for candidates, and stores the footprint of the
response before it delivers anything. Owners report their disks in the survey for that request.

A disk is *gone* if its node has another one, was rolled back, or was declared lost. Every receipt
is on a majority of its owners, so it survives while only a minority of the machines have such
disks. They leave the footprint once the whole region has caught up. If no worker runs between two
losses, these count as simultaneous, because nothing records that the first one had been repaired.
"""

from typing import Final

import msgspec
from xxhash import xxh32_intdigest

from kvorum.errors import BadRequest
from kvorum.model.cluster.member import Member
from kvorum.model.cluster.regions import primary_region_of, region_name
from kvorum.model.cluster.topology_history import last_state
from kvorum.model.quorum import Durability
from kvorum.model.tables import TableSettings
from kvorum.protocol.core import Core
from kvorum.wire.messages.consumers import DiskReport

UNKNOWN_DISK: Final = -1


class _Disk(msgspec.Struct, array_like=True, frozen=True):
    """A member's entry in a footprint. It is still needed when the topology lacks the member."""

    id: int  # ``UNKNOWN_DISK`` until the member has reported one.
    name: str
    region: str
    domain: int  # Equal for the members that fail together, and rarely own the same partition.


class Footprint(msgspec.Struct, array_like=True):
    """What a consumer depends on. Workers store it without decoding it."""

    epoch: int
    removals: int  # The number of regions that had been declared lost.
    primary: str  # The primary region, which commits the lease.
    disks: dict[int, _Disk]  # The members of all regions in which workers have run, by id.


def decode_footprint(encoded: bytes) -> Footprint | None:
    """Return None for a consumer that has none yet. Raises ``BadRequest``."""
    try:
        return msgspec.msgpack.decode(encoded, type=Footprint) if encoded else None
    except msgspec.DecodeError as error:
        raise BadRequest(f"the consumer's lease is invalid: {error}") from None


def report_disk(core: Core) -> DiskReport:
    """Describe this node's disk."""
    store, partitions = core.store, core.partitions
    history = store.nonce if store.volatile else core.rollbacks.last_lost_start
    has_caught_up = not (partitions.awaiting or partitions.not_ready)
    return DiskReport(
        xxh32_intdigest(store.identity.data_id + history),
        xxh32_intdigest(store.store_id),
        has_caught_up,
    )


class FootprintCheck:
    """Compares one consumer's footprint with the topology and the disks that this node knows."""

    def __init__(
        self,
        core: Core,
        reports: dict[int, DiskReport],
        receipts: TableSettings,
        footprint: Footprint | None,
    ) -> None:
        self._ring = core.ring
        topology = self._topology = core.ring.topology
        self._members = {member.id: member for member in topology.members}
        self._local = [one for one in topology.members if not core.ring.is_remote(one.id)]
        self._reports = reports
        self._is_synced = receipts.durability != Durability.NONE
        self._footprint = footprint or Footprint(0, len(topology.removals), "", {})

    def _disk_id(self, member: int) -> int:
        report = self._reports.get(member)
        if report is None or self._ring.is_remote(member):  # Other regions are rarely asked.
            return UNKNOWN_DISK
        return report.synced_id if self._is_synced else report.unsynced_id

    def _is_gone(self, member: int, disk: _Disk) -> bool:
        current = self._members.get(member)
        if current is None:
            is_removed = self._topology.epoch >= self._footprint.epoch
            return is_removed and last_state(self._topology, disk.name) == "lost"
        ids = disk.id, self._disk_id(member)
        return current.state == "lost" or (UNKNOWN_DISK not in ids and ids[0] != ids[1])

    def loss(self) -> str:
        """Return why receipts may have been lost, or an empty text if they cannot."""
        disks = self._footprint.disks
        regions = dict.fromkeys(disk.region for disk in disks.values())
        for region in self._topology.removals[self._footprint.removals :]:
            if region in regions or region == self._footprint.primary:
                return f"the region {region_name(region)} was declared lost"
        gone = [disk for member, disk in disks.items() if self._is_gone(member, disk)]
        for region in regions:
            domains = {disk.domain for disk in disks.values() if disk.region == region}
            struck = [disk for disk in gone if disk.region == region]
            if len({disk.domain for disk in struck}) > min(self._ring.n, len(domains)) // 2:
                return f"data was lost on {', '.join(disk.name for disk in struck)}"
        return ""

    def updated(self) -> bytes:
        """Return the encoded footprint if it has changed, given that there is no loss."""
        topology, before = self._topology, self._footprint
        if topology.epoch < before.epoch or len(topology.removals) < before.removals:
            return b""
        has_recovered = all(
            member.state != "lost"
            and member.id in self._reports
            and self._reports[member.id].has_caught_up
            for member in self._local
        )
        disks = {
            member: disk
            for member, disk in before.disks.items()
            if member in self._members
            or (
                self._is_gone(member, disk)
                and not (has_recovered and disk.region == self._local[0].region)
            )
        }
        for member in self._local:
            disk = disks.get(member.id)
            if disk is None or disk.id == UNKNOWN_DISK or has_recovered:
                disk_id = self._disk_id(member.id)
            else:
                disk_id = disk.id
            disks[member.id] = _Disk(disk_id, member.name, member.region, self._domain_of(member))
        primary = primary_region_of(topology.members, topology.voters)
        after = Footprint(before.epoch, len(topology.removals), primary, disks)
        if after == before:
            return b""
        after.epoch = topology.epoch
        return msgspec.msgpack.encode(after)

    def _domain_of(self, member: Member) -> int:
        """Return the member's zone if replicas are spread over zones, and otherwise its machine."""
        if member.zone and len({other.zone for other in self._local}) >= self._ring.n:
            return min(other.id for other in self._local if other.zone == member.zone)
        return self._ring.machines.of(member.id)

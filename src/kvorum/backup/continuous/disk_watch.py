"""Notices when the cluster has lost data, so that a backup of what remains does not hide that.

A replica is lost if its node returns with an empty or rolled back disk, or is declared lost. That
does no harm if the other replicas refill it. But if a majority of a partition's replicas in one
region are lost at the same time, acknowledged writes may be gone.
"""

from collections import Counter
from collections.abc import Iterable

from kvorum.backup.continuous.follower import Poll
from kvorum.backup.continuous.log_file import Disk
from kvorum.model.cluster.regions import entries_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.cluster.topology_history import last_state
from kvorum.wire.messages import DiskMark
from kvorum.wire.messages.backup_log import LogAnswer


class DiskWatch:
    """Follows the disks of all members from poll to poll."""

    def __init__(self, disks: dict[int, Disk]) -> None:
        self.disks = disks
        self._previous: Topology | None = None

    @property
    def marks(self) -> dict[int, DiskMark]:
        return {member: disk.mark for member, disk in self.disks.items() if disk.mark}

    def on_poll(self, poll: Poll) -> tuple[str, ...]:
        """Return the names of the nodes with which data was lost, once for each loss."""
        topology = poll.topology
        if topology is not self._previous:
            self._note_removals(topology)
            self._previous = topology
        self._note_responses(poll)
        lost = [disk for disk in self.disks.values() if disk.lost]
        if not lost:
            return ()
        if self._is_majority(topology, [(disk.region, disk.lost) for disk in lost]):
            for disk in lost:
                disk.lost = []
            return tuple(sorted(disk.name for disk in lost))
        self._forget_refilled(poll)
        return ()

    def _note_removals(self, topology: Topology) -> None:
        remaining = {member.id for member in topology.members if member.state != "lost"}
        for member in sorted(self.disks.keys() - remaining):
            disk = self.disks[member]
            if disk.region not in topology.regions:
                del self.disks[member]  # After a failover, the surviving region's state counts.
            elif disk.mark and last_state(topology, disk.name) == "lost":
                disk.mark = None
                disk.lost = (
                    _owned(self._previous, member, disk.region)
                    if self._previous
                    else list(range(topology.ring_size))
                )
            elif not disk.lost:
                del self.disks[member]

    def _note_responses(self, poll: Poll) -> None:
        responses = dict(poll.responses)
        for member in poll.topology.members:
            answer = responses.get(member.id)
            if answer is None or answer.disk is None or member.state == "lost":
                continue
            disk = self.disks.setdefault(member.id, Disk(member.name, member.region, None))
            if disk.mark and has_lost_disk(disk.mark, answer.disk, answer):
                disk.lost = _owned(poll.topology, member.id, member.region)
            disk.mark = answer.disk

    def _forget_refilled(self, poll: Poll) -> None:
        topology, responses = poll.topology, dict(poll.responses)
        # A node that does not respond may have lost its disk too, and have refilled nothing.
        doubtful = {
            member.id: (member.region, _owned(topology, member.id, member.region))
            for member in topology.members
            if member.id not in responses
        } | {member: (disk.region, disk.lost) for member, disk in self.disks.items() if disk.lost}
        for member, disk in self.disks.items():
            nearby = [each for each in doubtful.values() if each[0] == disk.region]
            if not disk.lost or self._is_majority(topology, nearby):
                continue
            if disk.mark is None:
                entries = entries_of(topology, disk.region)
                disk.lost = [
                    number
                    for number in disk.lost
                    if member in entries[number].owners or entries[number].next_owners
                ]
            elif member in responses and responses[member].epoch == topology.epoch:
                disk.lost = sorted({*disk.lost} & {*responses[member].behind})

    def _is_majority(self, topology: Topology, replicas: Iterable[tuple[str, list[int]]]) -> bool:
        """Return whether some replicas, as regions with partitions, are a partition's majority."""
        regions = {member: disk.region for member, disk in self.disks.items() if disk.lost}
        regions |= {member.id: member.region for member in topology.members}
        sizes = Counter(regions.values())
        counts = Counter((region, number) for region, numbers in replicas for number in numbers)
        return any(
            2 * count > min(topology.n, sizes[region]) for (region, _), count in counts.items()
        )


def has_lost_disk(before: DiskMark, now: DiskMark, answer: LogAnswer) -> bool:
    """Return whether a node has restarted with less than it had synced."""
    return now.nonce != before.nonce and answer.has_lost_disk


def _owned(topology: Topology, member: int, region: str) -> list[int]:
    entries = enumerate(entries_of(topology, region))
    return [number for number, entry in entries if member in entry.owners]

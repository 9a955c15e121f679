"""Scans partitions for reapable records that are not yet reap candidates.

Writes make the keys of deleted records reap candidates (``protocol/replicas/record_store.py``), but
only up to a limit for each partition, and values that will expire later do not become candidates at
all. In both cases the partition is marked as **due** for a scan instead. The scan reads its records
once, in chunks, for as long as there is room for more candidates, and continues when reap rounds
have made room. While an assigned node is down, rounds make no progress, so the candidate list fills
up and the scan pauses.

Another region may be unavailable for a long time. Scans then continue without waiting for room, in
order to drop the data of expired values.

In a partition where values expire continuously, a scan would always be due. Scans for expired
values therefore pause in proportion to their cost, and take no more than about 2% of the node's
time. Readers never see expired values, whether or not they have been scanned.
"""

from typing import Final

from kvorum.model.records.liveness import NEVER
from kvorum.model.records.reapable import reapable_at
from kvorum.model.records.record import EXPIRES
from kvorum.model.records.stored_record import record_of
from kvorum.overrides import override
from kvorum.protocol.background_scheduler import RECORD_RECEIVED, Task
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import ReplicaRole
from kvorum.protocol.replicas.record_store import NOW
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.storage.engine import EngineFailed

# A scan for removable records continues only if the partition's list of removal candidates has room
# for this many more keys.
FREE_CANDIDATES_MIN: Final = 64
# Minimum pause between two scans of a partition for expired values.
SCAN_PAUSE_MIN_US: Final = 5_000_000
# After a scan, the same partition is not scanned again for a while. The pause is the scan's cost,
# times this factor, times the number of owned partitions. This limits scanning to about 2% of the
# node's time.
SCAN_PAUSE_FACTOR: Final = 50


class ReapScan(Task):
    """The background task that scans for tombstones and expired records to remove."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.scanners: dict[int, Scanner] = {}  # The scans in progress, by partition.
        self._costs: dict[int, int] = {}  # The cost so far of each scan in progress.
        # For each partition, the earliest time at which it may next be scanned for expired values.
        self._paused_until: dict[int, int] = {}

    def start_due_scans(self) -> None:
        """Start the scans that are due, and resume the paused ones.

        A scan pauses when the partition's list of candidates for removal is full.
        """
        core = self._core
        due = core.records.due
        expired_by = core.clocks.expired_by
        for partition in [number for number, at in due.items() if at <= expired_by]:
            if not self.awaits_region(partition) and self._may_begin(partition, due[partition]):
                self._begin(partition)
        if core.ring.remote_entries and not all(link.connected for link in core.env.links.values()):
            data_due = core.records.data_due
            for partition in [number for number, at in data_due.items() if at <= expired_by]:
                if self.awaits_region(partition) and self._may_begin(partition):
                    self._begin(partition)
        if self._next() >= 0:
            core.background.wake(self)

    def _begin(self, partition: int) -> None:
        core = self._core
        core.records.due.pop(partition, None)
        core.records.data_due.pop(partition, None)
        self.scanners[partition] = Scanner(core.store, *core.ring.partition_range(partition))
        self._costs[partition] = 0

    def awaits_region(self, partition: int) -> bool:
        """Return whether an unreachable node in another region is blocking tombstone removal."""
        ring, links = self._core.ring, self._core.env.links
        return bool(ring.remote_entries) and any(
            ring.is_remote(member) and member in links and not links[member].connected
            for member in ring.all_holders(partition)
        )

    def _may_begin(self, partition: int, due: int = NEVER) -> bool:
        return (
            partition not in self.scanners
            and self._core.partitions.owned[partition] >= 0
            and (due == NOW or self._core.env.now >= self._paused_until.get(partition, 0))
        )

    def unfinished(self) -> list[int]:
        """Return the partitions that are being scanned, or that await a scan after a crash.

        After a crash, the scrub's verification pass finds the removable records.
        """
        core = self._core
        return [*self.scanners] + [
            partition
            for partition in core.scrub.unverified_partitions()
            if core.partitions.role_in(partition) >= ReplicaRole.PENDING
        ]

    @property
    def unlisted(self) -> int:
        """The number of partitions that may have removable records that no scan has listed yet."""
        due_now = [partition for partition, at in self._core.records.due.items() if at == NOW]
        return len({*self.unfinished(), *due_now})

    def _next(self) -> int:
        """Return a partition whose scan can continue, or -1 if there is none."""
        for partition in self.scanners:
            if self._core.records.candidate_capacity(
                partition
            ) >= FREE_CANDIDATES_MIN or self.awaits_region(partition):
                return partition
        return -1

    def resume(self, partition: int) -> None:
        """Resume a partition's scan if its list of removal candidates has room again."""
        if (
            partition in self.scanners
            and self._core.records.candidate_capacity(partition) >= FREE_CANDIDATES_MIN
        ):
            self._core.background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        core = self._core
        partition = self._next()
        if partition < 0:
            return 0
        records, scanner = core.records, self.scanners[partition]
        if core.partitions.owned[partition] < 0:
            self._end(partition)
            # This node no longer serves the partition. Mark the scan as due, so that the scan
            # restarts if this node serves the partition again.
            records.due[partition] = records.data_due[partition] = NOW
            return 1
        if not scanner.prefetch():
            return allowance
        drops = self.awaits_region(partition)
        most = min(ROWS_MAX, allowance + 1)
        try:
            rows = scanner.read(most if drops else min(most, records.candidate_capacity(partition)))
        except EngineFailed:
            self._end(partition)
            # Abandon the scan, and mark it as due, so that the next periodic check restarts it.
            records.due[partition] = records.data_due[partition] = NOW
            return 0
        cost = scanner.cost
        expired_by = core.clocks.expired_by
        for key, stored in rows:
            copy = records.drop_data(key, stored) if drops else stored
            if copy is not stored:
                cost += RECORD_RECEIVED
            records.track_scanned(key, copy, expired_by)
            if record_of(copy)[1] & EXPIRES:
                kind = core.kind_of(key)
                if kind is not None:
                    kind.on_expired(key, copy)
                    ends = reapable_at(record_of(copy), 0)
                    if ends > expired_by:
                        # Scan again when the value expires. No extra delay is needed while another
                        # region is down, because atomic tables delete expired values through their
                        # Raft log.
                        records.schedule_scan(key, ends)
        core.env.counters.records_scanned += len(rows)
        self._costs[partition] += cost
        if scanner.done:
            self._end(partition)
        return cost

    def _end(self, partition: int) -> None:
        core = self._core
        del self.scanners[partition]
        owned = sum([state.role == ReplicaRole.OWNER for state in core.partitions.held()])
        pause_us = max(self._costs.pop(partition) * SCAN_PAUSE_FACTOR * owned, SCAN_PAUSE_MIN_US)
        self._paused_until[partition] = core.env.now + pause_us

"""Finds expired and other reapable records that are not yet reap candidates.

Writes make the keys of deleted records reap candidates, and put the keys of expiring values into
the expiry queue (``protocol/replicas/record_store.py``). This task examines each queued key when
its time has come.

If a key fits into neither, its partition is **due** for a scan. The scan reads the affected tables
once, in chunks, for as long as there is room for more candidates, and continues when reap rounds
have made room. While an assigned node is down, rounds make no progress, so the candidate list fills
up and the scan pauses.

Another region may be unavailable for a long time. Scans then continue without waiting for room, in
order to drop the data of expired values.

If far more values expire than the queue holds, a scan would always be due. Scans for expired
values therefore pause in proportion to their cost, and take no more than about 2% of the node's
time. Readers never see expired values, whether or not they have been scanned.
"""

from typing import Final

from kvorum.model.records.liveness import NEVER
from kvorum.model.records.record import EXPIRES
from kvorum.model.records.stored_record import record_of
from kvorum.overrides import override
from kvorum.protocol.background_scheduler import RECORD_READ, RECORD_RECEIVED, Task
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import ReplicaRole
from kvorum.protocol.replicas.record_store import ALL_TABLES, NOW
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.storage.engine import EngineFailed

# A scan for removable records continues only if the partition's list of removal candidates has room
# for this many more keys.
FREE_CANDIDATES_MIN: Final = 64
# Minimum pause between two scans of a partition for expired values.
SCAN_PAUSE_MIN_US: Final = 5_000_000
# Scans for expired values pause for this many times their cost, which limits them to about 2% of
# the node's time. A pause applies only to the part that exceeds ``SCAN_CREDIT_US``.
SCAN_PAUSE_FACTOR: Final = 50
SCAN_CREDIT_US: Final = 60_000_000
EXAMINE_COST: Final = 4 * RECORD_READ  # The cost of examining one key of the expiry queue.


class ReapScan(Task):
    """The background task that scans for tombstones and expired records to remove."""

    def __init__(self, core: Core) -> None:
        self._core = core
        # The scans in progress, by partition. Each has a scanner per table, and the last one runs.
        self.scanners: dict[int, list[Scanner]] = {}
        self._tables: dict[int, list[bytes]] = {}  # The table ids of each scan in progress.
        self._rested_at = 0  # When the pauses for all scans so far will have passed.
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
        if self._next() >= 0 or core.records.expiring.due(expired_by, 1):
            core.background.wake(self)

    def _begin(self, partition: int) -> None:
        core = self._core
        core.records.due.pop(partition, None)
        core.records.data_due.pop(partition, None)
        tables = self._tables[partition] = list(core.records.due_tables.pop(partition))
        low, high = core.ring.partition_range(partition)
        stats = core.records.table_stats
        if ALL_TABLES in tables or stats.found_to < high:
            self.scanners[partition] = [Scanner(core.store, low, high)]
        else:
            self.scanners[partition] = [
                TableScanner(core.store, stats, table_id, low, high) for table_id in tables
            ]

    def awaits_region(self, partition: int) -> bool:
        """Return whether an unreachable node in another region is blocking tombstone removal."""
        ring, links = self._core.ring, self._core.env.links
        return bool(ring.remote_entries) and any(
            ring.is_remote(member) and member in links and not links[member].connected
            for member in ring.all_holders(partition)
        )

    def _may_begin(self, partition: int, due: int = NEVER) -> bool:
        not_before = max(self._paused_until.get(partition, 0), self._rested_at - SCAN_CREDIT_US)
        return (
            partition not in self.scanners
            and self._core.partitions.owned[partition] >= 0
            and (due == NOW or self._core.env.now >= not_before)
        )

    def unfinished(self) -> dict[int, list[bytes]]:
        """Return by partition the tables that are being scanned, or await a scan after a crash.

        After a crash, the scrub's verification pass finds the removable records.
        """
        core = self._core
        return self._tables | {
            partition: [ALL_TABLES]
            for partition in core.scrub.unverified_partitions()
            if core.partitions.role_in(partition) >= ReplicaRole.PENDING
        }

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
        return self._examine_queued(allowance) or self._scan(allowance)

    def _examine_queued(self, allowance: int) -> int:
        """Examine some keys of the expiry queue whose time has come, and return the cost."""
        core = self._core
        records, buffer, expired_by = core.records, core.store.buffer, core.clocks.expired_by
        keys = records.expiring.due(expired_by, min(allowance // EXAMINE_COST + 1, ROWS_MAX))
        if not keys or not core.store.writable:
            return 0
        if sum(not buffer.prefetch(key, None, core.env.now) for key in keys):
            return allowance
        records.expiring.remove_earliest(len(keys))
        cost = len(keys) * EXAMINE_COST
        for key in keys:
            partition = core.ring.partition_of_engine_key(key)
            stored = records.get(key)
            if stored and core.partitions.owned[partition] >= 0:
                cost += self._examine(key, stored, self.awaits_region(partition))
            elif stored is not None:
                # A scan waits until this node serves the partition and can read it.
                records.schedule_scan(key, expired_by)
        return cost

    def _scan(self, allowance: int) -> int:
        """Read the next chunk of a scan, and return the cost."""
        core = self._core
        partition = self._next()
        if partition < 0:
            return 0
        records, scanners = core.records, self.scanners[partition]
        scanner = scanners[-1]
        if core.partitions.owned[partition] < 0:
            # This node no longer serves the partition. Mark the scan as due, so that the scan
            # restarts if this node serves the partition again.
            records.scan_soon(partition, self._end(partition))
            return 1
        if not scanner.prefetch():
            return allowance
        drops = self.awaits_region(partition)
        most = min(ROWS_MAX, allowance + 1)
        try:
            rows = scanner.read(most if drops else min(most, records.candidate_capacity(partition)))
        except EngineFailed:
            # Abandon the scan, and mark it as due, so that the next periodic check restarts it.
            records.scan_soon(partition, self._end(partition))
            return 0
        cost = scanner.cost + sum(self._examine(key, stored, drops) for key, stored in rows)
        core.env.counters.records_scanned += len(rows)
        self._rested_at = max(self._rested_at, core.env.now) + cost * SCAN_PAUSE_FACTOR
        if scanner.done:
            scanners.pop()
            if not scanners:
                self._end(partition)
        return cost

    def _examine(self, key: bytes, stored: bytes, drops_data: bool) -> int:
        """Make a record a candidate for removal, or schedule it again. Return any extra cost."""
        core = self._core
        copy = core.records.drop_data(key, stored) if drops_data else stored
        core.records.track_scanned(key, copy, core.clocks.expired_by)
        if record_of(copy)[1] & EXPIRES and (kind := core.kind_of(key)) is not None:
            kind.on_expired(key, copy)
        return 0 if copy is stored else RECORD_RECEIVED

    def _end(self, partition: int) -> list[bytes]:
        """End a scan, and return the ids of its tables."""
        del self.scanners[partition]
        self._paused_until[partition] = self._core.env.now + SCAN_PAUSE_MIN_US
        return self._tables.pop(partition)

"""Scans partitions for records that can be reaped but have no note.

Writes note the keys of deleted records (``protocol/replicas/record_store.py``), up to a limit for each partition,
and values that expire later are not noted at all. Such partitions are noted as **due** instead.
Their records are read once, in slices, as long as there is room for notes; the scan goes on when
reap rounds have made room. While a holder is away rounds make no progress, so notes fill up and
scanning stops.

Another region may be away for long. Then scans need no room: they drop the data of what has expired
(``protocol/replicas/record_store.py``).

In a partition where values expire all the time, a scan would always be due. So scans for expired
values rest in proportion to their cost, and take no more than about 2 % of the node's time. Readers
never see expired values, scanned or not.
"""

from typing import Final

from kvorum.model.records.reapable import NEVER, gone_at
from kvorum.model.records.record import EXPIRES
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.background_scheduler import RECORD_RECEIVED, Task
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import ReplicaRole
from kvorum.protocol.replicas.record_store import NOW
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.storage.engine import EngineFailed

ROOM_MIN: Final = 64  # free notes that a scan needs to go on
REST_MIN: Final = 5_000_000  # between two scans of a partition for expired values
REST_FACTOR: Final = 50  # the rest is the cost of the last scan times this, for each partition held


class ReapScan(Task):
    """The scans of one node, done in slices."""

    __slots__ = ("_core", "_costs", "_rests_until", "walks")

    def __init__(self, core: Core) -> None:
        self._core = core
        self.walks: dict[int, Scanner] = {}  # by partition
        self._costs: dict[int, int] = {}  # partition under scan -> its cost so far
        self._rests_until: dict[int, int] = {}  # partition -> end of its rest

    def look(self) -> None:
        """Begin the scans that are due, and continue those with room for notes."""
        core = self._core
        due = core.records.due
        expired_by = core.clocks.expired_by
        for partition in [each for each, at in due.items() if at <= expired_by]:
            if not self.awaits_region(partition) and self._may_begin(partition, due[partition]):
                self._begin(partition)
        if core.ring.far and not all(link.connected for link in core.env.links.values()):
            data_due = core.records.data_due
            for partition in [each for each, at in data_due.items() if at <= expired_by]:
                if self.awaits_region(partition) and self._may_begin(partition):
                    self._begin(partition)
        if self._next() >= 0:
            core.background.wake(self)

    def _begin(self, partition: int) -> None:
        core = self._core
        core.records.due.pop(partition, None)
        core.records.data_due.pop(partition, None)
        self.walks[partition] = Scanner(core.store, *core.ring.partition_range(partition))
        self._costs[partition] = 0

    def awaits_region(self, partition: int) -> bool:
        """Return whether a holder in another region is away, so that nothing can be reaped."""
        ring, links = self._core.ring, self._core.env.links
        return bool(ring.far) and any(
            ring.is_far(each) and each in links and not links[each].connected
            for each in ring.all_holders(partition)
        )

    def _may_begin(self, partition: int, due: int = NEVER) -> bool:
        return (
            partition not in self.walks
            and self._core.partitions.owned[partition] >= 0
            and (due == NOW or self._core.env.now >= self._rests_until.get(partition, 0))
        )

    @property
    def unlisted(self) -> int:
        """The number of partitions that may have more records to reap than are noted."""
        return len(self.walks) + sum(at == NOW for at in self._core.records.due.values())

    def _next(self) -> int:
        """Return a partition whose scan can go on, or -1."""
        for partition in self.walks:
            if self._core.records.candidate_capacity(partition) >= ROOM_MIN or self.awaits_region(
                partition
            ):
                return partition
        return -1

    def go_on(self, partition: int) -> None:
        """Continue the scan of a partition whose notes have room again."""
        if partition in self.walks and self._core.records.candidate_capacity(partition) >= ROOM_MIN:
            self._core.background.wake(self)

    def work_for(self, allowance: int) -> int:
        core = self._core
        partition = self._next()
        if partition < 0:
            return 0
        records, walk = core.records, self.walks[partition]
        if core.partitions.owned[partition] < 0:
            self._end(partition)
            # Scan it again when it is served again.
            records.due[partition] = records.data_due[partition] = NOW
            return 1
        drops = self.awaits_region(partition)
        most = min(ROWS_MAX, allowance + 1)
        try:
            rows = walk.read(most if drops else min(most, records.candidate_capacity(partition)))
        except EngineFailed:
            self._end(partition)
            # Start over at the next look.
            records.due[partition] = records.data_due[partition] = NOW
            return 0
        cost = walk.cost
        expired_by = core.clocks.expired_by
        for key, held in rows:
            copy = records.drop_data(key, held) if drops else held
            if copy is not held:
                cost += RECORD_RECEIVED
            records.track_scanned(key, copy, expired_by)
            if record_of(copy)[1] & EXPIRES:
                kind = core.kind_of(key)
                if kind is not None:
                    kind.on_expired(key, copy)
                    ends = gone_at(record_of(copy), 0)
                    if ends > expired_by:
                        records.schedule_scan(key, ends)  # Its delete waits for no region.
        core.env.counters.records_scanned += len(rows)
        self._costs[partition] += cost
        if walk.done:
            self._end(partition)
        return cost

    def _end(self, partition: int) -> None:
        core = self._core
        del self.walks[partition]
        held = sum([each.role == ReplicaRole.OWNER for each in core.partitions.held()])
        rest = max(self._costs.pop(partition) * REST_FACTOR * held, REST_MIN)
        self._rests_until[partition] = core.env.now + rest

"""After a failover, makes the owners compare their records before one of them becomes a leader.

A record counts as replicated when one owner in the other region has it. The new Raft logs start
empty, so an election cannot tell which owner has the newest records. Without a comparison, the
first leader could lack writes that are older than the replication lag, such as half a transaction.

An owner waits for all other owners that respond. If a comparison takes long, a majority is enough.
"""

from typing import Final

from kvorum.base.durations import CURRENT_LAG, REGION_CONFIRMATION
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.protocol.anti_entropy.comparison import Comparison
from kvorum.protocol.core import Core
from kvorum.protocol.health.conditions import Condition
from kvorum.protocol.timers import Timer

CHECK_INTERVAL_US: Final = 50_000


class Takeover:
    """Detects the condition ``TAKING_OVER``."""

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups
        self._waiting: dict[int, None] = {}  # The partitions that have not been compared yet.
        self._comparisons: dict[int, Comparison] = {}  # By the other owner.
        self._began_at = 0
        self._timer = Timer(core.timers, self._check)
        core.conditions.detect(Condition.TAKING_OVER, self._waiting.__contains__)
        if core.ring.topology.removals and core.store.start_count > 1:
            self.begin()  # The previous process may have ended in the middle of a takeover.

    def begin(self) -> None:
        """Compare the partitions that have no Raft log yet, if this is the primary region."""
        core, groups = self._core, self._groups
        if not groups.primary_region.is_here:
            return
        self._end_comparisons()
        by_peer: dict[int, dict[int, tuple[int, ...]]] = {}
        for partition in core.ring.partitions_of(core.me):
            for owner in () if groups.has_log(partition) else core.ring.owners(partition):
                if owner != core.me:
                    by_peer.setdefault(owner, {})[partition] = (owner,)
                    self._waiting[partition] = None
        self._comparisons = {peer: Comparison(shared) for peer, shared in by_peer.items()}
        for comparison in self._comparisons.values():
            core.anti_entropy.lag.request(comparison)
        self._began_at = core.env.now
        core.conditions.changed()
        self._check()

    def _check(self) -> None:
        core = self._core
        waited_us = core.env.now - self._began_at
        uncompared = {
            peer: set(comparison.partitions_for(peer))
            for peer, comparison in self._comparisons.items()
        }
        for partition in list(self._waiting):
            owners = core.ring.owners(partition)
            missing = [owner for owner in owners if partition in uncompared.get(owner, ())]
            # All connections close in a failover, so an owner needs time to count as unreachable.
            is_rest_down = waited_us > CURRENT_LAG.us and not any(map(core.env.reaches, missing))
            may_skip = is_rest_down or waited_us > REGION_CONFIRMATION.us
            is_done = not missing or (may_skip and 2 * len(missing) < len(owners))
            if is_done or core.me not in owners:
                del self._waiting[partition]
                core.conditions.changed(partition)
        if self._waiting:
            self._timer.start(max(CHECK_INTERVAL_US, min(waited_us // 10, CURRENT_LAG.us)))
        else:
            self._end_comparisons()

    def _end_comparisons(self) -> None:
        for comparison in self._comparisons.values():
            self._core.anti_entropy.lag.withdraw(comparison)
        self._comparisons = {}

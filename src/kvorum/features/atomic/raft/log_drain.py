"""Waits until all current entries of this node's Raft logs are applied or discarded.

After a crash, an acknowledged write may exist only as a log entry. Anti-entropy compares records,
so the replication lag cannot be verified before such entries are applied.
"""

from typing import Final

from kvorum.features.atomic.raft.groups import RaftGroups

# Maximum number of Raft logs that are loaded in one step. The number is limited because loading a
# log reads all its entries and may start an election.
LOADED_AT_ONCE: Final = 32


class LogDrain:
    """Waits until the entries that are now in this node's Raft logs have been applied.

    This class only opens the logs. The periodic check in ``upkeep.py`` then applies their entries.
    """

    def __init__(self, groups: RaftGroups) -> None:
        self._groups = groups
        # The index to wait for in each partition, or None until the partition's log has been read.
        self._last_indexes: dict[int, int | None] = {}
        # Only the primary region acknowledges writes to atomic tables, so a node in another region
        # has nothing to wait for.
        if groups.primary_region.is_here:
            self._last_indexes = dict.fromkeys(groups.undrained_partitions)

    def on_applied_elsewhere(self, partition: int, index: int, term: int) -> None:
        """Stop waiting if another owner has applied the awaited entries, or their replacements."""
        awaited, log = self._last_indexes.get(partition), self._groups.loaded(partition)
        if awaited is not None and log is not None and (index >= awaited or term > log.last_term):
            del self._last_indexes[partition]

    def remaining(self) -> list[int]:
        """Load the next few Raft logs, and return the partitions that are not drained yet."""
        loaded = 0
        for partition, last_index in list(self._last_indexes.items()):
            if not self._groups.is_loaded(partition):
                if loaded == LOADED_AT_ONCE:
                    continue
                loaded += 1
            log = self._groups.find(partition)
            if log is None:
                del self._last_indexes[partition]
            elif log.is_readable:
                last_index = (
                    log.last_index if last_index is None else min(last_index, log.last_index)
                )
                self._last_indexes[partition] = last_index
                if log.applied_index >= last_index:
                    del self._last_indexes[partition]
        return list(self._last_indexes)

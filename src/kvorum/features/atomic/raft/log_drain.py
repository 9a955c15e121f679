"""Waits until all current entries of this node's Raft logs are applied or discarded.

After a crash, an acknowledged write may exist only as a log entry. Anti-entropy compares records,
so the replication lag cannot be verified before such entries are applied.
"""

from typing import Final

from kvorum.features.atomic.raft.groups import Seats

LOADED_AT_ONCE: Final = 32  # Loading a log reads all its entries, and may start an election.


class LogDrain:
    """One wait for the logs to be applied.

    This class only opens the logs. The periodic check in ``RaftGroups`` then applies them.
    """

    __slots__ = ("_last_entries", "_seats")

    def __init__(self, seats: Seats) -> None:
        self._seats = seats
        # The index to wait for in each partition, or None until the partition's log has been read.
        self._last_entries: dict[int, int | None] = {}
        # Logs outside the primary region contain only writes that another region accepted.
        if seats.home.is_here:
            self._last_entries = dict.fromkeys(seats.partitions)

    def is_done(self) -> bool:
        """Load some more logs, and return whether all logs are applied."""
        loaded = 0
        for partition, last in list(self._last_entries.items()):
            if not self._seats.is_loaded(partition):
                if loaded == LOADED_AT_ONCE:
                    continue
                loaded += 1
            seat = self._seats.find(partition)
            if seat is None:
                del self._last_entries[partition]
            elif seat.is_read:
                last = seat.last if last is None else min(last, seat.last)
                self._last_entries[partition] = last
                if seat.applied >= last:
                    del self._last_entries[partition]
        return not self._last_entries

"""Waits until the entries that this node's Raft logs have now are applied or discarded.

After a crash, an acknowledged write may exist only as a log entry. Anti-entropy compares records,
so the replication lag cannot be verified before such entries are applied.
"""

from typing import Final

from kvorum.features.atomic.raft.groups import Seats

LOADED_AT_ONCE: Final = 32  # Loading a log reads all its entries, and may start an election.


class LogDrain:
    """One such wait. The periodic check in ``Seats`` applies every log that was opened."""

    __slots__ = ("_last_entries", "_seats")

    def __init__(self, seats: Seats) -> None:
        self._seats = seats
        # By partition: the entry to wait for, or None until the log has been read.
        self._last_entries: dict[int, int | None] = {}
        if seats.home.is_here:  # Elsewhere the logs have only writes of another region.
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

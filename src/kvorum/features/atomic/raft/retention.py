"""Limits how long compacted log entries stay on disk for change feed consumers."""

from typing import Final

from kvorum.features.atomic.raft.log import Seat

DAY: Final = 86_400_000_000  # Compacted entries are kept for one day.
OLD_BYTES_MAX: Final = 1 << 30  # The limit on the size of all compacted entries on one node.


class OldRows:
    """Tracks and limits the size of the compacted entries in all logs of one node."""

    __slots__ = ("_bytes",)

    def __init__(self) -> None:
        self._bytes = 0  # The sum of ``accounted_bytes`` over all logs.

    def drop(self, seat: Seat, wall: int, seats: int) -> bool:
        """Delete a log's compacted entries that are over a day old. Return whether more may be due.

        Newer entries are deleted only if the node's total exceeds the limit, and then only from
        logs that use more than an equal share. This lets a few busy partitions use most of the
        space.
        """
        self._bytes += seat.old_bytes - seat.counted_bytes
        seat.counted_bytes = seat.old_bytes
        excess = max(self._bytes - OLD_BYTES_MAX, 0)
        most = max(seat.old_bytes - excess, OLD_BYTES_MAX // seats)
        return seat.drop_old(wall - DAY, most)

    def forget(self, seat: Seat) -> None:
        """Remove a deleted log from the total."""
        self._bytes -= seat.counted_bytes

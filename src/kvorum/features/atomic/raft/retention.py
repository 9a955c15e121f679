"""How long rows stay on disk that have left the logs, for the programs that follow them."""

from typing import Final

from kvorum.features.atomic.raft.log import Seat

DAY: Final = 86_400_000_000  # for which programs find old changes
OLD_BYTES_MAX: Final = 1 << 30  # of old rows at one node


class OldRows:
    """The old rows of all seats of one node."""

    __slots__ = ("_bytes",)

    def __init__(self) -> None:
        self._bytes = 0  # as far as counted

    def drop(self, seat: Seat, wall: int, seats: int) -> bool:
        """Remove rows that have left the log for a day; return whether there may be more of them.

        Younger rows go only if all ``seats`` together have too many, and then from seats with more
        than an equal share: a few partitions may have most changes.
        """
        self._bytes += seat.old_bytes - seat.counted_bytes
        seat.counted_bytes = seat.old_bytes
        excess = max(self._bytes - OLD_BYTES_MAX, 0)
        most = max(seat.old_bytes - excess, OLD_BYTES_MAX // seats)
        return seat.drop_old(wall - DAY, most)

    def forget(self, seat: Seat) -> None:
        """Count the rows of a seat no more."""
        self._bytes -= seat.counted_bytes

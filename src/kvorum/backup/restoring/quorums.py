"""Adapts the quorums of a restored table to the replication factor of its new cluster."""

from typing import NamedTuple


class Quorums(NamedTuple):
    """The read and write quorums of a table, and the replication factor."""

    r: int
    w: int
    n: int

    @property
    def intersect(self) -> bool:
        return self.r + self.w > self.n

    def for_replicas(self, n: int) -> "Quorums":
        """Return the closest quorums for ``n`` replicas that intersect if these do."""
        r, w = min(self.r, n), min(self.w, n)
        while self.intersect and r + w <= n:
            # Raising the lower quorum keeps the table available with the most failed nodes.
            r, w = (r, w + 1) if w <= r else (r + 1, w)
        return Quorums(r, w, n)

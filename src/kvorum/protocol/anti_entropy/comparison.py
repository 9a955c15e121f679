"""A request to anti-entropy: make sure that other nodes have all that this node has now."""

from collections.abc import Iterable


class Comparison:
    """The partitions that still have to be compared completely, each with one of its peers.

    Only equal digests and descents that begin after the request count. Such a descent is thorough:
    it does not put off leaves that are being written, so it also finishes under load.
    """

    __slots__ = ("_peers",)

    def __init__(self, peers: dict[int, tuple[int, ...]]) -> None:
        """``peers`` has, for each partition, the members of which any one will do."""
        self._peers = peers

    def partitions_for(self, member: int) -> list[int]:
        """Return the remaining partitions that can be compared with ``member``."""
        return [partition for partition, peers in self._peers.items() if member in peers]

    def note_compared(self, member: int, partitions: Iterable[int]) -> None:
        """Note that ``member`` has everything that this node had of these partitions."""
        for partition in partitions:
            if member in self._peers.get(partition, ()):
                del self._peers[partition]

    def is_done(self) -> bool:
        return not self._peers

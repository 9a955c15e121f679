"""An atomic table on nodes that are connected without a network."""

from kvorum.wire.client_frames import DEFAULT
from tests.support.fakes.wired_nodes import Cluster


class AtomicTable:
    """An atomic table in a cluster of connected nodes."""

    def __init__(self, count: int = 3, n: int = 3, regions: tuple[str, ...] = ("",)) -> None:
        self.cluster = Cluster(count, n, regions=regions)
        self.id = self.cluster.create("seats", resolution="atomic")
        self.ring = self.cluster[1].ring

    def put(self, key: bytes = b"alice", member: int = 1, flags: int = 0, ttl: int = 0) -> int:
        """Write a key, wait for the acknowledgment, and return the key's partition."""
        node = self.cluster[member]
        node.put(key, b"" if flags else b"ann", table=self.id, sloppy=DEFAULT, flags=flags, ttl=ttl)
        while not node.client.payloads:
            self.cluster.advance(10_000)
            self.cluster.sync()
        node.client.stored()
        return self.ring.partition_of_engine_key(node.key(key, self.id))

"""Prepare an atomic table for the load generator, which sends each key to its first owner."""

from typing import Final

from benchmarks.harness.clusters import Cluster
from kvorum.client.sync_client import Client
from kvorum.model.cluster.topology import Topology
from kvorum.model.key_hashing import locate, partition_of, partition_shift

LEADING_KEYS: Final = 15_000  # enough to put some keys into each of 1,024 partitions


def create_atomic_table(cluster: Cluster) -> tuple[bytes, Topology]:
    """Create an atomic table, and return its id and the topology.

    The function writes to every partition so that each has elected a leader. This is necessary
    because the load generator treats a refused request as an error.
    """
    with Client([f"127.0.0.1:{port}" for port in cluster.ports], timeout_seconds=60) as client:
        table = client.create_table("seats", resolution="atomic").table_id
        client.table("seats").put_many((str(number), b"") for number in range(LEADING_KEYS))
        return table, client.topology


def first_owners(topology: Topology, table: bytes, keys: int) -> bytes:
    """Return, for each key of the load generator, the index of the node that is its first owner."""
    shift = partition_shift(len(topology.partitions))
    indexes = []
    for number in range(keys):
        position = locate(topology.hash_key, table, b"k%015d" % number)
        indexes.append(topology.partitions[partition_of(position, shift)].owners[0] - 1)
    return bytes(indexes)

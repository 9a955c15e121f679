"""Two regions of real nodes, with a round-trip time of 80 ms between them.

During a network partition between the regions, both write and delete the same keys, and one node in
each is killed. Afterwards the owners in both regions must converge quickly: they must have every
acknowledged write and no deleted value.
"""

import time

import pytest

from tests.support.network.cluster import CLIENT, OTHER_CLIENT, NetworkCluster, network_cluster
from tests.support.processes.updates import Updates, joined
from tests.support.requirements import requires

pytestmark = requires("root", "namespaces", "packet-filter")

EU = ["a", "c", "e", CLIENT]
US = ["b", "d", "f", OTHER_CLIENT]
ONE_WAY_SECONDS = 0.04
KILLED = ("c", "d")
KEYS = 400
WRITES = 60.0  # Writes per second in each region.
VALUE_BYTES = 100
# Requests per region in each phase: before the kill, while the node is down, and after its restart.
REQUESTS_PER_PHASE = 100
EQUAL_SECONDS = 60.0


def wait_for_more(*sides: Updates) -> None:
    for side in sides:
        side.wait_for(REQUESTS_PER_PHASE)


def write_during_network_partition(cluster: NetworkCluster) -> tuple[list[Updates], float]:
    """Write during a network partition. Return the writers and the time at which it healed."""
    cluster.hosts.cut_apart(EU, US)
    with (
        Updates(cluster, CLIENT, KEYS, WRITES, VALUE_BYTES) as near,
        Updates(cluster, OTHER_CLIENT, KEYS, WRITES, VALUE_BYTES) as far,
    ):
        sides = near, far
        wait_for_more(*sides)
        for name in KILLED:
            cluster.processes[name].kill()
        wait_for_more(*sides)
        for name in KILLED:
            cluster.processes[name].start()
        wait_for_more(*sides)
    cluster.hosts.join(EU, US)
    return [near, far], time.time()


@pytest.mark.timeout(300)
def test_regions_accept_writes_during_a_network_partition_and_converge(is_timed: bool) -> None:
    with network_cluster(6, regions=("eu", "us")) as cluster:
        cluster.hosts.set_apart(ONE_WAY_SECONDS, EU, US)
        wanted = cluster.fill(KEYS)
        cluster.wait_until_alike(wanted, EQUAL_SECONDS)
        writers, healed = write_during_network_partition(cluster)
        for writer in writers:
            # ``Exemption.FAILED_REQUEST`` covers the writes that were in progress on a killed node.
            assert len(writer.failed) * 20 <= len(writer.requests), writer.failed[0]
        wanted = joined(wanted, *(writer.left for writer in writers))
        assert [] in wanted.values(), "nothing was deleted"
        converged = cluster.wait_until_alike(wanted, EQUAL_SECONDS)
        if is_timed:
            assert converged - healed <= EQUAL_SECONDS

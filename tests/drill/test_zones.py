"""Gets stay in the client's zone if the client names it. Three zones of real nodes are used.

The round-trip time between zones is 80 ms, so the median latency shows whether gets left the zone.
"""

import json
import sys

import pytest

from tests.support.network.cluster import CLIENT, OTHER_CLIENT, NetworkCluster, network_cluster
from tests.support.requirements import requires

pytestmark = requires("root", "namespaces", "packet-filter")

ZONES = ("north", "south", "west")
ONE_WAY_SECONDS = 0.04
ROUND_TRIP_SECONDS = 2 * ONE_WAY_SECONDS
KEYS = [f"key-{number}" for number in range(60)]


def read(cluster: NetworkCluster, zone: str, r: int) -> tuple[float, float]:
    """Read from the north zone. Return the median seconds and the share of gets served locally."""
    answer = cluster.ask("read", "north", zone, str(r), about=dict.fromkeys(KEYS))
    seconds, within = json.loads(answer)
    sys.stdout.write(
        f"r={r}, zone {zone or 'not named'}: {seconds * 1000:.1f} ms, {within:.0%} within\n"
    )
    return seconds, within


@pytest.mark.timeout(300)
def test_reads_stay_in_the_zone_of_the_client_while_the_local_replica_is_up(is_timed: bool) -> None:
    with network_cluster(3, zones=ZONES) as cluster:
        cluster.wait_until_alike(cluster.fill(len(KEYS)), 60.0)
        cluster.hosts.set_apart(ONE_WAY_SECONDS, ["a", CLIENT], ["b", OTHER_CLIENT], ["c"])
        far, far_share = read(cluster, "", 1)
        near, near_share = read(cluster, "north", 1)
        assert far > ROUND_TRIP_SECONDS
        assert far_share < near_share == 1.0
        # With r=2, a client without a zone pays for two cross-zone round trips (to the coordinator,
        # and from there to a second owner). A client that names its zone pays only for the second.
        assert read(cluster, "", 2)[0] > 2 * ROUND_TRIP_SECONDS
        near_quorum, _ = read(cluster, "north", 2)
        assert near_quorum > ROUND_TRIP_SECONDS
        if is_timed:
            assert near < ROUND_TRIP_SECONDS
            assert near_quorum < 2 * ROUND_TRIP_SECONDS
        cluster.processes["a"].kill()
        assert read(cluster, "north", 1)[1] == 0.0

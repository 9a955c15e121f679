"""Real nodes in three zones, with 80 ms from one to another and back: gets stay near if told where.

A get that leaves the zone cannot be faster than light, so the medians say which way it went.
"""

import json
import sys

import pytest

from tests.support.network.cluster import CLIENT, OTHER_CLIENT, NetworkCluster, network_cluster
from tests.support.requirements import requires

pytestmark = requires("root", "namespaces", "packet-filter")

ZONES = ("north", "south", "west")
ONE_WAY = 0.04
ROUND_TRIP = 2 * ONE_WAY
KEYS = [f"key-{number}" for number in range(60)]


def read(cluster: NetworkCluster, zone: str, r: int) -> tuple[float, float]:
    """Median in seconds, and the share within the zone, of gets by a client in the north."""
    answer = cluster.ask("read", "north", zone, str(r), about=dict.fromkeys(KEYS))
    seconds, within = json.loads(answer)
    sys.stdout.write(
        f"r={r}, zone {zone or 'not named'}: {seconds * 1000:.1f} ms, {within:.0%} within\n"
    )
    return seconds, within


@pytest.mark.timeout(300)
def test_gets_stay_in_the_clients_zone_while_its_owner_lives() -> None:
    with network_cluster(3, zones=ZONES) as cluster:
        cluster.wait_until_alike(cluster.fill(len(KEYS)), 60.0)
        cluster.hosts.set_apart(ONE_WAY, ["a", CLIENT], ["b", OTHER_CLIENT], ["c"])
        far, far_share = read(cluster, "", 1)
        near, near_share = read(cluster, "north", 1)
        assert far > ROUND_TRIP > near
        assert far_share < near_share == 1.0
        # The client's way to the first owner, and its way to a second one; or only the latter.
        assert read(cluster, "", 2)[0] > 2 * ROUND_TRIP > read(cluster, "north", 2)[0] > ROUND_TRIP
        cluster.processes["a"].kill()
        assert read(cluster, "north", 1)[1] == 0.0

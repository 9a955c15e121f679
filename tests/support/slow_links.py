"""Puts a slow link into a simulated cluster, and compares the bytes carried with those needed."""

from random import Random

from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND
from kvorum.simulator.runtime.bottleneck import Bottleneck
from kvorum.testing import Cluster

CARRIED_PER_NEEDED_MAX = 1.2
CLIENTS = range(FIRST_CLIENT, FIRST_CLIENT + 4)


class WastedBandwidth(AssertionError):
    """A link has carried much more than the data that had to cross it."""


class SlowLink:
    """A link between some nodes and the other nodes, or else between the clients and all nodes."""

    def __init__(self, cluster: Cluster, mbit: float, nodes: str = "") -> None:
        world = cluster._world
        behind = [one.member for one in world.machines.values() if one.name in nodes] or CLIENTS
        others = [member for member in world.machines if member not in behind]
        self._cluster, self._began, self._mbit = cluster, cluster.now, mbit
        self.up, self.down = (Bottleneck(world.schedule, int(mbit * 1e6)) for _ in range(2))
        world.network.route_through(self.up, behind, others)
        world.network.route_through(self.down, others, behind)

    def check(self, values: dict[str, bytes], slack_seconds: float = 1) -> None:
        """Check that the values have crossed the link once, at nearly its full speed."""
        needed = sum(map(len, values.values()))
        seconds = (self._cluster.now - self._began) / SECOND
        while max(self.up.drained_at, self.down.drained_at) > self._cluster.now + SECOND // 20:
            self._cluster.sleep(0.1)
        factor = max(self.up.carried_bytes, self.down.carried_bytes) / needed
        if factor > CARRIED_PER_NEEDED_MAX:
            raise WastedBandwidth(f"the link carried {factor:.2f} times the data in {seconds} s")
        assert factor >= 1, "the data has bypassed the link"
        assert seconds < 1.3 * needed * 8 / (self._mbit * 1e6) + slack_seconds


def random_values(count: int, size: int) -> dict[str, bytes]:
    random = Random(size)
    return {f"key {number}": random.randbytes(size) for number in range(count)}

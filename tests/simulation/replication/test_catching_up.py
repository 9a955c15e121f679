"""A node has the writes that it missed by the time that ``status --check`` passes."""

from collections.abc import Callable
from typing import Final

import pytest

from kvorum.model.tables import TableSettings
from kvorum.protocol.anti_entropy.sessions import AntiEntropy
from kvorum.status.restart_check import check_restart
from kvorum.testing import Cluster

KEYS: Final = [f"k{number}" for number in range(200)]
OUTAGES: Final[dict[str, Callable[[Cluster], object]]] = {
    "clean restart": lambda cluster: cluster._machine("c").stop_clean(),
    "crash": lambda cluster: cluster.kill("c"),
    "network partition": lambda cluster: cluster.partition("c"),
}


def missing_when_check_passes(outage: str) -> int:
    """Return how many missed writes node c lacks then. Another key is written all the time."""
    with Cluster(3) as cluster, cluster.client() as client:
        table, world = client.table("default"), cluster._world
        OUTAGES[outage](cluster)
        table.put_many(dict.fromkeys(KEYS, b"missed"))
        cluster.heal(at_once=True)
        cluster.start("c", at_once=True)
        deadline = cluster.now + 20_000_000
        while not check_restart(
            world.ring.topology,
            {process.node.name: process.node.status(0) for process in world.running},
            [TableSettings("default", b"default", 2, 2)],
        ).safe:
            assert cluster.now < deadline
            table.set("hot", b"value")
            cluster.sleep(0.02)
        return world.process(1).node.status(0).records - world.process(3).node.status(0).records


@pytest.mark.long
@pytest.mark.parametrize("outage", OUTAGES)
def test_restart_check_waits_for_missed_writes(outage: str) -> None:
    assert missing_when_check_passes(outage) == 0


@pytest.mark.long
def test_trusting_a_reconnected_peer_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    on_open = AntiEntropy.on_open

    def trust(anti_entropy: AntiEntropy, member: int) -> None:
        on_open(anti_entropy, member)
        anti_entropy.sessions[member].uncompared.clear()

    monkeypatch.setattr(AntiEntropy, "on_open", trust)
    assert missing_when_check_passes("clean restart") > 0

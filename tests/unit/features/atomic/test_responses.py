"""The contents and metrics of responses to requests for atomic tables."""

import pytest

from kvorum.wire.client_frames import DEFAULT
from tests.support.fakes.wired_nodes import Cluster


@pytest.mark.parametrize(("owners", "majority"), [(1, 1), (2, 2), (3, 2), (4, 3)])
def test_atomic_put_reports_a_majority_of_acks_and_records_its_latency(
    owners: int, majority: int
) -> None:
    cluster = Cluster(owners, owners)
    table = cluster.create("seats", resolution="atomic")
    cluster[1].put(table=table, sloppy=DEFAULT)
    while not cluster[1].client.payloads:
        cluster.advance(10_000)
        cluster.sync()
    stored = cluster[1].client.stored()
    assert stored.w == majority
    assert len(stored.acks) >= majority
    (latency,) = [
        latency for harness in cluster.nodes.values() for latency in harness.env.latencies
    ]
    assert latency > 0

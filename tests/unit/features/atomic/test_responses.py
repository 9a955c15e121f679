"""The contents and metrics of responses to requests for atomic tables."""

import pytest

from kvorum.wire.client_frames import DEFAULT
from tests.support.fakes.wired_nodes import Cluster


@pytest.mark.parametrize(("owners", "majority"), [(1, 1), (2, 2), (3, 2), (4, 3)])
def test_an_answer_names_a_majority_and_its_latency_counts_for_background_work(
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
    (took,) = [took for one in cluster.nodes.values() for took in one.env.latencies]
    assert took > 0

"""The load generator sends what the client sends, and ratios are computed within each round."""

import pytest

from benchmarks.harness.load import SET_FIELDS
from benchmarks.requests import many_nodes, peers
from benchmarks.requests.many_nodes import Sample
from kvorum.client.ops import requests
from kvorum.testing import Cluster
from kvorum.wire.client_frames import FLAGS_OFFSET, LIFETIME_OFFSET, RETRY_FLAGS_OFFSET, put_frame
from kvorum.wire.framing import LENGTH_BYTES


@pytest.mark.pure
def test_load_generator_gives_a_set_the_flags_of_the_client(monkeypatch: pytest.MonkeyPatch):
    frames = []

    def recording(*fields):
        frames.append(put_frame(*fields))
        return frames[-1]

    with Cluster() as cluster:
        table = cluster.client().table("default")
        table.set_many({str(number): b"" for number in range(20)})  # Connect to all nodes.
        monkeypatch.setattr(requests, "put_frame", recording)
        table.set("key", b"value")

    [put] = (frame[LENGTH_BYTES:] for frame in frames)
    assert (put[FLAGS_OFFSET], put[RETRY_FLAGS_OFFSET]) == SET_FIELDS[:2]
    assert put[LIFETIME_OFFSET] > 0


def test_peers_are_compared_within_each_round():
    def samples(*costs: float) -> peers.Samples:
        others = dict.fromkeys(("ops_per_second", "p50_us", "p99_us", "p999_us"), 1)
        rounds = [others | {peers.COST: cost} for cost in costs]
        return dict.fromkeys(("put", "get", "paced"), rounds)

    stores = {
        peers.SET: samples(3, 8, 8),
        peers.REFERENCE: samples(1, 2, 4),
        "etcd": samples(6, 16, 4),
    }
    row = peers.row_of(peers.SET, stores, 0)

    assert (row["put_us"], row["put_ratio"], row["put_ratio_highest"]) == (8, 3, 4)
    assert row["relative_to"] == {"etcd": {"put": 0.5, "get": 0.5, "paced": 0.5}}


def test_many_nodes_subtracts_idle_time_and_reports_a_rate_that_was_not_sustained():
    large, small, alone = Sample(1100, 50), Sample(850, 40), Sample(505, 500)

    row = many_nodes.summarize("set", 50, (5000, 2000), [(large, small, alone)])

    assert (row["one_cluster_us"], row["independent_us"], row["ratio"]) == (1000, 800, 1.25)
    assert (row["sustained"], row["bound_at_500"]) == (0.8, 2)

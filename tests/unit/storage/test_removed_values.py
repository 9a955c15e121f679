"""The estimate of the disk space of replaced and removed values."""

from random import Random

import pytest

from kvorum.storage.removed_values import SAMPLE_DISTANCE_BYTES, RemovedValues
from kvorum.testing import Cluster


@pytest.mark.parametrize("count", [300, 30_000])
@pytest.mark.parametrize("random_share", [0, 0.3, 1])
def test_estimate_follows_the_share_of_incompressible_bytes(count, random_share):
    removed, noise = RemovedValues(), Random(1).randbytes(10_000)
    for number in range(count):
        removed.add(noise if number < count * random_share else bytes(10_000))
    sampled, compressed = removed.take()
    assert sampled > 0.95 * count * 10_000
    assert compressed / sampled == pytest.approx(random_share, abs=0.05)
    assert removed.take() == (0, 0)


def test_slow_removals_add_up_over_many_calls():
    removed, sampled = RemovedValues(), 0
    for _ in range(1000):
        removed.add(bytes(1000))
        sampled += removed.take()[0]
    assert 0 <= 1_000_000 - sampled < SAMPLE_DISTANCE_BYTES


@pytest.mark.parametrize("removal", ["overwrite", "delete", "drop"])
def test_node_samples_each_kind_of_removal(removal):
    with Cluster(1) as nodes, nodes.client() as client:
        client.create_table("pages")
        client.table("pages")["key"] = bytes(100_000)
        if removal == "overwrite":
            client.table("pages")["key"] = b"small"
        elif removal == "delete":
            client.table("pages").delete("key")
        else:
            client.drop_table("pages")
            nodes.sleep(3)
        sampled, compressed = nodes._machine("a").process.store.buffer.removed_values.take()
        assert compressed < 5000 < 100_000 < sampled

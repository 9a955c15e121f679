"""Refusals that arrive after the client has already tried another node."""

import pytest

import kvorum
from kvorum.testing import Cluster


def test_atomic_read_error_blames_the_unreachable_primary_region():
    with Cluster(regions=("eu", "us")) as cluster:
        client = cluster.client("f", timeout_seconds=2)
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats")
        seats.put("12A", b"alice")
        cluster.kill("abc")
        cluster.sleep(10)
        with pytest.raises(kvorum.Refused, match="the primary region eu is unreachable"):
            seats.get("12A")

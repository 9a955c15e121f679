"""Tests on virtual time that a client's data crosses a slow link once."""

import pytest

from kvorum.testing import Cluster
from tests.support.slow_links import SlowLink, random_values


@pytest.fixture
def cluster():
    with Cluster() as running:
        yield running


def new_table(cluster, resolution="lww", **options):
    client = cluster.client(**options)
    client.create_table("t", resolution=resolution)
    return client.table("t")


@pytest.mark.parametrize(("mbit", "count", "size"), [(20, 200, 50_000), (2, 150, 5_000)])
def test_bulk_write_is_sent_once(cluster, mbit, count, size):
    table, values = new_table(cluster), random_values(count, size)
    link = SlowLink(cluster, mbit)
    table.set_many(values)
    link.check(values)


@pytest.mark.parametrize(("mbit", "size"), [(1, 20_000), (1, 900_000), (2, 300_000), (50, 900_000)])
def test_large_write_is_sent_once(cluster, mbit, size):
    table, values = new_table(cluster), random_values(4, size)
    link = SlowLink(cluster, mbit)
    for key, value in values.items():
        table.set(key, value)
    link.check(values)


@pytest.mark.parametrize("frozen", "abc")
def test_large_write_that_leaves_a_frozen_node_does_not_replace_a_later_write(cluster, frozen):
    table = new_table(cluster)
    table.set_many(random_values(20, 1))
    SlowLink(cluster, 20)
    cluster.pause(frozen, at_once=True)
    table.set("key", bytes(50_000))
    cluster.client("b" if frozen == "a" else "a").table("t").set("key", b"later")
    cluster.start(frozen)
    assert table.get("key", r=3).value == b"later"

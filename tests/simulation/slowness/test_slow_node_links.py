"""Tests on virtual time that replication sends its data over a slow link once."""

import pytest

from kvorum.protocol.anti_entropy.bulk_transfers import BulkTransfers
from kvorum.protocol.anti_entropy.region_inflow import InflowNotices
from kvorum.testing import Cluster
from kvorum.wire.batch_client import OVERDUE, Link
from tests.support.slow_links import SlowLink, WastedBandwidth, random_values

pytestmark = pytest.mark.long
# Each of these values takes longer than ``peer_dead_timeout_ms``.
FEW_LARGE = (1, 3, 700_000)
MANY_SMALL = (2, 600, 5_000)


def used_table(cluster, resolution="lww"):
    client = cluster.client()
    client.create_table("t", resolution=resolution)
    client.table("t").set_many({str(number): b"old" for number in range(60)})
    cluster.sleep(1)
    return client.table("t")


@pytest.mark.parametrize("resolution", ["lww", "atomic"])
@pytest.mark.parametrize(("mbit", "count", "size"), [FEW_LARGE, MANY_SMALL, (1000, 30, 700_000)])
def test_restarted_node_receives_its_missed_writes_once(resolution, mbit, count, size):
    with Cluster() as cluster:
        table, values = used_table(cluster, resolution), random_values(count, size)
        cluster.kill("c")
        table.set_many(values)
        link = SlowLink(cluster, mbit, "c")
        cluster.start("c")
        link.check(values)
        assert "peer_mute" not in cluster.trace


@pytest.mark.parametrize(("mbit", "count", "size"), [FEW_LARGE, MANY_SMALL])
def test_anti_entropy_does_not_repeat_hints_that_are_on_their_way(mbit, count, size):
    with Cluster(4) as cluster:
        # There are spare keys, because c may own none of a few.
        table, values = used_table(cluster), random_values(count + 10, size)
        keys = [key for key in values if 3 in table.get(key, r=3, sloppy=False).replicas]
        owned = {key: values[key] for key in keys[:count]}
        cluster.kill("c")
        table.set_many(owned)
        link = SlowLink(cluster, mbit, "c")
        cluster.start("c")
        link.check(owned)


@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.parametrize(("mbit", "count", "size"), [FEW_LARGE, MANY_SMALL])
def test_writes_cross_between_regions_once(is_cut, mbit, count, size):
    with Cluster(regions=("eu", "us")) as cluster:
        table, values = used_table(cluster), random_values(count, size)
        if is_cut:
            cluster.cut("us")
        link = SlowLink(cluster, mbit, "def")
        table.set_many(values)
        cluster.heal()
        link.check(values)


def test_write_to_another_region_is_not_repeated_if_its_first_packets_are_delayed():
    with Cluster(regions=("eu", "us")) as cluster:
        table, values = used_table(cluster), random_values(6, 300_000)
        link = SlowLink(cluster, 2, "def")
        cluster.pause("d", at_once=True)
        table.set_many(values)
        cluster.sleep(0.8)
        cluster.start("d")
        link.check(values)


def test_peer_that_freezes_during_a_transfer_is_still_disconnected():
    with Cluster() as cluster:
        table = used_table(cluster, "atomic")
        cluster.kill("c")
        table.set("key", bytes(900_000))
        SlowLink(cluster, 1, "c")
        cluster.start("c", at_once=True)
        cluster.sleep(2)
        links = [cluster._world.process(member).node.env.links[3] for member in (1, 2)]
        assert all(link.state >= OVERDUE for link in links)
        cluster.pause("c", at_once=True)
        cluster.sleep(7)
        assert not any(link.connected for link in links)


def test_check_catches_repairs_of_records_that_are_on_their_way(monkeypatch):
    monkeypatch.setattr(BulkTransfers, "on_arriving", lambda *arguments: None)
    with pytest.raises(WastedBandwidth):
        test_restarted_node_receives_its_missed_writes_once("atomic", *FEW_LARGE)


def test_check_catches_owners_that_all_fetch_from_the_other_region(monkeypatch):
    monkeypatch.setattr(InflowNotices, "on_notice", lambda *arguments: None)
    with pytest.raises(WastedBandwidth):
        test_writes_cross_between_regions_once(True, *FEW_LARGE)


def test_check_catches_a_sender_that_ignores_progress(monkeypatch):
    monkeypatch.setattr(Link, "on_progress", lambda *arguments: None)
    with pytest.raises(WastedBandwidth):
        test_writes_cross_between_regions_once(False, *FEW_LARGE)

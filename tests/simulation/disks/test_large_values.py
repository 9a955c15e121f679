"""Large values on small disks: a leader protects its followers, and clients wait for a flush."""

from functools import partial

import pytest

import kvorum
from kvorum.base.config import NodeConfig
from kvorum.client.core import session
from kvorum.client.results import Stored
from kvorum.errors import Overloaded
from kvorum.protocol.disk.space import DiskSpace
from kvorum.simulator.plans.generate_space import DISK_BYTES, RESERVE_BYTES
from kvorum.simulator.plans.plan import Plan
from kvorum.storage.write_buffer import WriteBuffer
from kvorum.testing import Cluster, cluster
from tests.support.mentions import assert_mentions

pytestmark = pytest.mark.pure
LARGE = bytes(DISK_BYTES * 2 // 5)


@pytest.fixture(autouse=True)
def small_disks(monkeypatch):
    config = NodeConfig(peer_dead_timeout_ms=1500, disk_reserve_bytes=RESERVE_BYTES)
    monkeypatch.setattr(cluster, "Plan", partial(Plan, config=config, disk_bytes=DISK_BYTES))


def keys_led_by_a(nodes, client, large):
    """Enlarge some disks, and return an atomic table with keys whose leader is the node a."""
    for machine in map(nodes._machine, large):
        machine.disk.capacity *= 1000
    client.create_table("files", resolution="atomic")
    table = client.table("files")
    keys = [key for key in map(str, range(40)) if table.set(key, b"x").coordinator == 1]
    nodes.sleep(1)
    return table, keys


@pytest.mark.parametrize(("size", "large", "down"), [(2, "a", ""), (3, "a", ""), (3, "ac", "c")])
def test_leader_refuses_a_value_that_a_needed_follower_has_no_room_for(size, large, down):
    with Cluster(size) as nodes, nodes.client(timeout_seconds=5) as client:
        table, (key, *others) = keys_led_by_a(nodes, client, large)
        if down:
            nodes.kill(down)
        began = nodes.time()
        with pytest.raises(Overloaded) as refusal:
            table[key] = LARGE
        assert_mentions(str(refusal.value), "disk full on b", "enlarge", "nothing was written")
        assert nodes.time() - began < 3, "the client must not wait for a lasting shortage"
        assert table[key] == b"x"
        table[key] = bytes(8_000)
        for other in others:
            table.delete(other)
        nodes.sleep(3)
        assert not nodes._machine("b").disk.has_run_out
        nodes._machine("b").disk.capacity *= 1000
        nodes.sleep(1)
        table[key] = LARGE
        assert 2 not in nodes._machine("a").process.node.space.limited_peers


@pytest.mark.parametrize("has_mistake", [False, True])
def test_values_that_fit_only_one_at_a_time_do_not_fill_a_follower(has_mistake, monkeypatch):
    if has_mistake:
        monkeypatch.setattr(DiskSpace, "reserve_on_majority", lambda *_: "")
    with Cluster(2) as nodes, nodes.client(timeout_seconds=5) as client:
        table, keys = keys_led_by_a(nodes, client, "a")
        items = [(key, bytes(DISK_BYTES // 8)) for key in keys[:10]]
        results = table.put_many(items, return_exceptions=True)
        assert has_mistake or all(isinstance(one, Stored | Overloaded) for one in results)
        nodes.sleep(3)
        assert nodes._machine("b").disk.has_run_out == has_mistake


@pytest.mark.parametrize("node", ["a", "b"])
def test_client_of_an_earlier_release_outlasts_a_followers_limit(node, monkeypatch):
    monkeypatch.setattr(session, "is_ready_soon", lambda *_: False)
    with Cluster(2) as nodes, nodes.client() as client:
        key = keys_led_by_a(nodes, client, "a")[1][0]
        with kvorum.connect(nodes.address(node), only_given=True) as earlier:
            for number in range(20):  # Together they exceed the limit of one notice.
                earlier.table("files")[key] = bytes([number]) * 20_000
        assert nodes._machine("a").process.node.env.counters.puts_refused
        assert client.table("files")[key][0] == 19
        assert not nodes._machine("b").disk.has_run_out


def test_leader_learns_a_followers_limit_when_they_connect(monkeypatch):
    monkeypatch.setattr(DiskSpace, "_notify_peers", lambda _: None)  # No later notice comes.
    with Cluster(2) as nodes:
        nodes.sleep(0.1)
        assert 2 in nodes._machine("a").process.node.space.limited_peers


def test_limit_of_a_follower_ends_when_it_restarts_with_a_larger_disk():
    with Cluster(2) as nodes, nodes.client() as client:
        table, keys = keys_led_by_a(nodes, client, "a")
        nodes.kill("b")
        nodes._machine("b").disk.capacity *= 1000
        nodes.start("b")
        nodes.sleep(3)
        table[keys[0]] = LARGE
        assert table[keys[0]] == LARGE


@pytest.mark.parametrize(("size", "resolution"), [(1, "lww"), (1, "atomic"), (2, "atomic")])
@pytest.mark.parametrize("flush_seconds", [2, 60])
def test_client_waits_for_a_flush_within_its_timeout(size, resolution, flush_seconds, monkeypatch):
    with Cluster(size) as nodes, nodes.client(timeout_seconds=5) as client:
        table, keys = keys_led_by_a(nodes, client, "a" if size == 2 else "")
        value = bytes(120_000)  # On the small disk, a second one fits only after a flush.
        if resolution == "lww":
            client.create_table("plain", resolution=resolution)
            table, value = client.table("plain"), 2 * value
        began, flushable = nodes.time(), WriteBuffer.flushable.fget

        def after_a_delay(buffer):
            return flushable(buffer) if nodes.time() > began + flush_seconds else None

        monkeypatch.setattr(WriteBuffer, "flushable", property(after_a_delay))
        table[keys[0]] = value
        if flush_seconds < 5:
            table[keys[1]] = value
            assert nodes.time() - began > flush_seconds
            assert table[keys[1]] == value
        else:
            with pytest.raises(Overloaded, match=r"no room on.*flush.*nothing was written"):
                table[keys[1]] = value
            assert 4 < nodes.time() - began < 5.5

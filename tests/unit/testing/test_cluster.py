"""The simulated cluster for application tests: fault injection, determinism and
ordinary clients.
"""

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import kvorum
from kvorum.testing import Cluster


def count_up(values: tuple[int, ...]) -> int:
    return sum(values) + 1


def share_a_client() -> None:
    """Run a thread pool whose workers share one client and update the same key."""
    with kvorum.connect() as client, ThreadPoolExecutor(5) as pool:
        table = client.table("default", values=kvorum.JSON)

        def work(number: int) -> None:
            table.update("all", count_up)
            table.put(f"key-{number}", sum(range(10_000 * (number % 3))))

        list(pool.map(work, range(15)))


def use_a_client_per_thread() -> None:
    """Run threads that each have their own client, and wait for them."""

    def work(number: int) -> None:
        with kvorum.connect() as client:
            client.table("default").set("all", b"%d" % number)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def mix_tasks_and_threads() -> None:
    async def work(table: kvorum.AsyncTable[int], number: int) -> None:
        await table.update("all", count_up)
        await asyncio.wait_for(table.put(f"key-{number}", number), 60)
        await asyncio.to_thread(share_a_client if number == 3 else use_a_client_per_thread)

    async def main() -> None:
        async with kvorum.aconnect() as client:
            table = client.table("default", values=kvorum.JSON)
            await asyncio.gather(*(work(table, number) for number in range(4)))

    asyncio.run(main())


@pytest.mark.long
@pytest.mark.parametrize("story", [share_a_client, use_a_client_per_thread, mix_tasks_and_threads])
def test_same_seed_gives_the_same_trace_regardless_of_thread_scheduling(
    story: Callable[[], None],
) -> None:
    traces = []
    for seed in (7, 7, 7, 8):
        with Cluster(seed=seed) as cluster:
            story()
            traces.append(cluster.trace)
    assert "client 1: put default/" in traces[0]
    assert traces[0] == traces[1] == traces[2] != traces[3]


@pytest.mark.parametrize("strike", [Cluster.kill, Cluster.lose_power, Cluster.pause])
def test_restarted_node_receives_the_writes_that_it_missed(
    strike: Callable[[Cluster, str], None],
) -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        table = client.table("default")
        table.set("alice", b"book")
        strike(cluster, "b")
        table.set("alice", b"pen")
        cluster.start("b")
        cluster.kill("ac")
        assert cluster.client("b").local_get_many("default", ["alice"], node="b")[0].values == (
            b"pen",
        )


def test_both_sides_of_a_network_partition_accept_writes_and_converge() -> None:
    with Cluster(5) as cluster:
        left, right = (cluster.client(node).table("default") for node in "ad")
        cluster.partition("ab", "cd")  # Node e is in neither group, so it is isolated.
        left.put("alice", b"book")
        right.put("alice", b"pen")
        with pytest.raises(kvorum.QuorumNotMet):
            cluster.client("e").table("default").put("alice", b"lamp")
        assert left.get("alice", sloppy=True).values == (b"book",)
        cluster.heal()
        assert sorted(left.get("alice").values) == [b"book", b"pen"]
        assert left.get("alice") == right.get("alice")


def test_write_at_the_start_of_a_network_partition_has_unknown_outcome() -> None:
    with Cluster() as cluster, kvorum.connect(timeout_seconds=3) as client:
        cluster.partition("a", "bc", at_once=True)
        with pytest.raises(kvorum.OutcomeUnknown):
            client.table("default").put_many((f"key-{n}", b"x", None) for n in range(20))


def test_write_at_an_isolated_node_is_refused() -> None:
    with Cluster() as cluster:
        table = cluster.client("a").table("default")
        cluster.kill("b")
        cluster.partition("a", "c")
        with pytest.raises(kvorum.QuorumNotMet):
            table.put("k", b"v")


def test_virtual_time_expires_values_and_node_clocks_can_be_skewed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        monkeypatch.setattr(time, "sleep", cluster.sleep)
        table = client.table("default")
        table.set("session", b"alice", ttl_seconds=3600)
        table.set("soon", b"alice", ttl_seconds=5)
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(time.sleep, (1, 6, 3)))
        assert ("session" in table, "soon" in table) == (True, False)
        cluster.later(3600)
        assert "session" not in table
        cluster.clock("a", +60)
        offsets = {peer.name: peer.clock_offset for peer in client.status("b").peers}
        assert [round(offsets[name] / 1e6) for name in "ac"] == [60, 0]


def test_time_is_the_clock_by_which_values_expire() -> None:
    with Cluster() as cluster:
        assert time.gmtime(cluster.time())[:3] == (2026, 1, 1)
        began = cluster.time_ns()
        cluster.sleep(2)
        assert cluster.time_ns() - began == 2 * 10**9
        cluster.later(3600)
        table = cluster.client().table("default")
        table.set("code", b"1234", ttl_seconds=60)
        expires_at = table.get("code").expires_at
        assert expires_at is not None
        assert expires_at.timestamp() - cluster.time() == pytest.approx(60, abs=1)


def test_connect_reaches_the_simulated_cluster_without_application_changes() -> None:
    with Cluster() as cluster:
        cluster.kill("a")
        for addresses in (None, "db.internal:7401", ["10.9.8.7", "10.9.8.6"], cluster.addresses):
            with kvorum.connect(addresses) as client:
                client.table("default")["alice"] = b"book"
                assert isinstance(client, kvorum.Client)
        with pytest.raises(kvorum.NoNodeReachable):
            kvorum.connect("127.0.0.1:7401")
    with pytest.raises(kvorum.Refused, match="connect in each test"):
        client.table("default").get("alice")


def test_tls_and_invalid_cluster_arguments_are_rejected() -> None:
    with Cluster() as cluster:
        for options in ({"secure": "ca.pem"}, {"addresses": "kvorum://shop.1:key@db/?ca=x"}):
            with pytest.raises(kvorum.BadRequest, match="no TLS"):
                kvorum.connect(**options)
            with pytest.raises(kvorum.BadRequest, match="no TLS"):
                kvorum.aconnect(**options)
        with pytest.raises(ValueError, match="the nodes are a, b, c"):
            cluster.kill("d")
        with pytest.raises(ValueError, match="one group only"):
            cluster.partition("ab", "bc")
        with pytest.raises(ValueError, match="name groups"):
            cluster.partition("abc")
    for wrong, text in (({"nodes": 27}, "from 1 to 26"), ({"engine": "paper"}, "'paper'")):
        with pytest.raises(ValueError, match=text):
            Cluster(**wrong)


@pytest.mark.long
def test_busy_thread_does_not_block_the_simulation_forever() -> None:
    stop = threading.Event()

    def spin() -> None:
        while not stop.is_set():
            pass

    with Cluster():
        thread = threading.Thread(target=spin)
        thread.start()
        try:
            kvorum.connect().table("default")["alice"] = b"book"
        finally:
            stop.set()
            thread.join()

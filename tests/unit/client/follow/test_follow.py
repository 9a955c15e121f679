"""Tests ``table.follow()`` on a simulated cluster, for every kind of table."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

import kvorum
from kvorum import JSON, TEXT, BadRequest, Client, QuorumNotMet, UnknownTable
from kvorum.client.follow.worker import Worker
from kvorum.client.ops.requests import make_put
from kvorum.features.follow.feature import Consumers
from kvorum.testing import Cluster


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as running:
        yield running


@pytest.fixture
def client(cluster: Cluster) -> Client:
    client = cluster.client()
    client.create_table("items")
    return client


def drain(table: Any, name: str = "copy", **options: Any) -> dict[Any, Any]:
    """Run a consumer until it is idle. Return each delivered value, and fail on a repetition."""
    with table.follow(name, timeout_seconds=0, **options) as changes:
        delivered = [(change.key, change.value) for change in changes]
    assert len(dict(delivered)) == len(delivered)
    return dict(delivered)


def nodes(cluster: Cluster) -> list[Any]:
    return [process.node for process in cluster._world.running]


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_consumer_receives_existing_keys_and_then_only_changes(
    cluster: Cluster, resolution: Any
) -> None:
    client = cluster.client()
    client.create_table("things", resolution=resolution)
    table = client.table("things", values=TEXT)
    table.set_many({"a": "1", "b": "1", "c": "1"})
    assert drain(table) == {"a": "1", "b": "1", "c": "1"}
    assert drain(table) == {}
    table.set("a", "2")
    table.set("a", "3")
    table.delete("b")
    table.set("short-lived", "1")
    table.delete("short-lived")
    assert drain(table) == {"a": "3", "b": None}
    assert drain(table, "other") == {"a": "3", "c": "1"}


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_deletes_and_expiry_are_delivered_after_their_records_were_reaped(
    cluster: Cluster, resolution: Any
) -> None:
    client = cluster.client()
    client.create_table("things", resolution=resolution)
    table = client.table("things", values=TEXT)
    table.set("deleted", "1")
    table.set("expired", "1", ttl_seconds=60)
    assert len(drain(table)) == 2
    table.delete("deleted")
    cluster.later(7 * 86_400)
    cluster.sleep(30)
    if resolution != "atomic":
        assert not table.get("deleted").known
        assert not table.get("expired").known
    cluster.kill("abc")
    cluster.start("abc")
    assert drain(table) == {"deleted": None, "expired": None}


def test_expiry_is_delivered_before_the_record_is_reaped(cluster: Cluster, client: Client) -> None:
    table = client.table("items", values=TEXT)
    table.set("a", "1", ttl_seconds=2)
    assert drain(table) == {"a": "1"}
    cluster.sleep(2.5)
    assert drain(table) == {"a": None}


def test_sets_maps_and_counters_are_delivered_as_their_contents(cluster: Cluster) -> None:
    client = cluster.client()
    client.create_table("tags", resolution="set")
    client.create_table("carts", resolution="map")
    client.create_table("views", resolution="counter")
    tags, carts, views = client.sets("tags"), client.maps("carts"), client.counters("views")
    tags["a"].change(add=["x"], ttl_seconds=1)
    tags["a"].change(add=["y"], ttl_seconds=100)
    carts["a"].change({"book": 1, "pen": 2})
    views["a"].add(5)
    assert [drain(table) for table in (tags, carts, views)] == [
        {"a": {"x", "y"}},
        {"a": {"book": 1, "pen": 2}},
        {"a": 5},
    ]
    cluster.sleep(2)
    del carts["a"]["pen"]
    views["a"].add(-5)
    assert [drain(table) for table in (tags, carts, views)] == [{}, {"a": {"book": 1}}, {"a": 0}]
    cluster.later(200)
    client.table("carts").delete("a")
    client.table("views").delete("a")
    assert [drain(table) for table in (tags, carts, views)] == [{"a": None}] * 3


def test_change_has_siblings_sort_key_and_a_growing_index(client: Client) -> None:
    table = client.table("items", values=TEXT)
    table.put("a", "1", sort_key="s")
    with table.follow("copy", timeout_seconds=0) as changes:
        first = next(changes)
        table.put("a", "2", context=None, sort_key="s")
        second = next(changes)
    assert (first.key, first.sort_key, first.is_new, first.deleted) == ("a", "s", True, False)
    assert (sorted(second.values), second.is_new) == (["1", "2"], False)
    assert second.index > first.index


def test_undecodable_value_fails_only_when_it_is_accessed(client: Client) -> None:
    client.table("items").set("a", b"not json")
    (change,) = client.table("items", values=JSON).follow("copy", timeout_seconds=0)
    with pytest.raises(kvorum.UndecodableValue):
        _ = change.value


def test_change_is_delivered_again_if_its_handler_raises(client: Client) -> None:
    table = client.table("items", values=TEXT)
    table.set("a", "1")
    with pytest.raises(ZeroDivisionError), table.follow("copy") as changes:
        _ = next(changes), 1 / 0
    # The key has no receipt and now no value, but the handler may have stored it.
    table.delete("a")
    assert drain(table) == {"a": None}


def test_discarded_iterator_releases_its_lease(client: Client) -> None:
    table = client.table("items", values=TEXT)
    table.set_many({"a": "1", "b": "1", "c": "1"})
    for number, _ in enumerate(table.follow("copy")):
        if number == 1:
            break
    assert len(drain(table)) == 2


def test_second_worker_stands_by_and_repeats_only_the_open_batch(
    cluster: Cluster, client: Client
) -> None:
    table = client.table("items", values=TEXT)
    table.set("confirmed", "1")
    first = Worker(client.runtime, "items", "copy", TEXT, lease_us=5_000_000)
    assert first.confirm(first.take(wait=0))
    table.set("open", "1")
    (outdated,) = first.take(wait=0)
    table.set("open", "2")
    second = Worker(cluster.client("b").runtime, "items", "copy", TEXT)
    assert (second.take(wait=0), second.is_active) == ([], False)
    cluster.sleep(6)
    (current,) = second.take(wait=0)
    assert (current.key, current.value) == ("open", "2")
    assert current.index > outdated.index
    assert second.confirm([current])
    first.confirm([outdated])
    assert not first.renew()
    assert second.take(wait=0) == []


def test_redeliver_repeats_the_current_state_of_a_key(client: Client) -> None:
    table = client.table("items", values=TEXT)
    table.set_many({"a": "1", "b": "1"})
    drain(table)
    Worker(client.runtime, "items", "copy", TEXT).redeliver([("a", ""), ("missing", "")])
    assert drain(table) == {"a": "1", "missing": None}
    assert drain(table) == {}


@pytest.mark.parametrize("resolution", ["siblings", "atomic"])
def test_skip_existing_delivers_only_later_changes(cluster: Cluster, resolution: Any) -> None:
    client = cluster.client()
    client.create_table("things", resolution=resolution)
    table = client.table("things", values=TEXT)
    table.set_many({f"k{number}": "old" for number in range(20)})
    with table.follow("copy", skip_existing=True, timeout_seconds=0) as changes:
        table.set_many({"k1": "new", "added": "new"})
        assert {change.key: change.value for change in changes} == {"k1": "new", "added": "new"}
    table.delete("k2")
    table.set("k3", "new")
    cluster.kill("abc")
    cluster.start("abc")
    assert drain(table, skip_existing=True) == {"k2": None, "k3": "new"}


def test_anew_delivers_all_keys_again(client: Client) -> None:
    table = client.table("items", values=TEXT)
    table.set("a", "1")
    assert drain(table) == drain(table, anew=True) == {"a": "1"}
    assert drain(table) == {}


def test_absent_consumer_keeps_bounded_notes_and_misses_nothing(
    cluster: Cluster, client: Client
) -> None:
    for node in nodes(cluster):
        node.config = replace(node.config, consumer_notes_max=2)
    table = client.table("items", values=TEXT)
    drain(table)
    written = {f"k{number}": "1" for number in range(300)}
    table.set_many(written)
    for node in nodes(cluster):
        (notes,) = node.feature(Consumers)._backlogs.values()
        assert max(len(partition.written) for partition in notes._partitions.values()) == 2
    (consumer,) = client.consumers()
    assert 0 < consumer.backlog < 300
    assert not consumer.is_exact
    assert drain(table) == written


def test_node_crash_repeats_no_key(cluster: Cluster, client: Client) -> None:
    table = client.table("items", values=TEXT)
    table.set_many({f"k{number}": "1" for number in range(50)})
    drain(table)
    cluster.lose_power("b")
    table.set("k1", "2")
    assert drain(table) == {"k1": "2"}
    cluster.start("b")
    assert drain(table) == {}


def test_write_from_the_other_side_of_a_network_partition_is_delivered_later(
    cluster: Cluster, client: Client
) -> None:
    table = client.table("items", values=TEXT)
    drain(table)
    cluster.partition("c")
    minority = cluster.client("c", timeout_seconds=2).table("items", values=TEXT)
    minority.put("a", "1", w=1)
    assert drain(table) == {}
    with pytest.raises((QuorumNotMet, kvorum.NoNodeReachable)):
        drain(minority)
    cluster.heal()
    assert drain(table) == {"a": "1"}


def test_consumers_are_listed_with_backlog_and_last_contact(
    cluster: Cluster, client: Client
) -> None:
    table = client.table("items", values=TEXT)
    table.set_many({"a": "1", "b": "1"})
    table.follow("unused").close()
    drain(table)
    table.delete("a")
    table.set_many({"c": "1", "d": "1"})
    cluster.sleep(10)
    used, unused = client.consumers("items")
    assert (used.table, used.name, used.backlog, used.is_exact) == ("items", "copy", 3, True)
    assert used.idle_seconds == pytest.approx(10, abs=1)
    assert unused == kvorum.ConsumerDescription("items", "unused", 3, True, None)
    assert client.consumers("default") == []
    shares = [node.feature(Consumers).local_entries()[0].backlog for node in nodes(cluster)]
    assert sum(shares) == 3


@pytest.mark.parametrize("dropped", ["consumer", "table"])
def test_drop_ends_the_worker_and_removes_the_receipts(
    cluster: Cluster, client: Client, dropped: str
) -> None:
    table = client.table("items", values=TEXT)
    table.set("a", "1")
    changes = table.follow("copy", timeout_seconds=0)
    assert len(list(changes)) == 1
    if dropped == "table":
        client.drop_table("items")
        client.create_table("items")
    else:
        client.drop_consumer("items", "copy")
    with pytest.raises(UnknownTable, match="has been dropped"):
        next(changes)
    cluster.sleep(2)
    assert client.consumers() == []
    for node in nodes(cluster):
        assert node.registry.internal_tables() == []
        assert node.records.table_stats.records <= (dropped == "consumer")
    assert drain(table) == ({} if dropped == "table" else {"a": "1"})


def test_internal_tables_are_hidden_and_collide_with_no_name(client: Client) -> None:
    names = ["consumers", "dropped-consumer", "items", "kvorum.consumers", "lease", "receipts"]
    for name in names:
        client.create_table(name)
        table = client.table(name, values=TEXT)
        table.set("lease", name)
        assert drain(table) == drain(table, anew=True) == {"lease": name}
    assert [table.name for table in client.tables()] == sorted([*names, "default"])


def test_bad_input_is_refused_by_the_call(client: Client) -> None:
    with pytest.raises(UnknownTable):
        client.table("missing").follow("copy")
    with pytest.raises(BadRequest, match="consumer name 'a/b'"):
        client.table("items").follow("a/b")
    with pytest.raises(BadRequest, match="lease_seconds=0"):
        client.table("items").follow("copy", lease_seconds=0)
    with pytest.raises(BadRequest, match="has no consumer 'copy'"):
        client.drop_consumer("items", "copy")


def test_asyncio_consumer_receives_a_write_while_it_waits(client: Client) -> None:
    async def main() -> tuple[Any, Any]:
        async with kvorum.aconnect() as other:
            table = other.table("items", values=TEXT)
            async with table.follow("copy") as changes:
                waiting = asyncio.ensure_future(anext(changes))
                await other.tables()  # Lets the consumer begin to wait.
                await table.set("a", "1")
                change = await waiting
            assert [consumer.backlog for consumer in await other.consumers()] == [0]
            return change.key, change.value

    assert asyncio.run(main()) == ("a", "1")


async def work_slowly(delivered: list[str], slow_seconds: int, timeout_seconds: int) -> None:
    """Run a worker with a lease of 2 seconds, for which the third key is slow."""
    async with kvorum.aconnect() as client:
        table = client.table("items", values=TEXT)
        async with table.follow(
            "copy", lease_seconds=2, timeout_seconds=timeout_seconds
        ) as changes:
            async for change in changes:
                delivered.append(change.key)
                assert len(delivered) < 40, "the workers repeat the same changes"
                if change.key in delivered[2:3]:
                    await client.runtime.sleep(slow_seconds * 1_000_000)


def run_two_workers(client: Client, *arguments: Any) -> list[Any]:
    async def run() -> list[Any]:
        first = asyncio.create_task(work_slowly(*arguments))
        return await asyncio.gather(first, work_slowly(*arguments), return_exceptions=True)

    client.table("items", values=TEXT).set_many(dict.fromkeys("abcdef", "1"))
    return asyncio.run(run())


@pytest.mark.long
def test_two_workers_get_past_a_change_that_outlasts_their_lease(client: Client) -> None:
    delivered: list[str] = []
    assert run_two_workers(client, delivered, 5, 10) == [None, None]
    assert set(delivered) == set("abcdef")
    assert drain(client.table("items")) == {}


def test_worker_that_times_out_during_the_repetition_of_its_slow_change_raises(
    cluster: Cluster, client: Client
) -> None:
    table = client.table("items", values=TEXT)
    table.set_many({"a": "1", "b": "1"})
    with table.follow("copy", lease_seconds=2, timeout_seconds=0) as slow:
        key = next(slow).key
        cluster.sleep(3)
        with table.follow("copy", timeout_seconds=0) as successor:
            assert next(successor).key == key
            with pytest.raises(kvorum.LockLost, match="lease_seconds"):
                next(slow)
            assert len(list(successor)) == 1
        assert list(slow) == []


@pytest.mark.parametrize("seconds", [0, 1])
def test_worker_that_never_gets_the_lease_raises_at_its_timeout_and_can_continue(
    cluster: Cluster, client: Client, seconds: int
) -> None:
    table = client.table("items", values=TEXT)
    table.set("a", "1")
    dead = Worker(cluster.client("b").runtime, "items", "copy", TEXT, lease_us=5_000_000)
    assert dead.take(wait=0)
    with table.follow("copy", timeout_seconds=seconds) as changes:
        with pytest.raises(kvorum.LockTimeout, match="'copy'"):
            next(changes)
        cluster.sleep(6)
        assert [change.key for change in changes] == ["a"]


def test_asyncio_worker_that_never_gets_the_lease_raises_at_its_timeout(client: Client) -> None:
    async def read() -> list[object]:
        async with kvorum.aconnect() as other:
            changes = other.table("items").follow("copy", timeout_seconds=0.2)
            return [change async for change in changes]

    client.table("items").set("a", b"1")
    with client.table("items").follow("copy") as active:
        next(active)
        with pytest.raises(kvorum.LockTimeout, match="'copy'"):
            asyncio.run(read())
    assert asyncio.run(read()) == []


def test_worker_whose_lease_was_taken_raises_at_its_timeout_only_while_changes_remain(
    cluster: Cluster, client: Client
) -> None:
    table = client.table("items", values=TEXT)
    with table.follow("copy", lease_seconds=2, timeout_seconds=0) as first:
        assert list(first) == []
        cluster.sleep(3)
        table.set("a", "1")
        with table.follow("copy", timeout_seconds=0) as successor:
            next(successor)
            with pytest.raises(kvorum.LockLost, match="'copy'"):
                next(first)
            assert list(successor) == []
            assert list(first) == []


@pytest.mark.parametrize("node", "ab")
def test_skip_existing_skips_the_writes_of_a_node_whose_clock_is_ahead(
    cluster: Cluster, client: Client, node: str
) -> None:
    cluster.clock(node, 0.1)
    cluster.sleep(5)
    table = client.table("items", values=TEXT)
    ahead = cluster.client(node).table("items", values=TEXT)
    ahead.set_many({f"k{number}": "old" for number in range(20)})
    with table.follow("copy", skip_existing=True, timeout_seconds=0.1) as changes:
        table.set_many({f"k{number}": "new" for number in range(10)})
        assert sorted(change.key for change in changes) == [f"k{number}" for number in range(10)]


@pytest.mark.parametrize(("coordinator", "late_owner"), [(1, 2), (2, 3), (3, 1)])
def test_skip_existing_skips_acknowledged_writes_that_an_owner_receives_late(
    cluster: Cluster, client: Client, coordinator: int, late_owner: int
) -> None:
    table = client.table("items", values=TEXT)
    table.set_many({f"connect{number}": "old" for number in range(20)})
    cluster._world.network.path(coordinator, late_owner).distance = 100_000
    for name in "abc":  # The nodes take turns in creating the consumers.
        for number in range(10):
            put = make_put("items", f"{name}{number}", b"old")
            put.target = coordinator
            client.runtime.run(put)
        with table.follow(name, skip_existing=True, timeout_seconds=0) as changes:
            table.set("k", "new")
            cluster.sleep(0.5)
            assert [change.key for change in changes] == ["k"]


def test_skip_existing_skips_committed_writes_that_followers_have_not_applied(
    cluster: Cluster,
) -> None:
    client = cluster.client()
    for run in range(12):
        client.create_table(f"t{run}", resolution="atomic")
        table = client.table(f"t{run}", values=TEXT)
        table.set_many({f"k{number}": "x" for number in range(8)})
        with table.follow("c", skip_existing=True, timeout_seconds=0.1) as changes:
            assert list(changes) == []


@pytest.mark.parametrize("fault", [Cluster.pause, Cluster.kill])
def test_skip_existing_starts_while_a_node_is_unavailable(
    cluster: Cluster, client: Client, fault: Any
) -> None:
    table = client.table("items", values=TEXT)
    table.set_many({f"k{number}": "old" for number in range(20)}, w=3)
    fault(cluster, "c", at_once=True)
    assert drain(table, skip_existing=True) == {}

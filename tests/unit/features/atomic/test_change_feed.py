"""A change feed delivers every change of its table and no other, or reports the gap."""

from collections.abc import Iterator

import pytest

import kvorum
from kvorum.base.thresholds import RETENTION_US
from kvorum.client.changes import make_changes_request
from kvorum.features.atomic.change_reader import SUCCESSOR_WAIT_US
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.history_transfer import HistoryTransfers
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.model.keyspace import SPACE_LOG
from kvorum.simulator.runtime.engine import SimulatedEngine
from kvorum.storage import flush
from kvorum.storage.engine import EngineFull
from kvorum.testing import Cluster
from kvorum.wire.messages import ROLE_CONTROL
from kvorum.wire.messages.changes import GONE, NOW

KEYS = [b"k%02d" % number for number in range(20)]
SECOND = 1_000_000


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        cluster.client().create_table("orders", resolution="atomic")
        yield cluster


def through(cluster: Cluster, node: str) -> kvorum.Client:
    return kvorum.connect(cluster.address(node), only_given=True)


def fill(cluster: Cluster, table: str = "orders", size: int = 1, node: str = "a") -> None:
    client = cluster.client(node)
    for key in KEYS:
        client.table(table).put(key, bytes(size))


def drain(cluster: Cluster, name: str, table: str = "orders", node: str = "a") -> list[bytes]:
    with through(cluster, node).table(table).changes(name, timeout_seconds=2) as feed:
        return sorted(change.key for change in feed)


def all_groups(cluster: Cluster) -> list[RaftGroups]:
    return [process.node.feature(AtomicTables).groups for process in cluster._world.running]


def compact(cluster: Cluster, bytes_max: int = 1 << 30, later_us: int = 0) -> None:
    """Compact all logs, and discard the entries that exceed the limits."""
    cluster.sleep(2)
    for groups in all_groups(cluster):
        groups.retention.bytes_max = bytes_max
        for partition in 3 * groups.partitions:
            log = groups.open(partition)
            log.compact(0, -1)
            groups.retention.enforce(log, groups.env.wall + later_us, len(groups.partitions))
    cluster.sleep(1)


def stored_bytes(cluster: Cluster) -> int:
    rows = cluster._world.running[0].store.scan(SPACE_LOG, b"\x06", 1 << 30, False, 1 << 30)
    return sum(len(entry) for _, entry in rows)


def replace_disk(cluster: Cluster, node: str) -> None:
    cluster.kill(node)
    cluster._machine(node).wipe()
    cluster.start(node)
    cluster.sleep(5)


@pytest.fixture
def unfinished_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HistoryTransfers, "start_rounds", lambda self: None)


@pytest.mark.usefixtures("unfinished_copies")
def test_new_consumer_starts_with_the_longest_history(cluster: Cluster) -> None:
    fill(cluster)
    compact(cluster)
    replace_disk(cluster, "a")
    assert drain(cluster, "first") == KEYS
    cluster.kill("b")
    assert drain(cluster, "second") == KEYS


@pytest.mark.usefixtures("unfinished_copies")
def test_new_consumer_waits_for_the_only_owner_with_the_history(cluster: Cluster) -> None:
    fill(cluster)
    compact(cluster)
    replace_disk(cluster, "a")
    replace_disk(cluster, "b")
    cluster.kill("c")
    with pytest.raises(kvorum.QuorumNotMet):
        drain(cluster, "billing")
    cluster.start("c")
    assert drain(cluster, "billing") == KEYS


@pytest.mark.parametrize("restarted", ["", "a", "abc"])
def test_feed_without_a_name_starts_after_all_acknowledged_writes(
    cluster: Cluster, restarted: str
) -> None:
    fill(cluster)
    if restarted:
        cluster.kill(restarted, at_once=True)
        cluster.start(restarted, at_once=True)
        cluster.sleep(0.1)
    orders = through(cluster, "a").table("orders")
    with orders.changes(timeout_seconds=5) as feed:
        orders.put("new", b"")
        assert [change.key for change in feed] == [b"new"]


def test_waiting_request_ends_when_its_table_is_dropped(cluster: Cluster) -> None:
    request = make_changes_request("orders", [NOW], 5 * SECOND)
    cluster._world.add_client().ask(request, lambda: None)
    cluster.sleep(0.5)
    cluster.client().drop_table("orders")
    cluster.sleep(1)
    assert isinstance(request.error, kvorum.UnknownTable)


def test_consumer_of_a_recreated_table_stops_and_then_misses_nothing(cluster: Cluster) -> None:
    client = cluster.client()
    with client.table("orders").changes("billing", timeout_seconds=1) as feed:
        assert list(feed) == []
        client.drop_table("orders")
        client.create_table("orders", resolution="atomic")
        fill(cluster)
        with pytest.raises(kvorum.UnknownTable, match="orders"):
            next(feed)
    assert drain(cluster, "billing") == KEYS


def test_owner_does_not_pass_entries_of_an_unknown_table(cluster: Cluster) -> None:
    cluster.client().create_table("successor", resolution="atomic")
    fill(cluster, "successor")
    cluster.sleep(2)
    node = cluster._world.running[0].node
    ids = {table.name: table.id for table in node.registry.tables()}
    feeds = node.feature(AtomicTables).feeds
    del node.registry._by_id[ids["successor"]]
    position = feeds.read(0, ids["orders"], [0] * node.ring.partitions).position
    assert len(feeds.read(0, ids["successor"], position).changes) == len(KEYS)


@pytest.mark.pure
@pytest.mark.parametrize("name", ["orders", "unrelated"])
def test_owner_with_outdated_tables_never_passes_entries_of_a_recreated_table(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, client = cluster._world.running[0].node, cluster.client()
    outdated = node.registry._by_id.copy()
    (old_id,) = (table.id for table in outdated.values() if table.name == "orders")
    for _ in range(2):
        client.drop_table("orders")
        client.create_table("orders", resolution="atomic")
    client.create_table("unrelated", resolution="atomic")
    fill(cluster, name)
    (new_id,) = (table.id for table in node.registry.tables() if table.name == name)
    feeds, position = node.feature(AtomicTables).feeds, [0] * node.ring.partitions
    for seconds in (2, SUCCESSOR_WAIT_US // SECOND + 1):
        cluster.sleep(seconds)
        with monkeypatch.context() as patch:
            patch.setattr(node.registry, "_by_id", outdated)
            patch.setattr(node.registry, "live", outdated.get)
            reported = feeds.read(0, old_id, position).position
        position = list(map(max, position, reported))
    remaining = len(feeds.read(0, new_id, position).changes)
    assert (remaining, GONE in reported) == ((len(KEYS), True) if name == "orders" else (0, False))


def test_only_the_largest_table_loses_changes(cluster: Cluster) -> None:
    cluster.client().create_table("cache", resolution="atomic")
    assert drain(cluster, "billing") == drain(cluster, "billing", "cache") == []
    for _ in range(2):
        fill(cluster)
        fill(cluster, "cache", 10_000)
    compact(cluster, 50_000)
    assert stored_bytes(cluster) <= 50_000
    cluster.kill("abc")
    cluster.start("abc")
    assert drain(cluster, "billing") == drain(cluster, "new") == sorted(2 * KEYS)
    with pytest.raises(kvorum.ChangesLost, match="cache/billing"):
        drain(cluster, "billing", "cache")


def test_brief_failure_of_the_engines_is_no_gap(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The engine is available again by the time that the node has noticed the failed read."""
    cluster.client().create_table("cache", resolution="atomic")
    drain(cluster, "lagging")
    fill(cluster)
    fill(cluster, "cache", 10_000)
    compact(cluster, 50_000)
    for process in cluster._world.running:
        assert flush.drain(process.store.buffer)
    scan = SimulatedEngine.scan

    def fail_for_logs(engine, low, *further):
        if low.startswith(SPACE_LOG):
            raise EngineFull("")
        return scan(engine, low, *further)

    with monkeypatch.context() as patch:
        patch.setattr(SimulatedEngine, "scan", fail_for_logs)
        with pytest.raises(kvorum.QuorumNotMet):
            drain(cluster, "lagging")
    assert drain(cluster, "lagging")


@pytest.mark.parametrize(("bytes_max", "later_us"), [(0, 0), (50_000, 2 * RETENTION_US.value)])
def test_spared_entries_are_discarded_in_their_turn(
    cluster: Cluster, bytes_max: int, later_us: int
) -> None:
    cluster.client().create_table("cache", resolution="atomic")
    drain(cluster, "lagging")
    fill(cluster)
    drain(cluster, "current")
    fill(cluster, "cache", 10_000)
    compact(cluster, 50_000)
    compact(cluster, bytes_max, later_us)
    assert stored_bytes(cluster) == 0
    assert drain(cluster, "current") == []
    with pytest.raises(kvorum.ChangesLost):
        drain(cluster, "lagging")


@pytest.mark.parametrize("stored", [b"[-1]", b"[-2]", b"[%d]" % (1 << 70)])
def test_invalid_saved_position_is_no_fresh_start(cluster: Cluster, stored: bytes) -> None:
    drain(cluster, "billing")
    cluster.client().table("kvorum.consumers").set("orders/billing", stored)
    with pytest.raises(kvorum.BadRequest, match="orders/billing"):
        drain(cluster, "billing")


def test_older_client_gets_a_gap_as_a_bad_request(cluster: Cluster) -> None:
    request = make_changes_request("orders", [1], 0)
    request.query.knows_changes_lost = False
    with pytest.raises(kvorum.BadRequest, match="TABLE/NAME --table consumers") as raised:
        cluster.client().runtime.run(request)
    assert raised.type is kvorum.BadRequest


def test_consumer_that_began_with_empty_logs_notices_a_failover() -> None:
    with Cluster(1, regions=("eu", "us")) as cluster:
        cluster.client().create_table("orders", resolution="atomic")
        assert drain(cluster, "billing") == []
        fill(cluster)
        cluster.sleep(2)
        cluster.kill("a")
        cluster.client("b").recover_topology(regions=["eu"])
        cluster.sleep(2)
        with pytest.raises(kvorum.ChangesLost):
            drain(cluster, "billing", node="b")


def test_restarted_relay_discards_the_response_to_its_previous_process() -> None:
    with Cluster(1, regions=("eu", "us")) as cluster:
        for table in ("secrets", "orders"):
            cluster.client().create_table(table, resolution="atomic")
        cluster.sleep(2)
        for table in ("secrets", "orders"):
            cluster.kill("b", at_once=True)
            cluster.start("b", at_once=True)
            cluster.sleep(1.5)
            request = make_changes_request(table, [0], 5 * SECOND)
            consumer = cluster._world.add_client(region="us")
            consumer.ask(request, lambda: None)
            cluster.sleep(0.3)
            if table == "secrets":
                consumer.call_session(lambda session: session.close())
        for table in ("secrets", "orders"):
            cluster.client().table(table).put("key", table.encode())
            cluster.sleep(0.3)
        ((*_, stored),) = request.outcome().changes
        assert stored.endswith(b"orders")


@pytest.mark.parametrize("is_written", [True, False])
def test_lost_response_to_a_relay_is_recovered_when_its_connection_reopens(is_written) -> None:
    with Cluster(1, regions=("eu", "us")) as cluster:
        writer = cluster.client()
        writer.create_table("orders", resolution="atomic")
        writer.table("orders").get("key")
        cluster.sleep(2)
        request = make_changes_request("orders", [0], SECOND)
        request.hedge_delay_us = 10 * SECOND
        cluster._world.add_client(region="us").ask(request, lambda: None)
        cluster.sleep(0.3)
        # The primary region's own connection fails silently, and the relay's stays open.
        process, relay = cluster._machine("a").process, cluster._machine("b").process.node
        connection = process.peers._connectors[relay.me, ROLE_CONTROL].connection
        connection.send = lambda frame: None
        if is_written:
            writer.table("orders").put("key", b"1")
        cluster.sleep(0.3 if is_written else 1)
        assert not request.done
        process.run_turn(connection.abort)
        cluster.sleep(0.5)
        assert request.done
        assert len(request.outcome().changes) == is_written

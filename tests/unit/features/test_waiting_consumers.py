"""Waiting consumers cause no searches while their table is quiet, and a write wakes them."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from unittest import mock

import pytest

from kvorum.base.durations import LONG_POLL, QUIET_PERIOD
from kvorum.client.changes import make_changes_request
from kvorum.errors import UNKNOWN_TABLE
from kvorum.features.atomic.change_feed import ChangeFeeds
from kvorum.features.follow.feature import Consumers
from kvorum.features.follow.survey import Surveys
from kvorum.features.table_activity import TableActivity, _Subscription
from kvorum.protocol.peers.queries import PeerQueries
from kvorum.testing import Cluster
from kvorum.wire.messages.activity import StampQuery
from kvorum.wire.messages.changes import NOW, ChangesQuery, WaitQuery
from kvorum.wire.messages.consumers import CandidatesQuery, LocalCandidatesQuery
from tests.support.job_costs import WaitingClient, table_id_in


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(5) as cluster:
        for name in ("news", "other"):
            cluster.client().create_table(name, resolution="atomic")
        yield cluster


def spy(owner: type, name: str):
    return mock.patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


def feed(cluster: Cluster) -> WaitingClient:
    return WaitingClient(cluster, ChangesQuery(1, table_id_in(cluster, "news"), [NOW], 5000))


def key_of(cluster: Cluster, table: str, is_at_a: bool) -> str:
    client = cluster.client()
    keys = map(str, range(100))
    return next(key for key in keys if (1 in client.explain(table, key).owners) == is_at_a)


@pytest.mark.parametrize("is_at_a", [True, False])
def test_feeds_that_began_at_different_positions_share_their_reads(cluster, is_at_a):
    client, feeds = cluster.client(), []
    for number in range(10):
        client.table("other").set(str(number), b"moves the positions")
        feeds.append(feed(cluster))
        cluster.sleep(0.3)
    cluster.sleep(13)
    with spy(ChangeFeeds, "serve") as reads:
        cluster.sleep(10)
    assert reads.call_count == 1
    client.table("news").set(key_of(cluster, "news", is_at_a), b"hello")
    cluster.sleep(0.5)
    assert [len(each.result.changes) for each in feeds] == [1] * 10


def test_feed_that_misses_a_wake_up_is_not_merged_past_the_change(cluster, monkeypatch):
    monkeypatch.setattr("kvorum.features.table_activity._Subscription.wake", lambda _: None)
    early = feed(cluster)
    cluster.sleep(1)
    cluster.client().table("news").set("key", b"hello")
    late = feed(cluster)
    cluster.sleep(11)
    assert len(early.result.changes) == 1
    assert late.result is None


def test_feed_is_woken_after_the_other_nodes_have_restarted(cluster):
    waiting = feed(cluster)
    cluster.sleep(1)
    cluster.kill("bcde", at_once=True)
    cluster.start("bcde")
    cluster.sleep(2)
    cluster.client().table("news").set(key_of(cluster, "news", False), b"hello")
    cluster.sleep(0.5)
    assert len(waiting.result.changes) == 1


def test_dropping_the_table_ends_its_feeds_and_its_subscription(cluster):
    waiting = feed(cluster)
    cluster.sleep(1)
    cluster.client().drop_table("news")
    cluster.sleep(0.2)
    assert waiting.result.code == UNKNOWN_TABLE
    cluster.sleep(1)
    assert not cluster._world.process(1).node.feature(TableActivity)._subscriptions


@pytest.mark.parametrize("event", ["write", "expiry"])
def test_follower_sleeps_until_a_write_or_an_expiry(cluster, event):
    table, key = cluster.client().table("default"), key_of(cluster, "default", False)
    table.set(key, b"old", ttl_seconds=5 if event == "expiry" else 60)
    expires_at = cluster.now + 5_000_000
    with table.follow("copy", timeout_seconds=1) as follower:
        assert len(list(follower)) == 1
    (entry,) = cluster._world.process(1).node.feature(Consumers).local_entries()
    waiting = WaitingClient(cluster, CandidatesQuery(1, entry.receipts_table, 10, 5000))
    cluster.sleep(0.5)
    with spy(Surveys, "begin") as surveys:
        cluster.sleep((expires_at - cluster.now) / 1e6 - 0.1)
    assert (surveys.call_count, waiting.result) == (0, None)
    if event == "write":
        table.set(key, b"new")
    cluster.sleep(0.3)
    assert len(waiting.result.candidates) == 1


def test_write_wakes_only_the_watches_of_its_key(cluster):
    key, table_id = key_of(cluster, "default", True), table_id_in(cluster, "default")
    watches = [
        WaitingClient(cluster, WaitQuery(1, table_id, key.encode(), sort_key, None, 5000))
        for sort_key in (b"", b"other")
    ]
    cluster.sleep(1)
    cluster.client().table("default").set(key, b"hello")
    cluster.sleep(0.1)
    assert [watch.result is not None for watch in watches] == [True, False]


@contextmanager
def consumer_of(cluster: Cluster, resolution: str, timeout_seconds: float = 300):
    """Yield a table, and an iterator over its changes that has been served for a while."""
    client = cluster.client()
    client.create_table("jobs", resolution=resolution)
    table = client.table("jobs")
    options = {"timeout_seconds": timeout_seconds}
    read = table.changes if resolution == "atomic" else table.follow
    with read("copy", **options) as changes:
        for number in range(4):
            table.set(f"first {number}", b"1")
            next(changes)
            cluster.sleep(0.6)
        yield table, changes


def searched_members(queries) -> list[int]:
    kinds = (ChangesQuery, LocalCandidatesQuery)
    return [call.args[1] for call in queries.call_args_list if isinstance(call.args[2], kinds)]


@pytest.mark.long
@pytest.mark.parametrize("resolution", ["atomic", "lww"])
def test_consumer_searches_only_the_nodes_that_were_written(resolution):
    with Cluster(9) as cluster, consumer_of(cluster, resolution) as (table, changes):
        for _ in range(2):
            table.set("key", b"1")
            next(changes)
            cluster.sleep(0.6)
        with spy(PeerQueries, "ask") as queries:
            table.set("key", b"2")
            assert next(changes).value == b"2"
        owners = cluster.client().explain("jobs", "key").owners
        assert set(searched_members(queries)) <= set(owners)


@pytest.mark.long
@pytest.mark.parametrize("resolution", ["atomic", "lww"])
def test_idle_consumer_does_not_poll_the_nodes(resolution):
    with Cluster(9) as cluster, consumer_of(cluster, resolution, 50) as (_, changes):
        with spy(PeerQueries, "ask") as queries:
            assert next(changes, None) is None
        # All nodes are searched once after the last write, and again before the consumer gives up.
        # Confirming the end with a majority then takes up to two more rounds.
        assert len(searched_members(queries)) <= (4 + 2) * 8
        assert sum(isinstance(call.args[2], StampQuery) for call in queries.call_args_list) <= 3 * 8


@pytest.mark.long
@pytest.mark.parametrize(
    ("resolution", "timeout_seconds"), [("atomic", 300), ("lww", 300), ("lww", 1)]
)
def test_change_is_delivered_although_all_reports_of_it_are_lost(resolution, timeout_seconds):
    with Cluster(5) as cluster, consumer_of(cluster, resolution, timeout_seconds) as pair:
        for process in cluster._world.running:
            for table_id, stamp in process.node.feature(TableActivity)._stamps.items():
                process.node.records.remove_observer(table_id, stamp.on_write)
                stamp.on_write = lambda _: None
                process.node.records.add_observer(table_id, stamp.on_write)
        table, changes = pair
        keys = {b"key %d" % number for number in range(10)}
        table.put_many(dict.fromkeys(keys, b"1"))
        began = cluster.now
        assert {change.key for change in islice(changes, len(keys))} == keys
        assert cluster.now - began < QUIET_PERIOD.us + 3 * LONG_POLL.us


def test_node_that_lacks_a_member_does_not_keep_its_consumers(cluster):
    def is_kept() -> bool:
        return cluster.client().runtime.run(make_changes_request("news", [NOW], 0)).keep_node

    assert is_kept()
    cluster.kill("e")
    assert not is_kept()


def test_report_of_a_write_during_a_freeze_is_repeated_when_the_connection_reopens(cluster):
    news = cluster.client("b").table("news")
    feed(cluster)
    cluster.sleep(7)
    cluster.pause("a", at_once=True)
    cluster.sleep(1)
    news.put_many({f"earlier {number}": b"x" for number in range(10)})
    cluster.sleep(3)
    cluster.start("a", at_once=True)
    cluster.sleep(3)
    with spy(_Subscription, "_on_stamp") as reports:
        waiting = feed(cluster)
        cluster.sleep(1)
        news.put_many({f"later {number}": b"x" for number in range(10)})
        cluster.sleep(0.2)
    assert waiting.result.changes
    assert {call.args[1] for call in reports.call_args_list} == {1, 2, 3, 4, 5}

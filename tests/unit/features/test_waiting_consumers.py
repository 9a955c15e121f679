"""Waiting consumers cause no searches while their table is quiet, and a write wakes them."""

from collections.abc import Iterator
from unittest import mock

import pytest

from kvorum.errors import UNKNOWN_TABLE
from kvorum.features.atomic.change_feed import ChangeFeeds
from kvorum.features.follow.feature import Consumers
from kvorum.features.follow.survey import Surveys
from kvorum.features.table_activity import TableActivity
from kvorum.testing import Cluster
from kvorum.wire.messages.changes import NOW, ChangesQuery, WaitQuery
from kvorum.wire.messages.consumers import CandidatesQuery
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
    cluster.sleep(6)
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

"""An idle trigger rarely makes the nodes search, and still delivers the next change at once."""

import threading
from contextlib import contextmanager
from unittest import mock

import pytest

from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.features.atomic.change_feed import ChangeFeeds
from kvorum.features.follow.survey import Surveys
from kvorum.model.table_owners import owner_of_name
from kvorum.testing import Cluster
from kvorum.triggers import run_trigger
from kvorum.wire.messages.activity import ActivityAnswer, ActivityQuery


@contextmanager
def idle_trigger(cluster, table):
    seen, stop = [], threading.Event()
    thread = threading.Thread(target=lambda: run_trigger(table, "worker", seen.append, stop=stop))
    thread.start()
    try:
        cluster.sleep(3)
        yield seen
    finally:
        stop.set()
        thread.join()


def check_prompt_delivery(cluster, table, seen):
    for number in range(5):
        table[f"key {number}"] = b"1"
        cluster.sleep(0.4)
        assert len(seen) == number + 1
        cluster.sleep(1.3)


@pytest.mark.long
@pytest.mark.parametrize(
    ("resolution", "owner", "method"),
    [("atomic", ChangeFeeds, "_query_owners"), ("lww", Surveys, "begin")],
)
def test_idle_trigger_searches_rarely_and_wakes_at_a_write(resolution, owner, method):
    with Cluster(nodes=5) as cluster:
        client = cluster.client()
        client.create_table("jobs", resolution=resolution)
        jobs, search = client.table("jobs"), getattr(owner, method)
        with idle_trigger(cluster, jobs) as seen:
            with mock.patch.object(owner, method, autospec=True, side_effect=search) as searches:
                cluster.sleep(10)
            assert 1 <= searches.call_count <= 10
            check_prompt_delivery(cluster, jobs, seen)


def test_idle_trigger_polls_if_no_node_can_wait_for_a_write(cluster, client, jobs, monkeypatch):
    monkeypatch.setattr(NodeConnection, "handles", lambda _, kind: kind is not ActivityQuery)
    with idle_trigger(cluster, jobs) as seen:
        check_prompt_delivery(cluster, client.table("jobs"), seen)


def test_idle_trigger_notices_an_expired_value(cluster, client):
    table = client.table("default")
    table.set("a", b"1", ttl_seconds=5)
    with idle_trigger(cluster, table) as seen:
        cluster.sleep(5)
    assert [change.deleted for change in seen] == [False, True]


def test_table_is_quiet_only_if_no_majority_can_have_written_it_unnoticed(cluster, client):
    def wait(stamps):
        query = ActivityQuery(0, b"", stamps, 100)
        return client.runtime.run(ControlRequest(query, ActivityAnswer, "default"))

    stamps = wait([]).stamps
    cluster.kill("c")
    assert wait(stamps).is_quiet
    cluster.kill("b")
    assert not wait(stamps).is_quiet
    cluster.start("b")
    assert wait(stamps).stamps != stamps


def test_waiting_for_a_dynamodb_table_needs_the_right_for_its_public_name(cluster, client):
    table = client.create_table("dynamodb.orders.0123456789ab", resolution="atomic")
    node = cluster._machine("a").process.node
    query = ActivityQuery(0, table.table_id, [], 0)
    (right,) = node.request_handlers[ActivityQuery].needs(node, query)
    assert owner_of_name(right.tables) == "dynamodb.orders"

"""A table's creation or drop is acknowledged only once most voters have it on their disks."""

import pytest

from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.model.tables import DEFAULT_TABLE, TableSettings
from kvorum.storage.store import Store
from kvorum.wire.messages import (
    TableAnswer,
    TableCreate,
    TableDrop,
    TableQuery,
    TablesUpdate,
    TablesUpdated,
)
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster

SECOND = 1_000_000
each_change = pytest.mark.parametrize(
    "change", [TableDrop(2, "carts"), TableCreate(2, "orders")], ids=["drop", "create"]
)


def begin(change, count=3, member=1):
    """Return a cluster in which only one member has made the change so far."""
    cluster = Cluster(count)
    cluster.create("carts")
    cluster[member].question_as_only_voter(change)
    return cluster


@each_change
@pytest.mark.parametrize("fault", [Cluster.stop, Cluster.cut], ids=["stopped", "silent"])
@pytest.mark.parametrize(
    ("count", "member", "absent", "is_acknowledged"),
    [(3, 1, (2, 3), False), (3, 1, (3,), True), (4, 1, (3, 4), True), (4, 3, (1, 2), False)],
    ids=["minority", "majority", "half with the first voter", "other half"],
)
def test_change_needs_a_majority(change, fault, count, member, absent, is_acknowledged):
    cluster = begin(change, count, member)
    for other in absent:
        cluster.cut(other)
        fault(cluster, other)
    client = cluster[member].client
    for _ in range(60):
        cluster.sync()
        cluster.sync()
        if client.payloads:
            break
        cluster[member].advance(SECOND // 2)
    if is_acknowledged:
        client.message(TableAnswer)
    else:
        client.unknown()


@each_change
@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_change_waits_for_each_disk_of_its_majority(change, order):
    cluster = begin(change)
    cluster.cut(3)
    cluster.stop(3)
    cluster.settle()
    for member in order:
        assert not cluster[1].client.payloads
        cluster.sync(member)
    cluster[1].client.message(TableAnswer)


@pytest.mark.parametrize(("synced", "late"), [((), "a, b, c"), ((1,), "b, c"), ((2,), "a, c")])
def test_unknown_outcome_arrives_in_time_and_names_the_voters_with_late_disks(synced, late):
    cluster = begin(TableDrop(2, "carts"))
    cluster.settle()
    for member in synced:
        cluster.sync(member)
    cluster.advance(cluster[1].config.request_timeout_ms * 1000 - 1)
    assert f": {late}." in cluster[1].client.unknown().text
    cluster.sync()
    assert not cluster[1].client.payloads


def test_other_voters_are_a_majority_without_the_disk_of_the_coordinator():
    cluster = begin(TableDrop(2, "carts"))
    cluster.settle()
    cluster.sync(2, 3)
    cluster[1].advance(QUERY_TIMEOUT.us)
    assert not cluster[1].client.message(TableAnswer).unreached


def test_change_ends_after_one_round_if_its_voters_are_gone_and_is_not_sent_again():
    cluster = begin(TableDrop(2, "carts"))
    cluster.stop(1)
    cluster[1].advance(QUERY_TIMEOUT.us)
    cluster[1].client.unknown()
    cluster[1].env.sent.clear()
    cluster.join(1, 2)
    updates = [one for _, one in cluster[1].env.sent if isinstance(one, TablesUpdate)]
    assert not [one for one in updates if one.number and one.tables]


def test_only_voter_needs_no_confirmation_of_its_new_table():
    node = OneNode(count=1, n=1)
    assert node.node.tables.voters.is_confirmed(node.create("carts"))


def test_restarted_voter_says_which_tables_exist_only_after_it_has_synced_them():
    voter = OneNode(adopts=False).connect()
    assert voter.node.on_control(2, TablesUpdate(7, [], wanted=([DEFAULT_TABLE], []))) is None
    for member in voter.others:
        voter.node.confirmation.on_synced_with(member)
    voter.advance(1)
    assert [one.number for _, one in voter.env.sent if isinstance(one, TablesUpdated)] == [7]


@pytest.mark.parametrize("query", [{}, {"wants_sizes": True}, {"wanted": (["carts"], [])}])
def test_voter_that_cannot_write_responds_only_to_queries(query, monkeypatch):
    voter = OneNode().connect()
    monkeypatch.setattr(Store, "writable", False)
    assert (voter.node.on_control(2, TablesUpdate(7, [], **query)) is not None) == bool(query)


@pytest.mark.parametrize("is_writable", [False, True])
def test_voter_confirms_a_table_that_it_already_has_only_if_it_can_write(is_writable, monkeypatch):
    voter, tables = OneNode().connect(), [TableSettings("carts", b"carts-id", 1, 1)]
    voter.node.on_control(2, TablesUpdate(0, tables))
    voter.sync()
    monkeypatch.setattr(Store, "writable", is_writable)
    responses = [voter.node.on_control(2, TablesUpdate(7, tables))]
    responses += [message for _, message in voter.env.sent]
    confirmed = [one.number for one in responses if isinstance(one, TablesUpdated)]
    assert confirmed == ([7] if is_writable else [])


def test_new_table_is_confirmed_only_once_most_voters_are_known_to_have_it():
    node = OneNode(2, count=5).connect()
    table = TableSettings("carts", b"carts-id", 1, 1)
    for member, is_confirmed in ((3, False), (3, False), (4, True)):
        node.node.on_control(member, TablesUpdate(0, [table]))
        assert node.node.tables.voters.is_confirmed(table.id) == is_confirmed


def test_drop_waits_briefly_for_voters_that_are_reconnecting():
    cluster = Cluster()
    cluster.create("carts")
    cluster.stop(1)
    cluster[1].question(TableDrop(2, "carts"))
    cluster.advance(1_000)
    assert cluster[1].node.registry.by_name("carts") is not None
    cluster.join(1, 2)
    cluster.join(2, 1)
    cluster.live(2)
    assert cluster[1].client.message(TableAnswer).tables[0].dropped
    assert cluster[1].client.in_flight == 0


def test_restarted_node_drops_a_table_only_after_it_has_synced_the_tables():
    node = OneNode(adopts=False).connect()
    node.node.on_control(2, TablesUpdate(0, [TableSettings("carts", b"carts-id", 1, 1)]))
    node.question(TableDrop(2, "carts"))
    assert node.node.registry.by_name("carts") is not None
    for member in node.others:
        node.node.confirmation.on_synced_with(member)
    node.advance(1)
    assert node.node.registry.by_name("carts") is None


def test_lookup_of_an_unknown_table_waits_for_a_majority_of_the_voters():
    node = OneNode(count=5).connect()
    node.question(TableQuery(1, "carts"))
    for member in (2, 3):
        assert not node.client.payloads
        node.confirm_tables(member)
    assert node.client.payloads

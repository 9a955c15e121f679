"""Tests that every node reports the record count of the whole cluster, not only its own."""

from unittest.mock import ANY

from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.messages import TableAnswer, TableList, TablesUpdate
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.members import some_topology

MEMBERS = (1, 2, 3, 4)
RECORDS = 4


def cluster_with_records() -> Cluster:
    """Return a cluster with a few records, and more nodes than the replication factor."""
    cluster = Cluster(count=len(MEMBERS))
    for number in range(RECORDS):
        cluster[1].put(b"key-%d" % number, durability=0)
        cluster.settle()
    return cluster


def reported_count(cluster: Cluster, member: int) -> tuple[int, bool]:
    """Return the record count that ``member`` reports, and whether it is an estimate."""
    harness = cluster[member]
    harness.client.take()
    harness.question(TableList(1))
    cluster.settle()
    if not harness.client.payloads:
        cluster.advance(QUERY_TIMEOUT.us)
    response = harness.client.message(TableAnswer)
    ((table_id, records, size),) = response.sizes
    assert table_id == DEFAULT_TABLE_ID
    assert (size > 0) == (records > 0)
    return records, response.about


def test_every_node_reports_the_exact_record_count() -> None:
    cluster = cluster_with_records()
    assert [reported_count(cluster, member) for member in MEMBERS] == [(RECORDS, False)] * len(
        MEMBERS
    )


def test_record_count_is_a_nonzero_estimate_while_a_node_is_unreachable() -> None:
    cluster = cluster_with_records()
    cluster.cut(4)
    for member in (1, 2, 3):
        records, is_estimate = reported_count(cluster, member)
        assert is_estimate
        assert 0 < records <= 2 * RECORDS


def test_record_count_is_extrapolated_if_a_member_reports_no_counts() -> None:
    harness = OneNode(count=2, n=2).connect()
    harness.put(durability=0, w=1)
    harness.env.sent.clear()
    harness.client.take()
    harness.question(TableList(1))
    assert harness.env.sent == [(2, TablesUpdate(ANY, [], wants_sizes=True))]
    harness.confirm_tables(2)
    response = harness.client.message(TableAnswer)
    assert [records for _, records, _ in response.sizes] == [1]
    assert response.about


def test_record_count_includes_earlier_writes_even_if_a_count_is_already_running() -> None:
    harness = OneNode(count=2, n=2).connect()
    harness.question(TableList(1))
    harness.put(durability=0, w=1)
    harness.question(TableList(2))
    local_sizes = harness.node.records.table_stats.sizes()
    harness.client.take()
    harness.confirm_tables(2, [])
    assert [size[1] for size in harness.client.message(TableAnswer).sizes] == [0]
    harness.confirm_tables(2, local_sizes)
    assert [size[1] for size in harness.client.message(TableAnswer).sizes] == [1]


def test_record_on_only_one_replica_is_counted() -> None:
    """The other owners may be about to receive the record, so the table must not look empty."""
    harness = OneNode(count=3, n=3).connect()
    harness.question(TableList(1))
    harness.confirm_tables(2, [])
    harness.confirm_tables(3, [(DEFAULT_TABLE_ID, 1, 90)])
    assert harness.client.message(TableAnswer).sizes == [(DEFAULT_TABLE_ID, 1, 30)]


def test_record_count_queries_only_members_of_the_local_region() -> None:
    """Each region has all records, and the other regions may be unreachable."""
    harness = OneNode(topology=some_topology(4, regions=("eu", "us"))).connect()
    harness.env.sent.clear()
    harness.question(TableList(1))
    assert harness.env.sent == [(3, TablesUpdate(ANY, [], wants_sizes=True))]

"""Tests that every node reports the record count of the whole cluster, not only its own."""

from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.tables.record_counts import RESPONSE_TIMEOUT_US
from kvorum.wire.messages import TableAnswer, TableList, TablesUpdate, TablesUpdated
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.members import some_topology

MEMBERS = (1, 2, 3, 4)
RECORDS = 4


def filled() -> Cluster:
    """Return a cluster with a few records, and more nodes than the replication factor."""
    cluster = Cluster(count=len(MEMBERS))
    for number in range(RECORDS):
        cluster[1].put(b"key-%d" % number, durability=0)
        cluster.settle()
    return cluster


def counted(cluster: Cluster, member: int) -> tuple[int, bool]:
    """Return the record count that ``member`` reports, and whether it is an estimate."""
    one = cluster[member]
    one.client.take()
    one.question(TableList(1))
    cluster.settle()
    if not one.client.payloads:
        cluster.advance(RESPONSE_TIMEOUT_US)
    answer = one.client.message(TableAnswer)
    ((table_id, records, size),) = answer.sizes
    assert table_id == DEFAULT_TABLE_ID
    assert (size > 0) == (records > 0)
    return records, answer.about


def test_each_node_tells_the_same_number_and_it_is_right() -> None:
    cluster = filled()
    assert [counted(cluster, member) for member in MEMBERS] == [(RECORDS, False)] * len(MEMBERS)


def test_without_all_nodes_it_is_about_right_and_never_nothing() -> None:
    cluster = filled()
    cluster.cut(4)
    for member in (1, 2, 3):
        records, about = counted(cluster, member)
        assert about
        assert 0 < records <= 2 * RECORDS


def test_a_member_that_is_older_or_has_yet_to_count_is_stood_in_for() -> None:
    one = OneNode(count=2, n=2).connect()
    one.put(durability=0, w=1)
    one.env.sent.clear()
    one.client.take()
    one.question(TableList(1))
    assert one.env.sent == [(2, TablesUpdate(0, [], wants_sizes=True))]
    one.node.on_control(2, TablesUpdated(0))
    answer = one.client.message(TableAnswer)
    assert [records for _, records, _ in answer.sizes] == [1]
    assert answer.about


def test_who_asks_while_others_are_told_has_what_was_written_meanwhile() -> None:
    one = OneNode(count=2, n=2).connect()
    one.question(TableList(1))
    one.put(durability=0, w=1)
    one.question(TableList(2))
    held = one.node.records.table_stats.sizes()
    one.client.take()
    one.node.on_control(2, TablesUpdated(0, []))
    assert [each[1] for each in one.client.message(TableAnswer).sizes] == [0]
    one.node.on_control(2, TablesUpdated(0, held))
    assert [each[1] for each in one.client.message(TableAnswer).sizes] == [1]


def test_one_copy_of_a_record_is_a_record() -> None:
    """The other owners may be about to receive the record, so the table must not look empty."""
    one = OneNode(count=3, n=3).connect()
    one.question(TableList(1))
    one.node.on_control(2, TablesUpdated(0, []))
    one.node.on_control(3, TablesUpdated(0, [(DEFAULT_TABLE_ID, 1, 90)]))
    assert one.client.message(TableAnswer).sizes == [(DEFAULT_TABLE_ID, 1, 30)]


def test_a_region_counts_by_itself() -> None:
    """Each region has all records, and the other regions may be unreachable."""
    one = OneNode(topology=some_topology(4, regions=("eu", "us"))).connect()
    one.env.sent.clear()
    one.question(TableList(1))
    assert one.env.sent == [(3, TablesUpdate(0, [], wants_sizes=True))]

"""Tests ``explain`` and local reads, which show each owner's stored record for a key."""

import pytest

from kvorum.errors import BAD_REQUEST
from kvorum.model.keyspace import SPACE_TABLES
from kvorum.model.records.stored_record import local_dot_of, record_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.messages import (
    LOCAL_KEYS_MAX,
    ControlRefused,
    ExplainAnswer,
    ExplainQuery,
    LocalQuery,
    LocalRead,
    LocalRecord,
)
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster

QUERY = ExplainQuery(7, DEFAULT_TABLE_ID, b"alice", b"")


def explained(one: OneNode) -> ExplainAnswer:
    answer = one.client.message(ExplainAnswer)
    assert answer.request == 7
    return answer


def test_three_nodes_say_what_each_of_them_holds() -> None:
    cluster = Cluster()
    cluster.lose(1, 3)
    cluster[1].put(durability=0)
    cluster.settle()
    cluster[1].client.take()
    cluster.join(1, 3)
    cluster[1].sync()
    cluster[1].question(QUERY)
    cluster.settle()
    answer = explained(cluster[1])
    key = cluster[1].key()
    assert answer.position == key[1:17]
    assert [each.member for each in answer.replicas] == answer.owners
    copies = {each.member: each for each in answer.replicas}
    held = cluster[1].store.get(key) or b""
    assert copies[1] == LocalRecord(0, 1, record_of(held), False, True, local_dot_of(held))
    assert copies[2].record == record_of(held)
    assert copies[2].own_dot == b""
    assert copies[3].record is None


def test_owners_that_do_not_answer_are_named_after_a_second() -> None:
    one = OneNode()
    one.env.unreachable[3] = None
    one.question(QUERY)
    assert one.client.take() == []
    ((target, read),) = one.env.sent
    assert (target, type(read)) == (2, LocalRead)
    one.advance(1_000_000)
    texts = {each.member: each.text for each in explained(one).replicas}
    assert texts == {1: "", 2: "no answer within 1 s", 3: "not connected"}
    assert isinstance(read, LocalRead)
    one.node.on_control(2, LocalRecord(read.request, 2, None))
    assert one.client.take() == [], "an answer after the second finds nobody"


def test_a_node_alone_answers_at_once() -> None:
    one = OneNode(count=1, n=1)
    one.question(QUERY)
    assert explained(one).owners == [1]


def test_a_damaged_copy_is_named_as_such() -> None:
    one = OneNode().connect()
    one.put(durability=0, w=1)
    one.damage(one.key())
    assert one.node.on_control(2, LocalRead(3, one.key())) == LocalRecord(
        3, 1, None, quarantined=True
    )


def test_what_is_no_records_key_leads_to_nothing() -> None:
    one = OneNode()
    one.store.put(SPACE_TABLES + bytes(40), b"no copy")
    read = LocalRead(3, SPACE_TABLES + bytes(40))
    assert one.node.on_control(2, read) == LocalRecord(3, 1, None)


def test_a_table_id_of_another_length_is_refused() -> None:
    one = OneNode()
    answer = one.answer_to(ExplainQuery(7, b"too long to be an id", b"alice", b""), ControlRefused)
    assert answer.code == BAD_REQUEST


@pytest.mark.parametrize(
    "query",
    [
        LocalQuery(3, b"short", [(b"alice", b"")]),
        LocalQuery(3, DEFAULT_TABLE_ID, [(b"alice", b"")] * (LOCAL_KEYS_MAX + 1)),
    ],
    ids=["no table id", "too many keys"],
)
def test_a_local_read_beyond_its_bounds_is_refused(query: LocalQuery) -> None:
    one = OneNode()
    answer = one.answer_to(query, ControlRefused)
    assert (answer.request, answer.code) == (3, BAD_REQUEST)

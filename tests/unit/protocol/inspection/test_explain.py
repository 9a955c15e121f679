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


def explain_response(harness: OneNode) -> ExplainAnswer:
    response = harness.client.message(ExplainAnswer)
    assert response.request == 7
    return response


def test_explain_shows_the_stored_record_of_each_owner() -> None:
    cluster = Cluster()
    cluster.lose(1, 3)
    cluster[1].put(durability=0)
    cluster.settle()
    cluster[1].client.take()
    cluster.join(1, 3)
    cluster[1].sync()
    cluster[1].question(QUERY)
    cluster.settle()
    response = explain_response(cluster[1])
    key = cluster[1].key()
    assert response.position == key[1:17]
    assert [replica.member for replica in response.replicas] == response.owners
    replicas = {replica.member: replica for replica in response.replicas}
    stored = cluster[1].store.get(key) or b""
    assert replicas[1] == LocalRecord(0, 1, record_of(stored), False, True, local_dot_of(stored))
    assert replicas[2].record == record_of(stored)
    assert replicas[2].own_dot == b""
    assert replicas[3].record is None


def test_explain_reports_unresponsive_owners_after_one_second() -> None:
    harness = OneNode()
    harness.env.unreachable[3] = None
    harness.question(QUERY)
    assert harness.client.take() == []
    ((target, read),) = harness.env.sent
    assert (target, type(read)) == (2, LocalRead)
    harness.advance(1_000_000)
    texts = {replica.member: replica.text for replica in explain_response(harness).replicas}
    assert texts == {1: "", 2: "no answer within 1 s", 3: "not connected"}
    assert isinstance(read, LocalRead)
    harness.node.on_control(2, LocalRecord(read.request, 2, None))
    assert harness.client.take() == [], "a response after the timeout is ignored"


def test_explain_responds_immediately_in_a_single_node_cluster() -> None:
    harness = OneNode(count=1, n=1)
    harness.question(QUERY)
    assert explain_response(harness).owners == [1]


def test_local_read_reports_corrupt_record_as_quarantined() -> None:
    harness = OneNode().connect()
    harness.put(durability=0, w=1)
    harness.damage(harness.key())
    assert harness.node.on_control(2, LocalRead(3, harness.key())) == LocalRecord(
        3, 1, None, quarantined=True
    )


def test_local_read_of_a_metadata_key_returns_no_record() -> None:
    harness = OneNode()
    harness.store.put(SPACE_TABLES + bytes(40), b"no copy")
    read = LocalRead(3, SPACE_TABLES + bytes(40))
    assert harness.node.on_control(2, read) == LocalRecord(3, 1, None)


def test_explain_rejects_table_id_of_wrong_length() -> None:
    harness = OneNode()
    response = harness.answer_to(
        ExplainQuery(7, b"too long to be an id", b"alice", b""), ControlRefused
    )
    assert response.code == BAD_REQUEST


@pytest.mark.parametrize(
    "query",
    [
        LocalQuery(3, b"short", [(b"alice", b"")]),
        LocalQuery(3, DEFAULT_TABLE_ID, [(b"alice", b"")] * (LOCAL_KEYS_MAX + 1)),
    ],
    ids=["no table id", "too many keys"],
)
def test_local_read_rejects_invalid_table_id_and_too_many_keys(query: LocalQuery) -> None:
    harness = OneNode()
    response = harness.answer_to(query, ControlRefused)
    assert (response.request, response.code) == (3, BAD_REQUEST)

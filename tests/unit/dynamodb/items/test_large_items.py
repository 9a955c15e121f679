"""Tests for writes that would block the leader's event loop for too long.

The node that received the request evaluates such writes in a worker thread, one at a time.
"""

import gc
import json
from itertools import count
from typing import Any

import pytest

from kvorum.dynamodb import api_call, leader_functions
from kvorum.dynamodb.api_call import ApiCall
from kvorum.dynamodb.store import writes
from tests.support.fakes.dynamodb import DynamoNode, table

TABLE = table("tab", "p")
ADD = (
    b'{"TableName": "tab", "Key": {"p": {"S": "a"}}, "UpdateExpression": "ADD n :one",'
    b' "ExpressionAttributeValues": {":one": {"N": "1"}}, "ReturnValues": "ALL_NEW"}'
)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> DynamoNode:
    """A node with one table, patched so that every write is evaluated in a worker thread."""
    node = DynamoNode()
    node.boto3().create_table(**TABLE)
    monkeypatch.setattr(leader_functions, "has_many_values", lambda *_: True)
    return node


@pytest.mark.parametrize("leaving", [0, 1, 2])
def test_who_leaves_the_queue_holds_up_and_breaks_nobody(node: DynamoNode, leaving: int) -> None:
    clients = [node.sent("UpdateItem", ADD) for _ in range(3)]
    clients.pop(leaving).connection.connection_lost(ConnectionResetError())
    assert [node.answer_to(client).status for client in clients] == [200, 200]
    assert node.call("UpdateItem", ADD).status == 200


def test_a_write_ends_although_others_keep_changing_its_item(
    node: DynamoNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(writes, "outcome_of", lambda *_: leader_functions.NO_OUTCOME)
        answer = node.call("UpdateItem", ADD)
    assert answer.status == 503
    assert b"The item is being changed too often" in answer.body
    assert b'"n":{"N":"1"}' in node.call("UpdateItem", ADD).body


@pytest.mark.parametrize(("comparisons", "is_long"), [(3, False), (100, True)])
def test_many_comparisons_of_a_large_item_are_long(
    monkeypatch: pytest.MonkeyPatch, comparisons: int, is_long: bool
) -> None:
    client = DynamoNode().boto3()
    client.create_table(**TABLE)
    client.put_item(TableName="tab", Item={"p": {"S": "a"}, "x": {"S": "x" * 300_000}})
    left = list[bytes]()
    monkeypatch.setattr(
        writes,
        "outcome_of",
        lambda *call: left.append(call[0]) or leader_functions.outcome_of(*call),
    )
    client.update_item(
        TableName="tab",
        Key={"p": {"S": "a"}},
        ExpressionAttributeValues={":y": {"S": "y"}},
        ConditionExpression=" AND ".join(["NOT contains(x, :y)"] * comparisons),
    )
    assert bool(left) is is_long


@pytest.mark.parametrize("error", [AssertionError, MemoryError])
def test_what_goes_wrong_in_a_thread_ends_one_request(
    node: DynamoNode, monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    def broken(*_: Any) -> bytes:
        raise error

    with monkeypatch.context() as patch:
        patch.setattr(writes, "outcome_of", broken)
        assert node.call("UpdateItem", ADD).status == 500
    assert node.call("UpdateItem", ADD).status == 200


def test_a_request_that_a_thread_has_worked_on_leaves_no_garbage() -> None:
    node = DynamoNode()
    node.boto3().create_table(**TABLE)
    item = {"p": {"S": "a"}, "x": {"L": [{"N": "1"}] * 6000}}
    gc.collect()
    gc.disable()
    try:
        answer = node.call("PutItem", json.dumps({"TableName": "tab", "Item": item}).encode())
        left = [each for each in gc.get_objects() if type(each) is ApiCall]
    finally:
        gc.enable()
    assert (answer.status, left) == (200, [])


def test_the_values_of_a_batch_come_one_after_another(node: DynamoNode) -> None:
    keys = [{"p": {"S": str(number)}} for number in range(5)]
    for key in keys:
        node.boto3().put_item(TableName="tab", Item=key | {"x": {"S": "x" * 200_000}})
    client = node.client()
    client.connection.output_bytes_max = 300_000  # Output limit per event loop iteration.
    deletes = [{"DeleteRequest": {"Key": key}} for key in keys]
    body = json.dumps({"RequestItems": {"tab": deletes}}).encode()
    answer = node.answer_to(node.sent("BatchWriteItem", body, client))
    assert answer.body == b'{"UnprocessedItems":{}}'


def test_a_transaction_reads_its_items_in_shares(node: DynamoNode) -> None:
    keys = [{"p": {"S": str(number)}} for number in range(20)]
    for key in keys:
        node.boto3().put_item(TableName="tab", Item=key | {"x": {"S": "x" * 200_000}})
    client = node.client()
    client.connection.output_bytes_max = 17 * 200_000  # Output limit per event loop iteration.
    gets = [{"Get": {"TableName": "tab", "Key": key}} for key in keys]
    body = json.dumps({"TransactItems": gets}).encode()
    answer = node.answer_to(node.sent("TransactGetItems", body, client))
    assert len(answer.json()["Responses"]) == len(keys)


def test_others_go_first_after_a_question_that_took_long(
    node: DynamoNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(api_call, "perf_counter", count(step=0.01).__next__)
    ask, turns = ApiCall._send, list[int]()
    monkeypatch.setattr(
        ApiCall, "_send", lambda call, frame: turns.append(node.one.env.now) or ask(call, frame)
    )
    puts = [{"PutRequest": {"Item": {"p": {"S": str(number)}}}} for number in range(9)]
    node.call("BatchWriteItem", json.dumps({"RequestItems": {"tab": puts}}).encode())
    assert len(turns) == len(set(turns)) == len(puts)

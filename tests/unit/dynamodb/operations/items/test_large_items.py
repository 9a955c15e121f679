"""Tests for writes that would block the leader's event loop for too long.

The node that received the request evaluates such writes in a worker thread, one at a time.
"""

import gc
import json
from itertools import count
from typing import Any

import pytest

from kvorum.dynamodb.operations import leader_functions
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.store import writes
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
    monkeypatch.setattr(leader_functions, "is_long_work", lambda *_: True)
    return node


@pytest.mark.parametrize("disconnecting", [0, 1, 2])
def test_disconnect_of_queued_client_does_not_affect_other_large_writes(
    node: DynamoNode, disconnecting: int
) -> None:
    clients = [node.sent("UpdateItem", ADD) for _ in range(3)]
    clients.pop(disconnecting).connection.connection_lost(ConnectionResetError())
    assert [node.answer_to(client).status for client in clients] == [200, 200]
    assert node.call("UpdateItem", ADD).status == 200


def test_large_write_is_throttled_if_item_keeps_changing(
    node: DynamoNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(writes, "outcome_of", lambda *_: leader_functions.NO_OUTCOME)
        response = node.call("UpdateItem", ADD)
    assert response.json()["__type"].endswith("ThrottlingException")
    assert b"The item is being changed too often" in response.body
    assert b'"n":{"N":"1"}' in node.call("UpdateItem", ADD).body


@pytest.mark.parametrize(("comparisons", "is_long"), [(3, False), (100, True)])
def test_condition_with_many_comparisons_of_large_item_runs_in_thread(
    monkeypatch: pytest.MonkeyPatch, comparisons: int, is_long: bool
) -> None:
    client = DynamoNode().boto3()
    client.create_table(**TABLE)
    client.put_item(TableName="tab", Item={"p": {"S": "a"}, "x": {"S": "x" * 300_000}})
    offloaded = list[bytes]()
    monkeypatch.setattr(
        writes,
        "outcome_of",
        lambda *call: offloaded.append(call[0]) or leader_functions.outcome_of(*call),
    )
    client.update_item(
        TableName="tab",
        Key={"p": {"S": "a"}},
        ExpressionAttributeValues={":y": {"S": "y"}},
        ConditionExpression=" AND ".join(["NOT contains(x, :y)"] * comparisons),
    )
    assert bool(offloaded) is is_long


@pytest.mark.parametrize("error", [AssertionError, MemoryError])
def test_exception_in_worker_thread_fails_only_its_own_request(
    node: DynamoNode, monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    def broken(*_: Any) -> bytes:
        raise error

    with monkeypatch.context() as patch:
        patch.setattr(node.one.env, "internal_errors", [])
        patch.setattr(writes, "outcome_of", broken)
        assert node.call("UpdateItem", ADD).status == 500
    assert node.call("UpdateItem", ADD).status == 200


@pytest.mark.long
def test_request_processed_in_thread_is_freed_without_garbage_collection() -> None:
    node = DynamoNode()
    node.boto3().create_table(**TABLE)
    item = {"p": {"S": "a"}, "x": {"L": [{"N": "1"}] * 12_000}}
    gc.collect()
    # A timer still refers to the call that created the table.
    earlier = [instance for instance in gc.get_objects() if type(instance) is ApiCall]
    gc.disable()
    try:
        response = node.call("PutItem", json.dumps({"TableName": "tab", "Item": item}).encode())
        leaked = [instance for instance in gc.get_objects() if type(instance) is ApiCall]
    finally:
        gc.enable()
    assert (response.status, set(leaked)) == (200, set(earlier))


def test_batch_delete_of_large_items_stays_within_output_limit(node: DynamoNode) -> None:
    keys = [{"p": {"S": str(number)}} for number in range(5)]
    for key in keys:
        node.boto3().put_item(TableName="tab", Item=key | {"x": {"S": "x" * 200_000}})
    client = node.client()
    client.connection.output_bytes_max = 300_000  # Output limit per event loop iteration.
    deletes = [{"DeleteRequest": {"Key": key}} for key in keys]
    body = json.dumps({"RequestItems": {"tab": deletes}}).encode()
    response = node.answer_to(node.sent("BatchWriteItem", body, client))
    assert response.body == b'{"UnprocessedItems":{}}'


def test_transactional_read_of_large_items_stays_within_the_output_limit(node: DynamoNode) -> None:
    keys = [{"p": {"S": str(number)}} for number in range(20)]
    for key in keys:
        node.boto3().put_item(TableName="tab", Item=key | {"x": {"S": "x" * 200_000}})
    client = node.client()
    client.connection.output_bytes_max = 17 * 200_000  # Output limit per event loop iteration.
    gets = [{"Get": {"TableName": "tab", "Key": key}} for key in keys]
    body = json.dumps({"TransactItems": gets}).encode()
    response = node.answer_to(node.sent("TransactGetItems", body, client))
    assert len(response.json()["Responses"]) == len(keys)


def test_slow_batch_does_not_block_the_event_loop(
    node: DynamoNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node.api.runtime, "stopwatch", count(step=0.01).__next__)
    original_send, send_times = ApiCall._send, list[int]()
    monkeypatch.setattr(
        ApiCall,
        "_send",
        lambda call, frame: send_times.append(node.one.env.now) or original_send(call, frame),
    )
    puts = [{"PutRequest": {"Item": {"p": {"S": str(number)}}}} for number in range(9)]
    node.call("BatchWriteItem", json.dumps({"RequestItems": {"tab": puts}}).encode())
    assert len(send_times) == len(set(send_times)) == len(puts)


@pytest.mark.long
@pytest.mark.parametrize("operation", ["BatchWriteItem", "TransactWriteItems"])
def test_request_with_many_long_lists_is_accepted(operation: str) -> None:
    node = DynamoNode()
    node.boto3().create_table(**TABLE)
    readings = {"L": [{"N": "1"}] * 18_000}
    items = [{"p": {"S": str(number)}, "readings": readings} for number in range(25)]
    request: dict[str, Any] = {
        "RequestItems": {"tab": [{"PutRequest": {"Item": item}} for item in items]},
    }
    if operation == "TransactWriteItems":
        request = {"TransactItems": [{"Put": {"TableName": "tab", "Item": item}} for item in items]}
    assert node.call(operation, json.dumps(request).encode()).status == 200
    for item in items:
        get = json.dumps({"TableName": "tab", "Key": {"p": item["p"]}}).encode()
        assert node.call("GetItem", get).json() == {"Item": item}

"""An attempt that has waited in a paused node must not overwrite the writes after its retry."""

import json
from typing import Any

import pytest

from kvorum.base.durations import FREEZE_BACKLOG
from kvorum.dynamodb.operations.api_call import ApiCall
from tests.support.fakes.dynamodb import DynamoNode, index, suspended, table

PAUSE_US = 8_000_000
KEY = {"id": {"S": "k"}}
OLD, NEW = KEY | {"n": {"N": "1"}}, KEY | {"n": {"N": "2"}}
PUT = {"TableName": "things", "Item": OLD}
DELETE = {"TableName": "things", "Key": KEY}
UPDATE = DELETE | {"UpdateExpression": "SET n = :n", "ExpressionAttributeValues": {":n": OLD["n"]}}
STATEMENT = {"Statement": "UPDATE things SET n = 1 WHERE id = 'k'"}
WRITES: dict[str, dict[str, Any]] = {
    "PutItem": PUT,
    "UpdateItem": UPDATE,
    "DeleteItem": DELETE,
    "BatchWriteItem": {"RequestItems": {"things": [{"PutRequest": {"Item": OLD}}]}},
    "TransactWriteItems": {"TransactItems": [{"Put": PUT}]},
    "ExecuteStatement": STATEMENT,
    "BatchExecuteStatement": {"Statements": [STATEMENT]},
    "ExecuteTransaction": {"TransactStatements": [STATEMENT]},
}
ID = {"Amz_Sdk_Invocation_Id": "one"}
FIRST = ID | {"Amz_Sdk_Request": "attempt=1; max=3"}
# The headers of a first attempt and of its retry.
ATTEMPTS = {
    "most SDKs": (FIRST, ID | {"Amz_Sdk_Request": "attempt=2; max=3"}),
    "Java 1": (
        ID | {"Amz_Sdk_Request": "ttl=20250101T000050Z;attempt=1;max=11"},
        ID | {"Amz_Sdk_Request": "ttl=20250101T000051Z;attempt=10;max=11"},
    ),
    "PHP": (
        {"Aws_Sdk_Invocation_Id": "one", "Aws_Sdk_Retry": "0/0"},
        {"Aws_Sdk_Invocation_Id": "one", "Aws_Sdk_Retry": "1/25"},
    ),
}


def node_with_item(has_index: bool = False) -> DynamoNode:
    node = DynamoNode()
    indexes = {"GlobalSecondaryIndexes": [index("by-n", "n")]} if has_index else {}
    definition = table("things", "id", "n:N" if has_index else "", **indexes)
    assert status(node, "CreateTable", definition) == 200
    assert status(node, "PutItem", PUT | {"Item": KEY | {"n": {"N": "0"}}}) == 200
    return node


def status(node: DynamoNode, operation: str, request: dict[str, Any], **headers: str) -> int:
    return node.call(operation, json.dumps(request).encode(), **headers).status


def items(node: DynamoNode, **options: str) -> list[Any]:
    request = json.dumps({"TableName": "things"} | options).encode()
    return list(json.loads(node.call("Scan", request).body)["Items"])


def pause(node: DynamoNode) -> None:
    """Delay the suspended calls. The node that leads their item keeps running."""
    for _ in range(PAUSE_US // 1_000_000):
        node.pass_time(1_000_000)
        node.one.node.requests.duplicates.note_running()
    node.open_port()  # Further calls go to another node, which has its own queues.


def stall(node: DynamoNode) -> None:
    """Freeze the node's event loop."""
    node.api.state.stalls.start()
    node.pass_time(PAUSE_US)


def resume(node: DynamoNode, waiting: list[ApiCall]) -> None:
    for call in waiting:
        call._run_next_step()
    node.run_for(0.05)


def overwrite(node: DynamoNode) -> None:
    """Write the newer item, if necessary after the paused call's lock has timed out."""
    if status(node, "PutItem", PUT | {"Item": NEW}) != 200:
        for _ in range(3):
            pause(node)
        assert status(node, "PutItem", PUT | {"Item": NEW}) == 200


@pytest.mark.parametrize("has_index", [False, True], ids=["no index", "index"])
@pytest.mark.parametrize("operation", WRITES)
def test_late_attempt_without_an_id_does_not_overwrite(operation: str, has_index: bool) -> None:
    for steps in range(5):
        node = node_with_item(has_index)
        _, waiting = suspended(node, steps, operation, WRITES[operation])
        pause(node)
        overwrite(node)
        resume(node, waiting)
        assert items(node) == [NEW], f"paused after {steps} steps"
        if has_index:
            assert items(node, IndexName="by-n") == [NEW]


def test_id_without_an_attempt_number_does_not_lift_the_deadline() -> None:
    node = node_with_item()
    put = PUT | {"ConditionExpression": "n = :n", "ExpressionAttributeValues": {":n": NEW["n"]}}
    client, waiting = suspended(node, 0, "PutItem", put, **ID)
    pause(node)
    assert status(node, "PutItem", put, **ID) == 400
    overwrite(node)
    resume(node, waiting)
    assert (node.answer_to(client).status, items(node)) == (500, [NEW])


@pytest.mark.parametrize("sdk", ATTEMPTS)
def test_retry_is_recognized_by_the_headers_of_its_sdk(sdk: str) -> None:
    node, (first, retry) = node_with_item(), ATTEMPTS[sdk]
    add = UPDATE | {"UpdateExpression": "ADD n :n"}
    client, waiting = suspended(node, 0, "UpdateItem", add, **first)
    pause(node)
    resume(node, waiting)
    assert node.answer_to(client).status == 200, "an identified attempt has no deadline"
    assert status(node, "UpdateItem", add, **retry) == 200
    assert items(node) == [OLD]
    # Only a retry may find that its table exists already.
    assert status(node, "CreateTable", table("things", "id"), **first) == 400
    assert status(node, "CreateTable", table("things", "id"), **retry) == 200


@pytest.mark.parametrize("operation", ["BatchWriteItem", "BatchExecuteStatement"])
@pytest.mark.parametrize("has_stalled", [False, True])
def test_batch_with_an_id_may_be_slow_but_not_stalled(operation: str, has_stalled: bool) -> None:
    node = node_with_item()
    _, waiting = suspended(node, 0, operation, WRITES[operation], **FIRST)
    if has_stalled:
        stall(node)
    pause(node)
    overwrite(node)  # The application has sent an unprocessed item in a new call.
    resume(node, waiting)
    assert items(node) == [NEW if has_stalled else OLD]


def test_late_transaction_does_not_commit_after_its_retry_was_canceled() -> None:
    node = node_with_item()
    put = PUT | {"ConditionExpression": "n = :n", "ExpressionAttributeValues": {":n": NEW["n"]}}
    request = {"ClientRequestToken": "once", "TransactItems": [{"Put": put}]}
    _, waiting = suspended(node, 0, "TransactWriteItems", request, **FIRST)
    stall(node)
    pause(node)
    assert status(node, "TransactWriteItems", request, **ATTEMPTS["most SDKs"][1]) == 400
    overwrite(node)
    resume(node, waiting)
    assert items(node) == [NEW]


@pytest.mark.parametrize("operation", WRITES)
def test_write_without_an_id_that_was_buffered_during_a_pause_fails(operation: str) -> None:
    node = node_with_item()
    stall(node)
    assert status(node, "PutItem", PUT | {"Item": NEW}, **FIRST) == 200
    assert status(node, operation, WRITES[operation]) == 500
    assert items(node) == [NEW]
    node.pass_time(FREEZE_BACKLOG.us)
    assert status(node, operation, WRITES[operation]) == 200
    assert items(node) == ([] if operation == "DeleteItem" else [OLD])

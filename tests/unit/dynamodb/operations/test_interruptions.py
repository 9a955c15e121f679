"""Tests for multi-step writes that a client disconnect or a node freeze interrupts at any step."""

import json
from typing import Any

import pytest

from kvorum.base.durations import FREEZE_BACKLOG
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.items import transactions
from tests.support.fakes.dynamodb import DynamoNode, index, stored_values, suspended, table

MINUTE_US = 60_000_000
PAYMENT = {
    "ClientRequestToken": "once",
    "TransactItems": [
        {
            "Update": {
                "TableName": "bank",
                "Key": {"id": {"S": name}},
                "UpdateExpression": "ADD n :amount",
                "ExpressionAttributeValues": {":amount": {"N": amount}},
            }
        }
        for name, amount in (("payer", "-10"), ("payee", "10"))
    ],
}
PAID = {"payer": "90", "payee": "110"}


@pytest.fixture
def node() -> DynamoNode:
    node = DynamoNode()
    client = node.boto3()
    client.create_table(**table("bank", "id", "n:N", GlobalSecondaryIndexes=[index("by-n", "n")]))
    for name in PAID:
        client.put_item(TableName="bank", Item={"id": {"S": name}, "n": {"N": "100"}})
    return node


def balances(node: DynamoNode, **options: str) -> dict[str, str]:
    items = node.boto3().scan(TableName="bank", **options)["Items"]
    return {item["id"]["S"]: item["n"]["N"] for item in items}


def resume(node: DynamoNode, waiting: list[ApiCall]) -> None:
    for call in waiting:
        call._run_next_step()
    node.run_for(0.05)


def freeze(node: DynamoNode, minutes: int) -> None:
    """Advance the clock so that leaders forget put ids, which they do after twice
    the retry window.
    """
    for _ in range(minutes * 6):
        node.pass_time(MINUTE_US // 6)
        node.step()


@pytest.mark.parametrize("steps", range(2, 10))
def test_transaction_leaves_no_locks_when_its_connection_is_reset(
    node: DynamoNode, steps: int
) -> None:
    client, waiting = suspended(node, steps, "TransactWriteItems", PAYMENT)
    client.connection.connection_lost(ConnectionResetError())
    resume(node, waiting)
    assert not any(b"\0" in value for value in stored_values(node, "bank")), "an item is locked"
    assert balances(node) == balances(node, IndexName="by-n") == PAID
    assert len(stored_values(node, "bank", index_number=1)) == 2
    assert node.api.state.uninterruptible_calls == 0


@pytest.mark.parametrize("steps", range(1, 5))
def test_write_leaves_no_index_entry_behind_when_its_connection_is_reset(
    node: DynamoNode, steps: int
) -> None:
    put = {"TableName": "bank", "Item": {"id": {"S": "payer"}, "n": {"N": "1"}}}
    client, waiting = suspended(node, steps, "PutItem", put)
    client.connection.connection_lost(ConnectionResetError())
    assert node.api.busy, "a stopping node waits for the write"
    resume(node, waiting)
    assert balances(node, IndexName="by-n") == {"payer": "1", "payee": "100"}
    assert len(stored_values(node, "bank", index_number=1)) == 2


def test_transaction_that_fails_while_locking_unlocks_its_items(
    node: DynamoNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_writes = transactions.run_writes

    def failing(call: ApiCall, opened: Any, wait: Any) -> Any:
        yield from run_writes(call, opened[:1], wait)
        raise Failure("InternalServerError", "the partition of an index is unavailable")

    monkeypatch.setattr(transactions, "run_writes", failing)
    assert node.call("TransactWriteItems", json.dumps(PAYMENT).encode()).status == 500
    assert not any(b"\0" in value for value in stored_values(node, "bank"))
    monkeypatch.undo()
    node.boto3().transact_write_items(**PAYMENT)
    assert balances(node) == PAID


@pytest.mark.parametrize("minutes", [4, 12], ids=["put ids forgotten", "token forgotten"])
@pytest.mark.parametrize("steps", range(1, 8))
def test_transaction_applies_once_although_its_node_was_frozen(
    node: DynamoNode, steps: int, minutes: int
) -> None:
    client, waiting = suspended(node, steps, "TransactWriteItems", PAYMENT)
    node.boto3().transact_write_items(**PAYMENT)
    freeze(node, minutes)
    resume(node, waiting)
    assert node.answer_to(client).status in (200, 500), "it must not be reported as cancelled"
    assert balances(node) == balances(node, IndexName="by-n") == PAID


@pytest.mark.parametrize("steps", [2, 3])
def test_retried_update_applies_once_although_its_node_was_frozen(
    node: DynamoNode, steps: int
) -> None:
    update = PAYMENT["TransactItems"][0]["Update"]  # type: ignore[index]
    _, waiting = suspended(node, steps, "UpdateItem", update, Amz_Sdk_Invocation_Id="one")
    node.open_port()  # The retry goes to another node, which has its own queues.
    retry = node.call(
        "UpdateItem",
        json.dumps(update).encode(),
        Amz_Sdk_Invocation_Id="one",
        Amz_Sdk_Request="attempt=2",
    )
    assert retry.status == 200
    freeze(node, 4)
    resume(node, waiting)
    assert balances(node) == balances(node, IndexName="by-n") == {"payer": "90", "payee": "100"}


@pytest.mark.parametrize(("key_type", "status"), [("S", 200), ("N", 400)])
def test_retried_create_table_succeeds_only_for_the_same_schema(
    node: DynamoNode, key_type: str, status: int
) -> None:
    def create(key_type: str, attempt: int) -> int:
        request = {
            "TableName": "retried",
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": key_type}],
        }
        headers = {"Amz_Sdk_Invocation_Id": "one", "Amz_Sdk_Request": f"attempt={attempt}"}
        return node.call("CreateTable", json.dumps(request).encode(), **headers).status

    assert create("S", attempt=1) == 200
    assert create(key_type, attempt=2) == status


def test_request_that_went_stale_while_the_node_was_frozen_is_not_applied(node: DynamoNode) -> None:
    node.boto3().transact_write_items(**PAYMENT)
    freeze(node, 12)
    node.api.state.stalls.start()
    node.pass_time(12 * MINUTE_US)
    assert node.call("TransactWriteItems", json.dumps(PAYMENT).encode()).status == 500
    assert balances(node) == PAID
    node.pass_time(FREEZE_BACKLOG.us)
    node.boto3().transact_write_items(**PAYMENT | {"ClientRequestToken": "another"})
    assert balances(node) == {"payer": "80", "payee": "120"}


def test_lock_with_a_future_timestamp_does_not_block_its_item(node: DynamoNode) -> None:
    node.one.env.wall += 1000 * MINUTE_US
    suspended(node, 5, "TransactWriteItems", PAYMENT)
    node.one.env.wall -= 1000 * MINUTE_US
    assert any(b"\0" in value for value in stored_values(node, "bank"))
    node.boto3().put_item(TableName="bank", Item={"id": {"S": "payer"}, "n": {"N": "1"}})
    assert balances(node) == {"payer": "1", "payee": "100"}

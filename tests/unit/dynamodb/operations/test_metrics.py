"""Tests that the metrics of the DynamoDB API match the responses that clients received."""

import json

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.support.fakes.admin import idle_node, scraped_text
from tests.support.fakes.dynamodb import DynamoNode, index, refused, suspended, table
from tests.support.fakes.http_node import request

KEY = {"TableName": "items", "Key": {"id": {"S": "a"}}}


@pytest.fixture
def node() -> DynamoNode:
    node = DynamoNode()
    node.boto3().create_table(**table("items", "id"))
    return node


def scraped(node: DynamoNode, name: str, *labels: str) -> dict[tuple[str, ...], float]:
    text = scraped_text(idle_node(node.one))
    return {
        tuple(sample.labels.get(label, "") for label in labels): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
        if sample.name == f"kvorum_dynamodb_{name}"
    }


def test_request_metric_is_labeled_with_operation_and_outcome(node: DynamoNode) -> None:
    client = node.boto3()
    node.api.maintenance.start()
    node.run_in_background(2)  # Background work is not counted.
    for _ in range(2):
        client.update_item(**KEY)
    refused(client.update_item, **KEY, ConditionExpression="attribute_not_exists(id)")
    client.batch_get_item(RequestItems={"items": {"Keys": [KEY["Key"]]}})
    assert node.call("Invented", b"{}").status == 400
    assert node.client().send(request("POST", "/", Content_Length="x")).take()[0].status == 400
    suspended(node, 1, "GetItem", KEY)[0].connection.connection_lost(ConnectionResetError())
    late, waiting = suspended(node, 0, "DeleteItem", KEY)
    node.pass_time(600_000_000)
    waiting.pop()._run_next_step()
    assert node.answer_to(late).status == 500
    samples = scraped(node, "requests_total", "operation", "outcome", "error")
    assert {labels: count for labels, count in samples.items() if count} == {
        ("BatchGetItem", "ok", ""): 1,
        ("CreateTable", "ok", ""): 1,
        ("DeleteItem", "server_error", "InternalServerError"): 1,
        ("GetItem", "disconnected", ""): 1,
        ("UpdateItem", "client_error", "ConditionalCheckFailedException"): 1,
        ("UpdateItem", "ok", ""): 2,
        ("unknown", "client_error", "SerializationException"): 1,
        ("unknown", "client_error", "UnknownOperationException"): 1,
    }
    assert samples["UpdateItem", "server_error", "InternalServerError"] == 0


def test_request_that_the_http_layer_rejects_is_counted_once(node: DynamoNode) -> None:
    headers = {"X_Amz_Target": "DynamoDB_20120810.PutItem", "Content_Length": str(1 << 30)}
    client = node.client().send(request("POST", "/", **headers))
    assert client.take()[0].status == 413
    client.connection.connection_lost(None)
    assert sum(scraped(node, "requests_total", "operation", "outcome", "error").values()) == 2


def test_indexed_writes_and_transactions_do_not_inflate_the_failure_metric(
    node: DynamoNode,
) -> None:
    client = node.boto3()
    client.create_table(**table("indexed", "id", "g", GlobalSecondaryIndexes=[index("by-g", "g")]))
    puts = [{"TableName": "indexed", "Item": {"id": {"S": n}, "g": {"S": n}}} for n in "ab"]
    client.put_item(**puts[0])
    client.transact_write_items(TransactItems=[{"Put": put} for put in puts])
    counts = [counter.put for counter in node.one.env.counters.tables.values()]
    assert sum(counter.conflicts for counter in counts) > 0
    assert sum(counter.refused + counter.unknown for counter in counts) == 0


def test_request_duration_metric_covers_the_whole_operation(node: DynamoNode) -> None:
    client, waiting = suspended(node, 1, "GetItem", KEY)
    node.pass_time(300_000)
    waiting.pop()._run_next_step()
    assert json.loads(node.answer_to(client).body) == {}
    assert scraped(node, "request_duration_seconds_count", "operation")["GetItem",] == 1
    total = scraped(node, "request_duration_seconds_sum", "operation")["GetItem",]
    assert total == pytest.approx(0.3, rel=0.2)

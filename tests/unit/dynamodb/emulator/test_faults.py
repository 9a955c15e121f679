"""Fault rules, and the HTTP routes that control the emulator."""

import json

import pytest

from tests.support.fakes.dynamodb import refused, table
from tests.support.fakes.emulator import EmulatorNode, item
from tests.support.fakes.http_node import request

KEY = {"TableName": "things", "Key": item("a")}
ADD = KEY | {"AttributeUpdates": {"visits": {"Action": "ADD", "Value": {"N": "1"}}}}


@pytest.fixture
def node():
    return EmulatorNode()


def attempt(node, call_id, number=1, operation="UpdateItem", body=ADD):
    """Send one attempt of a call as an SDK does, and return the name of its error or ""."""
    headers = {"amz_sdk_invocation_id": call_id, "amz_sdk_request": f"attempt={number}"}
    response = node.call(operation, json.dumps(body).encode(), **headers)
    return response.json().get("__type", "").rpartition("#")[2]


def test_rule_selects_calls_by_operation_table_and_count(node):
    node.db.create_table(**table("other", "pk sk"))
    rule = {"operation": "update_item", "table": "things", "skip": 1, "count": 2}
    node.control("POST", "faults", **rule, error="throttling")
    node.put("a")
    node.db.update_item(**ADD | {"TableName": "other"})
    errors = [attempt(node, call_id) for call_id in "1234"]
    assert errors == ["", "ThrottlingException", "ThrottlingException", ""]
    assert node.get("a") == item("a", visits=2)
    assert node.control("GET", "faults")["faults"][0]["affected"] == 2
    assert node.explained() == {"fault"}


@pytest.mark.parametrize(("attempts", "failures"), [(None, 12), (2, 2)])
def test_retries_belong_to_their_call(node, attempts, failures):
    node.control("POST", "faults", error="InternalServerError", attempts=attempts)
    errors = [attempt(node, "call", number) for number in range(1, 13)]
    assert errors == ["InternalServerError"] * failures + [""] * (12 - failures)
    assert attempt(node, "next") == ""


def test_applied_write_is_applied_again_by_its_retry_as_in_aws(node):
    node.control("POST", "faults", applied=True)
    assert [attempt(node, "call", number) for number in (1, 2)] == ["InternalServerError", ""]
    assert node.get("a") == item("a", visits=2)


def test_applied_transaction_is_recognized_by_its_token(node):
    node.control("POST", "faults", applied=True)
    update = KEY | {"UpdateExpression": "ADD visits :one"}
    update["ExpressionAttributeValues"] = {":one": {"N": "1"}}
    body = {"TransactItems": [{"Update": update}], "ClientRequestToken": "token"}
    errors = [attempt(node, "call", number, "TransactWriteItems", body) for number in (1, 2)]
    assert (errors, node.get("a")) == (["InternalServerError", ""], item("a", visits=1))


def test_canceled_transaction_has_the_reason_at_the_selected_table(node):
    node.control("POST", "faults", table="things", reason="ConditionalCheckFailed")
    puts = [{"Put": {"TableName": name, "Item": item("a")}} for name in ("other", "things")]
    node.put("a")
    error = refused(node.db.transact_write_items, TransactItems=puts)
    assert "[None, ConditionalCheckFailed]" in error


def test_rule_finds_the_table_in_a_statement_or_an_arn(node):
    node.control("POST", "faults", table="things", count=None, error="AccessDenied")
    arn = "arn:aws:dynamodb:eu-west-1:000000000000:table/things"
    assert "AccessDenied" in refused(node.db.execute_statement, Statement="SELECT * FROM things")
    assert "AccessDenied" in refused(node.db.list_tags_of_resource, ResourceArn=arn)
    assert (
        attempt(node, "", operation="PutItem", body={"TransactItems": [1]}) == "ValidationException"
    )
    node.control("DELETE", "faults")
    assert node.items() == []


def test_rule_leaves_items_unprocessed_but_never_a_whole_batch(node):
    node.control("POST", "faults", unprocessed=2, count=2)
    puts = [{"PutRequest": {"Item": item(name)}} for name in "abc"]
    left = node.db.batch_write_item(RequestItems={"things": puts})["UnprocessedItems"]
    assert (left, node.items()) == ({"things": puts[1:]}, [item("a")])
    assert "ProvisionedThroughputExceeded" in refused(node.db.batch_write_item, RequestItems=left)


@pytest.mark.parametrize(("is_removed", "expected"), [(False, [item("a", visits=1)]), (True, [])])
def test_delayed_write_outlives_its_client_but_not_its_rule(node, is_removed, expected):
    node.control("POST", "faults", operation="UpdateItem", delay_ms=200)
    client = node.sent("UpdateItem", json.dumps(ADD).encode())
    node.run_for(0.15)
    assert node.items() == []
    client.connection.connection_lost(None)
    if is_removed:
        node.control("DELETE", "faults")
    node.run_for(0.1)
    assert node.items() == expected


@pytest.mark.parametrize(
    ("rule", "term"),
    [
        ({"operation": "PutItems", "error": "Throttling"}, "PutItem,"),
        ({"error": "Throttled"}, "ThrottlingException"),
        ({"operation": "PutItem"}, "no effect"),
        ({"operation": "PutItem", "unprocessed": 1}, "BatchWriteItem"),
        ({"error": "Throttling", "times": 2}, "times"),
        ({"error": "Throttling", "count": 0}, "count"),
    ],
)
def test_invalid_rule_is_refused(node, rule, term):
    assert term in node.control("POST", "faults", **rule)["message"]
    assert node.control("GET", "faults") == {"faults": []}


def test_web_pages_cannot_control_the_emulator(node):
    node.put("a")
    sent = request("POST", "/kvorum/empty", b"", Origin="https://example.com")
    assert (node.answer_to(node.client().send(sent)).status, len(node.items())) == (403, 1)
    node.control("POST", "empty")
    assert node.items() == []

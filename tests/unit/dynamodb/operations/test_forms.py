"""Tests that the JSON formatting of a request does not affect the response to any operation."""

import json
from collections.abc import Callable
from functools import cache
from typing import Any

import botocore.session
import pytest

from tests.support.fakes.dynamodb import DynamoNode, defined, index, table

KEY = {"p": {"S": "a"}, "s": {"N": "1"}}
MANY = {"m": {"M": {"x": {"L": [{"N": "1"}, {"NULL": True}]}, "a": {"B": "AA=="}}}}
SET = {"UpdateExpression": "SET #m.x[0] = :v, n = :v", "ExpressionAttributeNames": {"#m": "m"}}
VALUES = {"ExpressionAttributeValues": {":v": {"N": "2"}}}
TAGS = {"Tags": [{"Key": "a", "Value": "1"}]}
INDEX = index("by-n", "n", "s")
CONDITION = {"n": {"ComparisonOperator": "GE", "AttributeValueList": [{"N": "1"}]}}
SELECT = {"Statement": "SELECT * FROM tab WHERE m = ?", "Parameters": [MANY["m"]], "Limit": 1}
WHERE = "WHERE p = 'a' AND s = 1"
ARN = {"ResourceArn": "arn:aws:dynamodb:us-east-1:000000000000:table/tab"}
TTL = {"TimeToLiveSpecification": {"Enabled": True, "AttributeName": "t"}}
PITR = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
# These requests run in order against the table ``tab``.
REQUESTS: list[tuple[str, dict[str, Any]]] = [
    ("CreateTable", table("tab", "p s:N", "n:N", GlobalSecondaryIndexes=[INDEX]) | TAGS),
    ("DescribeTable", {}),
    ("PutItem", {"Item": KEY | MANY | {"n": {"N": "1"}}, "ReturnValues": "ALL_OLD"}),
    ("GetItem", {"Key": KEY, "ProjectionExpression": "m.x, s", "ConsistentRead": True}),
    ("UpdateItem", {"Key": KEY, "ReturnValues": "ALL_NEW"} | SET | VALUES),
    ("UpdateItem", {"Key": KEY, "AttributeUpdates": {"o": {"Value": {"S": "x"}}}}),
    ("UpdateItem", {"Key": KEY, "Expected": {"o": {"Exists": False}}}),
    ("Query", {"KeyConditionExpression": "n = :v", "IndexName": "by-n"} | VALUES),
    ("Scan", {"ScanFilter": CONDITION, "ReturnConsumedCapacity": "INDEXES"}),
    ("BatchWriteItem", {"RequestItems": {"tab": [{"PutRequest": {"Item": KEY | MANY}}]}}),
    ("BatchGetItem", {"RequestItems": {"tab": {"Keys": [KEY], "ConsistentRead": True}}}),
    ("TransactWriteItems", {"TransactItems": [{"Put": {"TableName": "tab", "Item": KEY | MANY}}]}),
    ("TransactGetItems", {"TransactItems": [{"Get": {"TableName": "tab", "Key": KEY}}]}),
    ("ExecuteStatement", SELECT),
    ("BatchExecuteStatement", {"Statements": [{"Statement": f"SELECT * FROM tab {WHERE}"}]}),
    ("ExecuteTransaction", {"TransactStatements": [{"Statement": f"DELETE FROM tab {WHERE}"}]}),
    ("PutItem", {"Item": KEY}),
    ("DeleteItem", {"Key": KEY, "ReturnValues": "ALL_OLD"}),
    ("UpdateTable", {"TableClass": "STANDARD", "AttributeDefinitions": defined("p")}),
    ("UpdateTable", {"GlobalSecondaryIndexUpdates": [{"Delete": {"IndexName": "by-n"}}]}),
    ("UpdateTimeToLive", TTL),
    ("DescribeTimeToLive", {}),
    ("UpdateContinuousBackups", PITR),
    ("DescribeContributorInsights", {}),
    ("GetResourcePolicy", ARN),
    ("TagResource", ARN | {"Tags": [{"Key": "b", "Value": ""}]}),
    ("UntagResource", ARN | {"TagKeys": ["a"]}),
    ("ListTagsOfResource", ARN),
    ("ListTables", {"Limit": 1}),
    ("ListBackups", {}),
    ("DeleteTable", {}),
]


@cache
def service() -> Any:
    return botocore.session.get_session().get_service_model("dynamodb")


def transformed(shape: Any, part: Any, change: Callable[[Any, Any], Any]) -> Any:
    """Apply ``change`` recursively to every structure and map in a part of a request."""
    if shape.type_name == "list":
        return [transformed(shape.member, child, change) for child in part]
    if shape.type_name == "map":
        return change(
            None, {key: transformed(shape.value, child, change) for key, child in part.items()}
        )
    if shape.type_name == "structure":
        members = {
            key: transformed(shape.members[key], child, change) for key, child in part.items()
        }
        return change(shape, members)
    return part


def with_unknown(shape: Any, part: dict[str, Any]) -> dict[str, Any]:
    return part if shape is None else {"Unknown": {"a": [1]}} | part | {"": None}


def with_nulls(shape: Any, part: dict[str, Any]) -> dict[str, Any]:
    return part if shape is None else dict.fromkeys(shape.members) | part


def with_reversed_members(shape: Any, part: dict[str, Any]) -> dict[str, Any]:
    return dict(reversed(part.items()))


def responses(change: Callable[[Any, Any], Any] | None, **form: Any) -> list[tuple[str, int, Any]]:
    """Send all ``REQUESTS`` to a new node and return the responses."""
    node, results = DynamoNode(), []
    for operation, request in REQUESTS:
        shape = service().operation_model(operation).input_shape
        parameters = ({"TableName": "tab"} if "TableName" in shape.members else {}) | request
        if change is not None:
            parameters = transformed(shape, parameters, change)
        reply = node.call(operation, json.dumps(parameters, **form).encode())
        body = {} if not reply.body else reply.json()
        for name in ("TableDescription", "Table"):
            # Table ids are random, so they cannot be compared.
            body.get(name, {}).pop("TableId", None)
        results.append((operation, reply.status, body))
    return results


@pytest.mark.parametrize(
    ("change", "form"),
    [
        (with_reversed_members, {}),
        (with_nulls, {}),
        (with_unknown, {}),
        (None, {"indent": "\t"}),
        (None, {"ensure_ascii": False, "separators": (",", ":")}),
    ],
    ids=["order", "nulls", "unknown", "white space", "short"],
)
def test_json_formatting_of_a_request_does_not_affect_the_response(
    change: Any, form: dict[str, Any]
) -> None:
    expected = responses(None)
    assert {status for _, status, _ in expected} == {200, 400}
    for actual, baseline in zip(responses(change, **form), expected, strict=True):
        assert actual == baseline

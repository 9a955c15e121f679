"""Fuzz test that malformed DynamoDB requests never cause a server error."""

import copy
import json
from collections.abc import Iterator
from random import Random
from typing import Any

from tests.support.fakes.dynamodb import DynamoNode, table

ATTEMPTS = 1500
KEY = {"p": {"S": "a"}}
VALUES = {":n": {"N": "1"}, ":s": {"S": "x"}}
REQUESTS: dict[str, dict[str, Any]] = {
    "PutItem": {
        "Item": KEY | {"m": {"M": {"a": {"L": [{"N": "1"}, {"NULL": True}]}}}, "s": {"SS": ["x"]}},
        "ConditionExpression": "size(m.a) > :n", "ExpressionAttributeValues": {":n": {"N": "0"}},
    },
    "UpdateItem": {
        "Key": KEY, "UpdateExpression": "SET #m.a[1] = :s, n = if_not_exists(n, :n) + :n REMOVE b",
        "ExpressionAttributeNames": {"#m": "m"}, "ExpressionAttributeValues": VALUES,
    },
    "Query": {
        "KeyConditionExpression": "p = :s", "FilterExpression": "contains(s, :s) OR n IN (:n, :s)",
        "ExpressionAttributeValues": VALUES, "Limit": 2, "ExclusiveStartKey": KEY,
    },
    "Scan": {"ScanFilter": {"n": {"ComparisonOperator": "EQ", "AttributeValueList": [{"N": "1"}]}}},
    "BatchWriteItem": {"RequestItems": {"tab": [{"PutRequest": {"Item": KEY}}]}},
    "TransactWriteItems": {"TransactItems": [{"Put": {"TableName": "tab", "Item": KEY}}]},
}  # fmt: skip
JUNK = [
    None, 0, -1.5, True, "", {}, [], [None], "a" * 300, "\0", ":s", "(" * 400, "a[99999999999]",
    {"S": ""}, {"N": "x"}, {"B": "!"}, {"SS": ["a", "a"]}, {"M": {"": {}}}, 10**30,
]  # fmt: skip
PARTS = ["", "(", ")", " ", "=", ":s", "#m", "[", "]", ".", "\0", "é", " AND "]


def json_paths(document: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    if path:
        yield path
    if isinstance(document, dict | list):
        names = document if isinstance(document, dict) else range(len(document))
        for name in names:
            yield from json_paths(document[name], (*path, name))


def damaged(request: dict[str, Any], random: Random) -> dict[str, Any]:
    """Return a copy of the request with one random member removed, replaced or misspelled."""
    wrong = copy.deepcopy(request)
    *path, last = random.choice(list(json_paths(wrong)))
    inner: Any = wrong
    for name in path:
        inner = inner[name]
    text = inner[last]
    if isinstance(text, str) and random.random() < 0.5:
        at = random.randrange(len(text) + 1)
        inner[last] = text[:at] + random.choice(PARTS) + text[at + random.randrange(3) :]
    elif random.random() < 0.3:
        del inner[last]
    else:
        inner[last] = copy.deepcopy(random.choice(JUNK))
    return wrong


def test_randomly_corrupted_requests_never_cause_server_error() -> None:
    node, random = DynamoNode(), Random(1)
    node.boto3().create_table(**table("tab", "p"))
    statuses = []
    for _ in range(ATTEMPTS):
        operation = random.choice(list(REQUESTS))
        request = damaged({"TableName": "tab"} | REQUESTS[operation], random)
        reply = node.call(operation, json.dumps(request).encode())
        assert reply.status in (200, 400), (request, reply)
        statuses.append(reply.status)
    assert statuses.count(200) > ATTEMPTS // 20

"""Tests for DynamoDB's item, query, scan and batch operations, mostly through boto3."""

import gzip
import json
import zlib
from typing import Any

import pytest
from botocore.exceptions import ClientError

from kvorum.dynamodb.operations import leader_functions, node_call, routes
from kvorum.dynamodb.operations.items import batch
from kvorum.model.rate_limits import REQUESTS
from kvorum.wire.messages import TableSet
from tests.support.fakes.dynamodb import DynamoNode, table
from tests.support.fakes.http_node import request

ONE = {":one": {"N": "1"}}
PARTITION = {":p": {"S": "a"}}


def key(number: int, partition: str = "a") -> dict[str, Any]:
    return {"p": {"S": partition}, "s": {"N": str(number)}}


@pytest.fixture(scope="module")
def node() -> DynamoNode:
    """A node with a table ``tab`` that has the sort keys -5 to 4 under partition key ``a``."""
    node = DynamoNode()
    client = node.boto3()
    client.create_table(**table("tab", "p s:N"))
    for number in range(-5, 5):
        client.put_item(TableName="tab", Item=key(number) | {"n": {"N": f"{number}.50"}})
    return node


@pytest.fixture
def client(node: DynamoNode) -> Any:
    return node.boto3()


@pytest.fixture(params=[False, True], ids=["short", "long"])
def write_path(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Run the test twice: with writes evaluated by the leader, and by the receiving node."""
    monkeypatch.setattr(leader_functions, "is_long_work", lambda *_: request.param)
    return str(request.param)


@pytest.mark.usefixtures("write_path")
def test_writes_return_the_attributes_that_the_request_asks_for(client: Any) -> None:
    target = {"TableName": "tab", "Key": key(1, "b")}
    written = client.put_item(TableName="tab", Item=key(1, "b") | {"x": {"S": "old"}})
    assert "Attributes" not in written
    added = {"UpdateExpression": "ADD n :one REMOVE x", "ExpressionAttributeValues": ONE}
    attributes = [
        client.update_item(**target, **added, ReturnValues=returned).get("Attributes")
        for returned in ("UPDATED_OLD", "UPDATED_NEW", "ALL_NEW", "ALL_OLD")
    ]
    two, three = {"n": {"N": "2"}}, {"n": {"N": "3"}}
    assert attributes == [{"x": {"S": "old"}}, two, key(1, "b") | three, key(1, "b") | three]
    deleted = client.delete_item(**target, ReturnValues="ALL_OLD", ReturnConsumedCapacity="TOTAL")
    assert deleted["Attributes"] == key(1, "b") | {"n": {"N": "4"}}
    assert deleted["ConsumedCapacity"] == {"TableName": "tab", "CapacityUnits": 1.0}
    assert "Item" not in client.get_item(**target)


@pytest.mark.parametrize(
    ("update", "is_created"),
    [
        ({}, True),
        ({"AttributeUpdates": {}}, True),
        ({"AttributeUpdates": {"x": {"Action": "DELETE"}}}, False),
        ({"UpdateExpression": "REMOVE x"}, False),
        ({"UpdateExpression": "REMOVE x.y, z[0]"}, False),
    ],
)
def test_update_creates_missing_item_unless_it_only_removes_attributes(
    client: Any, update: dict[str, Any], is_created: bool
) -> None:
    target = {"TableName": "tab", "Key": key(1, "made")}
    response = client.update_item(**target, **update, ReturnValues="ALL_NEW")
    assert response.get("Attributes") == (key(1, "made") if is_created else None)
    assert client.delete_item(**target, ReturnValues="ALL_OLD").get("Attributes") == (
        key(1, "made") if is_created else None
    )


def test_failed_condition_check_returns_the_item_on_request(client: Any) -> None:
    with pytest.raises(ClientError) as failure:
        client.delete_item(
            TableName="tab",
            Key=key(1),
            ConditionExpression="n = :one",
            ExpressionAttributeValues=ONE,
            ReturnValuesOnConditionCheckFailure="ALL_OLD",
        )
    assert failure.value.response["Item"] == key(1) | {"n": {"N": "1.5"}}
    assert failure.value.response["Error"]["Code"] == "ConditionalCheckFailedException"


def test_sdk_retry_of_update_is_applied_once(
    node: DynamoNode, client: Any, write_path: str
) -> None:
    body = (
        b'{"TableName": "tab", "Key": {"p": {"S": "c"}, "s": {"N": "1"}},'
        b' "ReturnValues": "ALL_OLD", "UpdateExpression": "ADD n :o",'
        b' "ExpressionAttributeValues": {":o": {"N": "1"}}}'
    )
    first, second = f"8865bdaf-0001-{write_path}", f"8865bdaf-0002-{write_path}"
    bodies = [
        node.call(
            "UpdateItem", body, Amz_Sdk_Invocation_Id=call, Amz_Sdk_Request=f"attempt={attempt}"
        ).body
        for call, attempt in ((first, 1), (second, 1), (first, 2))
    ]
    assert bodies[0] == bodies[2] == b"{}"
    assert b'"n":{"N":"1"}' in bodies[1]
    assert client.get_item(TableName="tab", Key=key(1, "c"))["Item"]["n"] == {"N": "2"}
    assert sorted(b'"n"' in reply.body for reply in node.call_twice("UpdateItem", body)) == [1, 1]
    deleted = client.delete_item(TableName="tab", Key=key(1, "c"), ReturnValues="ALL_OLD")
    assert deleted["Attributes"]["n"] == {"N": "4"}


def test_batch_get_returns_unprocessed_keys_above_response_size_limit(
    client: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    items = [key(number, "batch") | {"x": {"S": "x" * 390_000}} for number in range(4)]
    writes = [{"PutRequest": {"Item": item}} for item in items]
    response = client.batch_write_item(RequestItems={"tab": writes}, ReturnConsumedCapacity="TOTAL")
    assert response["UnprocessedItems"] == {}
    assert response["ConsumedCapacity"] == [{"TableName": "tab", "CapacityUnits": 4 * 381.0}]
    keys = {"tab": {"Keys": [key(number, "batch") for number in range(4)]}}
    assert client.batch_get_item(RequestItems=keys)["Responses"]["tab"] == items
    monkeypatch.setattr(batch, "RESPONSE_BYTES_MAX", 1 << 20)
    response = client.batch_get_item(RequestItems=keys)
    assert response["Responses"]["tab"] == items[:2]
    assert response["UnprocessedKeys"] == {"tab": {"Keys": keys["tab"]["Keys"][2:]}}


def test_fully_throttled_batch_fails_with_a_throughput_error(node: DynamoNode, client: Any) -> None:
    client.create_table(**table("slow", "id"))
    (stored,) = [
        storage_table.name
        for storage_table in node.one.node.registry.tables()
        if ".slow." in storage_table.name
    ]
    node.one.question(TableSet(1, stored, limits=[(REQUESTS, 2)]))
    node.pass_time(1_000_000)
    items = [{"id": {"S": str(number)}} for number in range(3)]
    writes = {"slow": [{"PutRequest": {"Item": item}} for item in items]}
    unprocessed = client.batch_write_item(RequestItems=writes)["UnprocessedItems"]
    assert unprocessed == {"slow": writes["slow"][2:]}
    for call, request_items in (
        (client.batch_write_item, unprocessed),
        (client.batch_get_item, {"slow": {"Keys": items}}),
    ):
        with pytest.raises(ClientError, match="ProvisionedThroughputExceededException"):
            call(RequestItems=request_items)
    node.pass_time(1_000_000)
    assert client.batch_write_item(RequestItems=unprocessed)["UnprocessedItems"] == {}


def test_building_a_response_in_chunks_keeps_its_body_and_checksum_correct(
    node: DynamoNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = {"Keys": [key(number) for number in (1, 9, 2)]}
    body = json.dumps({"RequestItems": {"tab": keys}, "ReturnConsumedCapacity": "TOTAL"}).encode()
    unchunked = node.call("BatchGetItem", body)
    monkeypatch.setattr(batch, "LARGE_WORK_BYTES", 0)
    monkeypatch.setattr(node_call, "LARGE_WORK_BYTES", 0)
    client = node.sent("BatchGetItem", body)
    # This request is served while the batch is still in progress.
    assert node.call("DescribeEndpoints", b"{}").status == 200
    chunked = node.answer_to(client)
    assert chunked.json() == unchunked.json()
    assert chunked.headers["x-amz-crc32"] == str(zlib.crc32(chunked.body))


def test_response_uses_the_table_arn_if_the_request_did(client: Any) -> None:
    arn = client.describe_table(TableName="tab")["Table"]["TableArn"]
    item, total = key(1, "arn"), {"ReturnConsumedCapacity": "TOTAL"}
    written = client.batch_write_item(RequestItems={arn: [{"PutRequest": {"Item": item}}]}, **total)
    read = client.batch_get_item(RequestItems={arn: {"Keys": [item]}}, **total)
    assert read["Responses"] == {arn: [item]}
    fetched = client.get_item(TableName=arn, Key=item, **total)
    page = client.scan(TableName=arn, Limit=1, **total)
    updated = client.update_item(TableName=arn, Key=item, **total)
    capacities = [
        *written["ConsumedCapacity"],
        *read["ConsumedCapacity"],
        fetched["ConsumedCapacity"],
        page["ConsumedCapacity"],
        updated["ConsumedCapacity"],
    ]
    assert {capacity["TableName"] for capacity in capacities} == {arn}


def test_large_gzip_request_is_accepted_unless_truncated(node: DynamoNode, client: Any) -> None:
    item = key(1, "long") | {"x": {"L": [{"N": str(number)} for number in range(3000)]}}
    body = gzip.compress(json.dumps({"TableName": "tab", "Item": item}).encode())
    assert node.call("PutItem", body, Content_Encoding="gzip").body == b"{}"
    response = client.query(
        TableName="tab",
        KeyConditionExpression="p = :p",
        ExpressionAttributeValues={":p": {"S": "long"}},
    )
    assert response["Items"] == [item]
    assert node.call("PutItem", body[:-9], Content_Encoding="gzip").status == 400


@pytest.mark.usefixtures("write_path")
@pytest.mark.parametrize("operation", ["Scan", "UpdateItem"])
def test_node_keeps_serving_after_client_disconnects_with_pending_requests(
    node: DynamoNode, operation: str
) -> None:
    client = node.client()
    body = b'{"TableName": "tab", "Key": {"p": {"S": "left"}, "s": {"N": "1"}}}'
    target = {"X_Amz_Target": f"DynamoDB_20120810.{operation}"}
    client.send(request("POST", "/", body, **target) + request("POST", "/", body, **target))
    client.connection.connection_lost(None)
    assert node.call(operation, body).status == 200


@pytest.mark.parametrize(
    ("condition", "values", "forward", "expected"),
    [
        ("p = :p", {}, True, range(-5, 5)),
        ("p = :p AND s < :b", {":b": {"N": "-2"}}, True, range(-5, -2)),
        ("p = :p AND s >= :b", {":b": {"N": "-2"}}, False, range(4, -3, -1)),
        ("s BETWEEN :b AND :c AND p = :p", {":b": {"N": "0"}, ":c": {"N": "2"}}, True, range(3)),
        ("p = :p AND s = :b", {":b": {"N": "3.0"}}, True, [3]),
    ],
)
def test_query_paginates_over_sort_key_range(
    client: Any, condition: str, values: dict[str, Any], forward: bool, expected: Any
) -> None:
    pages = client.get_paginator("query").paginate(
        TableName="tab",
        KeyConditionExpression=condition,
        ScanIndexForward=forward,
        ExpressionAttributeValues=PARTITION | values,
        PaginationConfig={"PageSize": 3},
    )
    assert [int(item["s"]["N"]) for page in pages for item in page["Items"]] == list(expected)


def test_large_query_does_not_block_other_requests(node: DynamoNode, client: Any) -> None:
    for first in range(0, 800, 25):
        writes = [{"PutRequest": {"Item": key(n, "many")}} for n in range(first, first + 25)]
        client.batch_write_item(RequestItems={"tab": writes})
    reading = node.client()
    target = {"X_Amz_Target": "DynamoDB_20120810.Query"}
    values = {"ExpressionAttributeValues": {":p": {"S": "many"}}}
    body = json.dumps({"TableName": "tab", "KeyConditionExpression": "p = :p"} | values)
    reading.send(request("POST", "/", body.encode(), **target))
    assert node.call("DescribeEndpoints", b"{}").status == 200
    assert not reading.transport.written
    assert node.answer_to(reading).json()["Count"] == 800


def test_parallel_scan_segments_return_each_item_once(client: Any) -> None:
    writes = [{"PutRequest": {"Item": key(n, f"scanned {n}")}} for n in range(25)]
    assert client.batch_write_item(RequestItems={"tab": writes})["UnprocessedItems"] == {}
    scanned = [
        item["p"]["S"]
        for segment in range(3)
        for page in client.get_paginator("scan").paginate(
            TableName="tab",
            Segment=segment,
            TotalSegments=3,
            PaginationConfig={"PageSize": 4},
            FilterExpression="begins_with(p, :p)",
            ExpressionAttributeValues={":p": {"S": "scanned"}},
        )
        for item in page["Items"]
    ]
    assert sorted(scanned) == sorted(f"scanned {n}" for n in range(25))
    keys = [key(n, f"scanned {n}") for n in range(20, 30)]
    response = client.batch_get_item(RequestItems={"tab": {"Keys": keys}})
    assert [int(item["s"]["N"]) for item in response["Responses"]["tab"]] == list(range(20, 25))


def test_unexpected_exception_returns_internal_server_error(
    node: DynamoNode, client: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def broken(call: Any) -> Any:
        yield from ()
        raise ZeroDivisionError

    monkeypatch.setattr(node.one.env, "internal_errors", [])
    monkeypatch.setitem(routes.OPERATIONS, b"ListTables", broken)
    response = node.call("ListTables", b"{}")
    assert response.status == 500
    assert b"#InternalServerError" in response.body


EMPTY_SET_UPDATE = {
    "Key": key(1),
    "UpdateExpression": "SET x = :x",
    "ExpressionAttributeValues": {":x": {"SS": []}},
}


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_error_message_of_a_single_item_write_starts_with_the_number_of_errors(client: Any) -> None:
    parameters = {"TableName": "tab", "ReturnValues": "ALL_NEW"}
    update = {"Key": key(1), "UpdateExpression": "SET"}
    for call, arguments, text in (
        (client.put_item, {"Item": key(1)}, "ReturnValues can only be ALL_OLD or NONE"),
        (client.put_item, {"Item": key(1) | {"x": {"SS": []}}}, "One or more parameter values"),
        (
            client.update_item,
            EMPTY_SET_UPDATE,
            "One or more parameter values were invalid: An string set ",
        ),
        (client.update_item, update, "Invalid UpdateExpression: Syntax error"),
        (
            client.delete_item,
            {"Key": key(1), "Expected": {"x": {"Exists": True}}, "ReturnValues": "NONE"},
            "One or more parameter values were invalid: Value must be provided when Exists is true",
        ),
    ):
        with pytest.raises(ClientError) as failure:
            call(**parameters | arguments)
        message = failure.value.response["Error"]["Message"]
        assert message.startswith(f"1 validation error detected: {text}")
    with pytest.raises(ClientError, match=r"\): Invalid FilterExpression: Syntax error"):
        client.scan(TableName="tab", FilterExpression="x")


LENGTH = "failed to satisfy constraint: Member must have length greater than or equal to 1"
RETURNED = "Member must satisfy enum value set: [ALL_OLD, UPDATED_OLD, ALL_NEW, UPDATED_NEW, NONE]"
UNKNOWN = {"ReturnValues": "X", "ReturnConsumedCapacity": "X"}
WITH_P = {"KeyConditionExpression": "p = :p", "ExpressionAttributeValues": {":p": {"S": "a"}}}
REFUSED: list[tuple[str, dict[str, Any], str]] = [
    ("put_item", {"Item": {}}, "One or more parameter values were invalid: Missing the key p"),
    ("put_item", {"Item": key(1) | {"": {"S": "x"}}}, "Empty attribute name"),
    ("put_item", {"Item": key(1, "")}, "cannot contain an empty string value. Key: p"),
    ("put_item", {"Item": key(1), "ReturnValues": "ALL_NEW"}, "can only be ALL_OLD or NONE"),
    ("put_item", {"Item": key(1) | {"x": {"S": "x" * 409_600}}}, "Item size has exceeded"),
    ("put_item", {"TableName": "x!", "Item": {}}, "2 validation errors detected: Value 'x!' at"),
    (
        "put_item",
        UNKNOWN | {"TableName": ""},
        f"1 validation error detected: Value at 'TableName' {LENGTH}",
    ),
    (
        "put_item",
        UNKNOWN | {"Item": {}},
        f"1 validation error detected: Failed to satisfy constraint: {RETURNED}",
    ),
    (
        "update_item",
        {"TableName": ""},
        f"2 validation errors detected: Value '' at 'tableName' {LENGTH}; Value null at 'key' ",
    ),
    ("put_item", {"TableName": None}, "2 validation errors detected: Value null at 'tableName'"),
    ("get_item", {"Key": {"p": {"S": "a"}}}, "The provided key element does not match the schema"),
    (
        "get_item",
        {"Key": key(1, "")},
        "One or more parameter values are not valid. The AttributeVa",
    ),
    (
        "put_item",
        {"Item": {"x" * 65536: {"S": "x"}}},
        "1 validation error detected: Attribute name",
    ),
    (
        "update_item",
        {"Key": key(1), "UpdateExpression": "ADD s :one", "ExpressionAttributeValues": ONE},
        "Cannot update attribute s. This attribute is part of the key",
    ),
    (
        "query",
        WITH_P | {"KeyConditionExpression": "p = :p AND s > :p AND x = :p"},
        "The number of query conditions (3) exceeds the number of key attributes defined in the"
        " schema (2)",
    ),
    (
        "query",
        WITH_P | {"KeyConditionExpression": "p = :p AND begins_with(p, p) AND s = :z"},
        "Invalid KeyConditionExpression: The first operand must be distinct from",
    ),
    ("query", {"KeyConditions": {}}, "Conditions can be of length 1 or 2 only"),
    ("query", {}, "Either the KeyConditions or KeyConditionExpression parameter must be specified"),
    ("query", WITH_P | {"KeyConditionExpression": "p = :p OR p = :p"}, "Invalid operator used in"),
    (
        "query",
        WITH_P | {"KeyConditionExpression": "p = :p OR p = :p", "FilterExpression": "x = :x"},
        "Invalid FilterExpression: An expression attribute value used in expression is not defined",
    ),
    (
        "query",
        WITH_P | {"ExpressionAttributeValues": {":p": {"S": "x" * 2049}}},
        "Size of hashkey has exceeded the maximum size limit of2048 bytes",
    ),
    ("scan", {"Segment": 1}, "The TotalSegments parameter is required but was not present"),
    ("scan", {"IndexName": "one"}, "The table does not have the specified index: one"),
    ("query", WITH_P | {"ExclusiveStartKey": key(1, "b")}, "is outside query boundaries"),
    ("query", WITH_P | {"ExclusiveStartKey": {"p": {"S": "a"}}}, "starting key is invalid"),
    ("scan", {"ExclusiveStartKey": {"p": {"S": "a"}}}, "is invalid: The provided key element does"),
    (
        "query",
        WITH_P | {"ExclusiveStartKey": {"p": {}}},
        "The provided starting key is invalid: Supplied AttributeValue is empty",
    ),
    ("scan", {"AttributesToGet": [None]}, "Value null at 'attributesToGet.1.member' failed to"),
    ("scan", {"Limit": 0}, "Value at 'Limit' failed to satisfy constraint: Member must have value"),
    (
        "batch_get_item",
        {"RequestItems": {"missing": {"Keys": [key(1), key(1)]}}},
        "Provided list of item keys contains duplicates",
    ),
    (
        "batch_get_item",
        {"RequestItems": {"tab": {"Keys": [key(number) for number in range(101)]}}},
        "Value at 'RequestItems.tab.member.Keys' failed to satisfy constraint: Member must have",
    ),
    (
        "batch_write_item",
        {"RequestItems": {"tab": [{"PutRequest": {"Item": {}}}]}},
        "The provided key element does not match the schema",
    ),
    (
        "batch_write_item",
        {"RequestItems": {"a!": [{}]}, "ReturnConsumedCapacity": "X"},
        "1 validation error detected: Value 'X' at 'returnConsumedCapacity' failed",
    ),
    (
        "batch_get_item",
        {"RequestItems": {"a!": {"Keys": [{}]}}, "ReturnConsumedCapacity": "X"},
        """2 validation errors detected: Value '{"a!":{"Keys":[{}]}}' at 'requestItems' failed""",
    ),
    (
        "batch_write_item",
        {"RequestItems": {"tab": []}},
        "Map value must satisfy constraint: [Member must have length less than or equal to 25,",
    ),
]


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("operation", "request_", "text"), REFUSED)
def test_invalid_request_is_rejected_with_aws_error_message(
    node: DynamoNode, operation: str, request_: dict[str, Any], text: str
) -> None:
    parameters = {} if "RequestItems" in request_ else {"TableName": "tab"}
    call = getattr(node.boto3(checked=False), operation)
    with pytest.raises(ClientError) as failure:
        call(
            **{name: value for name, value in (parameters | request_).items() if value is not None}
        )
    assert text in failure.value.response["Error"]["Message"]
    assert failure.value.response["Error"]["Code"] == "ValidationException"

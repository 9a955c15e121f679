"""Whatever accepted updates have stored can be read, scanned, streamed, copied and deleted."""

import json
from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from kvorum.dynamodb.operations.schema.attribute_values import (
    DEPTH_MAX,
    ITEM_BYTES_MAX,
    Item,
    size_of,
)
from tests.support.fakes.dynamodb import DynamoNode, index, table

KEY: Item = {"id": {"S": "grown"}}
INDEXED: Item = KEY | {"team": {"S": "red"}}
# List elements that have much JSON, or many JSON values, for each byte of an item's size.
DENSE_ELEMENTS: list[dict[str, Any]] = [
    {"BOOL": False},
    {"NULL": True},
    {"L": []},
    {"S": "\x01"},
    {"S": ""},
]
UPDATES = 7
# The parameters of an UpdateItem request, and the attributes that it sets if it is accepted.
Update = tuple[dict[str, Any], Item]


def _request(expression: str, **values: Any) -> dict[str, Any]:
    named = {f":{name}": value for name, value in values.items()}
    return {"UpdateExpression": expression, "ExpressionAttributeValues": named}


def append(random: Random, item: Item, element: dict[str, Any]) -> Update:
    count = random.randrange(ITEM_BYTES_MAX // 5, ITEM_BYTES_MAX // 3)
    added = [element] * (count // (size_of({"": element}) + 1))
    expression = "SET seats = list_append(if_not_exists(seats, :none), :added)"
    seats = item.get("seats", {"L": []})["L"] + added
    return _request(expression, none={"L": []}, added={"L": added}), {"seats": {"L": seats}}


def add_to_set(random: Random, item: Item, element: dict[str, Any]) -> Update:
    added = {f"{random.randrange(1 << 16):x}" for _ in range(random.randrange(1, 5000))}
    tags = sorted(added.union(item.get("tags", {"SS": []})["SS"]))
    return _request("ADD tags :added", added={"SS": sorted(added)}), {"tags": {"SS": tags}}


def set_escaped_text(random: Random, item: Item, element: dict[str, Any]) -> Update:
    note = {"S": random.choice('\x00"\\\n') * random.randrange(1, 20_000)}
    return _request("SET note = :note", note=note), {"note": note}


def nest(random: Random, item: Item, element: dict[str, Any]) -> Update:
    nested = element
    for _ in range(random.randrange(DEPTH_MAX - 3, DEPTH_MAX + 1)):
        nested = {"M": {"in": nested}}
    return _request("SET nested = :nested", nested=nested), {"nested": nested}


OTHER_UPDATES: list[Callable[[Random, Item, dict[str, Any]], Update]] = [
    add_to_set,
    set_escaped_text,
    nest,
]


class GrowingTable:
    """A table with an index and a stream. Calls bypass boto3, which is slow on long lists."""

    def __init__(self) -> None:
        self.node = DynamoNode()
        stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
        indexes = [index("by-team", "team")]
        options = {"GlobalSecondaryIndexes": indexes, "StreamSpecification": stream}
        created = self.call("CreateTable", **table("halls", "id", "team", **options))
        self.arn = created["TableDescription"]["LatestStreamArn"]

    def try_call(self, operation: str, service: str = "DynamoDB", **request: Any) -> Any:
        target = f"{service}_20120810.{operation}"
        return self.node.call("", json.dumps(request).encode(), X_Amz_Target=target).json()

    def call(self, operation: str, service: str = "DynamoDB", **request: Any) -> Any:
        response = self.try_call(operation, service, **request)
        assert "__type" not in response, (operation, response)
        return response

    def streamed_images(self) -> list[Item | None]:
        stream = {"service": "DynamoDBStreams", "StreamArn": self.arn}
        (shard,) = self.call("DescribeStream", **stream)["StreamDescription"]["Shards"]
        start = {"ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        iterator = self.call("GetShardIterator", **stream, **start)["ShardIterator"]
        images: list[Item | None] = []
        while True:
            page = self.call(
                "GetRecords", "DynamoDBStreams", ShardIterator=iterator, ReportEnd=True
            )
            images += [record["dynamodb"].get("NewImage") for record in page["Records"]]
            if page["IsAtEnd"]:
                return images
            iterator = page["NextShardIterator"]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(len(DENSE_ELEMENTS)))
def test_item_that_updates_have_grown_stays_usable(seed: int) -> None:
    random, halls, name = Random(seed), GrowingTable(), {"TableName": "halls"}
    halls.call("PutItem", **name, Item=INDEXED)
    updates = [append] * (UPDATES - 2) + random.sample(OTHER_UPDATES, 2)
    random.shuffle(updates)
    versions = [INDEXED]
    for update in updates:
        request, changed = update(random, versions[-1], DENSE_ELEMENTS[seed])
        response = halls.try_call("UpdateItem", **name, Key=KEY, **request)
        if "__type" not in response:
            versions.append(versions[-1] | changed)
        else:
            assert response["__type"].endswith("ValidationException")
            assert update is nest or size_of(versions[-1] | changed) > ITEM_BYTES_MAX
    item = versions[-1]
    assert ITEM_BYTES_MAX * 2 // 3 < size_of(item) <= ITEM_BYTES_MAX

    counted = name | {"ReturnConsumedCapacity": "TOTAL"}
    assert halls.call("GetItem", **counted, Key=KEY)["Item"] == item
    assert halls.call("Scan", **name, ProjectionExpression="id")["Items"] == [KEY]
    team = {"ExpressionAttributeValues": {":team": item["team"]}, "IndexName": "by-team"}
    found = halls.call("Query", **name, **team, KeyConditionExpression="team = :team")
    assert found["Items"] == [item]
    # An export scans the table, and an import or a restore validates each item as a put does.
    (exported,) = halls.call("Scan", **counted)["Items"]
    assert halls.call("DeleteItem", **name, Key=KEY, ReturnValues="ALL_OLD")["Attributes"] == item
    halls.call("PutItem", **name, Item=exported)
    assert halls.streamed_images() == [*versions, None, item]

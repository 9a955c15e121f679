"""The common calls of the DynamoDB API."""

import json
from functools import partial
from typing import Any, Final

from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.workloads.dynamodb_sdk import definitions
from tests.costs import data, minimums
from tests.costs.cluster import LONG_AFTERMATH_US, MeteredCluster
from tests.costs.data import CITY_INDEX, LARGE_KEY, item, item_key, key
from tests.costs.minimums import ask_all_nodes, in_background, in_turn
from tests.costs.operations import Section

CALLS: Final = 50
BULK_CALLS: Final = 5
PAGE: Final = 100
ALL_ORDERS: Final = data.ITEMS + data.LARGE_KEY_RECORDS
ITEM_BYTES: Final = len(json.dumps(item(LARGE_KEY), separators=(",", ":")))
read = partial(minimums.read, size=ITEM_BYTES)
write = partial(minimums.write, is_atomic=True, size=ITEM_BYTES)
WRITE: Final = write()
DELETE: Final = in_turn(
    "a tombstone, and its removal", write(size=0), in_background(minimums.write(size=0))
)
FINISHED: Final = 900  # The deleted jobs at the start of a queue.
PAST_DELETES: Final = in_turn(
    "each tombstone is read", read(), in_background(read(FINISHED, size=0))
)
EXPIRY: Final = {"Enabled": True, "AttributeName": "expires"}
LIFETIME_SECONDS: Final = 15
CHANGE: Final = in_turn("a write, and a notice to all", WRITE, ask_all_nodes())
STREAM: Final = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
section = Section("DynamoDB API")


def _small_or_large(number: int, is_large: bool) -> tuple[str, int]:
    return (LARGE_KEY, number) if is_large else (key(number), 0)


@section.add("GetItem", read(), is_large=False)
@section.add("GetItem under a large key", read(), is_large=True)
def get_item(cluster: MeteredCluster, is_large: bool) -> None:
    for number in cluster.repeat(CALLS):
        wanted = item_key(*_small_or_large(number, is_large))
        assert "Item" in cluster.dynamodb("GetItem", TableName="orders", Key=wanted)


@section.add("PutItem", WRITE, is_large=False)
@section.add("PutItem under a large key", WRITE, is_large=True)
def put_item(cluster: MeteredCluster, is_large: bool) -> None:
    for number in cluster.repeat(CALLS):
        changed = item(*_small_or_large(number, is_large), city=1)
        cluster.dynamodb("PutItem", TableName="orders", Item=changed)


@section.add(
    "PutItem with an index",
    in_turn("the index entry, then the item", WRITE, WRITE),
    aftermath_us=LONG_AFTERMATH_US,
)
def put_indexed_item(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(CALLS):
        cluster.dynamodb("PutItem", TableName="users", Item=item(f"new-{number}", city=number))


@section.add("UpdateItem", WRITE)
def update_item(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(CALLS):
        cluster.dynamodb(
            "UpdateItem",
            TableName="orders",
            Key=item_key(key(number)),
            UpdateExpression="ADD visits :one",
            ConditionExpression="attribute_exists(id)",
            ExpressionAttributeValues={":one": {"N": "1"}},
        )


@section.add("DeleteItem", DELETE)
def delete_item(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(CALLS):
        cluster.dynamodb("DeleteItem", TableName="orders", Key=item_key(key(number)))


@section.add(f"BatchGetItem of {PAGE}", read(PAGE))
def batch_get(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(BULK_CALLS):
        keys = [item_key(key(number * PAGE + offset)) for offset in range(PAGE)]
        response = cluster.dynamodb("BatchGetItem", RequestItems={"orders": {"Keys": keys}})
        assert len(response["Responses"]["orders"]) == PAGE


@section.add("BatchWriteItem of 25", write(25))
def batch_write(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(BULK_CALLS):
        items = [item(key(number * 25 + offset), city=1) for offset in range(25)]
        data.write_items(cluster, "orders", items)


@section.add(
    "TransactWriteItems of 3",
    in_turn("prepare, commit and apply", write(3), WRITE, in_background(write(3))),
    aftermath_us=LONG_AFTERMATH_US,
)
def transact(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(2 * BULK_CALLS):
        items = [item(key(number * 3 + offset), city=1) for offset in range(3)]
        puts = [{"Put": {"TableName": "orders", "Item": one}} for one in items]
        cluster.dynamodb("TransactWriteItems", TransactItems=puts)


@section.add(f"Query of {PAGE}", read(PAGE))
def query(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(BULK_CALLS):
        page = cluster.dynamodb(
            "Query",
            TableName="orders",
            KeyConditionExpression="id = :id AND sort >= :first",
            ExpressionAttributeValues={
                ":id": {"S": LARGE_KEY},
                ":first": {"S": key(number * PAGE)},
            },
            Limit=PAGE,
        )
        assert page["Count"] == PAGE


@section.add(f"Query of {PAGE} in an index", in_turn("entries, then items", read(0), read(PAGE)))
def query_index(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(data.CITIES):
        page = cluster.dynamodb(
            "Query",
            TableName="users",
            IndexName="by-city",
            KeyConditionExpression="city = :city",
            ExpressionAttributeValues={":city": {"S": f"city-{number}"}},
        )
        assert page["Count"] == PAGE


def _next_job(cluster: MeteredCluster) -> Any:
    page = cluster.dynamodb(
        "Query",
        TableName="orders",
        KeyConditionExpression="id = :id",
        ExpressionAttributeValues={":id": {"S": LARGE_KEY}},
        Limit=1,
    )
    return page["Items"][0]


@section.add("a queue's job", in_turn("put, poll and delete", WRITE, read(), DELETE))
def work_on_queue(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(CALLS):
        added = item(LARGE_KEY, data.LARGE_KEY_RECORDS + number)
        cluster.dynamodb("PutItem", TableName="orders", Item=added)
        assert _next_job(cluster) == item(LARGE_KEY, number)
        cluster.dynamodb("DeleteItem", TableName="orders", Key=item_key(LARGE_KEY, number))


@section.add(f"first poll past {FINISHED} deletes", PAST_DELETES, aftermath_us=0, earlier_polls=0)
@section.add(f"next poll past {FINISHED} deletes", read(), aftermath_us=0, earlier_polls=1)
def poll_queue(cluster: MeteredCluster, earlier_polls: int) -> None:
    for first in range(0, FINISHED, 25):
        keys = [item_key(LARGE_KEY, first + offset) for offset in range(25)]
        deletes = [{"DeleteRequest": {"Key": one}} for one in keys]
        cluster.dynamodb("BatchWriteItem", RequestItems={"orders": deletes})
    cluster.settle(2 * SECOND)
    cluster.flush()
    for _ in range(earlier_polls):
        _next_job(cluster)
    with cluster.timed():
        assert _next_job(cluster) == item(LARGE_KEY, FINISHED)


@section.add("PutItem that expires", in_turn("a write, and a delete", WRITE, in_background(DELETE)))
def put_expiring_item(cluster: MeteredCluster) -> None:
    data.create_dynamodb_table(cluster, "carts")
    cluster.dynamodb("UpdateTimeToLive", TableName="carts", TimeToLiveSpecification=EXPIRY)
    cluster.settle()
    for number in cluster.repeat(CALLS):
        expires = {"N": str(cluster.world.running[0].node.env.wall // SECOND + LIFETIME_SECONDS)}
        cluster.dynamodb(
            "PutItem", TableName="carts", Item=item(key(number)) | {"expires": expires}
        )
    # The memtables would hide the reads of the items, and then those of their tombstones.
    cluster.flush()
    cluster.sleep(LIFETIME_SECONDS * SECOND)
    cluster.flush()
    assert cluster.dynamodb("GetItem", TableName="carts", Key=item_key(key(0))) == {}


@section.add(f"Scan of {ALL_ORDERS:,}", read(ALL_ORDERS))
def scan(cluster: MeteredCluster) -> None:
    for _ in cluster.repeat(2 * BULK_CALLS):
        page = cluster.dynamodb("Scan", TableName="orders")
        count = page["Count"]
        while last := page.get("LastEvaluatedKey"):
            page = cluster.dynamodb("Scan", TableName="orders", ExclusiveStartKey=last)
            count += page["Count"]
        assert count == ALL_ORDERS


@section.add("Scan with a limit of 25", read(25))
def scan_page(cluster: MeteredCluster) -> None:
    start: dict[str, Any] = {}
    for _ in cluster.repeat(2 * BULK_CALLS):
        page = cluster.dynamodb("Scan", TableName="orders", Limit=25, **start)
        start = {"ExclusiveStartKey": page["LastEvaluatedKey"]}
        assert page["Count"] == 25


@section.add("CreateTable", CHANGE)
@section.add("CreateTable with a stream", CHANGE, StreamSpecification=STREAM)
def create_table(cluster: MeteredCluster, **options: Any) -> None:
    with cluster.timed():
        data.create_dynamodb_table(cluster, "carts", **options)


@section.add("UpdateTimeToLive, empty table", CHANGE)
def set_time_to_live(cluster: MeteredCluster) -> None:
    def is_enabled() -> bool:
        response = cluster.dynamodb("DescribeTimeToLive", TableName="carts")
        return response["TimeToLiveDescription"]["TimeToLiveStatus"] == "ENABLED"

    data.create_dynamodb_table(cluster, "carts")
    cluster.settle()
    with cluster.timed():
        cluster.dynamodb("UpdateTimeToLive", TableName="carts", TimeToLiveSpecification=EXPIRY)
        cluster.wait_until(is_enabled)


@section.add(
    f"add an index to {PAGE} items",
    in_turn("each item is read and indexed", CHANGE, read(PAGE), write(PAGE), CHANGE),
    aftermath_us=LONG_AFTERMATH_US,
)
def add_index(cluster: MeteredCluster) -> None:
    def is_active() -> bool:
        table = cluster.dynamodb("DescribeTable", TableName="carts")["Table"]
        return table["GlobalSecondaryIndexes"][0]["IndexStatus"] == "ACTIVE"

    data.create_dynamodb_table(cluster, "carts")
    data.write_items(cluster, "carts", [item(key(number), city=number) for number in range(PAGE)])
    cluster.settle()
    cluster.flush()
    with cluster.timed():
        cluster.dynamodb(
            "UpdateTable",
            TableName="carts",
            AttributeDefinitions=definitions({"city": "S"}),
            GlobalSecondaryIndexUpdates=[{"Create": CITY_INDEX}],
        )
        cluster.wait_until(is_active)


@section.add("DeleteTable, empty table", CHANGE)
def delete_table(cluster: MeteredCluster) -> None:
    data.create_dynamodb_table(cluster, "carts")
    cluster.settle()
    with cluster.timed():
        cluster.dynamodb("DeleteTable", TableName="carts")

"""The calls of the DynamoDB API, each with what it needs according to the manual."""

from collections.abc import Callable
from typing import Any, Final

from tests.outages.application import Application, Call, WrongResult, expect
from tests.outages.cluster import DynamoDBError
from tests.outages.rule import Need, Role

ORDERS: Final = {"TableName": "orders"}  # It has a stream.
PEOPLE: Final = {"TableName": "people"}  # It has a global secondary index.
ARTICLES: Final = {"TableName": "articles"}  # It has a vector index.
VECTOR: Final = [{"N": "1"}]
REPEATED_REQUESTS: Final = 8
ITEM: Final = (Role.LEADER, Role.DESCRIPTION)
CATALOG: Final = (Role.CATALOG,)


def schema(*attributes: str) -> dict[str, Any]:
    return {
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [
            {"AttributeName": name, "AttributeType": "S"} for name in ("id", *attributes)
        ],
    }


def key(app: Application, table: str = "orders") -> dict[str, Any]:
    return {"id": {"S": app.keys[table]}}


def order(app: Application) -> dict[str, Any]:
    return {**ORDERS, "Key": key(app)}


def person(app: Application) -> dict[str, Any]:
    return {**PEOPLE, "Item": {**key(app, "people"), "city": {"S": app.keys["index"]}}}


def equals(attribute: str, value: str) -> dict[str, Any]:
    return {
        "KeyConditionExpression": f"{attribute} = :value",
        "ExpressionAttributeValues": {":value": {"S": value}},
    }


def prepare(app: Application) -> None:
    """Create the tables, and write one item to each."""
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
    index = {
        "IndexName": "by-city",
        "KeySchema": [{"AttributeName": "city", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "ALL"},
    }
    created = app.dynamodb("CreateTable", **ORDERS, **schema(), StreamSpecification=stream)
    app.dynamodb("CreateTable", **PEOPLE, **schema("city"), GlobalSecondaryIndexes=[index])
    storage = sorted((table.name for table in app.client.tables()), key=len)
    (orders,) = (name for name in storage if "orders" in name)
    people, entries = (name for name in storage if "people" in name)
    for name, table in {"orders": orders, "people": people, "index": entries}.items():
        app.keys[name] = app.cluster.find_key(app.client, table)
    app.dynamodb("PutItem", **ORDERS, Item=key(app))
    app.dynamodb("PutItem", **person(app))
    app.saved["stream"] = created["TableDescription"]["LatestStreamArn"]
    vectors = {
        "IndexName": "similar",
        "VectorAttribute": {"AttributeName": "embedding"},
        "Dimensions": len(VECTOR),
        "DistanceFunction": "EUCLIDEAN",
        "Projection": {"ProjectionType": "ALL"},
    }
    app.dynamodb("CreateTable", **ARTICLES, **schema(), VectorIndexes=[vectors])
    app.dynamodb("PutItem", **ARTICLES, Item={**key(app), "embedding": {"L": VECTOR}})


def use_all_tables(app: Application) -> None:
    """Let the application's node see the descriptions of the tables."""
    for table in ("orders", "people"):
        app.dynamodb("GetItem", TableName=table, Key=key(app, table))


def repeat_requests(app: Application) -> None:
    """Keep the partition of the calls' keys busy, without changing any data."""
    for _ in range(REPEATED_REQUESTS):
        app.dynamodb("PutItem", **ORDERS, Item=key(app))


def read_stream(app: Application) -> None:
    stream = {"StreamArn": app.saved["stream"]}
    records = []
    for shard in app.dynamodb("DescribeStream", **stream)["StreamDescription"]["Shards"]:
        position = {"ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        iterator = app.dynamodb("GetShardIterator", **stream, **position)
        records += app.dynamodb("GetRecords", **iterator)["Records"]
    expect(len(records), 1)


def read_missing_table(app: Application) -> None:
    try:
        found = app.dynamodb("GetItem", TableName="missing", Key=key(app))
    except DynamoDBError as error:
        if error.args[0] == "ResourceNotFoundException":
            return
        raise
    raise WrongResult(repr(found))


def call(
    name: str,
    needs: tuple[Need, ...],
    request: Callable[[Application], dict[str, Any]],
    result: str = "",
) -> Call:
    """``result`` names a member of the response that must not be empty."""

    def run(app: Application) -> None:
        response = app.dynamodb(name.partition(",")[0], **request(app))
        if result and not response.get(result):
            raise WrongResult(repr(response))

    return Call(name, needs, run)


CALLS: Final = (
    call("GetItem", ITEM, order, "Item"),
    Call("GetItem, missing table", CATALOG, read_missing_table),
    call("PutItem", ITEM, lambda app: {**ORDERS, "Item": key(app)}),
    call("DeleteItem, indexed", ITEM, lambda app: {**PEOPLE, "Key": key(app, "people")}),
    call("UpdateItem", ITEM, lambda app: {**order(app), "UpdateExpression": "SET twin = id"}),
    call("Query", ITEM, lambda app: ORDERS | equals("id", app.keys["orders"]), "Items"),
    call(
        "Query, index",
        ITEM,
        lambda app: {**PEOPLE, "IndexName": "by-city", **equals("city", app.keys["index"])},
        "Items",
    ),
    call("Scan", (Role.ALL_LEADERS,), lambda _: ORDERS, "Items"),
    call(
        "SearchVectors",
        (Role.SOME_LEADER,),
        lambda _: {**ARTICLES, "IndexName": "similar", "SearchVector": VECTOR, "TopK": 1},
        "SearchResults",
    ),
    call("BatchGetItem", ITEM, lambda app: {"RequestItems": {"orders": {"Keys": [key(app)]}}}),
    call(
        "BatchWriteItem",
        ITEM,
        lambda app: {"RequestItems": {"orders": [{"PutRequest": {"Item": key(app)}}]}},
    ),
    call("TransactGetItems", ITEM, lambda app: {"TransactItems": [{"Get": order(app)}]}),
    call(
        "TransactWriteItems",
        (*ITEM, Role.SOME_LEADER),  # The token decides where the commit record is.
        lambda app: {
            "TransactItems": [{"Delete": order(app)}, {"Put": person(app)}],
            "ClientRequestToken": "token",
        },
    ),
    Call("GetRecords", (Role.ALL_LEADERS,), read_stream),
    call("DescribeTable", (Role.DESCRIPTION,), lambda _: ORDERS),
    call("ListTables", CATALOG, lambda _: {}, "TableNames"),
    call("CreateTable", (*CATALOG, Role.VOTERS), lambda _: {"TableName": "new", **schema()}),
    call("UpdateTable", CATALOG, lambda _: {**ORDERS, "DeletionProtectionEnabled": True}),
    call("DeleteTable", (*CATALOG, Role.VOTERS), lambda _: PEOPLE),
)

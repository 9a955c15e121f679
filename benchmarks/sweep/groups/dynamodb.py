"""The DynamoDB API, mostly compared with the same data in an atomic table."""

import itertools
import json
import time
from collections.abc import Iterator
from functools import cache, partial
from typing import Any, Final

import boto3

from benchmarks.sweep.dynamodb_client import INDEX, DynamoDb, item, item_key
from benchmarks.sweep.lab import Lab
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.processes import HOST
from benchmarks.sweep.sample_data import COUNTS, Json, drain, keys_of, text_of

LINE: Final = {"M": {"name": {"S": "Desk lamp"}, "price": {"N": "12.5"}, "count": {"N": "3"}}}
ONE: Final = {":one": {"N": "1"}}


def item_pairs(lab: Lab, call: DynamoDb) -> Iterator[Pair]:
    """Single items, beside the same JSON as an opaque value in an atomic table."""
    native = lab.client.table("atomic")
    shapes: dict[str, Json] = {
        "100 B": {},
        "100 kB of text": {"data": {"S": text_of(100_000).decode()}},
        "100 kB of bytes": {"data": {"B": text_of(133_332).decode()}},
        "list of 10 maps": {"data": {"L": [LINE] * 10}},
        "list of 1000 maps": {"data": {"L": [LINE] * 1000}},
        "list of 2000 maps": {"data": {"L": [LINE] * 2000}},
        "set of 1000 numbers": {"data": {"NS": [str(number) for number in range(1000)]}},
    }
    for label, attributes in shapes.items():
        whole, key = {**item(label), **attributes}, item_key(label)
        store = partial(native.set, label, json.dumps(whole).encode())
        native_set = Job("Python set, atomic", lambda _: store())
        native_get = Job("Python get, atomic", lambda _: native.get(label), setup=store)
        put = partial(call, "PutItem", TableName="items", Item=whole)

        def job(name: str, operation: str, **body: Any) -> Job:
            return Job(
                f"{name}, {label}", call.prepared(operation, TableName="items", **body), setup=put
            )

        add = {"UpdateExpression": "ADD price :one", "ExpressionAttributeValues": ONE}
        yield Pair(job("PutItem", "PutItem", Item=whole), native_set, servers_only=True)
        yield Pair(job("GetItem", "GetItem", Key=key), native_get, servers_only=True)
        if label in ("100 B", "list of 1000 maps", "list of 2000 maps"):
            yield Pair(
                job("GetItem of one attribute", "GetItem", Key=key, ProjectionExpression="price"),
                native_get,
                servers_only=True,
            )
            yield Pair(
                job("UpdateItem", "UpdateItem", Key=key, **add), native_set, servers_only=True
            )


def query_pairs(lab: Lab, call: DynamoDb) -> Iterator[Pair]:
    native = lab.client.table("atomic")
    cheap = {":price": {"N": "0"}}
    for count in COUNTS:
        fill = cache(
            partial(call.put_all, "indexed", [item(count, number) for number in range(count)])
        )
        native_range = Job(
            "Python range, atomic",
            lambda _: drain(native.range(f"range{count}")),
            count,
            setup=partial(lab.fill_range, "atomic", count),
        )
        values = {":key": {"S": f"p{count}"}}
        base = {
            "TableName": "indexed",
            "KeyConditionExpression": "pk = :key",
            "ExpressionAttributeValues": values,
        }
        on_index = {
            **base,
            "IndexName": "owners",
            "KeyConditionExpression": "#o = :key",
            "ExpressionAttributeNames": {"#o": "owner"},
        }
        queries = {
            "Query": call.pages("Query", **base),
            "Query with a filter": call.pages(
                "Query",
                **{**base, "ExpressionAttributeValues": values | cheap},
                FilterExpression="price = :price",
            ),
            "Query with a projection": call.pages(
                "Query", **base, ProjectionExpression="sk, price"
            ),
            "Query that counts": call.pages("Query", **base, Select="COUNT"),
            "Query of an index": call.pages("Query", **on_index),
            "PartiQL SELECT": call.pages(
                "ExecuteStatement",
                Statement="SELECT * FROM indexed WHERE pk = ?",
                Parameters=[values[":key"]],
            ),
        }
        for name, work in queries.items():
            yield Pair(
                Job(f"{name}, {count} items", work, count, "record", fill),
                native_range,
                servers_only=True,
            )
    for count in (10, lab.records // 4):
        name = f"scan{count}"
        items = [item(number) for number in range(count)]
        call.create(name)
        fill = cache(partial(call.put_all, name, items))
        listing = Job(
            "Python records(), atomic",
            lambda _: drain(lab.client.table(name).records()),
            count,
            setup=partial(lab.fill, name, "atomic", count),
        )
        scans = {
            "Scan": call.pages("Scan", TableName=name),
            "Scan with a filter": call.pages(
                "Scan",
                TableName=name,
                FilterExpression="price > :price",
                ExpressionAttributeValues=cheap,
            ),
            "Scan in pages of 25": call.pages("Scan", TableName=name, Limit=25),
        }
        for label, work in scans.items():
            yield Pair(
                Job(f"{label}, {count} items", work, count, "record", fill),
                listing,
                servers_only=True,
            )


def multi_item_pairs(lab: Lab, call: DynamoDb) -> Iterator[Pair]:
    native = lab.client.table("atomic")
    for count in (2, 25, 100):
        items = [item(number) for number in range(count)]
        keys = [item_key(number) for number in range(count)]
        store = partial(native.set_many, dict.fromkeys(keys_of(count), text_of(100)))
        set_many = Job("Python set_many, atomic", lambda _: store(), count)
        get_many = Job(
            "Python get_many, atomic", lambda _: native.get_many(keys_of(count)), count, setup=store
        )
        fill = partial(call.put_all, "items", items)

        def pair(name: str, reference: Job, **body: Any) -> Pair:
            work = call.prepared(name.split()[0], **body)
            return Pair(
                Job(f"{name} of {count}", work, count, "record", fill), reference, servers_only=True
            )

        if count == 25:
            puts = [{"PutRequest": {"Item": one}} for one in items]
            yield pair("BatchWriteItem", set_many, RequestItems={"items": puts})
            yield pair("BatchWriteItem with an index", set_many, RequestItems={"indexed": puts})
            orders = [{**one, "lines": {"L": [LINE] * 100}} for one in items]
            values = {
                key: json.dumps(one).encode()
                for key, one in zip(keys_of(count, "order"), orders, strict=True)
            }
            opaque = Job("Python set_many, atomic", lambda _: native.set_many(values), count)
            puts = [{"PutRequest": {"Item": one}} for one in orders]
            yield pair("BatchWriteItem with 100 maps each", opaque, RequestItems={"orders": puts})
            for verb, reference, text in (
                ("UPDATE", set_many, "UPDATE items SET price = 1"),
                ("SELECT", get_many, "SELECT * FROM items"),
            ):
                statements = [
                    {"Statement": f"{text} WHERE pk = ? AND sk = ?", "Parameters": [*key.values()]}
                    for key in keys
                ]
                yield pair(f"BatchExecuteStatement {verb}", reference, Statements=statements)
        else:
            yield pair("BatchGetItem", get_many, RequestItems={"items": {"Keys": keys}})
            yield pair(
                "TransactWriteItems",
                set_many,
                TransactItems=[{"Put": {"TableName": "items", "Item": one}} for one in items],
            )
            yield pair(
                "TransactGetItems",
                get_many,
                TransactItems=[{"Get": {"TableName": "items", "Key": key}} for key in keys],
            )


def table_pairs(lab: Lab, call: DynamoDb) -> Iterator[Pair]:
    put = Job("PutItem", call.prepared("PutItem", TableName="items", Item=item(0)))
    store = partial(put.work, 0)
    get = Job("GetItem", call.prepared("GetItem", TableName="items", Key=item_key(0)), setup=store)
    where = {"Parameters": [*item_key(0).values()]}
    for verb, reference in (("SELECT * FROM items", get), ("UPDATE items SET price = 1", put)):
        work = call.prepared(
            "ExecuteStatement", Statement=f"{verb} WHERE pk = ? AND sk = ?", **where
        )
        yield Pair(
            Job(f"PartiQL {verb[:6]} of one item", work, setup=store), reference, servers_only=True
        )
    yield Pair(
        Job("DescribeTable", call.prepared("DescribeTable", TableName="indexed")),
        get,
        servers_only=True,
    )
    yield Pair(Job("ListTables", call.prepared("ListTables")), get, servers_only=True)

    def create_and_delete(number: int) -> None:
        call.create(f"short{number}", GlobalSecondaryIndexes=[INDEX])
        call("DeleteTable", TableName=f"short{number}")

    yield Pair(Job("CreateTable and DeleteTable", create_and_delete), put, servers_only=True)
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
    arn = call.create("streamed", StreamSpecification=stream)["TableDescription"]["LatestStreamArn"]
    [shard] = call("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]
    start = call(
        "GetShardIterator", StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="LATEST"
    )
    iterator = [start["ShardIterator"]]

    def read_stream(count: int) -> None:
        while True:
            page = call("GetRecords", ShardIterator=iterator[0])
            iterator[0], count = page["NextShardIterator"], count - len(page["Records"])
            if count <= 0:
                return

    versions = itertools.count()

    def write() -> None:
        version = next(versions)  # A write that changes nothing has no stream record.
        call.put_all("streamed", [item(one, version) for one in range(1000)])

    keys = [item_key(number) for number in range(100)]
    batch = Job(
        "BatchGetItem of 100",
        call.prepared("BatchGetItem", RequestItems={"items": {"Keys": keys}}),
        100,
        setup=partial(call.put_all, "items", [item(number) for number in range(100)]),
    )
    yield Pair(Job("GetRecords, none waiting", lambda _: read_stream(0)), get, servers_only=True)
    yield Pair(
        Job("GetRecords, 1000 waiting", lambda _: read_stream(1000), 1000, "record", before=write),
        batch,
        servers_only=True,
    )


def command_pairs(lab: Lab, call: DynamoDb) -> Iterator[Pair]:
    count = lab.records // 4
    items = [item(number) for number in range(count)]
    (lab.folder / "items.jsonl").write_text(
        "".join(json.dumps({"Item": one}) + "\n" for one in items)
    )
    batches = Job(
        "BatchWriteItem",
        lambda _: call.put_all("loaded", items),
        count,
        setup=partial(call.create, "loaded"),
        once=True,
    )
    scan = Job("Scan", call.pages("Scan", TableName="loaded"), count)
    load = partial(lab.meter.cost, batches)
    create = partial(call.create, "imported")
    yield Pair(
        lab.command_job("import items.jsonl -t dynamodb.imported", count, setup=create), batches
    )
    yield Pair(lab.command_job("export items.out -t dynamodb.loaded", count, setup=load), scan)

    def index_status() -> str:
        [index] = call("DescribeTable", TableName="loaded")["Table"]["GlobalSecondaryIndexes"]
        return str(index["IndexStatus"])

    def backfill(_: int) -> None:
        attributes = [{"AttributeName": name, "AttributeType": "S"} for name in ("owner", "sk")]
        call(
            "UpdateTable",
            TableName="loaded",
            AttributeDefinitions=attributes,
            GlobalSecondaryIndexUpdates=[{"Create": INDEX}],
        )
        while index_status() != "ACTIVE":
            time.sleep(0.5)

    yield Pair(
        Job("backfill of an index", backfill, count, "record", load, once=True),
        batches,
        servers_only=True,
    )


def boto3_pairs(lab: Lab, call: DynamoDb) -> Iterator[Pair]:
    """An SDK adds headers for its retries, which make the nodes do more."""
    sdk = boto3.client("dynamodb", endpoint_url=f"http://{HOST}:{lab.dynamodb_port}")
    items = [item("sdk", number) for number in range(1000)]
    fill = cache(partial(call.put_all, "items", items))
    calls: dict[str, Json] = {
        "put_item": {"TableName": "items", "Item": items[0]},
        "get_item": {"TableName": "items", "Key": item_key("sdk")},
        "update_item": {
            "TableName": "items",
            "Key": item_key("sdk"),
            "UpdateExpression": "ADD price :one",
            "ExpressionAttributeValues": ONE,
        },
        "query": {
            "TableName": "items",
            "KeyConditionExpression": "pk = :key",
            "ExpressionAttributeValues": {":key": {"S": "psdk"}},
        },
        "batch_write_item": {
            "RequestItems": {
                "items": [{"PutRequest": {"Item": item(number)}} for number in range(25)]
            }
        },
        "transact_write_items": {
            "TransactItems": [
                {"Put": {"TableName": "items", "Item": item(number)}} for number in range(2)
            ]
        },
    }
    for name, body in calls.items():
        raw = call.prepared(name.title().replace("_", ""), **body)
        yield Pair(
            Job(f"boto3 {name}", lambda _: getattr(sdk, name)(**body), setup=fill),
            Job("without an SDK", raw),
            servers_only=True,
        )


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster("--dynamodb", f"--dynamodb-port={lab.dynamodb_port}")
    call = DynamoDb(lab)
    call.create("items")
    call.create("orders")
    call.create("indexed", GlobalSecondaryIndexes=[INDEX])
    yield from item_pairs(lab, call)
    yield from query_pairs(lab, call)
    yield from multi_item_pairs(lab, call)
    yield from table_pairs(lab, call)
    yield from boto3_pairs(lab, call)
    yield from command_pairs(lab, call)

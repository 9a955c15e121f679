"""Kills a node under DynamoDB load: applications see no errors, and streams miss no changes."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import boto3
import pytest
from boto3.dynamodb.conditions import Key
from botocore.config import Config

from tests.support.fakes.dynamodb import table
from tests.support.processes.cluster import ON_DISK, RunningCluster, running_cluster
from tests.support.waiting import wait_until

SHOPPERS = 4
ROUNDS = 30
SELL_EVERY = 5  # One in this many orders is sold.


def boto3_options(cluster: RunningCluster, name: str) -> dict[str, Any]:
    """Return the boto3 arguments for connecting to one node."""
    return {
        "endpoint_url": f"http://{cluster.processes[name].dynamodb}",
        "region_name": "eu-west-1",
        "aws_access_key_id": "any",
        "aws_secret_access_key": "any",
        "config": Config(retries={"max_attempts": 10}, connect_timeout=10, read_timeout=30),
    }


def shop(cluster: RunningCluster, shopper: int) -> None:
    """Create orders, count them in an item that all shoppers share, and sell and delete some."""
    orders = boto3.resource("dynamodb", **boto3_options(cluster, "ab"[shopper % 2])).Table("orders")
    for number in range(ROUNDS):
        key = {"shopper": f"shopper {shopper}", "number": number}
        orders.put_item(
            Item=key | {"state": "new"}, ConditionExpression="attribute_not_exists(shopper)"
        )
        orders.update_item(
            Key={"shopper": "all", "number": 0},
            UpdateExpression="ADD visits :one",
            ExpressionAttributeValues={":one": 1},
        )
        assert orders.get_item(Key=key)["Item"]["state"] == "new"
        if number % SELL_EVERY == 0:
            sell(orders, 1000 * shopper + number)
            orders.delete_item(Key=key)


def sell(orders: Any, receipt: int) -> None:
    """Decrement the stock and write a receipt in one transaction."""
    take = {
        "TableName": "orders",
        "Key": {"shopper": "stock", "number": 0},
        "UpdateExpression": "ADD pieces :less",
        "ExpressionAttributeValues": {":less": -1},
    }
    put = {"TableName": "orders", "Item": {"shopper": "receipts", "number": receipt}}
    client = orders.meta.client
    while True:  # As with DynamoDB, the application has to retry transaction conflicts.
        try:
            client.transact_write_items(TransactItems=[{"Update": take}, {"Put": put}])
            return
        except client.exceptions.TransactionCanceledException as cancelled:
            if "TransactionConflict" not in str(cancelled):
                raise


def replay_stream(streams: Any, arn: str, is_over: Callable[[], bool]) -> list[Any]:
    """Rebuild a table from its stream, until ``is_over()`` is true and the stream is drained."""
    shards = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    iterators = [
        streams.get_shard_iterator(
            StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
        )["ShardIterator"]
        for shard in shards
    ]
    items: dict[str, Any] = {}
    was_over = False
    while True:
        is_last, was_over = was_over, is_over()
        responses = [streams.get_records(ShardIterator=iterator) for iterator in iterators]
        iterators = [response["NextShardIterator"] for response in responses]
        records = [record["dynamodb"] for response in responses for record in response["Records"]]
        for record in records:
            key = str(record["Keys"])
            assert items.pop(key, None) == record.get("OldImage"), (
                "a change is missing or duplicated"
            )
            if "NewImage" in record:
                items[key] = record["NewImage"]
        if is_last and not records:
            return [*items.values()]


def test_node_failure_causes_no_client_errors_and_no_missed_stream_records(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
    with running_cluster(engine=ON_DISK, partitions=8, dynamodb=True) as cluster:
        orders = boto3.resource("dynamodb", **boto3_options(cluster, "a")).create_table(
            **table("orders", "shopper number:N", StreamSpecification=stream)
        )
        streams = boto3.client("dynamodbstreams", **boto3_options(cluster, "b"))
        with ThreadPoolExecutor(SHOPPERS + 1) as threads:
            shoppers = [threads.submit(shop, cluster, shopper) for shopper in range(SHOPPERS)]
            consumer = threads.submit(
                replay_stream,
                streams,
                orders.latest_stream_arn,
                lambda: all(future.done() for future in shoppers),
            )
            wait_until(lambda: orders.scan()["Count"] > SHOPPERS * ROUNDS // 4, "nobody shops")
            cluster.kill("c")
            for shopper in shoppers:
                shopper.result()
        visits = orders.get_item(Key={"shopper": "all", "number": 0})["Item"]["visits"]
        assert visits == SHOPPERS * ROUNDS
        stock = orders.get_item(Key={"shopper": "stock", "number": 0})["Item"]["pieces"]
        receipts = orders.query(KeyConditionExpression=Key("shopper").eq("receipts"))["Count"]
        assert receipts == -stock == SHOPPERS * ROUNDS // SELL_EVERY
        stored_items = boto3.client("dynamodb", **boto3_options(cluster, "a")).scan(
            TableName="orders"
        )["Items"]
        assert len(stored_items) == SHOPPERS * ROUNDS + 2, "each order, or its receipt"
        assert sorted(map(str, consumer.result())) == sorted(map(str, stored_items))

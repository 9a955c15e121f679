"""Backfills and index repairs of DynamoDB tables on real nodes."""

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from threading import Event
from typing import Any

import boto3
import pytest
from botocore.config import Config

from kvorum.dynamodb.operations.tables.backfill import SMALL_TABLE_ITEMS
from tests.support.fakes.dynamodb import defined, index, table
from tests.support.processes.cluster import KVORUM, ON_DISK, RunningCluster, running_cluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

ACCOUNTS = 50
BATCH = 25
FINISHED = "dynamodb_backfill_finished"


def client_of(cluster: RunningCluster, name: str) -> Any:
    return boto3.client(
        "dynamodb",
        endpoint_url=f"http://{cluster.processes[name].dynamodb}",
        region_name="eu-west-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
        config=Config(retries={"max_attempts": 10}, read_timeout=120),
    )


def put_all(client: Any, items: list[dict[str, Any]]) -> None:
    for start in range(0, len(items), BATCH):
        unprocessed = {
            "items": [{"PutRequest": {"Item": item}} for item in items[start : start + BATCH]]
        }
        while unprocessed:
            unprocessed = client.batch_write_item(RequestItems=unprocessed)["UnprocessedItems"]


def scan_numbers(client: Any, **options: str) -> dict[str, str]:
    pages = client.get_paginator("scan").paginate(TableName="items", **options)
    return {item["id"]["S"]: item["n"]["N"] for page in pages for item in page["Items"]}


def run(cluster: RunningCluster, *arguments: str) -> None:
    command = [*KVORUM, *arguments, "--nodes", cluster.processes["a"].address]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


def test_backfill_that_a_request_finishes_is_logged() -> None:
    with running_cluster(1, ON_DISK, partitions=8, dynamodb=True) as cluster:
        client = client_of(cluster, "a")
        client.create_table(**table("items", "id"))
        wanted = {"Enabled": True, "AttributeName": "until"}
        client.update_time_to_live(TableName="items", TimeToLiveSpecification=wanted)
        wait_until(lambda: FINISHED in cluster.logs(), "the backfill is not logged")


def test_other_nodes_finish_the_backfill_of_a_node_that_was_killed() -> None:
    now = int(time.time())
    items = [
        {"id": {"S": str(n)}, "n": {"N": str(n)}, "until": {"N": str(now + (-1, 9999)[n % 2])}}
        for n in range(2 * SMALL_TABLE_ITEMS)
    ]
    with running_cluster(engine=ON_DISK, partitions=8, dynamodb=True) as cluster:
        first, second = client_of(cluster, "a"), client_of(cluster, "b")
        first.create_table(**table("items", "id"))
        put_all(first, items)
        # Item counts are cached, and a request finishes the backfill of a table that looks small.
        wait_until(
            lambda: (
                first.describe_table(TableName="items")["Table"]["ItemCount"] > SMALL_TABLE_ITEMS
            ),
            "the items are not counted",
            60,
        )
        first.update_table(
            TableName="items",
            AttributeDefinitions=defined("id n:N"),
            GlobalSecondaryIndexUpdates=[{"Create": index("by-n", "n")}],
        )
        wanted = {"Enabled": True, "AttributeName": "until"}
        first.update_time_to_live(TableName="items", TimeToLiveSpecification=wanted)
        cluster.kill("a")
        # Requests would help with the backfill, so only the logs are watched.
        others = [cluster.processes[name] for name in "bc"]
        wait_until(lambda: any(FINISHED in node.log_tail() for node in others), "no backfill", 300)
        status = second.describe_time_to_live(TableName="items")["TimeToLiveDescription"]
        assert status["TimeToLiveStatus"] == "ENABLED"
        alive = {str(n): str(n) for n in range(1, 2 * SMALL_TABLE_ITEMS, 2)}
        assert scan_numbers(second) == scan_numbers(second, IndexName="by-n") == alive


def transfer(client: Any, stop: Event) -> None:
    random = Random(0)
    while not stop.is_set():
        updates = [
            {
                "TableName": "items",
                "Key": {"id": {"S": str(account)}},
                "UpdateExpression": "ADD n :amount",
                "ExpressionAttributeValues": {":amount": {"N": str(amount)}},
            }
            for account, amount in zip(random.sample(range(ACCOUNTS), 2), (-1, 1), strict=True)
        ]
        client.transact_write_items(TransactItems=[{"Update": update} for update in updates])


def test_backup_made_during_transactions_has_whole_transactions_and_a_complete_index(
    tmp_path: Path,
) -> None:
    items = [{"id": {"S": str(n)}, "n": {"N": str(1000 * n)}} for n in range(ACCOUNTS)]
    with running_cluster(1, ON_DISK, partitions=1024, dynamodb=True) as cluster:
        client, stop = client_of(cluster, "a"), Event()
        indexes = [index("by-n", "n")]
        client.create_table(**table("items", "id", "n:N", GlobalSecondaryIndexes=indexes))
        put_all(client, items)
        with ThreadPoolExecutor(1) as threads:
            load = threads.submit(transfer, client, stop)
            try:
                run(cluster, "backup", str(tmp_path))
            finally:
                stop.set()
            load.result()
    with running_cluster(1, ON_DISK, partitions=8, dynamodb=True) as cluster:
        run(cluster, "restore", str(tmp_path))
        client = client_of(cluster, "a")
        restored = scan_numbers(client, IndexName="by-n")
        assert len(restored) == ACCOUNTS
        assert restored == scan_numbers(client)
        assert sum(map(int, restored.values())) == 1000 * sum(range(ACCOUNTS))
        for item in items:  # A restored lock would make the write fail.
            client.put_item(TableName="items", Item=item)
        assert scan_numbers(client, IndexName="by-n") == {
            str(n): str(1000 * n) for n in range(ACCOUNTS)
        }

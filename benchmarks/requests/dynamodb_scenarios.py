"""Costs of the DynamoDB API that are compared with another cost of the same nodes."""

import json
import subprocess
import sys
import time
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from benchmarks.harness.clusters import ClusterFailed, kvorum_cluster
from benchmarks.harness.cpu_time import settle
from benchmarks.requests import dynamodb_workloads as orders
from benchmarks.requests.dynamodb_client import Request, Servers, request
from kvorum.server.disk.engine_registry import default_engine

SYNC_SECONDS: Final = 0.2
# Runs "python -m kvorum ..." with a delay in each sync of the write-ahead log.
SLOW_SYNCS: Final = f"""
import os, runpy, sys, time
sync = os.fdatasync
os.fdatasync = lambda file: (time.sleep({SYNC_SECONDS}), sync(file))[1]
del sys.argv[:3]
runpy.run_module("kvorum", run_name="__main__")
"""
BACKFILL_SECONDS_MAX: Final = 1800


class Ratio(NamedTuple):
    name: str
    value: float
    baseline_name: str
    baseline: float
    unit: str = "CPU µs"


def _cpu_us(servers: Servers, requests: list[Request], rounds: int, connections: int) -> float:
    settle(servers.cluster.pids)
    samples = [servers.measure(requests, connections) for _ in range(rounds)]
    for sample in samples:
        if sample.failed:
            operation = requests[0].operation
            raise ClusterFailed(
                f"{sample.failed} {operation} requests failed: {sample.first_error}"
            )
    return median(sample.cpu_us for sample in samples)


def queue_poll(servers: Servers, jobs: int, rounds: int) -> list[Ratio]:
    """Poll an index for ten pending jobs, after many older jobs have passed through it."""
    pending, first = orders.typed(state="PENDING"), orders.UPDATED.start
    for table in ("new-queue", "used-queue"):
        orders.create(servers, table, [("state", "sk")])
        servers.put_all(table, [orders.key(first + jobs + n) | pending for n in range(10)])
    keys = [orders.key(first + number) for number in range(jobs)]
    servers.put_all("used-queue", [key | pending for key in keys])
    servers.put_all("used-queue", keys)
    costs = []
    for table in ("used-queue", "new-queue"):
        poll = orders.query_fields(table, "state", "PENDING", Limit=10)
        # This first poll reads each tombstone once, which workers would have done along the way.
        if servers.call("Query", **poll)["Count"] != 10:
            raise ClusterFailed(f"the poll of {table} has not returned the pending jobs")
        costs.append(_cpu_us(servers, [request("Query", **poll)] * 150, rounds, 3))
    return [Ratio(f"Queue poll after {jobs:,} jobs", costs[0], "a new queue", costs[1])]


def stream_polls(servers: Servers, records: int, rounds: int) -> list[Ratio]:
    """Read a backlog in pages of 100, and then poll the end of the stream."""
    arn = orders.create(servers, "feed", [], StreamSpecification=orders.STREAM)["LatestStreamArn"]
    numbers = range(orders.UPDATED.start, orders.UPDATED.start + records)
    servers.put_all("feed", map(orders.order, numbers))
    gets = [request("GetItem", TableName="feed", Key=orders.key(number)) for number in numbers]
    get = _cpu_us(servers, gets, rounds, 16)
    (shard,) = servers.call("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]
    start = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
    iterator = servers.call("GetShardIterator", **start)["ShardIterator"]
    before, received = servers.cpu_us(), 0
    while received < records:
        page = servers.call("GetRecords", ShardIterator=iterator, Limit=100)
        iterator, received = page["NextShardIterator"], received + len(page["Records"])
    backlog = (servers.cpu_us() - before) / records
    empty = _cpu_us(servers, [request("GetRecords", ShardIterator=iterator)] * 160, rounds, 16)
    return [
        Ratio("GetRecords, each record of a backlog", backlog, "GetItem", get),
        Ratio("GetRecords, empty", empty, "GetItem", get),
    ]


def added_index(servers: Servers, items: int, folder: Path) -> list[Ratio]:
    """Import a table, and add an index to it."""
    orders.create(servers, "imported", [])
    file, keys = folder / "orders.jsonl", orders.INDEXES[1]
    file.write_text("".join(json.dumps(orders.order(2000 + n)) + "\n" for n in range(items)))
    command = [sys.executable, "-m", "kvorum", "import", str(file), "--table", "dynamodb.imported"]
    command += ["--nodes", f"127.0.0.1:{servers.cluster.ports[0]}"]
    settle(servers.cluster.pids)
    began, before = time.monotonic(), servers.cpu_us()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    import_seconds, import_us = time.monotonic() - began, servers.cpu_us() - before
    settle(servers.cluster.pids)
    began, before = time.monotonic(), servers.cpu_us()
    table = servers.call(
        "UpdateTable",
        TableName="imported",
        AttributeDefinitions=orders.definitions(*keys),
        GlobalSecondaryIndexUpdates=[{"Create": orders.index_definition(keys)}],
    )["TableDescription"]
    while table["GlobalSecondaryIndexes"][0]["IndexStatus"] != "ACTIVE":
        if time.monotonic() > began + BACKFILL_SECONDS_MAX:
            raise ClusterFailed("the index has not become active")
        time.sleep(0.25)
        table = servers.call("DescribeTable", TableName="imported")["Table"]
    name = f"Adding an index to {items:,} items"
    return [
        Ratio(name, (servers.cpu_us() - before) / items, "their import", import_us / items),
        Ratio(name, time.monotonic() - began, "their import", import_seconds, "seconds"),
    ]


def transaction_syncs(folder: Path, source: Path, rounds: int) -> list[Ratio]:
    """Time transactions on idle nodes whose syncs are so slow that nothing else counts."""
    under, options = [sys.executable, "-c", SLOW_SYNCS], ["--partitions", "4"]
    with kvorum_cluster(
        default_engine(), None, folder, 3, "--dynamodb", source, under, init_options=options
    ) as cluster:
        servers, requests, durations = Servers(cluster), orders.Requests(), []
        orders.create(servers, "plain", [])
        servers.put_all("plain", map(orders.order, orders.UPDATED[:25]))
        for _ in range(rounds):
            time.sleep(8 * SYNC_SECONDS)  # The previous write's cleanup finishes.
            began = time.monotonic()
            servers.measure([requests.transact(2, "plain")], 1)
            durations.append(time.monotonic() - began)
    return [Ratio("Latency of a transaction", median(durations), "a sync", SYNC_SECONDS, "seconds")]

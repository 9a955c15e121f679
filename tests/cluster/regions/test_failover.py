"""Adds a region under load, kills the primary region, and checks what the failover has lost.

Run pytest with ``-s`` to see the lag and the numbers of writes.
"""

import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

import kvorum
from kvorum.client.net.addresses import Address
from kvorum.local.child_processes import NodePorts, free_ports
from kvorum.status.regions import Region, regions_of
from tests.support.command_line import kvorum as typed
from tests.support.fakes.dynamodb import index, table
from tests.support.processes.cluster import ON_DISK, RunningCluster, running_cluster
from tests.support.waiting import wait_until

TIMEOUT_SECONDS = 120
WRITES_PER_PHASE = 30
FAILURES = (kvorum.KvorumError, BotoCoreError, ClientError)


class Writer:
    """Writes new keys one after the other, and records when each was acknowledged."""

    def __init__(self, write: Callable[[str], object]) -> None:
        self._write = write
        self.acknowledged: list[tuple[str, float]] = []

    def run(self, stop: threading.Event) -> None:
        for number in count():
            if stop.wait(0.01):
                return
            try:
                self._write(f"k{number}")
            except FAILURES:
                continue  # Only acknowledged writes have to survive.
            self.acknowledged.append((f"k{number}", time.monotonic()))

    def keys_before(self, moment: float) -> set[str]:
        return {key for key, acknowledged_at in self.acknowledged if acknowledged_at < moment}


@contextmanager
def writing(writers: dict[str, Writer]) -> Iterator[None]:
    stop = threading.Event()
    with ThreadPoolExecutor(len(writers)) as threads:
        running = [threads.submit(writer.run, stop) for writer in writers.values()]
        try:
            yield
        finally:
            stop.set()
        for future in running:
            future.result()


def wait_for_writes(writers: dict[str, Writer]) -> None:
    targets = {writer: len(writer.acknowledged) + WRITES_PER_PHASE for writer in writers.values()}
    wait_until(
        lambda: all(len(writer.acknowledged) >= number for writer, number in targets.items()),
        "writes are not acknowledged",
        TIMEOUT_SECONDS,
    )


def dynamodb_at(cluster: RunningCluster, node: str):
    return boto3.client(
        "dynamodb",
        endpoint_url=f"http://{cluster.processes[node].dynamodb}",
        region_name="eu-west-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
        config=Config(retries={"max_attempts": 0}, connect_timeout=10, read_timeout=30),
    )


def scan(dynamodb, **options) -> set[str] | None:
    """Return the keys of a table or an index; None while it cannot be read."""
    try:
        pages = dynamodb.get_paginator("scan").paginate(TableName="items", **options)
        return {item["id"]["S"] for page in pages for item in page["Items"]}
    except ClientError:
        return None


def replicated_until(client: kvorum.Client) -> tuple[float, Region]:
    """Return the time up to which region us has all writes according to its lag, and its status."""
    topology = client.learn_topology()
    asked_at = time.monotonic()
    (us,) = [region for region in regions_of(topology, client.statuses()) if region.name == "us"]
    return (asked_at - us.behind_us / 1e6 if us.behind_us >= 0 else float("-inf")), us


def wait_until_replicated(client: kvorum.Client, moment: float) -> None:
    wait_until(
        lambda: replicated_until(client)[0] > moment,
        "the lag does not recover under load",
        TIMEOUT_SECONDS,
    )


def add_region(cluster: RunningCluster, writers: dict[str, Writer]) -> float:
    """Add the region us, and return the moment up to which the primary says it is replicated."""
    for name in "def":
        port, dynamodb_port = free_ports(2)
        ports = NodePorts(dynamodb=dynamodb_port)
        cluster.add_node(name, Address("127.0.0.1", port), ports, region="us")
    cluster.wait_until_ready(whole=True)
    with cluster.connect() as operator:
        # The lag has to catch up twice, so that the second time is due to streaming.
        for _ in range(2):
            wait_for_writes(writers)
            wait_until_replicated(operator, time.monotonic())
        return replicated_until(operator)[0]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_failover_to_an_added_region_loses_no_write_older_than_the_reported_lag() -> None:
    with running_cluster(3, ON_DISK, partitions=16, dynamodb=True) as cluster:
        primary = dynamodb_at(cluster, "a")
        indexes = [index("by_group", "group"), index("by_owner", "owner")]
        primary.create_table(**table("items", "id", "group owner", GlobalSecondaryIndexes=indexes))

        def put_item(key: str) -> None:
            item = {name: {"S": key} for name in ("id", "group", "owner")}
            primary.put_item(TableName="items", Item=item)

        with cluster.connect(timeout_seconds=3) as client:
            client.create_table("seats", resolution="atomic")
            writers = {
                "default": Writer(lambda key: client.table("default").put(key, b"x")),
                "seats": Writer(lambda key: client.table("seats").put(key, b"x")),
                "items": Writer(put_item),
            }
            with writing(writers):
                wait_for_writes(writers)
                promised_until = add_region(cluster, writers)
                for name in "abc":
                    cluster.kill(name)

        with cluster.connect("d") as client:
            known_until, us = replicated_until(client)
        assert 0 <= us.last_lag_us <= us.behind_us, "the surviving region knows its lag"
        failover = ("region", "failover", "us", "--yes")
        result = typed(*failover, "--nodes", cluster.processes["d"].address)
        assert result.code == 0, result.err

        survivor = dynamodb_at(cluster, "d")
        wait_until(lambda: scan(survivor) is not None, "the table is unavailable", TIMEOUT_SECONDS)
        surviving_keys = {"items": scan(survivor)}
        with cluster.connect("d", timeout_seconds=60) as client:
            for name in ("default", "seats"):
                keys = [key for key, _ in writers[name].acknowledged]
                surviving_keys[name] = {
                    key for key in keys if client.table(name).get(key).value == b"x"
                }
        for name, writer in writers.items():
            promised = writer.keys_before(max(promised_until, known_until))
            lost = writer.keys_before(float("inf")) - surviving_keys[name]
            sys.stdout.write(
                f"{name}: {len(writer.acknowledged)} acknowledged, {len(promised)} older than the "
                f"lag, {len(lost)} lost; last lag {us.last_lag_us / 1e6:.2f} s\n"
            )
            assert len(promised) >= 3 * WRITES_PER_PHASE
            assert not promised & lost

        for name in ("by_group", "by_owner"):
            wait_until(
                lambda name=name: scan(survivor, IndexName=name) is not None,
                "the index is unavailable",
                TIMEOUT_SECONDS,
            )
            assert scan(survivor, IndexName=name) == surviving_keys["items"]

"""Writes a release's sample data for atomic tables, CRDT tables, users and DynamoDB tables.

``make.py`` writes the sample with the release's own nodes, and ``test_features.py`` reads it with
current nodes. In both cases the nodes' clocks are set to 2016, because change feeds keep changes
for only a day. The nodes use TLS, which users require. They also accept plain connections, so that
DynamoDB requests need no signatures.
"""

import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Any

import boto3

import kvorum
from kvorum.client.net.credentials import format_connection_url, read_ca
from tests.support.processes.ports import free_port_range

YEAR = 2016
# Runs the command line with the clock set back by the nanoseconds in the first argument.
IN_THE_PAST = """
import runpy, sys, time
now, behind = time.time_ns, int(sys.argv.pop(1))
time.time_ns = lambda: now() - behind
sys.argv[0] = "kvorum"
runpy.run_module("kvorum", run_name="__main__", alter_sys=True)
"""
KEYS = 8  # The number of keys of each kind, enough for both nodes to own some.
CHANGES = 3  # The number of changes to each key before the consumer stops, and again afterwards.
CART = {"book": 2, "pen": 1}
ANY_LOGIN = {
    "region_name": "eu-west-1",
    "aws_access_key_id": "any",
    "aws_secret_access_key": "any",
}


class PastNodes:
    """Runs the nodes ``a`` and ``b`` with clocks that start ``minutes`` after 1 June 2016."""

    def __init__(self, folder: Path, minutes: int) -> None:
        self.folder = folder
        self.secure = str(folder / "cluster.pem")
        self._behind = time.time_ns() - _beginning(minutes)
        port = free_port_range(3)
        self.addresses = [f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"]
        self.dynamodb = f"127.0.0.1:{port + 2}"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def time(self) -> float:
        """Return the Unix time on the nodes' clocks."""
        return (time.time_ns() - self._behind) / 1e9

    def found(self) -> None:
        """Create the topology and the cluster file of a new cluster."""
        members = (f"--node={name}={at}" for name, at in zip("ab", self.addresses, strict=True))
        topology = str(self.folder / "topology.json")
        for words in (
            ["init", topology, *members, "--n=1", "--partitions=16"],
            ["secure", "init", self.secure],
        ):
            subprocess.run([sys.executable, "-m", "kvorum", *words], check=True)

    def move(self) -> None:
        """Rewrite the topology of an extracted sample to use ports that are free on
        this machine.
        """
        file = self.folder / "topology.json"
        document = json.loads(file.read_text())
        for member, address in zip(document["members"], self.addresses, strict=True):
            member["port"] = int(address.rpartition(":")[2])
        file.write_text(json.dumps(document))

    def start(self) -> None:
        for name in "ab":
            self.processes[name] = subprocess.Popen(
                [
                    sys.executable,
                    "-c",
                    IN_THE_PAST,
                    str(self._behind),
                    "serve",
                    "--name",
                    name,
                    "--topology",
                    self.folder / "topology.json",
                    "--data",
                    self.folder / name,
                    "--secure",
                    self.secure,
                    "--allow-insecure-network",
                    *(["--dynamodb", self.dynamodb] if name == "a" else []),
                ]
            )

    def stop(self) -> None:
        """Kill all nodes that are still running."""
        for process in self.processes.values():
            process.kill()
            process.wait()

    def connect(self) -> kvorum.Client:
        return kvorum.connect(self.addresses, secure=self.secure)

    @contextlib.contextmanager
    def connected(self) -> Iterator[kvorum.Client]:
        """Yield a client as soon as both nodes serve all their partitions."""
        while True:
            running = all(process.poll() is None for process in self.processes.values())
            assert running, "a node has ended"
            time.sleep(0.1)
            with contextlib.suppress(kvorum.NoNodeReachable), self.connect() as client:
                statuses = client.statuses().values()
                if all(
                    not isinstance(status, kvorum.KvorumError)
                    and not status.partitions_not_ready
                    and status.peers[0].connected
                    for status in statuses
                ):
                    yield client
                    return

    def aws(self, service: str) -> Any:
        """Return a boto3 client for ``dynamodb`` or ``dynamodbstreams``."""
        return boto3.client(service, endpoint_url=f"http://{self.dynamodb}", **ANY_LOGIN)


def _beginning(minutes: int) -> int:
    return (int(datetime(YEAR, 6, 1, tzinfo=UTC).timestamp()) + 60 * minutes) * 10**9


def write_features(folder: Path) -> dict[str, Any]:
    """Write the sample into ``folder``, and return the values that the tests need to verify it."""
    nodes = PastNodes(folder, 0)
    nodes.found()
    nodes.start()
    try:
        with nodes.connected() as client:
            expected = {
                "seats": _write_atomic(client),
                "login": _add_user(client, nodes.secure),
                "stream": _write_dynamodb(nodes),
            }
            _write_merging(client)
        nodes.processes["b"].kill()
        nodes.processes["a"].terminate()
        assert nodes.processes["a"].wait() == 0
    finally:
        nodes.stop()
    return expected


def _write_atomic(client: kvorum.Client) -> dict[str, Any]:
    """Write to an atomic table, with a consumer that stops halfway through the changes."""
    client.create_table("seats", resolution="atomic")
    seats = client.table("seats", values=kvorum.JSON)
    for number in range(CHANGES):
        seats.set_many({f"seat {seat}": number for seat in range(KEYS)})
    changes = seats.changes(name="billing")
    received = [(change.key, change.value) for change in islice(changes, KEYS * CHANGES)]
    assert sorted(received) == [
        (f"seat {seat}", value) for seat in range(KEYS) for value in range(3)
    ]
    seats.put("last", 0)
    next(changes)  # Requesting the next change saves the consumer's position.
    changes.close()
    last = {}
    for number in range(CHANGES, 2 * CHANGES):
        for seat in range(KEYS):
            stored = seats.put(f"seat {seat}", number)
            last[f"seat {seat}"] = {"context": stored.context.hex(), "index": stored.index}
    return last


def _write_merging(client: kvorum.Client) -> None:
    """Write maps, sets and counters, each with a removal or a decrement."""
    client.create_table("carts", resolution="map")
    client.create_table("tags", resolution="set")
    client.create_table("views", resolution="counter")
    for number in range(KEYS):
        cart = client.maps("carts")[f"cart {number}"]
        cart.update(CART | {"lamp": 1})
        del cart["lamp"]
        tags = client.sets("tags")[f"tags {number}"]
        tags.add("new", "vip")
        tags.discard("new")
        counter = client.counters("views")[f"page {number}"]
        counter.add(5)
        counter.add(-2)


def _add_user(client: kvorum.Client, secure: str) -> dict[str, str]:
    changed = client.change_user("shop", "add", rights={"carts": "read"})
    assert changed.user is not None
    return {"name": f"shop.{changed.user.keys[-1]}", "key": changed.key}


def login(nodes: PastNodes, user: dict[str, str]) -> str:
    """Return the connection URL of the sample's user."""
    ca = b"".join(read_ca(nodes.secure))
    return format_connection_url(",".join(nodes.addresses), ca, user["name"], user["key"])


def _write_dynamodb(nodes: PastNodes) -> dict[str, Any]:
    """Write items, and return a position in the middle of their stream."""
    tables, streams = nodes.aws("dynamodb"), nodes.aws("dynamodbstreams")
    tables.create_table(
        TableName="orders",
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[
            {"AttributeName": "id", "AttributeType": "S"},
            {"AttributeName": "city", "AttributeType": "S"},
        ],
        GlobalSecondaryIndexes=[
            {
                "IndexName": "cities",
                "Projection": {"ProjectionType": "ALL"},
                "KeySchema": [{"AttributeName": "city", "KeyType": "HASH"}],
            }
        ],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
    )
    tables.get_waiter("table_exists").wait(TableName="orders")
    for number in range(2 * KEYS):
        item = {"id": {"S": f"order {number}"}, "city": {"S": "Bern"}, "n": {"N": f"{number}.50"}}
        tables.put_item(TableName="orders", Item=item)
    arn = tables.describe_table(TableName="orders")["Table"]["LatestStreamArn"]
    (shard,) = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    iterator = streams.get_shard_iterator(
        StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
    )["ShardIterator"]
    records = read_stream(streams, iterator, 2 * KEYS)
    return {
        "arn": arn,
        "shard": shard["ShardId"],
        "after": records[KEYS - 1]["dynamodb"]["SequenceNumber"],
        "numbers": [record["dynamodb"]["SequenceNumber"] for record in records[KEYS:]],
    }


def read_stream(streams: Any, place: str, count: int) -> list[dict[str, Any]]:
    """Read at least ``count`` stream records, starting at a shard iterator."""
    records: list[dict[str, Any]] = []
    while len(records) < count:
        response = streams.get_records(ShardIterator=place)
        records += response["Records"]
        place = response["NextShardIterator"]
    return records

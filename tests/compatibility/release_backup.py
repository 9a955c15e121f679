"""Writes a release's backup of three nodes, with every kind of table that the release supports.

``make.py`` stores the result as ``backups/VERSION.tar.xz``, and ``test_release_backups.py``
restores it. This module uses only kvorum's public interface and no other module of the tests, so
that it runs with the client, the nodes and the command line of any release.

The folder ``backup`` has two backups, of which the second is incremental. The first release had no
backup command, and its manual calls a copy of a data directory a backup. Its sample therefore has
the topology and the data directories instead. ``tables.json`` lists the tables in both cases.
"""

import contextlib
import json
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import boto3

import kvorum

KVORUM = (sys.executable, "-m", "kvorum")
KEYS = 8  # The number of keys of each kind.
LARGE = b"large " * 20_000
SORT_KEYS = (b"\x00\xff", b"long " * 100)
A_CENTURY = 100 * 365 * 24 * 3600


def write_backup(folder: Path) -> None:
    """Write the sample into ``folder``."""
    has_backup_command = find_spec("kvorum.backup") is not None
    # Atomic tables and CRDT tables were added in the same release as DynamoDB tables.
    has_all_tables = any(map(find_spec, ("kvorum.dynamodb", "kvorum.api")))
    *addresses, endpoint = _free_addresses(4)
    with _cluster(folder, addresses, endpoint if has_all_tables else "") as client:
        client.create_table("siblings", w=3, sloppy=False, durability="all", max_siblings=7)
        client.create_table("lww", resolution="lww", durability="quorum")
        if has_all_tables:
            for resolution in ("set", "map", "counter", "atomic"):
                client.create_table(resolution, resolution=resolution)
            _write_dynamodb(endpoint)
        for numbers in (range(KEYS // 2), range(KEYS // 2, KEYS)):
            for number in numbers:
                _write_ordinary(client, number)
                if has_all_tables:
                    _write_crdt_and_atomic(client, number)
            if hasattr(client, "lock"):
                with client.lock("job"):
                    assert list(client.table("lww").follow("search", timeout_seconds=1))
            if has_backup_command:
                backup = [*KVORUM, "backup", "backup", "--nodes", addresses[0]]
                subprocess.run(backup, cwd=folder, check=True)
        (folder / "tables.json").write_text(json.dumps(table_settings(client)))
    if has_backup_command:
        (folder / "topology.json").unlink()
        for name in "abc":
            shutil.rmtree(folder / name)


def table_settings(client: kvorum.Client) -> dict[str, dict[str, Any]]:
    """Return the settings that all releases have, for each table."""
    names = ("resolution", "r", "w", "durability", "sloppy", "max_siblings")
    return {table.name: {name: getattr(table, name) for name in names} for table in client.tables()}


def dynamodb_at(endpoint: str) -> Any:
    """Return a boto3 client for a node's DynamoDB port."""
    return boto3.client(
        "dynamodb",
        endpoint_url=f"http://{endpoint}",
        region_name="eu-west-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
    )


def order(number: int) -> dict[str, Any]:
    """Return an item of the DynamoDB table."""
    return {"id": {"S": f"order {number}"}, "city": {"S": "Bern"}, "n": {"N": f"{number}.5"}}


def _free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as bound:
        trials = [bound.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{trial.getsockname()[1]}" for trial in trials]


@contextlib.contextmanager
def _cluster(folder: Path, addresses: list[str], endpoint: str) -> Iterator[kvorum.Client]:
    """Run three nodes, and yield a client. ``endpoint`` is the DynamoDB address, or empty."""
    members = (f"--node={name}={at}" for name, at in zip("abc", addresses, strict=True))
    init = [*KVORUM, "init", "topology.json", *members, "--partitions=16"]
    subprocess.run(init, cwd=folder, check=True)
    nodes = []
    try:
        for name in "abc":
            serve = [*KVORUM, "serve", "--name", name, "--topology=topology.json", "--data", name]
            options = ["--dynamodb", endpoint] if endpoint and name == "a" else []
            nodes.append(subprocess.Popen([*serve, *options], cwd=folder))
        while not _is_ready(addresses):
            assert all(node.poll() is None for node in nodes), "a node has exited"
            time.sleep(0.1)
        with kvorum.connect(addresses) as client:
            yield client
    finally:
        for node in nodes:
            node.terminate()
            node.wait()


def _is_ready(addresses: list[str]) -> bool:
    with contextlib.suppress(kvorum.KvorumError), kvorum.connect(addresses) as client:
        return all(
            not status.partitions_not_ready and all(peer.connected for peer in status.peers)
            for status in map(client.status, "abc")
        )
    return False


def _write_ordinary(client: kvorum.Client, number: int) -> None:
    for name in ("default", "siblings", "lww"):
        table = client.table(name)
        table.put(f"twice {number}", b"book")
        table.put(f"twice {number}", b"pen", context=None)
        table.put(f"lasting {number}", b"book", ttl_seconds=A_CENTURY, content_type="text/plain")
        for sort_key in SORT_KEYS:
            table.put(f"sorted {number}", sort_key, sort_key=sort_key)
        # The second backup replaces and deletes some records of the first one.
        table.put("replaced", b"%d" % number, context=table.get("replaced").context)
        if number == 0:
            table.put("deleted", b"book")
            table.put("large", LARGE)
        elif number == KEYS - 1:
            table.delete("deleted", table.get("deleted").context)


def _write_crdt_and_atomic(client: kvorum.Client, number: int) -> None:
    key = f"key {number}"
    client.sets("set")[key].add("new", "vip")
    client.sets("set")[key].discard("new")
    client.maps("map")[key].update({"book": number, "lamp": 1})
    del client.maps("map")[key]["lamp"]
    client.counters("counter")[key].add(number + 3)
    client.counters("counter")[key].add(-2)
    atomic = client.table("atomic")
    atomic.put(key, b"%d" % number)
    atomic.delete("deleted", atomic.put("deleted", b"book").context)


def _write_dynamodb(endpoint: str) -> None:
    dynamodb = dynamodb_at(endpoint)
    dynamodb.create_table(
        TableName="orders",
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[
            {"AttributeName": name, "AttributeType": "S"} for name in ("id", "city")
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
    dynamodb.get_waiter("table_exists").wait(TableName="orders")
    for number in range(KEYS + 1):
        dynamodb.put_item(TableName="orders", Item=order(number))
    dynamodb.delete_item(TableName="orders", Key={"id": order(KEYS)["id"]})

"""Restores the backup of every release onto three real nodes (see ``release_backup.py``)."""

import json
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

import kvorum
from kvorum.model.cluster.topology import decode_topology
from tests.compatibility.make import extract
from tests.compatibility.release_backup import (
    KEYS,
    LARGE,
    SORT_KEYS,
    dynamodb_at,
    order,
    table_settings,
)
from tests.compatibility.release_order import NAMES
from tests.support.processes.cluster import KVORUM, RunningCluster, running_cluster
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

FOLDER = Path(__file__).parent / "backups"
# The first release is commit 5079efa. Of the release b9bf189, only a backup is stored.
WITHOUT_BACKUP_COMMAND = NAMES[0]
WITH_BACKUP_COMMAND = ("0.1.0.dev0+b9bf189", *NAMES[1:])


def test_every_stored_release_is_listed_in_the_release_order() -> None:
    assert {path.name for path in (FOLDER.parent / "releases").iterdir()} == set(NAMES)


@pytest.mark.long
@pytest.mark.parametrize("name", WITH_BACKUP_COMMAND)
def test_restore_command_restores_every_table_of_a_release(name: str, tmp_path: Path) -> None:
    extract(FOLDER / f"{name}.tar.xz", tmp_path)
    tables = expected_settings(tmp_path)
    with running_cluster(engine="lmdb", partitions=16, dynamodb="dynamodb" in tables) as cluster:
        restore = [*KVORUM, "restore", tmp_path / "backup", "--nodes", ",".join(cluster.addresses)]
        subprocess.run(restore, check=True)
        with cluster.connect(timeout_seconds=60) as client:
            assert table_settings(client) == tables
            check_ordinary_tables(client)
            if "atomic" in tables:
                check_crdt_and_atomic_tables(client)
            if "kvorum.locks" in tables:
                check_consumer_and_lock(client)
        if "dynamodb" in tables:
            check_dynamodb_table(str(cluster.processes["a"].dynamodb))
        assert all(node.running for node in cluster.processes.values())


@pytest.mark.long
def test_nodes_start_from_copied_data_directories_of_the_first_release(tmp_path: Path) -> None:
    extract(FOLDER / f"{WITHOUT_BACKUP_COMMAND}.tar.xz", tmp_path)
    file = tmp_path / "topology.json"
    document = json.loads(file.read_text())
    for port, member in enumerate(document["members"], free_port_range(3)):
        member["port"] = port
    file.write_text(json.dumps(document))
    with RunningCluster(decode_topology(file.read_bytes()), tmp_path, "lmdb", []) as cluster:
        cluster.start()
        cluster.wait_until_ready(whole=True)
        with cluster.connect(timeout_seconds=60) as client:
            expected = expected_settings(tmp_path)
            wait_until(lambda: table_settings(client) == expected, "the tables have other settings")
            check_ordinary_tables(client)


def expected_settings(folder: Path) -> dict[str, dict[str, object]]:
    """Return a release's table settings, with its default durability raised to today's."""
    tables = json.loads((folder / "tables.json").read_text())
    return {
        name: table | {"durability": "quorum"} if table["durability"] == "one" else table
        for name, table in tables.items()
    }


def check_ordinary_tables(client: kvorum.Client) -> None:
    for name in ("default", "siblings", "lww"):
        table = client.table(name)
        expected = {("replaced", b""): [b"%d" % (KEYS - 1)], ("large", b""): [LARGE]}
        for number in range(KEYS):
            expected[f"twice {number}", b""] = [b"pen"] if name == "lww" else [b"book", b"pen"]
            expected[f"lasting {number}", b""] = [b"book"]
            expected |= {(f"sorted {number}", sort_key): [sort_key] for sort_key in SORT_KEYS}
        for (key, sort_key), values in expected.items():
            assert sorted(table.get(key, sort_key=sort_key).values) == values, (name, key)
        assert not table.get("deleted")
        (lasting,) = table.get("lasting 0").siblings
        assert lasting.content_type == "text/plain"
        assert lasting.expiry > lasting.clock
        table.put("twice 0", b"cup", context=table.get("twice 0").context)
        assert table.get("twice 0").value == b"cup"


def check_crdt_and_atomic_tables(client: kvorum.Client) -> None:
    atomic = client.table("atomic")
    for number in range(KEYS):
        key = f"key {number}"
        assert client.sets("set")[key].read() == {"vip"}
        assert client.maps("map")[key].read() == {"book": number}
        assert client.counters("counter")[key].read() == number + 1
        assert atomic[key] == b"%d" % number
    assert not atomic.get("deleted")
    client.counters("counter")["key 0"].add(4)
    assert client.counters("counter")["key 0"].read() == 5
    atomic.put("key 0", b"cup", context=atomic.get("key 0").context)


def check_consumer_and_lock(client: kvorum.Client) -> None:
    with pytest.raises(kvorum.BadRequest, match="restored from a backup"):
        next(client.table("lww").follow("search", timeout_seconds=60))
    with client.lock("job") as lock:
        assert lock.is_held


def check_dynamodb_table(endpoint: str) -> None:
    with closing(dynamodb_at(endpoint)) as dynamodb:
        scanned = dynamodb.scan(TableName="orders", ConsistentRead=True)
        indexed = dynamodb.query(
            TableName="orders",
            IndexName="cities",
            KeyConditionExpression="city = :city",
            ExpressionAttributeValues={":city": {"S": "Bern"}},
        )
    for response in (scanned, indexed):
        items = sorted(response["Items"], key=lambda item: item["id"]["S"])
        assert items == [order(number) for number in range(KEYS)]

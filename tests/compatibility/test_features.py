"""Opens the feature samples of every release with current nodes (see ``features.py``)."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kvorum
from tests.compatibility.features import CART, CHANGES, KEYS, PastNodes, login, read_stream
from tests.compatibility.make import extract

LEFT = sorted((Path(__file__).parent / "releases").glob("*/features.tar.xz"))


@pytest.fixture(scope="module", params=LEFT, ids=lambda file: file.parent.name)
def sample(request: pytest.FixtureRequest) -> Path:
    """Provide the archive of a release. Releases without these features have no archive."""
    archive: Path = request.param
    return archive


@pytest.fixture(scope="module")
def expected(sample: Path) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(sample.with_suffix("").with_suffix(".json").read_text())
    return document


@pytest.fixture(scope="module")
def nodes(sample: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PastNodes]:
    """Run current nodes on a release's directories, ten minutes after they were written."""
    folder = tmp_path_factory.mktemp("features")
    extract(sample, folder)
    running = PastNodes(folder, 10)
    running.move()
    running.start()
    try:
        with running.connected():
            pass
        yield running
    finally:
        running.stop()


def test_consumer_resumes_from_its_saved_position_after_the_upgrade(
    nodes: PastNodes, expected: dict[str, Any]
) -> None:
    with nodes.connect() as client:
        seats = client.table("seats", values=kvorum.JSON)
        missed = {(key, value) for key in expected["seats"] for value in range(3, 2 * CHANGES)}
        received = []
        for change in seats.changes(name="billing"):
            received.append((change.key, change.value))
            missed.discard(received[-1])
            if not missed:
                break
        assert received.index(("seat 0", 3)) < received.index(("seat 0", 5))
        assert ("seat 0", 0) not in received


def test_atomic_table_keeps_its_values_and_versions_after_the_upgrade(
    nodes: PastNodes, expected: dict[str, Any]
) -> None:
    """Contexts from before the upgrade still work as conditions, and indexes keep increasing."""
    with nodes.connect() as client:
        seats = client.table("seats", values=kvorum.JSON)
        for key, last in expected["seats"].items():
            assert seats[key] == 2 * CHANGES - 1
            stored = seats.put(key, 7, context=bytes.fromhex(last["context"]))
            assert stored.index > last["index"]
            with pytest.raises(kvorum.Conflict):
                seats.put(key, 8, context=bytes.fromhex(last["context"]))


def test_crdt_values_keep_their_state_after_the_upgrade(nodes: PastNodes) -> None:
    with nodes.connect() as client:
        for number in range(KEYS):
            cart = client.maps("carts")[f"cart {number}"]
            assert dict(cart) == CART
            cart["lamp"] = 1
            assert dict(cart) == CART | {"lamp": 1}
            tags = client.sets("tags")[f"tags {number}"]
            assert set(tags) == {"vip"}
            tags.discard("vip")
            assert not tags
            counter = client.counters("views")[f"page {number}"]
            counter.add(4)
            assert counter.read() == 7


def test_users_keep_their_credentials_and_permissions_after_the_upgrade(
    nodes: PastNodes, expected: dict[str, Any]
) -> None:
    with kvorum.connect(login(nodes, expected["login"])) as shop:
        assert shop.maps("carts")["cart 0"].read()["book"] == CART["book"]
        with pytest.raises(kvorum.NotAllowed):
            shop.table("seats").get("seat 0")


def test_dynamodb_tables_keep_their_contents_after_the_upgrade(
    nodes: PastNodes, expected: dict[str, Any]
) -> None:
    tables, streams, stream = (
        nodes.aws("dynamodb"),
        nodes.aws("dynamodbstreams"),
        expected["stream"],
    )
    query = {
        "TableName": "orders",
        "IndexName": "cities",
        "KeyConditionExpression": "city = :city",
        "ExpressionAttributeValues": {":city": {"S": "Bern"}},
    }
    assert {item["n"]["N"] for item in tables.query(**query)["Items"]} == {
        f"{number}.5" for number in range(2 * KEYS)
    }
    assert tables.describe_table(TableName="orders")["Table"]["LatestStreamArn"] == stream["arn"]
    tables.delete_item(TableName="orders", Key={"id": {"S": "order 0"}})
    iterator = streams.get_shard_iterator(
        StreamArn=stream["arn"],
        ShardId=stream["shard"],
        ShardIteratorType="AFTER_SEQUENCE_NUMBER",
        SequenceNumber=stream["after"],
    )["ShardIterator"]
    records = read_stream(streams, iterator, KEYS + 1)
    numbers = [record["dynamodb"]["SequenceNumber"] for record in records]
    assert numbers[:-1] == stream["numbers"]
    assert records[-1]["eventName"] == "REMOVE"

"""The tables and records with which the cluster starts."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any, Final
from unittest import mock

from msgspec.structs import replace

from kvorum.model.quorum import Resolution
from kvorum.model.tables import TableSettings
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables import table_rules
from kvorum.simulator.workloads.dynamodb_sdk import definitions, key_schema
from kvorum.wire.messages import TableCreate
from tests.costs.cluster import MeteredCluster

VALUE: Final = b"v" * 200
# The number of keys in each native table. A table is named after its conflict resolution.
KEYS: Final = {"siblings": 1000, "lww": 5000, "atomic": 1000}
COLLECTIONS: Final = 50  # The number of sets, of maps and of counters.
LARGE_KEY: Final = "large"  # In the tables "lww", "atomic" and "orders", it has many sort keys.
LARGE_KEY_RECORDS: Final = 1000
ITEMS: Final = 500  # The number of small keys in the DynamoDB table "orders".
INDEXED_ITEMS: Final = 200  # The size of the DynamoDB table "users", which has a global index.
CITIES: Final = 2
RECORDS: Final = (
    sum(KEYS.values()) + 3 * COLLECTIONS + 3 * LARGE_KEY_RECORDS + ITEMS + 2 * INDEXED_ITEMS
)
CITY_INDEX: Final = {
    "IndexName": "by-city",
    "KeySchema": key_schema("city"),
    "Projection": {"ProjectionType": "ALL"},
}


def key(number: int) -> str:
    return f"key-{number:04}"


def item_key(partition_key: str, number: int = 0) -> dict[str, Any]:
    return {"id": {"S": partition_key}, "sort": {"S": key(number)}}


def item(partition_key: str, number: int = 0, city: int = 0) -> dict[str, Any]:
    attributes = {"city": {"S": f"city-{city}"}, "text": {"S": VALUE.decode()}}
    return item_key(partition_key, number) | attributes


def create_dynamodb_table(cluster: MeteredCluster, name: str, **options: Any) -> Any:
    indexed = {"city": "S"} if "GlobalSecondaryIndexes" in options else {}
    return cluster.dynamodb(
        "CreateTable",
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=key_schema("id", "sort"),
        AttributeDefinitions=definitions({"id": "S", "sort": "S"} | indexed),
        **options,
    )


def write_items(cluster: MeteredCluster, table: str, items: list[dict[str, Any]]) -> None:
    puts = ({"PutRequest": {"Item": one}} for one in items)
    while batch := list(islice(puts, 25)):
        response = cluster.dynamodb("BatchWriteItem", RequestItems={table: batch})
        assert not response["UnprocessedItems"]


@contextmanager
def seeded_table_ids() -> Iterator[None]:
    """Give new tables, except atomic ones, ids that the simulator's seed determines.

    A table's id decides where its keys are stored, which shifts many counts. With these ids, the
    counts stay comparable with those of earlier releases, however nodes choose ids.
    """
    requested_table = table_rules.requested_table

    def with_seeded_id(shared: SharedState, create: TableCreate) -> TableSettings:
        table_id, settings = shared.env.entropy(8), requested_table(shared, create)
        is_derived = settings.resolution == Resolution.ATOMIC or create.id_from_name
        return settings if is_derived else replace(settings, id=table_id)

    with mock.patch.object(table_rules, "requested_table", with_seeded_id):
        yield


def load(cluster: MeteredCluster, aftermath_us: int) -> None:
    """Fill a new cluster, and leave it idle with empty memtables."""
    client = cluster.client
    for name in (*KEYS, "set", "map", "counter"):
        client.create_table(name, resolution=name)
    for name, count in KEYS.items():
        client.table(name).put_many({key(number): VALUE for number in range(count)})
    for name in ("lww", "atomic"):
        records = {(LARGE_KEY, key(number)): VALUE for number in range(LARGE_KEY_RECORDS)}
        client.table(name).put_many(records)
    for number in range(COLLECTIONS):
        client.sets("set")[key(number)].add("first")
        client.maps("map")[key(number)]["first"] = 1
        client.counters("counter")[key(number)].add(1)
    create_dynamodb_table(cluster, "orders")
    create_dynamodb_table(cluster, "users", GlobalSecondaryIndexes=[CITY_INDEX])
    write_items(cluster, "orders", [item(key(number)) for number in range(ITEMS)])
    write_items(cluster, "orders", [item(LARGE_KEY, number) for number in range(LARGE_KEY_RECORDS)])
    users = [item(key(number), city=number % CITIES) for number in range(INDEXED_ITEMS)]
    write_items(cluster, "users", users)
    cluster.settle(aftermath_us)
    cluster.flush()

"""The requests of an application with a single-table design, whose items are orders of 1 kB."""

import os
import time
from collections.abc import Callable
from functools import partial
from itertools import count, cycle
from typing import Any, Final, NamedTuple

from benchmarks.requests.dynamodb_client import CONNECTIONS, Document, Request, Servers, request
from kvorum.dynamodb.operations.tables.index_definitions import described_keys

IndexKeys = tuple[str, str]
INDEXES: Final = [(f"g{number}pk", f"g{number}sk") for number in (1, 2, 3)]
STREAM: Final = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
UPDATED: Final = range(1000, 1300)
# The indexes and the initial orders of each table.
TABLES: Final[dict[str, tuple[list[IndexKeys], range]]] = {
    "read": (INDEXES[:1], range(2000)),
    "plain": ([], UPDATED),
    "one-index": (INDEXES[:1], UPDATED),
    "three-indexes": (INDEXES, UPDATED),
    "ranked": ([("kind", "version")], UPDATED[:1]),
    "streamed": ([], UPDATED),
}


def typed(**attributes: str | float) -> Document:
    return {
        name: {"S": value} if isinstance(value, str) else {"N": str(value)}
        for name, value in attributes.items()
    }


def key(number: int) -> Document:
    """The first 500 orders belong to one customer, and the next 500 to customers with 20 each."""
    customer = 0 if number < 500 else number // 20 if number < 1000 else number
    return typed(pk=f"CUSTOMER#{customer}", sk=f"ORDER#{number:09}")


def order(number: int) -> Document:
    """Return an item with 17 attributes and 33 values."""
    address = typed(street="12 Example Street", city="Exampleton", zip="12345", country="NL")
    lines = [{"M": typed(sku=f"SKU-{line:06}", count=line, price=19.99)} for line in (1, 2, 3)]
    shop = number // 500 if number < 2000 else number
    return {
        **key(number),
        **typed(g1pk=f"SHOP#{shop}", g1sk=f"2026-01-01T{number:09}"),
        **typed(g2pk=f"PRODUCT#{number % 997}", g2sk=f"ORDER#{number:09}"),
        **typed(g3pk=f"MAIL#{number}@example.org", g3sk="ORDER"),
        **typed(kind="order", state="PENDING", amount=number % 10, version=1, note="n" * 570),
        **typed(expires=int(time.time()) + 30 * 86_400),
        "paid": {"BOOL": True},
        "address": {"M": address},
        "lines": {"L": lines},
    }


def definitions(*names: str) -> list[Document]:
    return [
        {"AttributeName": name, "AttributeType": "N" if name == "version" else "S"}
        for name in dict.fromkeys(names)
    ]


def index_definition(keys: IndexKeys) -> Document:
    """Define an index that is named after its partition key."""
    schema = described_keys(list(keys))
    return {"IndexName": keys[0], "KeySchema": schema, "Projection": {"ProjectionType": "ALL"}}


def create(servers: Servers, table: str, indexes: list[IndexKeys], **options: Any) -> Any:
    """Create a table, and return its description once it is active."""
    if indexes:
        options["GlobalSecondaryIndexes"] = [*map(index_definition, indexes)]
    servers.call(
        "CreateTable",
        TableName=table,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=described_keys(["pk", "sk"]),
        AttributeDefinitions=definitions("pk", "sk", *[name for keys in indexes for name in keys]),
        **options,
    )
    while True:
        description = servers.call("DescribeTable", TableName=table)["Table"]
        if description["TableStatus"] == "ACTIVE":
            return description
        time.sleep(0.05)


def prepare(servers: Servers, table: str) -> None:
    """Create and fill one of ``TABLES``."""
    indexes, numbers = TABLES[table]
    if table == "streamed":
        create(servers, table, indexes, StreamSpecification=STREAM)
        expiry = {"Enabled": True, "AttributeName": "expires"}
        servers.call("UpdateTimeToLive", TableName=table, TimeToLiveSpecification=expiry)
    else:
        create(servers, table, indexes)
    servers.put_all(table, map(order, numbers))


def query_fields(table: str, name: str, value: str, **options: Any) -> Document:
    """Return a Query of the table or of the index whose partition key is ``name``."""
    return {
        "TableName": table,
        "KeyConditionExpression": "#key = :key",
        "ExpressionAttributeNames": {"#key": name},
        "ExpressionAttributeValues": {":key": {"S": value}},
        **({} if name == "pk" else {"IndexName": name}),
        **options,
    }


class Requests:
    """Builds requests for new orders and, in turn, for existing ones."""

    def __init__(self) -> None:
        self._new = count(10_000)
        self._existing = cycle(UPDATED)

    def _address(self, table: str) -> Document:
        return {"TableName": table, "Key": key(next(self._existing))}

    def _new_order(self, table: str) -> Document:
        return {"TableName": table, "Item": order(next(self._new))}

    def _payment(self, table: str) -> Document:
        return self._address(table) | {
            "UpdateExpression": "SET paid = :paid ADD version :one",
            "ExpressionAttributeValues": {":paid": {"BOOL": False}, ":one": {"N": "1"}},
        }

    def get(self, table: str) -> Request:
        return request("GetItem", **self._address(table))

    def batch_get(self, table: str) -> Request:
        keys = [key(next(self._existing)) for _ in range(100)]
        return request("BatchGetItem", RequestItems={table: {"Keys": keys}})

    def snapshot(self, table: str) -> Request:
        gets = [{"Get": self._address(table)} for _ in range(10)]
        return request("TransactGetItems", TransactItems=gets)

    def put(self, table: str) -> Request:
        return request("PutItem", **self._new_order(table))

    def update(self, table: str) -> Request:
        return request("UpdateItem", **self._payment(table))

    def move(self, table: str) -> Request:
        """Change the sort key of each index."""
        values = {name: str(next(self._new)) for _, name in TABLES[table][0]}
        return _assignment(self._address(table), values)

    def save(self, width: int, table: str) -> Request:
        """Write a new item as an object mapper does, with an action for each attribute."""
        values = {f"field{number}": f"value number {number}" for number in range(width)}
        return _assignment({"TableName": table, "Key": key(next(self._new))}, values)

    def batch_put(self, table: str, make: Callable[[int], Document] = order) -> Request:
        puts = [{"PutRequest": {"Item": make(next(self._new))}} for _ in range(25)]
        return request("BatchWriteItem", RequestItems={table: puts})

    def transact(self, size: int, table: str) -> Request:
        writes = [{"Put": self._new_order(table)} for _ in range(size // 2)]
        writes += [{"Update": self._payment(table)} for _ in range(size // 2)]
        token = os.urandom(16).hex()
        return request("TransactWriteItems", TransactItems=writes, ClientRequestToken=token)


def _assignment(address: Document, values: dict[str, str]) -> Request:
    return request(
        "UpdateItem",
        **address,
        UpdateExpression="SET " + ", ".join(f"#{name} = :{name}" for name in values),
        ExpressionAttributeNames={f"#{name}": name for name in values},
        ExpressionAttributeValues={f":{name}": {"S": value} for name, value in values.items()},
    )


def _increment(table: str) -> Request:
    change = {"UpdateExpression": "ADD version :n", "ExpressionAttributeValues": {":n": {"N": "1"}}}
    return request("UpdateItem", TableName=table, Key=key(UPDATED[0]), **change)


def _query(name: str, value: str, **options: Any) -> Callable[[str], Request]:
    return lambda table: request("Query", **query_fields(table, name, value, **options))


def _filtered_query(table: str) -> Request:
    fields = query_fields(table, "pk", "CUSTOMER#0", FilterExpression="amount = :amount")
    fields["ExpressionAttributeValues"][":amount"] = {"N": "3"}
    return request("Query", **fields)


def _wide_item(number: int) -> Document:
    return key(number) | {f"f{field}": {"S": "0123456789"} for field in range(70)}


class Workload(NamedTuple):
    name: str
    table: str
    requests: int  # In one sample.
    build: Callable[[str], Request]
    connections: int = CONNECTIONS

    @property
    def is_emulated(self) -> bool:
        """Whether dynalite can run the workload. It has neither transactions nor streams."""
        return self.table != "streamed" and not self.name.startswith("Transact")


def workloads() -> list[Workload]:
    make = Requests()
    wide_batch = partial(make.batch_put, make=_wide_item)
    return [
        Workload("GetItem", "read", 1500, make.get),
        Workload(
            "Query 1", "read", 500, _query("pk", "CUSTOMER#0", Limit=1, ScanIndexForward=False)
        ),
        Workload("Query 20", "read", 200, _query("pk", "CUSTOMER#25")),
        Workload("Query 500", "read", 18, _query("pk", "CUSTOMER#0")),
        Workload("Query 500, filtered", "read", 18, _filtered_query),
        Workload("Index Query 20", "read", 200, _query("g1pk", "SHOP#2", Limit=20)),
        Workload("Index Query 500", "read", 12, _query("g1pk", "SHOP#2")),
        Workload("Scan 900", "read", 9, lambda table: request("Scan", TableName=table, Limit=900)),
        Workload("BatchGetItem 100", "read", 32, make.batch_get),
        Workload("TransactGetItems 10", "read", 160, make.snapshot),
        Workload("PutItem", "plain", 800, make.put),
        Workload("PutItem, 1 index", "one-index", 400, make.put),
        Workload("PutItem, 3 indexes", "three-indexes", 400, make.put),
        Workload("PutItem, stream and TTL", "streamed", 500, make.put),
        Workload("UpdateItem", "plain", 500, make.update),
        Workload("UpdateItem, 1 index", "one-index", 500, make.update),
        Workload("UpdateItem, 3 indexes", "three-indexes", 500, make.update),
        Workload("UpdateItem, 1 index key changes", "one-index", 250, make.move),
        Workload("UpdateItem, 3 index keys change", "three-indexes", 250, make.move),
        Workload("UpdateItem, stream and TTL", "streamed", 500, make.update),
        Workload("UpdateItem, 28 attributes", "plain", 250, partial(make.save, 28)),
        Workload("UpdateItem, 32 attributes", "plain", 250, partial(make.save, 32)),
        Workload("BatchWriteItem 25", "plain", 48, make.batch_put),
        Workload("BatchWriteItem 25, 3 indexes", "three-indexes", 16, make.batch_put),
        Workload("BatchWriteItem 25, 70 attributes", "plain", 32, wide_batch),
        Workload("Transaction 2", "plain", 160, partial(make.transact, 2)),
        Workload("Transaction 10", "plain", 48, partial(make.transact, 10)),
        Workload("Transaction 2, 3 indexes", "three-indexes", 96, partial(make.transact, 2)),
        Workload("Hot counter", "plain", 640, _increment, 32),
        Workload("Hot counter as index key", "ranked", 192, _increment, 32),
    ]

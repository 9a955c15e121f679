"""Workloads with common patterns of DynamoDB applications. ``transactions.py`` has one more."""

import time
from typing import Any

from botocore.exceptions import ClientError

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.store.index_maintenance import EXPIRY_GRACE_SECONDS
from kvorum.simulator.workloads.dynamodb_sdk import definitions, key_schema
from tests.support.soak.connections import Connections
from tests.support.soak.workloads import (
    CountingWorkload,
    ExpiringWorkload,
    NumbersWorkload,
    Workload,
)

INDEX = "by-owner"


def create_table(api: Connections, name: str, types: dict[str, str], **options: Any) -> None:
    """Create a table with the partition key ``id``. ``types`` has its indexes' attributes."""
    try:
        api.dynamodb(
            "CreateTable",
            TableName=name,
            BillingMode="PAY_PER_REQUEST",
            KeySchema=key_schema("id"),
            AttributeDefinitions=definitions({"id": "S"} | types),
            **options,
        )
    except ClientError as error:
        # An earlier attempt may have created the table.
        if error.response["Error"]["Code"] != "ResourceInUseException":
            raise


def dump_table(api: Connections, name: str, *indexes: str) -> dict[str, object]:
    """Return the items of a table, and those of its indexes."""
    items = {item["id"]["S"]: item for item in api.items("Scan", TableName=name)}
    for index in indexes:
        for item in api.items("Scan", TableName=name, IndexName=index):
            items[f"{item['id']['S']} in {index}"] = item
    return items


class _IndexedTable(Workload):
    """A table with a global index on the attributes ``owner_id`` and ``score``."""

    def call(self, api: Connections, operation: str, key: str, **request: Any) -> Any:
        return api.dynamodb(operation, TableName=self.name, Key={"id": {"S": key}}, **request)

    def put(self, api: Connections, key: str, owner: str, score: int) -> None:
        item = {"id": {"S": key}, "owner_id": {"S": owner}, "score": {"N": str(score)}}
        api.dynamodb("PutItem", TableName=self.name, Item=item)

    def query(self, api: Connections, owner: str) -> list[Any]:
        return api.items(
            "Query",
            TableName=self.name,
            IndexName=INDEX,
            KeyConditionExpression="owner_id = :owner",
            ExpressionAttributeValues={":owner": {"S": owner}},
        )

    @override
    def create(self, api: Connections) -> None:
        index = {
            "IndexName": INDEX,
            "KeySchema": key_schema("owner_id", "score"),
            "Projection": {"ProjectionType": "ALL"},
        }
        types = {"owner_id": "S", "score": "N"}
        create_table(api, self.name, types, GlobalSecondaryIndexes=[index])

    @override
    def dump(self, api: Connections) -> dict[str, object]:
        return dump_table(api, self.name, INDEX)


class JobQueue(_IndexedTable, NumbersWorkload):
    """Jobs pass through an index, whose queries must not pay for the jobs that have left it."""

    keys = 1
    capacity = 5
    can_replace = False

    @override
    def to_remove(self, found: list[int]) -> list[int]:
        return found[:1]

    @override
    def read(self, api: Connections, key: str) -> list[int]:
        return [int(item["score"]["N"]) for item in self.query(api, key)]

    @override
    def write(self, api: Connections, key: str, added: int | None, removed: list[int]) -> None:
        if added is None:
            self.call(api, "DeleteItem", f"job{removed[0]}")
        else:
            self.put(api, f"job{added}", key, added)


class WideUpdates(_IndexedTable, NumbersWorkload):
    """Saves items as object mappers do, with one action for each attribute."""

    keys = 10
    is_register = True
    steps_per_second = 0.5
    attributes = tuple(f"a{number}" for number in range(40))

    @override
    def read(self, api: Connections, key: str) -> list[int]:
        item = self.call(api, "GetItem", key).get("Item")
        return list({int(item[name]["N"]) for name in self.attributes}) if item else []

    @override
    def write(self, api: Connections, key: str, added: int | None, removed: list[int]) -> None:
        if added is None:
            self.call(api, "DeleteItem", key)
            return
        self.call(
            api,
            "UpdateItem",
            key,
            UpdateExpression="SET " + ", ".join(f"{name} = :{name}" for name in self.attributes),
            ExpressionAttributeValues={f":{name}": {"N": str(added)} for name in self.attributes},
        )


class Votes(_IndexedTable, CountingWorkload):
    """Increments a number that is the sort key of an index."""

    @override
    def read(self, api: Connections, key: str) -> int:
        item = self.call(api, "GetItem", key).get("Item")
        return int(item["score"]["N"]) if item else 0

    @override
    def increment(self, api: Connections, key: str) -> None:
        self.call(
            api,
            "UpdateItem",
            key,
            UpdateExpression="SET owner_id = :owner ADD score :one",
            ExpressionAttributeValues={":owner": {"S": "all"}, ":one": {"N": "1"}},
        )


class Sessions(_IndexedTable, ExpiringWorkload):
    """Items expire, and their index entries must go with them."""

    # An item that arrives after its expiry time stays readable for a while.
    late_seconds = EXPIRY_GRACE_SECONDS

    @override
    def create(self, api: Connections) -> None:
        super().create(api)
        ttl = {"Enabled": True, "AttributeName": "score"}
        try:
            api.dynamodb("UpdateTimeToLive", TableName=self.name, TimeToLiveSpecification=ttl)
        except ClientError:
            # An earlier attempt, even one of the SDK's own, may have enabled it.
            described = api.dynamodb("DescribeTimeToLive", TableName=self.name)
            if described["TimeToLiveDescription"]["TimeToLiveStatus"] == "DISABLED":
                raise

    @override
    def exists(self, api: Connections, key: str) -> bool:
        return any(item["id"]["S"] == key for item in self.query(api, "all"))

    @override
    def write(self, api: Connections, key: str) -> None:
        self.put(api, key, "all", int(time.time()) + self.ttl_seconds)

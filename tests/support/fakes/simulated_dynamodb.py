"""A DynamoDB table in a simulated cluster, with blocking calls through chosen members."""

from typing import Any

from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.simulation import World
from kvorum.simulator.workloads.dynamodb_sdk import (
    SCRIPT_TIMEOUT_US,
    CallFailed,
    Sdk,
    definitions,
    key_schema,
    run_script,
)

INDEX = {
    "IndexName": "by-city",
    "KeySchema": key_schema("city"),
    "Projection": {"ProjectionType": "ALL"},
}


class SimulatedTable:
    def __init__(self, world: World, client: SimulatedIoAdapter, name: str) -> None:
        self._world, self._client, self.name = world, client, name
        self.create(1)
        self.storage = self.call(1, "DescribeKeys")["Storage"]

    def call(self, member: int, operation: str, **request: Any) -> Any:
        """Return the response. Raises ``CallFailed`` after an SDK's retries."""
        results: list[Any] = []

        async def call(sdk: Sdk) -> None:
            sdk.members = [member]
            try:
                results.append(await sdk.call(operation, TableName=self.name, **request))
            except CallFailed as failure:
                results.append(failure)

        run_script(self._world, self._client, call)
        if isinstance(results[0], CallFailed):
            raise results[0]
        return results[0]

    def create(self, member: int) -> None:
        self.call(
            member,
            "CreateTable",
            BillingMode="PAY_PER_REQUEST",
            KeySchema=key_schema("id"),
            AttributeDefinitions=definitions({"id": "S"}),
        )

    def put(self, member: int, key: str, **more: Any) -> None:
        self.call(member, "PutItem", Item={"id": {"S": key}, "city": {"S": "Oslo"}} | more)

    def begin_put(self, member: int, key: str) -> None:
        """Like ``put``, but do not wait for the response."""
        sdk = Sdk(self._world, self._client, SCRIPT_TIMEOUT_US)
        sdk.members = [member]

        async def put() -> None:
            item = {"id": {"S": key}, "city": {"S": "Oslo"}}
            await sdk.call("PutItem", TableName=self.name, Item=item)

        sdk.start(put())

    def has(self, member: int, key: str) -> bool:
        return "Item" in self.call(member, "GetItem", Key={"id": {"S": key}})

    def add_index(self, member: int) -> None:
        self.call(
            member,
            "UpdateTable",
            AttributeDefinitions=definitions({"city": "S"}),
            GlobalSecondaryIndexUpdates=[{"Create": INDEX}],
        )
        (index,) = self.call(member, "DescribeTable")["Table"]["GlobalSecondaryIndexes"]
        assert index["IndexStatus"] == "ACTIVE"

    def indexed(self, member: int) -> list[str]:
        items = self.call(member, "Scan", IndexName="by-city")["Items"]
        return sorted(item["id"]["S"] for item in items)

"""A simulated cluster with the regions eu and us, to which a test makes DynamoDB calls."""

from collections.abc import Callable
from random import Random
from typing import Any, Final

from kvorum.base.config import NodeConfig
from kvorum.model.dynamodb_cuts import UNDO_PREFIX
from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.quorum import Durability
from kvorum.simulator.faults.region_faults import lose_region
from kvorum.simulator.plans.plan import SECOND, Distance, Plan, PlannedFault, TablePlan
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.simulator.workloads.dynamodb_sdk import Sdk, definitions, key_schema

TABLE: Final = "accounts"
CALL_US_MAX: Final = 60 * SECOND


class TwoRegions:
    """The odd members are in the primary region eu, and the even ones in us."""

    def __init__(self, members: int = 2, regions=("eu", "us"), partitions: int = 4) -> None:
        plan = Plan(
            seed=1,
            members=members,
            n=members // max(len(regions), 1),
            partitions=partitions,
            tables=(TablePlan("default", 1, 1, Durability.ONE),),
            freeze_bytes=NodeConfig().flush_bytes,
            limit_bytes=NodeConfig().overlay_bytes_max,
            delay=250,
            disk_delay=2_000,
            regions=regions,
            distances=(Distance("eu", "us", 20_000),),
            steady=True,
            dynamodb=True,
        )
        self.world = World(plan, Trace(), is_judged=False)
        self.region = regions[0] if regions else ""  # The region that receives the calls.
        self._sdks: dict[str, Sdk] = {}

    def start(self, **options: Any) -> "TwoRegions":
        self.world.start()
        self.sleep(1)
        self.call(
            "CreateTable",
            TableName=TABLE,
            BillingMode="PAY_PER_REQUEST",
            KeySchema=key_schema("id"),
            **{"AttributeDefinitions": definitions({"id": "S"})} | options,
        )
        self.sleep(5)
        return self

    def sleep(self, seconds: float) -> None:
        self.world.schedule.run_until(self.world.schedule.now + round(seconds * SECOND))
        assert not self.world.failures, self.world.failures

    def wait_until(self, is_done: Callable[[], bool]) -> None:
        self.world.schedule.run_until(self.world.schedule.now + CALL_US_MAX, is_done)
        assert is_done()

    def call(self, operation: str, **request: Any) -> Any:
        world, responses = self.world, []
        if self.region not in self._sdks:
            self._sdks[self.region] = Sdk(world, world.add_client(True, region=self.region))
        sdk = self._sdks[self.region]
        sdk.members = [one.machine.member for one in world.running if self._is_called(one.machine)]

        async def call() -> None:
            responses.append(await sdk.call(operation, **request))

        sdk.start(call())
        self.wait_until(lambda: bool(responses))
        return responses[0]

    def _is_called(self, machine) -> bool:
        return machine.region == self.region

    def transact(self, **values: str | None) -> None:
        """Set the attribute ``v`` of some items in one transaction. None deletes an item."""
        items = [
            {"Delete": {"TableName": TABLE, "Key": {"id": {"S": key}}}}
            if value is None
            else {"Put": {"TableName": TABLE, "Item": {"id": {"S": key}, "v": {"S": value}}}}
            for key, value in values.items()
        ]
        self.call("TransactWriteItems", TransactItems=items)

    def items(self) -> dict[str, str]:
        page = self.call("Scan", TableName=TABLE)
        assert "LastEvaluatedKey" not in page
        return {item["id"]["S"]: item["v"]["S"] for item in page["Items"]}

    def fail_over(self) -> None:
        lose_region(self.world, PlannedFault(0, "lose_region", 1), Random(1))
        running = self.world.running
        self.wait_until(lambda: all(process.node.ring.topology.removals for process in running))
        self.region = "us"

    def with_undo_values(self, member: int) -> list[bytes]:
        """Return a member's stored records that have undo values."""
        rows = self.world.process(member).store.scan(SPACE_RECORDS, SPACE_HINTS, 1 << 30)
        return [stored for _, stored in rows if UNDO_PREFIX in stored]

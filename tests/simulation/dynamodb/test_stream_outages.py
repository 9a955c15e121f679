"""A stream's consumer is not held up by the one node that lags behind or declines surveys."""

import pytest

from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Plan, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.simulator.workloads.dynamodb_sdk import Sdk

pytestmark = pytest.mark.pure

TIMEOUT_US = 10 * SECOND
STREAM = {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}


class Consumer:
    """Polls the stream of ``carts`` at member 1. The table ``other`` shares the Raft logs."""

    def __init__(self) -> None:
        tables = (TablePlan("default", 2, 2, Durability.ONE),)
        plan = Plan(1, 3, 3, 16, tables, delay=250, disk_delay=2_000, steady=True, dynamodb=True)
        self.world = world = World(plan, Trace(), is_judged=False)
        world.start()
        self.wait(1)
        io = SimulatedIoAdapter(world, FIRST_CLIENT, [world.address_of("b")], bytes(8), TIMEOUT_US)
        io.call_session(lambda session: session.start())
        self._sdk = Sdk(world, io, TIMEOUT_US)
        self._run(self._sdk.create_table("other", {}))
        self._run(self._sdk.create_table("carts", {}, StreamSpecification=STREAM))
        arn = self.call("DescribeTable", TableName="carts")["Table"]["LatestStreamArn"]
        (shard,) = self.call("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]
        self.iterator = self.call(
            "GetShardIterator", StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="LATEST"
        )["ShardIterator"]
        self.wait(1)
        self.poll()

    def wait(self, seconds):
        self.world.schedule.run_until(self.world.schedule.now + seconds * SECOND)

    def _run(self, coroutine):
        results = []

        async def run():
            results.append(await coroutine)

        self._sdk.start(run())
        self.world.schedule.run_until(self.world.schedule.now + 100 * SECOND, lambda: bool(results))
        return results[0]

    def call(self, operation, member=2, **request):
        self._sdk.members = [member]
        return self._run(self._sdk.insist(operation, **request))

    def put(self, table, key):
        self.call("PutItem", TableName=table, Item={"id": {"S": key}})

    def poll(self):
        page = self.call("GetRecords", 1, ShardIterator=self.iterator)
        self.iterator = page.get("NextShardIterator")
        return [record["dynamodb"]["Keys"]["id"]["S"] for record in page["Records"]]


def test_shard_of_a_disabled_stream_closes_although_an_owner_lags():
    consumer = Consumer()
    consumer.world.network.cut([(1, 3), (3, 1)])
    consumer.wait(3)
    consumer.put("carts", "last")
    for number in range(20):
        consumer.put("other", str(number))
    consumer.call("UpdateTable", TableName="carts", StreamSpecification={"StreamEnabled": False})
    consumer.wait(2)  # Member 1 may have cached the table's description.
    received = []
    for _ in range(5):
        if consumer.iterator is not None:
            received += consumer.poll()
    assert received == ["last"]
    assert consumer.iterator is None


def test_node_with_a_failed_disk_does_not_repeat_surveys_for_its_own_report():
    consumer = Consumer()
    consumer.world.machines[1].disk.fail_append = True
    consumer.put("other", "reveals the fault")
    consumer.world.network.cut([(1, 3), (3, 1)])
    consumer.wait(3)
    consumer.poll()
    began = consumer.world.schedule.now
    assert consumer.poll() == []
    assert consumer.world.schedule.now - began < SECOND

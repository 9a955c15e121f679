"""Polls of a DynamoDB stream that has no new records, also while the cluster changes.

The rows of a join, a leave and a crash count the whole event, with the clients' work and ten polls
a second. They also fail if any single poll makes more than ``READS_MAX`` reads.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvorum.model.dynamodb_names import is_storage_name
from kvorum.simulator.faults.membership_changes import decommission
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.workloads.dynamodb_sdk import Sdk
from tests.costs import data
from tests.costs.cluster import CLIENT_TIMEOUT_US, PAUSE_US, REPLICAS, MeteredCluster
from tests.costs.dynamodb_operations import CALLS, STREAM
from tests.costs.maintenance_operations import (
    MOVED,
    START,
    add_node,
    timed_with_clients,
    with_clients,
)
from tests.costs.minimums import copy, read
from tests.costs.operations import Section

READS_MAX: Final = 5
POLLS_MIN: Final = 10  # During one event.
section = Section("Empty polls of a DynamoDB stream")


class IdleConsumer:
    """Polls a stream whose only record it has received."""

    def __init__(self, cluster: MeteredCluster) -> None:
        self._cluster = cluster
        self._sdk = Sdk(cluster.world, cluster.add_host(), CLIENT_TIMEOUT_US)
        self._is_polling = False
        self._reads: list[int] = []  # Of each poll.
        created = data.create_dynamodb_table(cluster, "carts", StreamSpecification=STREAM)
        arn = created["TableDescription"]["LatestStreamArn"]
        cluster.dynamodb("PutItem", TableName="carts", Item=data.item("first"))
        (shard,) = cluster.dynamodb("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]
        self._iterator = cluster.dynamodb(
            "GetShardIterator",
            StreamArn=arn,
            ShardId=shard["ShardId"],
            ShardIteratorType="TRIM_HORIZON",
        )["ShardIterator"]
        assert self.poll() == 1
        cluster.settle()
        cluster.flush()
        assert self.poll() == 0

    def poll(self) -> int:
        """Return the number of records in the next response."""
        page = self._cluster.dynamodb("GetRecords", ShardIterator=self._iterator)
        self._iterator = page["NextShardIterator"]
        return len(page["Records"])

    @contextmanager
    def polling(self) -> Iterator[None]:
        """Keep polling while the block runs, and check the reads of each poll."""
        self._is_polling = True
        self._sdk.start(self._keep_polling())
        yield
        self._is_polling = False
        self._cluster.wait_until(lambda: not self._sdk.is_running)
        assert len(self._reads) >= POLLS_MIN, f"only {len(self._reads)} polls have finished"
        assert max(self._reads) <= READS_MAX, f"the polls have made {self._reads} reads"

    async def _keep_polling(self) -> None:
        while self._is_polling:
            self._sdk.members = [process.node.me for process in self._cluster.world.running]
            before = self._count_reads()
            page = await self._sdk.call("GetRecords", ShardIterator=self._iterator, ReportEnd=True)
            after = self._count_reads()
            assert page["IsAtEnd"]
            self._iterator = page["NextShardIterator"]
            self._reads.append(sum(count - before.get(node, 0) for node, count in after.items()))
            await self._sdk.sleep(PAUSE_US)

    def _count_reads(self) -> dict[int, int]:
        """Return each node's reads of DynamoDB tables, as ``kvorum_requests_total`` has them."""
        counts = {}
        for node in [process.node for process in self._cluster.world.running]:
            tables = [one.id for one in node.registry.tables() if is_storage_name(one.name)]
            counters = node.env.counters.tables
            counts[node.me] = sum(
                sum(counters[one].get.durations) for one in tables if one in counters
            )
        return counts


@section.add("empty poll", read(0))
def poll(cluster: MeteredCluster) -> None:
    consumer = IdleConsumer(cluster)
    for _ in cluster.repeat(CALLS):
        assert consumer.poll() == 0


@section.add("join with empty polls", with_clients(copy(MOVED)))
def join(cluster: MeteredCluster) -> None:
    with IdleConsumer(cluster).polling(), timed_with_clients(cluster):
        add_node(cluster)


@section.add("leave with empty polls", with_clients(copy(MOVED)))
def leave(cluster: MeteredCluster) -> None:
    add_node(cluster)
    with IdleConsumer(cluster).polling(), timed_with_clients(cluster):
        decommission(cluster.world, cluster.world.machines[REPLICAS + 1])
        cluster.wait_until(lambda: len(cluster.world.ring.topology.members) == REPLICAS)
        cluster.wait_until_healthy()


@section.add("10 s of polls after a crash, 2 up", START, aftermath_us=0)
def crash(cluster: MeteredCluster) -> None:
    consumer = IdleConsumer(cluster)
    *survivors, _ = machines = list(cluster.world.machines.values())
    for machine in machines:
        machine.lose_power()
    cluster.begin()
    for machine in survivors:
        machine.start()
    with consumer.polling(), cluster.timed():
        cluster.sleep(10 * SECOND)

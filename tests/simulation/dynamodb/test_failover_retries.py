"""A write whose effect has survived a failover is not applied again by its retry."""

import msgspec
import pytest

from kvorum.base.config import NodeConfig
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.coroutine_client import CoroutineClient
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery
from tests.support.two_regions import TABLE, TwoRegions

EU, US = 1, 2
WINDOW_SECONDS = NodeConfig().retry_window_ms / 1000


def addition(key: str) -> dict:
    return {
        "TableName": TABLE,
        "Key": {"id": {"S": key}},
        "UpdateExpression": "ADD n :one",
        "ExpressionAttributeValues": {":one": {"N": "1"}},
    }


def attempt(cluster: TwoRegions, member: int, call: str, number: int, key: str = "k") -> int:
    """Send one attempt of a call that adds 1 to an item, and return the status."""
    world, responses = cluster.world, []
    query = DynamoQuery(0, "UpdateItem", msgspec.json.encode(addition(key)), call, number)
    io = world.add_client(True, region=world.machines[member].region)
    client = CoroutineClient(io, 10 * SECOND)

    async def send() -> None:
        responses.append(await client.run(ControlRequest(query, DynamoAnswer, target=member)))

    client.start(send())
    cluster.wait_until(lambda: bool(responses))
    return responses[0].status


def total(cluster: TwoRegions) -> int:
    return int(cluster.call("GetItem", TableName=TABLE, Key={"id": {"S": "k"}})["Item"]["n"]["N"])


@pytest.fixture
def cluster() -> TwoRegions:
    cluster = TwoRegions().start()
    assert [attempt(cluster, EU, call, 1) for call in ("early", "late")] == [200, 200]
    cluster.sleep(1)
    return cluster


@pytest.mark.parametrize("restarts", [False, True])
def test_retry_of_a_replicated_update_is_not_applied_again(cluster, restarts) -> None:
    cluster.fail_over()
    if restarts:
        cluster.sleep(1)
        cluster.world.machines[US].kill()
        cluster.world.machines[US].start()
    cluster.sleep(3)
    statuses = [attempt(cluster, US, call, 2) for call in ("early", "late")]
    assert (total(cluster), statuses) == (2, [500, 500])


def test_new_calls_and_retries_for_missing_items_succeed_after_a_failover(cluster) -> None:
    cluster.fail_over()
    assert attempt(cluster, US, "new", 1) == attempt(cluster, US, "new", 2) == 200
    assert attempt(cluster, US, "lost", 2, "other") == 200
    assert total(cluster) == 3


@pytest.mark.long
def test_retries_succeed_again_after_the_retry_window(cluster) -> None:
    cluster.fail_over()
    cluster.sleep(WINDOW_SECONDS)
    assert attempt(cluster, US, "new", 2) == 200


@pytest.mark.long
def test_failover_after_a_long_outage_refuses_no_retry(cluster) -> None:
    cluster.sleep(5)
    cluster.world.machines[EU].kill()
    cluster.sleep(WINDOW_SECONDS)
    cluster.fail_over()
    for call in ("one", "two"):
        cluster.sleep(2)
        assert attempt(cluster, US, call, 2) == 200


@pytest.mark.long
def test_record_that_arrives_after_the_failover_makes_retries_suspect(cluster) -> None:
    process = cluster.world.process(US)
    key, stored = next(row for row in process.store.scan(b"\1", b"\2", 99) if b'"n"' in row[1])
    cluster.world.machines[EU].kill()
    cluster.sleep(WINDOW_SECONDS)
    cluster.fail_over()

    def receive_from_another_owner() -> None:
        process.node.records.forget(key, stored)
        process.node.merger.merge_received(key, stored)

    process.run_turn(receive_from_another_owner)
    assert attempt(cluster, US, "late", 2) == 500

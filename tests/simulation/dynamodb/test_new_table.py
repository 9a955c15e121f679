"""A call waits briefly for the nodes that have not received a new table yet."""

import json
from functools import partial

import pytest

from kvorum.base.durations import PEER_WAIT
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.blocking_client import BlockingClient
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery
from tests.support.scripts import Stage

KEYS = [{"id": {"S": str(number)}} for number in range(20)]
BATCH = {"items": [{"PutRequest": {"Item": key}} for key in KEYS]}


class Cluster(Stage):
    """Three nodes, of which a receives the calls, and the others can lack the table."""

    def __init__(self, monkeypatch):
        super().__init__()
        self.play("cluster a b c n=3 dynamodb=items", "pass 3s")
        self._client = BlockingClient(self.world.add_client(only=1), 10 * SECOND, 100 * SECOND)
        self._known_at, self.denials = 0, 0
        own, *others = [machine.process.node.registry for machine in self.world.machines.values()]
        table = own.by_name(self.dynamodb.storage)

        def live_once_known(live, table_id):
            is_early = self.world.schedule.now < self._known_at
            if is_early and table_id == table.id:
                self.denials += 1
                return None
            return live(table_id)

        for registry in others:
            monkeypatch.setattr(registry, "live", partial(live_once_known, registry.live))

    def call_once(self, delay_us, operation, **request):
        """Make a call without an SDK's retries. The table reaches b and c after ``delay_us``."""
        self._known_at = self.world.schedule.now + delay_us
        query = DynamoQuery(0, operation, json.dumps(request).encode())
        response = self._client.runtime.run(ControlRequest(query, DynamoAnswer))
        assert response.status == 200
        return json.loads(response.body)


@pytest.fixture
def cluster(monkeypatch):
    cluster = Cluster(monkeypatch)
    yield cluster
    assert cluster.denials
    assert not cluster.world.failures


def test_update_is_applied_once(cluster):
    addition = {
        "TableName": "items",
        "UpdateExpression": "ADD n :one",
        "ExpressionAttributeValues": {":one": {"N": "1"}},
        "ReturnValues": "UPDATED_NEW",
    }
    for key in KEYS:
        response = cluster.call_once(PEER_WAIT.us // 2, "UpdateItem", Key=key, **addition)
        assert response["Attributes"] == {"n": {"N": "1"}}


def test_batch_leaves_no_item_unprocessed(cluster):
    response = cluster.call_once(PEER_WAIT.us // 2, "BatchWriteItem", RequestItems=BATCH)
    assert response["UnprocessedItems"] == {}
    assert cluster.call_once(0, "Scan", TableName="items")["Count"] == len(KEYS)


def test_wait_ends_if_the_table_does_not_arrive(cluster):
    began = cluster.world.schedule.now
    assert cluster.call_once(60 * SECOND, "BatchWriteItem", RequestItems=BATCH)["UnprocessedItems"]
    assert cluster.world.schedule.now - began < 2 * PEER_WAIT.us

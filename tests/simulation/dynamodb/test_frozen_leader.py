"""The healthy majority serves DynamoDB calls that were first sent to a frozen leader."""

import pytest

from kvorum.dynamodb.operations.errors import THROTTLED, Failure
from kvorum.dynamodb.operations.store import writes
from kvorum.simulator.checks.dynamodb.availability import owners_of
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.workloads import dynamodb_sdk
from kvorum.simulator.workloads.dynamodb_sdk import CallFailed
from tests.support.scripts import Stage

pytestmark = [pytest.mark.long, pytest.mark.pure]
KEY = {"id": {"S": "k"}}


class Cluster(Stage):
    """Four nodes with an indexed item, whose leader has frozen just after writing it."""

    def __init__(self):
        super().__init__()
        self.play("cluster a b c d n=3 dynamodb=items", "index a", "item a k", "pass 4s")
        self.leader, follower, _ = owners = owners_of(self.world, self.dynamodb.storage, b"k")
        (outsider,) = self.world.machines.keys() - set(owners)
        self.members = {"owner": follower, "other node": outsider}
        for member in self.members.values():
            self.dynamodb.put(member, "k")
        self.world.machines[self.leader].pause()
        self.frozen_at = self.world.schedule.now

    def resume(self):
        assert self.world.schedule.now - self.frozen_at < 3 * SECOND // 2
        self.world.machines[self.leader].resume()
        self.play("pass 3s")


@pytest.fixture
def cluster(monkeypatch):
    cluster = Cluster()
    monkeypatch.setattr(dynamodb_sdk, "ATTEMPTS", 1)
    yield cluster
    assert not cluster.world.failures


def move(cluster, member):
    """Change the item's index key, for which the leader first asks for an index entry."""
    cluster.dynamodb.call(
        member,
        "UpdateItem",
        Key=KEY,
        UpdateExpression="SET city = :city ADD moves :one",
        ExpressionAttributeValues={":city": {"S": "Rome"}, ":one": {"N": "1"}},
    )


@pytest.mark.parametrize("through", ["owner", "other node"])
def test_change_of_an_index_key_is_applied_once(cluster, through):
    member = cluster.members[through]
    move(cluster, member)
    cluster.resume()
    (item,) = cluster.dynamodb.call(member, "Scan", IndexName="by-city")["Items"]
    assert item == KEY | {"city": {"S": "Rome"}, "moves": {"N": "1"}}


@pytest.mark.parametrize("through", ["owner", "other node"])
def test_failed_condition_also_holds_for_the_attempt_on_the_frozen_node(cluster, through):
    member = cluster.members[through]
    with pytest.raises(CallFailed) as failure:
        cluster.dynamodb.call(
            member, "DeleteItem", Key=KEY, ConditionExpression="attribute_exists(moves)"
        )
    assert failure.value.name == "ConditionalCheckFailedException"
    cluster.dynamodb.put(member, "k", moves={"N": "1"})
    cluster.resume()
    assert cluster.dynamodb.has(member, "k")


@pytest.mark.parametrize("through", ["owner", "other node"])
def test_transaction_commits(cluster, through):
    member = cluster.members[through]
    item = KEY | {"city": {"S": "Rome"}}
    put = {"Put": {"TableName": "items", "Item": item}}
    cluster.dynamodb.call(member, "TransactWriteItems", TransactItems=[put])
    cluster.resume()
    assert cluster.dynamodb.call(member, "Scan", IndexName="by-city")["Items"] == [item]


def test_write_that_the_frozen_node_may_still_apply_is_not_refused(cluster, monkeypatch):
    def throttle(call, claims):
        for pending in claims:
            pending.answer = Failure(THROTTLED, "")
        yield from ()

    monkeypatch.setattr(writes, "_claim", throttle)
    with pytest.raises(CallFailed) as failure:
        move(cluster, cluster.members["owner"])
    assert failure.value.name == "InternalServerError"
    cluster.resume()

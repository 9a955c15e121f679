"""Other nodes refuse a delayed write whose client sends no invocation id, and only such a write."""

import msgspec
import pytest

from kvorum.client.ops.control_requests import ControlRequest
from kvorum.features.atomic.requests import AtomicRequests
from kvorum.protocol.requests.forward import Forwarder
from kvorum.simulator.checks.dynamodb_availability import owners_of
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.coroutine_client import CoroutineClient
from kvorum.wire import framing
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery
from tests.support.scripts import NAMES, Stage

pytestmark = pytest.mark.pure
KEY = {"id": {"S": "k"}}
ITEM = KEY | {"city": {"S": "Rome"}}
PUT = "PutItem", {"TableName": "items", "Item": ITEM}, ""
# An application sends an unprocessed item in a new call, so the invocation id does not help.
BATCH = "BatchWriteItem", {"RequestItems": {"items": [{"PutRequest": {"Item": ITEM}}]}}, "id"


class Cluster(Stage):
    """Four nodes with one item, whose city is Oslo."""

    def __init__(self):
        super().__init__()
        self.play("cluster a b c d n=3 dynamodb=items", "item a k", "pass 4s")
        self.leader, self.follower, self.third = owners = owners_of(
            self.world, self.dynamodb.storage, b"k"
        )
        (self.outsider,) = self.world.machines.keys() - set(owners)
        for member in self.world.machines:
            self.dynamodb.put(member, "k")
        self.responses = []

    def begin_write(self, member, write):
        """Send one attempt, and note the status and the duration when it has a response."""
        operation, body, call_id = write
        query = DynamoQuery(0, operation, msgspec.json.encode(body), call_id, 1)
        client, began = CoroutineClient(self.client, 60 * SECOND), self.world.schedule.now

        async def send():
            request = ControlRequest(query, DynamoAnswer, target=member)
            request.is_write = request.repeatable = False
            answer = await client.run(request)
            self.responses.append((answer.status, self.world.schedule.now - began))

        client.start(send())

    def on(self, command, *members):
        self.do(" ".join([command, *(NAMES[member - 1] for member in members)]))

    def city(self):
        return self.dynamodb.call(self.follower, "GetItem", Key=KEY)["Item"]["city"]["S"]


@pytest.fixture
def cluster():
    cluster = Cluster()
    yield cluster
    assert not cluster.world.failures


@pytest.mark.parametrize("write", [PUT, BATCH], ids=["put", "batch"])
def test_write_that_leaves_its_node_after_a_pause_is_refused(cluster, monkeypatch, write):
    """The node is paused after it has read its clock, and before it sends the write."""
    forward, held = Forwarder.forward, []

    def hold_puts(forwarder, client, number, payload, *others):
        if payload[0] != framing.PUT:
            return forward(forwarder, client, number, payload, *others)
        held.append((forwarder, client, number, payload, *others))
        return None

    with monkeypatch.context() as patch:
        patch.setattr(Forwarder, "forward", hold_puts)
        cluster.begin_write(cluster.outsider, write)
        cluster.play("pass 8s")
    assert held
    cluster.dynamodb.put(cluster.follower, "k", city={"S": "Bern"})
    for arguments in held:
        forward(*arguments)
    cluster.play("pass 3s")
    assert cluster.city() == "Bern"
    assert [status for status, _ in cluster.responses] == [500]


@pytest.mark.parametrize("write", [PUT, BATCH], ids=["put", "batch"])
def test_unknown_outcome_is_reported_only_after_the_deadline(cluster, write):
    cluster.on("pause", cluster.leader)
    cluster.begin_write(cluster.outsider, write)
    cluster.play("pass 20ms")
    for member in (cluster.leader, cluster.follower, cluster.third):
        cluster.on("kill", member)
    cluster.play("pass 8s")
    ((status, duration),) = cluster.responses
    assert status == 500
    assert 4.8 * SECOND < duration < 5.5 * SECOND


def test_write_that_has_waited_in_its_leader_is_refused(cluster, monkeypatch):
    """The write meets its deadline when it arrives, and then waits, as it does for an election."""
    route, held = AtomicRequests.route, []
    with monkeypatch.context() as patch:
        patch.setattr(AtomicRequests, "route", lambda *arguments: held.append(arguments))
        cluster.begin_write(cluster.leader, PUT)
        cluster.play("pass 50ms")
    ((requests, request),) = held
    assert request.partition in requests.groups.leaders
    cluster.play("pass 8s")
    cluster.dynamodb.put(cluster.leader, "k", city={"S": "Bern"})
    route(requests, request)
    cluster.play("pass 1s")
    assert cluster.city() == "Bern"


@pytest.mark.parametrize("drift_us", [-20 * SECOND, SECOND // 10])
def test_write_succeeds_although_the_clocks_have_drifted_apart(cluster, drift_us):
    offsets = cluster.world.machines[cluster.outsider].process.node.forwarder._clock_offsets
    assert cluster.leader in offsets
    offsets[cluster.leader] += drift_us
    cluster.begin_write(cluster.outsider, PUT)
    cluster.play("pass 200ms")
    assert [status for status, _ in cluster.responses] == [200]
    assert cluster.city() == "Rome"

"""Other nodes refuse a delayed write whose client sends no invocation id, and only such a write."""

from itertools import permutations

import msgspec
import pytest
from msgspec.structs import replace

from kvorum.client.ops.control_requests import ControlRequest
from kvorum.features.atomic.requests import AtomicRequests
from kvorum.protocol.requests.forward import Forwarder
from kvorum.simulator.checks.dynamodb.availability import owners_of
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
        self.last_body = b""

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
            self.last_body = answer.body

        client.start(send())

    def on(self, command, *members):
        self.do(" ".join([command, *(NAMES[member - 1] for member in members)]))

    def set_distance(self, one_way_us):
        for pair in permutations(self.world.machines, 2):
            self.world.network.path(*pair).distance = one_way_us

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


def test_update_is_applied_once_if_its_leader_dies_after_the_clocks_have_drifted(cluster):
    """The node seldom sends to the other owners, so its readings of their clocks are outdated."""
    offsets = cluster.world.machines[cluster.outsider].process.node.forwarder._clock_offsets
    for number in range(12):
        cluster.dynamodb.put(cluster.outsider, str(number))
    for member in offsets.keys() - {cluster.leader}:
        offsets[member] += 20_000
    add = {"UpdateExpression": "ADD n :n", "ExpressionAttributeValues": {":n": {"N": "1"}}}
    cluster.begin_write(
        cluster.outsider, ("UpdateItem", {"TableName": "items", "Key": KEY} | add, "")
    )
    cluster.play("pass 8ms")
    cluster.on("kill", cluster.leader)
    cluster.play("pass 1s")
    assert [status for status, _ in cluster.responses] == [200]
    assert cluster.dynamodb.call(cluster.follower, "GetItem", Key=KEY)["Item"]["n"] == {"N": "1"}


def new_items(count):
    return [ITEM | {"id": {"S": str(number)}} for number in range(count)]


def inserts(count):
    statement = "INSERT INTO items VALUE {'id': '%d', 'city': 'Rome'}"
    statements = [{"Statement": statement % number} for number in range(count)]
    return "BatchExecuteStatement", {"Statements": statements}, "id"


@pytest.mark.parametrize("operation", ["BatchWriteItem", "BatchExecuteStatement"])
def test_batch_that_succeeds_despite_a_paused_leader_is_not_delayed(cluster, operation):
    cluster.dynamodb.add_index(cluster.leader)
    cluster.on("pause", cluster.leader)
    puts = [{"PutRequest": {"Item": item}} for item in [ITEM, *new_items(24)]]
    write = operation, {"RequestItems": {"items": puts}}, "id"
    cluster.begin_write(cluster.follower, write if operation == "BatchWriteItem" else inserts(25))
    cluster.play("pass 3s")
    assert [status for status, _ in cluster.responses] == [200]


def test_retried_transaction_commits_although_its_locks_outlast_one_deadline(cluster):
    """After an aborted attempt, a transaction takes its locks one at a time."""
    cluster.set_distance(100_000)
    check = {"TableName": "items", "Key": KEY, "ConditionExpression": "attribute_exists(n)"}
    puts = [{"Put": {"TableName": "items", "Item": item}} for item in new_items(30)]
    request = {"ClientRequestToken": "once", "TransactItems": [*puts, {"ConditionCheck": check}]}
    cluster.begin_write(cluster.outsider, ("TransactWriteItems", request, "first"))
    cluster.play("pass 9s")
    assert len(cluster.responses) == 1, "the retry would overlap the first attempt"
    cluster.dynamodb.put(cluster.leader, "k", n={"N": "1"})
    cluster.begin_write(cluster.outsider, ("TransactWriteItems", request, "second"))
    cluster.play("pass 9s")
    assert [status for status, _ in cluster.responses] == [400, 200]
    assert cluster.responses[1][1] > 5 * SECOND


def test_last_statements_of_a_slow_batch_get_a_whole_request_timeout(cluster):
    cluster.dynamodb.add_index(cluster.leader)
    cluster.set_distance(40_000)
    for number in range(10):  # Let the nodes adapt their timeouts to the distance.
        cluster.dynamodb.put(cluster.outsider, f"other {number}", city={"S": "Rome"})
    node = cluster.world.machines[cluster.outsider].process.node
    node.config = replace(node.config, request_timeout_ms=500)
    cluster.begin_write(cluster.outsider, inserts(25))
    cluster.play("pass 15s")
    assert msgspec.json.decode(cluster.last_body) == {"Responses": [{"TableName": "items"}] * 25}

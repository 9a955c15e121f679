"""The limit on concurrent calls of the HTTP APIs."""

from functools import partial
from types import SimpleNamespace

import pytest

from kvorum.protocol.requests.call_limit import LIMIT_MIN, SLOW_US, CallLimit
from kvorum.protocol.timers import Timers
from tests.support.fakes.dynamodb import DynamoNode, stored_values, table
from tests.support.fakes.http_node import HttpNode, request
from tests.support.fakes.recording import OneNode

SECOND = 1_000_000


class Load:
    """Calls that arrive at a fixed rate. ``end_of`` returns when a call that starts now ends."""

    def __init__(self, per_second, end_of):
        self.env, self.end_of = OneNode().env, end_of
        self.timers = Timers(self.env)
        self.limit = CallLimit(SimpleNamespace(env=self.env, timers=self.timers))
        self.durations, self.refused = [], 0
        for call in range(10 * per_second):
            self.env.now += SECOND // per_second
            self.timers.fire(self.env.now)
            if self.limit.try_start(call):
                self.on_decision(call, True)
            else:
                self.limit.wait(call, partial(self.on_decision, call))

    def on_decision(self, call, may_start):
        if may_start:
            end = self.end_of(call, self.env.now)
            self.durations.append(end - self.env.now)
            self.timers.at(end, partial(self.limit.finish, call))
        else:
            self.refused += 1


@pytest.mark.parametrize("capacity", [30, 400])
def test_overload_is_refused_while_admitted_calls_stay_fast_and_use_the_capacity(capacity):
    ends = [0]

    def end_of(call, now):
        ends.append(max(ends[-1], now) + SECOND // capacity)
        return ends[-1]

    load = Load(3 * capacity, end_of)
    assert len(load.durations) >= 10 * capacity
    assert load.refused == load.env.counters.overloads > 10 * capacity
    assert max(load.durations[-capacity:]) < 3 * SLOW_US


@pytest.mark.parametrize("latency", [300_000, 700_000])
def test_high_latency_without_overload_refuses_nothing(latency):
    assert Load(300, lambda call, now: now + latency).refused == 0


def test_calls_for_an_unavailable_partition_do_not_block_the_others():
    assert Load(1000, lambda call, now: now + (5 * SECOND if call % 4 == 0 else 5000)).refused == 0


def test_batch_takes_the_room_of_several_calls():
    env = OneNode().env
    limit = CallLimit(SimpleNamespace(env=env, timers=Timers(env)))
    assert [limit.try_start(call, limit.limit // 2) for call in range(3)] == [True, True, False]
    limit.finish(0)
    assert limit.try_start(2)


def overload(limit):
    for call in range(limit.limit + 10 * LIMIT_MIN):
        if not limit.try_start(call):
            limit.wait(call, lambda _: None, tenant="address 127.0.0.1")


def test_dynamodb_call_is_throttled_before_it_writes():
    node = DynamoNode()
    node.boto3().create_table(**table("tab", "p"))
    overload(node.api.state.call_limit)
    client = node.sent("PutItem", b'{"TableName": "tab", "Item": {"p": {"S": "a"}}}')
    node.pass_time(2 * SECOND)
    response = node.answer_to(client)
    assert (response.status, response.json()["__type"][-19:]) == (400, "ThrottlingException")
    assert stored_values(node, "tab") == []


@pytest.mark.parametrize("ending", ["wait limit", "timeout", "admission"])
def test_rest_request_waits_and_is_refused_before_it_writes(ending):
    node = HttpNode(OneNode(count=1, n=1, durable=False))
    limit = node.api.call_limits[node.api.table_id(b"default")]
    overload(limit)
    client = node.client()
    client.send(
        request("PUT", "/tables/default/keys/alice?durability=none&timeout_ms=4000", b"value")
    )
    assert client.take() == []
    if ending == "timeout":
        node.driver.loop.ring(4)
    elif ending == "admission":
        limit.limit = 1000
    node.pass_time(2 * SECOND)
    node.one.node.advance()
    node.driver.end()
    (response,) = client.take()
    assert response.status == (204 if ending == "admission" else 503)
    assert node.one.env.counters.puts_ok == (ending == "admission")


def test_refused_rest_retry_does_not_claim_that_nothing_was_written():
    node = HttpNode(OneNode(count=1, n=1, durable=False))
    put_id = str(node.api.put_ids.send(None, 1, 1).put_id)
    overload(node.api.call_limits[node.api.table_id(b"default")])
    client = node.client()
    client.send(request("PUT", "/tables/default/keys/k?timeout_ms=9", b"v", X_Kvorum_Put_Id=put_id))
    node.driver.loop.ring(0.009)
    node.driver.end()
    assert [response.status for response in client.take()] == [504]

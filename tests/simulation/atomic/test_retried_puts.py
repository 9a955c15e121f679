"""Retried puts to an atomic table."""

from random import Random

from kvorum.client.arguments import PutOptions
from kvorum.client.ops.requests import make_delete
from kvorum.errors import OutcomeUnknown
from kvorum.simulator.faults.region_faults import lose_region
from kvorum.simulator.plans.plan import PlannedFault
from kvorum.simulator.workloads.dynamodb_sdk import Sdk
from kvorum.wire.client_frames import CHANGE
from tests.support.scripts import Stage


def test_idle_leader_responds_to_the_retry_of_a_committed_put(monkeypatch):
    stage = Stage()
    stage.play("cluster a b c n=3 dynamodb=items")
    monkeypatch.setattr(Sdk, "draw_id", lambda _: b"one call")
    stage.play("item a k", "pass 3s")
    began = stage.world.schedule.now
    stage.play("item a k")
    assert stage.world.schedule.now - began < 50_000
    assert sum(one.node.env.counters.retries_known for one in stage.world.running) == 1


def test_retry_of_a_replicated_addition_is_not_applied_again_after_a_failover():
    stage = Stage()
    stage.play("cluster a b n=1 r=1 w=1 regions=eu,us atomic=seats", "pass 3s")

    def attempt(first=None):
        add = make_delete("seats", "k", None, b"", PutOptions(retry=True))
        add.flags, add.value, add.target = add.flags | CHANGE, b"1  ", 2
        if first is not None:
            add.client_id, add.counter = first.client_id, first.counter
            add.first_sent_at = first.first_sent_at
        stage.client.ask(add, lambda: None)
        while not add.done:
            stage.play("pass 2s")
        return add

    first = attempt()
    lose_region(stage.world, PlannedFault(0, "lose_region", 1), Random(1))
    stage.play("pass 10s")
    retry = attempt(first)
    assert retry.put_id == first.put_id
    assert isinstance(retry.error, OutcomeUnknown)
    assert attempt().outcome().value == b"2"

"""Retried puts to an atomic table."""

from kvorum.simulator.workloads.dynamodb_sdk import Sdk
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

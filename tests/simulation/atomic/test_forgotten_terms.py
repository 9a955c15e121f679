"""A leader whose disk is rolled back to the moment before its election does not reuse its term."""

from collections import Counter
from pathlib import Path

import pytest

from kvorum.features.atomic.raft.log import RaftLog
from kvorum.simulator.plans.plan_file import read_plan
from kvorum.simulator.run import run_plan
from tests.support.scripts import Stage

PLAN = Path(__file__).parents[1] / "plans" / "rolled-back-leader-wins-its-term-again.toml"


def test_voter_reveals_the_rollback_of_a_term_that_has_just_begun():
    stage = Stage()
    stage.play("cluster a b c n=3 atomic=seats", "put a seats:k=first", "pass 3s")
    stage.play("kill a", "pass 2ms", "save b image", "put b seats:k=second", "pass 40ms")
    assert any("PutOk" in line for line in stage.take_lines()[-8:])
    stage.play("restore b", "start a 1ms", "start b 100ms")
    assert stage.world.process(2).node.rollbacks.detected_at
    stage.play("pass 5s", "get b seats:k", "pass 1s")
    assert any("Found second" in line for line in stage.take_lines())


@pytest.mark.long
@pytest.mark.pure
def test_no_term_is_led_twice(monkeypatch):
    terms, become_leader = Counter(), RaftLog.become_leader

    def count(log):
        # The plan's restore has a cluster of its own, with other disks.
        terms[log._store.identity.data_id, log.partition, log.term] += 1
        become_leader(log)

    monkeypatch.setattr(RaftLog, "become_leader", count)
    run_plan(read_plan(PLAN.read_text(encoding="utf-8")))
    assert max(terms.values()) == 1

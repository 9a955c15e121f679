"""Requests to a cluster of two regions whose nodes have just been started by hand."""

import pytest

from kvorum.protocol.requests.forward import NO_OWNER_REACHABLE
from kvorum.simulator.checks.invariants import InvariantChecker
from kvorum.simulator.run import run_plan
from tests.support.plans import draw_home


def early_requests():
    """Return a plan without faults in which the first requests find the owners initializing."""
    plan = draw_home(2039)
    plan.started_by_hand = True
    plan.faults, plan.points, plan.duration = (), (), 6_000_000
    plan.work = tuple(work for work in plan.work if work.at < 500_000)
    return plan


@pytest.mark.long
def test_checker_tolerates_refused_requests_while_replicas_are_initializing():
    result = run_plan(early_requests(), keep_trace=True)
    assert NO_OWNER_REACHABLE in result.text
    assert not result.failures


@pytest.mark.long
def test_checker_reports_refused_requests_once_replicas_have_initialized(monkeypatch):
    check_error = InvariantChecker.check_error

    def judge_as_begun_later(checks, what, error, key, started_at, table=""):
        # Check the same refusal after all owners have initialized, as if its request began then.
        schedule = checks._world.schedule
        schedule.after(300_000, lambda: check_error(checks, what, error, key, schedule.now))

    monkeypatch.setattr(InvariantChecker, "check_error", judge_as_begun_later)
    failures = run_plan(early_requests()).failures
    assert any(
        failure.startswith("unavailable") and NO_OWNER_REACHABLE in failure for failure in failures
    )

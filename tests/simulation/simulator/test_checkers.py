"""Every checker catches a node that breaks its rule, which shows that the checker can fail.

The deliberate mistakes in ``tests/simulation/mistakes`` are small, plausible bugs that are patched
into the real code. Mistakes that random plans rarely expose have scenarios in
``replication/test_histories.py``.
"""

import re
from dataclasses import replace
from types import SimpleNamespace

import pytest
from msgspec import structs

from kvorum.base.durations import WITNESS_WAIT
from kvorum.protocol.health import rollbacks
from kvorum.simulator.checks import invariants
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan import SECOND, PlannedFault
from kvorum.simulator.run import run_plan
from tests.simulation.mistakes import (
    access,
    atomic,
    consistent,
    due_index,
    last_write_wins,
    network,
    outcomes,
    retries,
)
from tests.simulation.mistakes.core import (
    REGISTERED_MISTAKES,
    Mistake,
    Patch,
    PlanGenerator,
    ignores_the_link_queue_limit,
    moves_without_progress_reports,
)
from tests.simulation.regions import test_expiry, test_histories, test_lag
from tests.simulation.replication.test_histories import SCENARIOS
from tests.support.plans import draw_frozen_leader
from tests.support.stored_plans.guards import assert_checker_catches

# Importing these modules registers their mistakes.
assert all((access, atomic, consistent, due_index, last_write_wins, network, outcomes, retries))


@pytest.mark.long
@pytest.mark.parametrize(("mistake", "checker", "first", "draw"), REGISTERED_MISTAKES)
def test_each_injected_bug_is_caught_by_the_expected_checker(
    mistake: Mistake, checker: str, first: int, draw: PlanGenerator, monkeypatch: Patch
) -> None:
    mistake(monkeypatch)
    assert_checker_catches(mistake.__name__, draw, checker, first)


def test_every_registered_bug_can_be_injected() -> None:
    """Detects a patch of a renamed attribute quickly, without running any seeds."""
    for mistake, *_ in REGISTERED_MISTAKES:
        with pytest.MonkeyPatch.context() as patch:
            mistake(patch)


@pytest.mark.long
@pytest.mark.parametrize("is_correct", [True, False])
def test_checker_catches_an_unbounded_send_queue_between_nodes(
    is_correct: bool, monkeypatch: Patch
) -> None:
    """The real limit must fit the largest records and no seed comes near it, so it
    is lowered here.
    """
    if not is_correct:
        ignores_the_link_queue_limit(monkeypatch)
    plan = draw_plan(1)
    cut = PlannedFault(0, "isolate", 1, duration=SECOND)
    plan.config = structs.replace(plan.config, peer_queue_bytes_max=2_000)
    plan.faults = (cut,)
    plan.points = ()
    failures = run_plan(plan, until="link bounds").failures
    assert any(failure.startswith("link bounds: ") for failure in failures) is not is_correct


@pytest.mark.long
def test_checker_catches_a_partition_move_that_ignores_progress_reports(monkeypatch: Patch) -> None:
    """The mistake shows only if a new member is isolated while it receives its partitions."""
    moves_without_progress_reports(monkeypatch)
    for tenths in range(3, 10):
        plan = draw_plan(113)
        newcomer = plan.members + 1
        cut = PlannedFault(tenths * SECOND // 10, "isolate", newcomer, duration=4 * SECOND)
        plan.faults = (PlannedFault(0, "join", 1), cut)
        plan.points = ()
        if any(text.startswith("lost: ") for text in run_plan(plan, until="lost").failures):
            return
    pytest.fail("no write was lost")


@pytest.mark.long
@pytest.mark.parametrize("waits", [1, 2])
def test_restarted_node_may_delay_a_majority_only_by_its_wait_for_witnesses(
    waits: int, monkeypatch: Patch
) -> None:
    monkeypatch.setattr(rollbacks, "WITNESS_WAIT", SimpleNamespace(us=waits * WITNESS_WAIT.us))
    cut = PlannedFault(SECOND, "isolate", 2, duration=10 * SECOND)
    restart = PlannedFault(2 * SECOND, "kill", 3, duration=SECOND // 10)
    outcome = run_plan(replace(draw_frozen_leader(1), members=3, faults=(cut, restart)))
    if waits == 1:
        assert not outcome.failures
        assert outcome.exemptions[Exemption.STARTING_NODE.label] > 0
    else:
        assert any(failure.startswith("not prompt: ") for failure in outcome.failures)


def test_every_checker_catches_at_least_one_injected_bug() -> None:
    named = set(re.findall(r"``([a-z][a-z ]+)``", invariants.__doc__))
    by_seeds = {checker for _, checker, *_ in REGISTERED_MISTAKES}
    assert by_seeds <= named
    scenarios = (*SCENARIOS, *test_histories.SCENARIOS, *test_expiry.SCENARIOS, *test_lag.MISTAKES)
    by_scenarios = {checker for *_, checker in scenarios}
    # These have their own tests: above, in ``regions/test_histories.py`` and in the follow,
    # listing, forgetting and machine tests.
    elsewhere = {"link bounds", "range differs", "follow", "listing", "forgotten"}
    elsewhere |= {"machine lost", "one machine", "crowded"}
    assert named <= by_seeds | by_scenarios | elsewhere

"""The API model's time bounds hold, and they catch mistakes that only make callers wait."""

from dataclasses import replace
from itertools import islice

import pytest

from kvorum.simulator.simulation import checker_of
from tests.simulation.mistakes import waiting
from tests.support.api_model.simulated import draw_seed, run_program
from tests.support.api_model.waiting.plans import KINDS
from tests.support.seeds import first_seed

pytestmark = pytest.mark.long

SEEDS_MAX = 20_000
# Each mistake with a step that can show it, and the checkers that may report it.
MISTAKES = (
    (
        waiting.set_changes_poll_for_their_turn,
        "burst_on_one_key",
        ("slow call", "timeout exceeded"),
    ),
    (waiting.takeover_keeps_dead_waiters, "crowd_at_a_lock", ("lock not granted",)),
    (waiting.handover_wakes_all_waiters, "crowd_at_a_lock", ("costly lock",)),
    (waiting.lost_lock_keeps_its_turn, "elect_a_leader", ("no leader",)),
    (waiting.report_of_a_write_is_sent_once, "write_to_waiting_consumers", ("late change",)),
)


def plans_with(kind):
    for seed in range(first_seed(), first_seed() + SEEDS_MAX):
        yield draw_seed(seed, ["lww"], [kind])


def can_show(mistake, plan):
    """Skip the plans that lack what a mistake needs, which keeps the search short."""
    if mistake is not waiting.report_of_a_write_is_sent_once:
        return plan.members == 1 and not plan.faults
    is_long_freeze = [one.kind == "pause" and one.duration > 2_000_000 for one in plan.faults]
    return plan.members > 3 and is_long_freeze == [True]


@pytest.mark.parametrize("kind", KINDS)
def test_step_stays_within_the_bounds(kind):
    for plan in islice(plans_with(kind), 2):
        failures = run_program(plan).failures
        replay = (
            f"python -m tests.support.api_model --seed {plan.seed} --types lww --waiting {kind}"
        )
        assert not failures, "\n".join([*failures, f"replay: {replay}"])


@pytest.mark.pure
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("mistake", "kind", "checkers"), MISTAKES, ids=[row[0].__name__ for row in MISTAKES]
)
def test_mistake_is_caught(mistake, kind, checkers, monkeypatch):
    mistake(monkeypatch)
    for whole in plans_with(kind):
        plan = replace(whole, work=tuple(step for step in whole.work if step.kind == kind))
        if can_show(mistake, plan) and (failures := run_program(plan).failures):
            assert checker_of(failures[0]) in checkers, failures
            monkeypatch.undo()
            assert not run_program(plan).failures
            return
    pytest.fail(f"{SEEDS_MAX} seeds have missed the mistake")

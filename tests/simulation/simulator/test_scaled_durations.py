"""Seeds scale the durations of ``kvorum.base.durations``, within their order and for one run."""

import json
from dataclasses import replace

import pytest

from kvorum.base.durations import PERCENT_MAX, PERCENT_MIN, SCALABLE
from kvorum.cli.framework.error_handling import OK, USAGE
from kvorum.cli.main import run
from kvorum.model.quorum import Durability
from kvorum.simulator.plans import shrink
from kvorum.simulator.plans.generate_durations import rules_broken_by, with_scaled_durations
from kvorum.simulator.plans.plan import Distance, Plan, TablePlan
from kvorum.simulator.plans.plan_file import PlanInvalid, read_plan, write_plan
from kvorum.simulator.run import Result, run_plan

IDLE_PLAN = Plan(1, 2, 2, 4, (TablePlan("default", 1, 1, Durability.ONE),))


def plans(count: int, always: bool) -> list[Plan]:
    return [with_scaled_durations(replace(IDLE_PLAN, seed=seed), always) for seed in range(count)]


def test_a_third_of_the_seeds_scale_durations_and_change_nothing_else() -> None:
    drawn = plans(150, always=False)
    assert 35 <= sum(bool(plan.durations) for plan in drawn) <= 65
    assert all(replace(plan, seed=1, durations={}) == IDLE_PLAN for plan in drawn)


def test_seeds_keep_the_order_and_reach_the_extremes() -> None:
    drawn = [plan.durations for plan in plans(200, always=True)]
    assert all(percents and not rules_broken_by(percents) for percents in drawn)
    for name in SCALABLE:
        used = {percents.get(name, 100) for percents in drawn}
        assert max(used) == PERCENT_MAX, name
        # These two must exceed a setting, which is not scaled.
        assert min(used) == PERCENT_MIN or name in ("lone_voter_startup", "clock_skew_bound")


def test_timeouts_stay_longer_than_the_round_trip_between_regions() -> None:
    distant = replace(IDLE_PLAN, regions=("eu", "us"), distances=(Distance("eu", "us", 150_000),))
    drawn = [with_scaled_durations(replace(distant, seed=seed), True) for seed in range(150)]
    assert min(plan.durations.get("backup_poll_timeout", 100) for plan in drawn) == 40
    assert min(plan.durations.get("ballot_timeout", 100) for plan in drawn) == 65
    assert min(plan.durations.get("unresponsive_after", 100) for plan in drawn) == 65


def test_durations_are_scaled_only_during_their_run() -> None:
    def events(percents: dict[str, int]) -> int:
        return run_plan(replace(IDLE_PLAN, durations=percents)).events

    before = events({})
    assert events({"early_round_delay": 25, "move_step": 25}) != before
    assert events({}) == before


def test_plan_files_keep_the_durations() -> None:
    drawn = plans(5, always=True)
    assert [read_plan(write_plan(plan, [])) for plan in drawn] == drawn


@pytest.mark.parametrize(
    ("name", "percent"),
    [("misspelled", 50), ("peer_wait", 50), ("long_poll", 24), ("diff_timeout", 25)],
    ids=["unknown", "derived", "out of range", "out of order"],
)
def test_plan_file_with_an_invalid_duration_is_refused(name: str, percent: int) -> None:
    with pytest.raises(PlanInvalid, match=name):
        read_plan(write_plan(replace(IDLE_PLAN, durations={name: percent}), []))


def test_shrinking_keeps_the_cause_and_the_factors_that_its_order_needs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fails_with_long_pauses(plan: Plan, until: str = "") -> Result:
        return Result(plan.seed, ["lost: k0"] * ("transfer_pause" in plan.durations), "", "")

    monkeypatch.setattr(shrink, "run_plan", fails_with_long_pauses)
    needed = {"transfer_pause": 400, "diff_timeout": 250}
    plan = replace(IDLE_PLAN, durations={"long_poll": 25, **needed, "move_step": 400})
    shrinker = shrink.Shrinker(plan, fails_with_long_pauses(plan), lambda progress: None)
    shrinker.shrink()
    assert shrinker.plan.durations == needed


@pytest.mark.long
def test_option_scales_the_durations_of_every_seed(capsys: pytest.CaptureFixture[str]) -> None:
    seed = next(plan.seed for plan in plans(20, always=False) if not plan.durations)
    command = ["simulate", "--seeds", "1", "--from", str(seed), "--processes", "1"]
    assert run([*command, "--json"]) == OK
    assert json.loads(capsys.readouterr().out)["seeds_with_scaled_durations"] == 0
    assert run([*command, "--scale-durations"]) == OK
    assert "1 of 1 seeds had scaled durations" in capsys.readouterr().out


def test_option_cannot_be_combined_with_a_plan(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["simulate", "--plan", "found.toml", "--scale-durations"]) == USAGE
    assert "--scale-durations" in capsys.readouterr().err

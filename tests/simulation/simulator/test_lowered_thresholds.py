"""Plans lower thresholds for their own run, and report the crossings."""

from dataclasses import replace

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import CONSTANTS, THRESHOLDS
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.generate_thresholds import with_small_thresholds
from kvorum.simulator.plans.plan_file import PlanInvalid, read_plan, write_plan
from kvorum.simulator.run import run_plan


@pytest.mark.long
def test_threshold_is_lowered_only_during_its_run() -> None:
    plan = replace(draw_plan(1), faults=(), points=(), work=draw_plan(1).work[:20])
    assert run_plan(replace(plan, thresholds={"positions_max": 0})).crossings["positions_max"]
    assert not run_plan(plan).crossings["positions_max"]


def test_thresholds_without_a_value_are_settings() -> None:
    assert THRESHOLDS.keys() - CONSTANTS.keys() <= set(NodeConfig.__struct_fields__)


def test_plan_files_keep_the_thresholds() -> None:
    plans = [with_small_thresholds(draw_plan(seed)) for seed in range(10)]
    assert any(plan.thresholds for plan in plans)
    assert [read_plan(write_plan(plan, [])) for plan in plans] == plans


@pytest.mark.parametrize(("name", "value"), [("misspelled", 1), ("history_page_entries", 0)])
def test_plan_file_with_an_invalid_threshold_is_refused(name: str, value: int) -> None:
    with pytest.raises(PlanInvalid, match=name):
        read_plan(write_plan(replace(draw_plan(1), thresholds={name: value}), []))

"""Random programs of all public calls give the results that the model of the manual allows."""

import ast
from pathlib import Path

import pytest

from tests.support.api_model import model
from tests.support.api_model.aged_tables import draw_aged_program
from tests.support.api_model.plans import draw_program
from tests.support.api_model.simulated import UNJUDGED, run_program, run_seed
from tests.support.seeds import first_seed

QUICK_BATCHES = 1
BATCHES = 20
SEEDS_PER_BATCH = 8


@pytest.mark.parametrize(
    "batch",
    [
        *range(QUICK_BATCHES),
        *(pytest.param(batch, marks=pytest.mark.long) for batch in range(QUICK_BATCHES, BATCHES)),
    ],
)
def test_programs_match_the_model(batch):
    first, steps, unjudged = first_seed() + batch * SEEDS_PER_BATCH, 0, 0
    for seed in range(first, first + SEEDS_PER_BATCH):
        result = run_seed(seed)
        replay = f"python -m tests.support.api_model --seed {seed} --shrink --trace"
        assert not result.failures, "\n".join([*result.failures, f"replay: {replay}"])
        steps, unjudged = steps + result.operations, unjudged + result.counts[UNJUDGED]
    assert unjudged * 20 < steps


@pytest.mark.long
@pytest.mark.parametrize("seed", [1010, 1155])
def test_other_clients_may_overtake_the_later_threads_of_a_client_at_a_lock(seed):
    assert not run_seed(seed, types=["lww"], kinds=["work_under_lock"]).failures


@pytest.mark.long
def test_new_trigger_receives_all_keys_of_an_aged_table():
    for seed in range(first_seed(), first_seed() + SEEDS_PER_BATCH):
        assert not run_program(draw_aged_program(seed)).failures, f"draw_aged_program({seed})"


def test_seed_determines_the_whole_run():
    plans = map(draw_program, range(first_seed(), first_seed() + 100))
    plan = min((plan for plan in plans if plan.faults), key=lambda plan: plan.duration)
    assert run_program(plan).digest == run_program(plan).digest


def test_model_imports_nothing_from_the_product():
    for file in Path(model.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Import | ast.ImportFrom):
                source = ast.unparse(node)
                assert "kvorum" not in source, file.name
                assert "tests." not in source or f"from {model.__name__}." in source, file.name


def test_update_repeats_after_a_conflict_that_overtakes_the_refusal_of_its_earlier_attempt():
    assert not run_seed(7017).failures

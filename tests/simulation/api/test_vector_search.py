"""The API model judges searches beside writes and faults, and catches stale index entries."""

import pytest

from kvorum.simulator.simulation import checker_of
from tests.simulation.mistakes import dynamodb_api
from tests.support.api_model.plans import draw_program
from tests.support.api_model.simulated import run_program

STEP = "search_vectors_beside_writes"


def plans(count):
    """Yield short programs that consist only of this step. About half of them have faults."""
    for seed in range(count):
        plan = draw_program(seed, ["dynamodb"], [STEP])
        plan.work = plan.work[:2]
        yield plan


@pytest.mark.pure
@pytest.mark.long
@pytest.mark.parametrize(
    "mistake",
    [
        dynamodb_api.search_trusts_stale_index_entries,
        dynamodb_api.vector_cache_misses_writes,
        dynamodb_api.new_vector_keeps_its_stale_index_entry,
    ],
)
def test_mistake_is_caught(mistake, monkeypatch):
    mistake(monkeypatch)
    for plan in plans(20):
        if failures := run_program(plan).failures:
            assert checker_of(failures[0]) == "wrong response", failures
            monkeypatch.undo()
            assert not run_program(plan).failures
            return
    pytest.fail("no plan has caught the mistake")


@pytest.mark.pure
def test_stale_entries_alone_change_no_result(monkeypatch):
    dynamodb_api.writes_leave_stale_index_entries(monkeypatch)
    for plan in plans(1):
        assert not run_program(plan).failures

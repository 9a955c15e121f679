"""Random programs of the API model catch deliberate mistakes.

To keep the search short, the programs use only the type of table and the steps that a mistake
concerns. Their timing, codecs and faults are random.
"""

import pytest

from kvorum.simulator.simulation import checker_of
from tests.simulation.mistakes import api
from tests.support.api_model.plans import draw_program
from tests.support.api_model.simulated import run_program
from tests.support.seeds import first_seed

SEEDS_MAX = 4_000
# These mistakes show only if a client is cut off, so other seeds are skipped.
NEEDS_OUTAGE = (api.update_merges_again_after_a_lost_response,)
# Each mistake with a type of table, the steps, and the checkers that may report it.
MISTAKES = (
    (api.update_merges_again_after_a_lost_response, "atomic", "update", ("not linearizable",)),
    (
        api.elements_keep_their_own_lifetimes,
        "map",
        "get write_in_sequence",
        ("wrong element", "wrong expiry"),
    ),
    (api.removal_compares_bytes, "set", "change read", ("wrong element",)),
    (
        api.export_omits_how_elements_are_stored,
        "set",
        "change export_and_import",
        ("changed value", "wrong copy", "unexpected error"),
    ),
    (api.lock_has_no_queue, "lww", "get work_under_lock", ("starved",)),
    (
        api.worker_repeats_a_slow_change_with_the_same_lease,
        "lww",
        "set_value follow",
        ("no progress",),
    ),
)


@pytest.mark.long
@pytest.mark.pure
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("mistake", "table_type", "kinds", "checkers"),
    MISTAKES,
    ids=[row[0].__name__ for row in MISTAKES],
)
def test_mistake_is_caught(mistake, table_type, kinds, checkers, monkeypatch):
    mistake(monkeypatch)
    for seed in range(first_seed(), first_seed() + SEEDS_MAX):
        plan = draw_program(seed, [table_type], kinds.split())
        if mistake in NEEDS_OUTAGE and not any(one.kind == "isolate_client" for one in plan.faults):
            continue
        if failures := run_program(plan).failures:
            assert checker_of(failures[0]) in checkers, failures
            monkeypatch.undo()
            assert not run_program(plan).failures
            return
    pytest.fail(f"{SEEDS_MAX} seeds have missed the mistake")

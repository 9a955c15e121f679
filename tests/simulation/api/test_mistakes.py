"""The API model catches deliberate mistakes.

Each mistake has plans that provoke it by design: a tour, or a few variants of one situation.
"""

from dataclasses import replace

import pytest

from kvorum.simulator.plans.plan import SECOND, PlannedFault, PlannedWork
from kvorum.simulator.simulation import checker_of
from tests.simulation.mistakes import api, waiting
from tests.support.api_model.aged_tables import draw_aged_program
from tests.support.api_model.encodings import BINARY, GRANTS
from tests.support.api_model.simulated import run_program
from tests.support.api_model.tours import plan_tour, plan_tour_in_partition

VARIANTS = range(20)


def steps_together(table_type, *kinds):
    """Yield plans in which a client for each step runs it, with different random choices."""
    plan = plan_tour(table_type, kinds[:1])
    for variant in VARIANTS:
        work = [
            PlannedWork(
                client * SECOND // 10, client, kind, plan.tables[1].name, 0, 9 * variant + client
            )
            for client, kind in enumerate(kinds, 1)
        ]
        yield replace(plan, seed=variant, clients=len(kinds), keys=1, work=tuple(work))


def updates_without_response():
    """Yield plans in which a client stops getting responses, a little later in each."""
    for plan in steps_together("atomic", "set_value", "update"):
        at = plan.work[-1].at + (3 + plan.seed % 5) * plan.delay
        fault = PlannedFault(at, "reset_client", node=2, duration=3 * SECOND)
        yield replace(plan, client_timeout=2 * SECOND, faults=(fault,))


def holder_is_cut_off():
    """Yield plans in which a client loses its connections while it works under a lock."""
    for plan in steps_together("lww", "work_under_lock"):
        at = plan.work[0].at + SECOND // 2
        yield replace(plan, faults=(PlannedFault(at, "isolate_client", 1, duration=4 * SECOND),))


def case(mistake, plans, *checkers, is_long=False):
    marks = [pytest.mark.long] * is_long
    return pytest.param(mistake, plans, checkers, id=mistake.__name__, marks=marks)


# Each mistake with its plans, and the checkers that may report it.
MISTAKES = (
    case(api.range_includes_its_end, [plan_tour("lww", ["read_range"])], "wrong listing"),
    case(
        api.delete_ignores_its_context,
        [plan_tour("siblings", ["write_with_context"])],
        "wrong value",
    ),
    case(api.add_refuses_its_upper_bound, [plan_tour("atomic", ["add"])], "false conflict"),
    case(
        api.gathered_listing_ignores_disagreeing_replicas,
        [plan_tour_in_partition("lww", ["write_and_list"], sloppy=False)],
        "wrong value",
        is_long=True,
    ),
    case(
        api.update_merges_again_after_a_lost_response,
        list(updates_without_response()),
        "not linearizable",
        is_long=True,
    ),
    case(
        api.elements_keep_their_own_lifetimes,
        [plan_tour("map", ["outlive_first_lifetime"])],
        "wrong element",
        "wrong expiry",
    ),
    case(
        api.removal_compares_bytes,
        [plan_tour("set", ["change"], encodings=GRANTS)],
        "wrong element",
    ),
    case(
        api.export_omits_how_elements_are_stored,
        [plan_tour("set", ["export_and_import"], encodings=BINARY)],
        "changed value",
        "wrong copy",
        "unexpected error",
    ),
    case(
        api.lock_has_no_queue,
        list(steps_together("lww", *["work_under_lock"] * 4)),
        "starved",
        is_long=True,
    ),
    case(
        waiting.lost_lock_keeps_its_turn,
        list(holder_is_cut_off()),
        "lock not granted",
        "unexpected error",
        is_long=True,
    ),
    case(
        api.worker_repeats_a_slow_change_with_the_same_lease,
        list(steps_together("lww", "set_value", "follow", "follow")),
        "no progress",
        is_long=True,
    ),
    *(
        case(
            mistake,
            [replace(draw_aged_program(seed), faults=()) for seed in VARIANTS],
            checker,
            is_long=True,
        )
        for mistake, checker in (
            (api.new_trigger_starts_with_the_oldest_stored_change, "stale copy"),
            (api.trigger_saves_its_position_before_the_listing, "stale copy"),
            (api.listing_delivers_a_record_that_it_has_read_ahead, "wrong change"),
        )
    ),
)


@pytest.mark.pure
@pytest.mark.parametrize(("mistake", "plans", "checkers"), MISTAKES)
def test_mistake_is_caught(mistake, plans, checkers, monkeypatch):
    mistake(monkeypatch)
    for plan in plans:
        if failures := run_program(plan).failures:
            assert checker_of(failures[0]) in checkers, failures
            monkeypatch.undo()
            assert not run_program(plan).failures
            return
    pytest.fail(f"{len(plans)} plans have missed the mistake")

"""All steps of the API model run together, and the model covers the classes of both clients.

``test_parameters.py`` checks that the steps make each call, with each parameter.
"""

from collections import defaultdict
from dataclasses import replace

import pytest

import kvorum
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedWork, TablePlan
from tests.support.api_model.calls.all_steps import STEPS
from tests.support.api_model.parameters import CLASSES, methods_of
from tests.support.api_model.plans import TYPES
from tests.support.api_model.simulated import run_program

# How often a step runs on each type of table: less often if it is slow.
REPEATS = defaultdict(
    lambda: 6,
    undo=1,
    undo_some_keys=1,
    run_item_session=1,
    search_vectors_beside_writes=1,
    write_in_sequence=1,
    follow=3,
    drop_consumers=3,
    work_under_lock=3,
)
# Each of these steps gets its own table. A trigger with a backlog would leave no change to the run
# whose handler fails, and the others keep further steps from using their table.
EXCLUSIVE_STEPS = ("trigger", "undo", "drop_table", "delete_item_table")


def plan_with_every_step(table_type):
    default = TablePlan("default", 1, 1, Durability.ONE)
    table = TablePlan(f"{table_type}0", 1, 1, Durability.ONE)
    kinds = [kind for kind, step in STEPS.items() if table_type in step.types]
    own = {
        kind: replace(table, name=f"{table_type}{number}")
        for number, kind in enumerate(EXCLUSIVE_STEPS, 1)
    }
    steps = sorted((dice, kind) for kind in kinds for dice in range(REPEATS[kind]))
    work = [
        PlannedWork(
            number * SECOND // 20, 1 + dice % 2, kind, own.get(kind, table).name, dice, dice
        )
        for number, (dice, kind) in enumerate(steps)
    ]
    tables = (default, table, *own.values())
    return Plan(1, 1, 1, 2, tables, clients=2, keys=6, dynamodb=True, work=tuple(work))


@pytest.mark.long
@pytest.mark.parametrize("table_type", dict.fromkeys(TYPES))
def test_all_steps_together_match_the_model(table_type):
    failures = run_program(plan_with_every_step(table_type)).failures
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize("name", CLASSES)
def test_asyncio_client_has_no_call_that_the_blocking_client_lacks(name):
    """The model runs the blocking client, which is generated from the asyncio client."""
    blocking = set(dir(getattr(kvorum, name))) | {"aclose", "asend", "athrow", "connect"}
    assert {method for method, _ in methods_of(getattr(kvorum, f"Async{name}"))} <= blocking


def test_every_exported_class_with_requests_is_covered():
    twins = {name.removeprefix("Async") for name in kvorum.__all__ if name.startswith("Async")}
    assert twins == set(CLASSES)

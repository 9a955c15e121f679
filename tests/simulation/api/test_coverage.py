"""Every public call is made by a step of the API model, or has a stated reason not to be."""

import inspect
import sys
from collections import abc, defaultdict
from dataclasses import replace
from functools import wraps
from pathlib import Path

import pytest

import kvorum
from kvorum import triggers
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedWork, TablePlan
from tests.support import api_model
from tests.support.api_model import program
from tests.support.api_model.calls import consumers
from tests.support.api_model.calls.all_steps import STEPS
from tests.support.api_model.plans import TYPES
from tests.support.api_model.simulated import run_program

CLASSES = (
    "Client", "Table", "ElementTable", "Set", "Map", "Counter", "Lock", "ChangeFeed", "Follower",
)  # fmt: skip
# The special methods that are calls of their own, and not other spellings of a method.
OPERATORS = ("__getitem__", "__setitem__", "__delitem__", "__contains__", "__len__", "__int__")
FOLDER = str(Path(api_model.__file__).parent)
# How often a step runs on each type of table: less often if it is slow, and more often if it
# chooses one of several calls.
REPEATS = defaultdict(
    lambda: 6,
    undo=1,
    run_item_session=1,
    write_in_sequence=1,
    follow=3,
    drop_consumers=3,
    work_under_lock=3,
    like_a_set=20,
    like_a_map=20,
)
# Each of these steps gets its own table. A trigger with a backlog would leave no change to the run
# whose handler fails, and the others keep further steps from using their table.
EXCLUSIVE_STEPS = ("trigger", "undo", "drop_table", "delete_item_table")

REASONS = {
    "changes the membership, which the simulator's faults do and its checkers judge": (
        "Client.add_member Client.change_member Client.recover_topology Client.clear_rollback "
        "Client.spread_replicas"
    ),
    "is judged by the rights matrix, and by the simulator's checker of users": (
        "Client.users Client.change_user"
    ),
    "shows the state of nodes, which the model must not know": (
        "Client.ping Client.status Client.statuses Client.explain Client.trace "
        "Client.local_get_many Client.list_aside Client.discard_aside"
    ),
    "changes no data; tests/conformance runs it on real connections": "Client.close",
    "only accepts the result of an operator such as |=": "ElementTable.__setitem__",
    "is a step of the trigger's own loop, and not documented": (
        "DeadLetters.add DeadLetters.check_known DeadLetters.dequeue DeadLetters.queued "
        "DeadLetters.register DeadLetters.remove DeadLetters.select DeadLetters.set_streak "
        "DeadLetters.streak"
    ),
    "is only another way to call next() or close()": "ChangeFeed.send ChangeFeed.throw",
    "sends no request": "verify_webhook",
}
NOT_MODELED = {name for names in REASONS.values() for name in names.split()}


def methods_of(kind):
    """Yield the public methods of a class, without those that ``collections.abc`` derives."""
    for name in dir(kind):
        method = inspect.getattr_static(kind, name)
        is_public = not name.startswith("_") or name in OPERATORS
        if is_public and inspect.isfunction(method) and method.__module__ != abc.__name__:
            yield name, method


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


@pytest.mark.pure
def test_each_public_call_has_a_model_or_a_reason(monkeypatch):
    public, called = set(), set()

    def watch(owner, attribute, function, name):
        @wraps(function)
        def record(*arguments, **options):
            if sys._getframe(1).f_code.co_filename.startswith(FOLDER):
                called.add(name)
            return function(*arguments, **options)

        public.add(name)
        monkeypatch.setattr(owner, attribute, record, raising=False)

    for kind in (*(getattr(kvorum, name) for name in CLASSES), triggers.DeadLetters):
        for name, method in list(methods_of(kind)):
            watch(kind, name, method, f"{kind.__name__}.{name}")
    for name in triggers.__all__:
        if inspect.isfunction(function := getattr(triggers, name)):
            watch(consumers, name, function, name)
    # ``add`` needs a codec that stores decimal numbers.
    monkeypatch.setattr(program, "ENCODINGS", program.ENCODINGS[:1])
    for table_type in dict.fromkeys(TYPES):
        failures = run_program(plan_with_every_step(table_type)).failures
        assert not failures
    missing = " ".join(sorted(public - called - NOT_MODELED))
    assert not missing, "write a step for these calls, or state a reason"
    assert not NOT_MODELED - (public - called), "these calls need no reason"


@pytest.mark.parametrize("name", CLASSES)
def test_asyncio_client_has_no_call_that_the_blocking_client_lacks(name):
    """The model runs the blocking client, which is generated from the asyncio client."""
    blocking = set(dir(getattr(kvorum, name))) | {"aclose", "asend", "athrow", "connect"}
    assert {method for method, _ in methods_of(getattr(kvorum, f"Async{name}"))} <= blocking


def test_every_exported_class_with_requests_is_covered():
    twins = {name.removeprefix("Async") for name in kvorum.__all__ if name.startswith("Async")}
    assert twins == set(CLASSES)

"""The API model passes and judges every parameter of the Python calls and of the data commands.

``tests/cluster/test_api_model.py`` does the same for HTTP. A reason is followed by patterns of
names; ``tests/support/api_model/parameters.py`` explains them.
"""

from functools import partial

import pytest

from tests.support.api_model.calls import ELEMENTS, NATIVE
from tests.support.api_model.encodings import GRANTS
from tests.support.api_model.parameters import CommandWatcher, PythonWatcher
from tests.support.api_model.simulated import run_program
from tests.support.api_model.tours import (
    COMMAND_KINDS,
    plan_tour,
    plan_tour_in_partition,
    plans_by_step,
)

pytestmark = pytest.mark.pure

PYTHON_NOT_PASSED = {
    "changes the membership, which the simulator's faults do and its checkers judge": (
        "Client.add_member, Client.change_member, Client.recover_topology, Client.clear_rollback, "
        "Client.spread_replicas"
    ),
    "is judged by the rights matrix, and by the simulator's checker of users": (
        "Client.users, Client.change_user"
    ),
    "shows the state of nodes, which the model must not know": (
        "Client.ping, Client.status, Client.statuses, Client.explain, Client.trace, "
        "Client.local_get_many, Client.list_aside, Client.discard_aside"
    ),
    "changes no data; tests/conformance runs it on real connections": "Client.close",
    "only accepts the result of an operator such as |=": "ElementTable.__setitem__",
    "is a step of the trigger's own loop, and not documented": (
        "DeadLetters.add, DeadLetters.check_known, DeadLetters.dequeue, DeadLetters.queued, "
        "DeadLetters.register, DeadLetters.remove, DeadLetters.select, DeadLetters.set_streak, "
        "DeadLetters.streak"
    ),
    "sends no request": "verify_webhook",
}
RETRY = "decides only how long a write waits for a failed node, and either outcome is allowed"
PYTHON_NOT_JUDGED = {
    RETRY: "*(retry)",
    "changes only the size of pages, which test_first_page.py checks": "*(first_page_size)",
}
COMMANDS_NOT_PASSED = {
    "selects the nodes to connect to, which the simulator replaces": "*(--nodes), *(--via)",
    "limits only how long a failing request or handler takes": (
        "kvorum get(--timeout), kvorum put(--timeout), kvorum add(--timeout), "
        "kvorum touch(--timeout), kvorum delete(--timeout), kvorum trigger(--timeout)"
    ),
    "needs a real HTTP server": (
        "kvorum trigger(--url), kvorum trigger(--secret-file), kvorum trigger(--allow-no-result)"
    ),
    "matters only while most owners are down": "*(--allow-incomplete)",
    "needs an import that was interrupted": "kvorum import(--from-start)",
    "only opens an encrypted backup, as in the commands for backups": "kvorum undo(--key-file)",
}
COMMANDS_NOT_JUDGED = {
    RETRY: "*(--retry)",
    "matters only while owners are down, which test_unavailable_owners.py checks": (
        "kvorum range(--sloppy)"
    ),
}
# The other tours use the default codec of sets and maps.
WITH_CODECS = {f"{one} of models": plan_tour(one, ["change"], encodings=GRANTS) for one in ELEMENTS}


def runs_of(plans, **options):
    def run(plan):
        return run_program(plan, **options).failures

    return {name: partial(run, plan) for name, plan in plans.items()}


def test_each_python_parameter_is_passed(monkeypatch):
    runs = runs_of({table_type: plan_tour(table_type) for table_type in NATIVE} | WITH_CODECS)
    PythonWatcher(monkeypatch).check_passed(PYTHON_NOT_PASSED, runs)


@pytest.mark.long
def test_each_python_parameter_is_judged(monkeypatch):
    watcher, runs = PythonWatcher(monkeypatch), runs_of(plans_by_step(NATIVE) | WITH_CODECS)
    watcher.check_judged(PYTHON_NOT_JUDGED, runs, watcher.check_passed(PYTHON_NOT_PASSED, runs))


@pytest.mark.long
def test_each_parameter_of_a_data_command_is_passed_and_judged(monkeypatch):
    watcher = CommandWatcher(monkeypatch)
    plans = plans_by_step(NATIVE, COMMAND_KINDS)
    # One of any two nodes owns the key, so ``--strict`` keeps a fallback node from being read.
    for node in (0, 1):
        plans[f"get without node {node}"] = plan_tour_in_partition(
            "lww", ["get"], "isolate", node, sloppy_reads=True
        )
    runs = runs_of(plans, uses_commands=True)
    watcher.check_judged(COMMANDS_NOT_JUDGED, runs, watcher.check_passed(COMMANDS_NOT_PASSED, runs))

"""The API model passes every parameter of the DynamoDB API, and notices if a node ignores one."""

from collections import Counter, defaultdict
from functools import partial
from unittest.mock import patch

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import Plan, PlannedWork, TablePlan
from kvorum.simulator.simulation import checker_of
from tests.simulation.mistakes.dynamodb_api import delete_item_ignores_its_condition
from tests.support.api_model.calls import Step
from tests.support.api_model.calls.all_steps import STEPS
from tests.support.api_model.dynamodb.all_exercises import EXERCISES
from tests.support.api_model.dynamodb.choices import Dealer
from tests.support.api_model.dynamodb.parameters import all_parameters, members_of, remove_parameter
from tests.support.api_model.dynamodb.session import Session
from tests.support.api_model.simulated import SimulatedProgram, run_program

NOT_PASSED = {
    # All tags fit into one response, which therefore has no token.
    "ListTagsOfResource.NextToken",
    # These operations have no parameters. They return an HTTP address, and constants.
    "DescribeEndpoints",
    "DescribeLimits",
}
# These parameters are passed, but no response depends on them.
WITHOUT_EFFECT = {
    # AWS supports only the type KMS.
    "CreateTable.SSESpecification.SSEType",
    "UpdateTable.SSESpecification.SSEType",
    # A second shard needs more than 1,024 partitions. The unit tests of streams have several.
    "DescribeStream.Limit",
    # The only type of filter selects a shard's children, and no shard has any.
    "DescribeStream.ShardFilter.Type",
    "DescribeStream.ShardFilter.ShardId",
}
# The SSEType that AWS does not support.
UNUSED_VALUES = {"AES256"}


def run_exercise(name, before_request, dice=0):
    """Run all rounds of an exercise in one session on a single node. Return the failures."""
    send, exercise = SimulatedProgram.dynamodb, EXERCISES[name]

    def intercept(program, client, operation, **request):
        before_request(operation, request)
        return send(program, client, operation, **request)

    def run(c):
        with patch.object(SimulatedProgram, "dynamodb", intercept):
            Session(c, Dealer(c.random)).run([exercise] * exercise.rounds)

    tables = tuple(TablePlan(table, 1, 1, Durability.ONE) for table in ("default", "dynamodb0"))
    work = (PlannedWork(0, 1, name, "dynamodb0", 0, dice),)
    with patch.dict(STEPS, {name: Step(run, ("dynamodb",), 1)}):
        plan = Plan(1, 1, 1, 2, tables, clients=1, dynamodb=True, work=work)
        # Other runs of the model have plain disks, and expect the refusal of encryption.
        plan.config = NodeConfig(disk_encryption="external")
        return run_program(plan).failures


def run_all_exercises():
    """Return how often each exercise passes each parameter, and the texts that members have had."""
    users, values = defaultdict(Counter), defaultdict(set)

    def record(exercise, operation, request):
        users[operation][exercise] += 1
        for name, structure, key in members_of(operation, request):
            users[name][exercise] += 1
            if isinstance(structure[key], str):
                values[key].add(structure[key])

    for exercise in EXERCISES:
        failures = run_exercise(exercise, partial(record, exercise))
        assert not failures, "\n".join([exercise, *failures])
    return dict(users), values


def test_each_parameter_is_passed_or_has_a_reason():
    """For a new parameter, extend an exercise in ``tests/support/api_model/dynamodb/``."""
    parameters, (users, values) = all_parameters(), run_all_exercises()
    assert parameters.keys() - users.keys() == NOT_PASSED
    unused = {
        value
        for name, choices in parameters.items()
        for value in set(choices) - values[name.rpartition(".")[2]]
    }
    assert unused == UNUSED_VALUES


def _is_noticed(parameter, users):
    for exercise, _ in users.most_common():
        if failures := run_exercise(exercise, partial(remove_parameter, parameter)):
            assert checker_of(failures[0]) in ("wrong response", "unexpected error"), failures
            return True
    return False


@pytest.mark.long
def test_model_notices_each_ignored_parameter():
    """The runs are those of the quick test above, so that test catches each of these mistakes."""
    users, _ = run_all_exercises()
    parameters = [name for name in all_parameters() if "." in name and name not in NOT_PASSED]
    assert set(parameters) >= WITHOUT_EFFECT
    judged = [name for name in parameters if name not in WITHOUT_EFFECT]
    assert [name for name in judged if not _is_noticed(name, users[name])] == []


@pytest.mark.pure
@pytest.mark.parametrize("dice", range(3))
def test_delete_item_that_ignores_its_condition_is_caught(dice, monkeypatch):
    """The first DeleteItem of the exercise has a condition that fails, whatever the seed."""
    delete_item_ignores_its_condition(monkeypatch)
    operations = []
    (failure,) = run_exercise("delete_item", lambda name, _: operations.append(name), dice)
    assert checker_of(failure) == "wrong response"
    assert operations.count("DeleteItem") == 1

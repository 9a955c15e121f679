"""No poll of a stream overlooks a change while owners change or catch up (``log_survey.py``).

Every node has a consumer of its own, which polls often. Whenever a response says that the stream is
at its end, that consumer must have all writes that were acknowledged before the poll.
"""

from dataclasses import replace
from random import Random

import pytest

from kvorum.features.atomic.log_survey import MUST_READ, LogSurveys
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.run import run_plan
from kvorum.simulator.workloads.dynamodb import DynamoWorkload
from kvorum.simulator.workloads.dynamodb_calls import STREAMED, TABLES, log_of
from kvorum.simulator.workloads.dynamodb_sdk import CallFailed, Sdk
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = [pytest.mark.long, pytest.mark.pure]

DURATION_US = 5 * SECOND
POLL_PAUSE_US = 40_000
MEMBERS_MAX = 7
CHECKER = "survey"


async def consume_at(member: int, workload: DynamoWorkload, sdk: Sdk, iterator: str) -> None:
    world, received = workload._world, set()
    sdk.members = [member]
    while not world.healed:
        await sdk.sleep(POLL_PAUSE_US)
        if member not in world.machines:
            continue
        began = sdk.now()
        try:
            page = await sdk.call("GetRecords", ShardIterator=iterator, ReportEnd=True)
        except CallFailed as failure:
            if failure.name == "TrimmedDataAccessException":
                world.fail(f"{CHECKER}: the position has left the log at member {member}")
            continue
        iterator = page["NextShardIterator"]
        for change in [record["dynamodb"] for record in page["Records"]]:
            # The images are cumulative, so only the last number shows which write this is.
            received.update(log_of(change.get("NewImage"))[-1:])
        if not page["IsAtEnd"]:
            continue
        world.count("ends reported" + ("" if world.ring.is_stable else " during moves"))
        for key, writes in workload.history.by_key.items():
            for write in writes if key.startswith(STREAMED) else ():
                if write.ended < began and write.number not in received:
                    world.fail(f"{CHECKER}: member {member} has reported the end without {write}")


@pytest.fixture(autouse=True)
def consumer_at_every_node(monkeypatch):
    run = DynamoWorkload.run

    def run_with_consumers(workload: DynamoWorkload) -> None:
        for member in range(1, MEMBERS_MAX + 1):
            sdk = workload._new_application(workload._world.add_client(True), SECOND)
            sdk.start(consume_at(member, workload, sdk, workload._iterator))
        run(workload)

    monkeypatch.setattr(DynamoWorkload, "run", run_with_consumers)


def draw_moves(seed: int) -> Plan:
    """Return a plan in which owners change, while some of them are cut off or crash."""
    random = Random(seed)
    change = random.choice(("join", "join", "leave", "replace_all", "power_loss_of_all"))
    members = 4 if change == "leave" else random.choice((3, 4))
    faults = [PlannedFault(SECOND // 5, change, seed, duration=SECOND // 5, dice=seed)]
    for _ in range(3):
        kind = random.choice(("halves", "halves", "isolate", "cut_pair", "pause", "power_loss"))
        at, duration = random.randrange(SECOND // 5, 3 * SECOND), random.randrange(2 * SECOND)
        nodes = random.randrange(MEMBERS_MAX), random.randrange(MEMBERS_MAX)
        faults.append(PlannedFault(at, kind, *nodes, duration, dice=random.getrandbits(30)))
    # Both tables share the logs, so that positions advance over the entries of the other table.
    duration = DURATION_US + 3 * SECOND * (change == "power_loss_of_all")
    work = [
        PlannedWork(random.randrange(duration), 1, "update", table, random.randrange(4), dice)
        for dice, table in enumerate(TABLES * 25, seed)
    ]
    plan = Plan(seed, members, 3, 8, (TablePlan("default", 2, 2, Durability.ONE),), dynamodb=True)
    return replace(
        plan,
        clients=1,
        keys=4,
        duration=duration,
        jitter=3_000,
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
        work=tuple(sorted(work, key=lambda call: call.at)),
    )


@pytest.mark.parametrize("seed", [1, 5, 7, 9, 11])
def test_polls_overlook_no_change_while_owners_change(seed):
    result = run_plan(draw_moves(seed))
    assert not result.failures
    assert result.counts["ends reported"] + result.counts["ends reported during moves"] > 20


def counts_future_and_former_owners(patch):
    def voting_logs(groups, first, count):
        logs = map(groups.loaded, range(first, first + count))
        return [log if log and log.is_readable and log.is_voting else None for log in logs]

    patch.setattr(RaftGroups, "voting_logs", voting_logs)


def trusts_one_owner_of_a_moving_partition(patch):
    combine = LogSurveys._combine

    def with_single_reports(surveys, query, responses):
        survey = combine(surveys, query, responses)
        for response in responses.values():
            for offset, count in enumerate(response.skippable):
                if count != MUST_READ and not surveys._core.ring.is_settled(query.first + offset):
                    survey.skippable[offset] = count
        return survey

    patch.setattr(LogSurveys, "_combine", with_single_reports)


def takes_a_survey_of_another_epoch_as_quiet(patch):
    on_query = LogSurveys.on_query

    def respond(surveys, member, query):
        response = on_query(surveys, member, query)
        if query.epoch != surveys._core.ring.epoch:
            response.skippable = [0] * len(query.positions)
        return response

    patch.setattr(LogSurveys, "on_query", respond)


@pytest.mark.parametrize(
    ("mistake", "first_seed"),
    [
        (counts_future_and_former_owners, 9),
        (trusts_one_owner_of_a_moving_partition, 1),
        (takes_a_survey_of_another_epoch_as_quiet, 9),
    ],
)
def test_checker_catches_the_mistake(mistake, first_seed, monkeypatch):
    mistake(monkeypatch)
    assert_checker_catches(mistake.__name__, draw_moves, CHECKER, first_seed)

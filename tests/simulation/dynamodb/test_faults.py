"""The DynamoDB API under faults, and mistakes that its checkers must catch."""

from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest

from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate_dynamodb import draw_dynamodb
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.plans.plan_file import read_plan, write_plan
from kvorum.simulator.run import Run, run_plan
from kvorum.simulator.workloads.dynamodb_calls import INDEXED, TABLES, appending
from kvorum.simulator.workloads.dynamodb_sdk import CallFailed, Sdk
from kvorum.simulator.workloads.dynamodb_tokens import EXPIRING
from tests.simulation.mistakes import dynamodb as mistakes
from tests.support.seeds import assert_seeds_pass
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = pytest.mark.long


def calm_plan(seed: int, kinds: list[str], duration: int = SECOND // 2) -> Plan:
    """Return a cheap plan without faults, in which calls of these kinds compete for two items."""
    random = Random(seed)
    work = [
        PlannedWork(random.randrange(duration), 1, kind, TABLES[number % 2], 0, seed + number)
        for number, kind in enumerate(kinds)
    ]
    plan = Plan(seed, 3, 3, 4, (TablePlan("default", 2, 2, Durability.ONE),), dynamodb=True)
    return replace(plan, clients=1, duration=duration, jitter=3_000, work=tuple(work))


def on_table(table: str, plan: Plan) -> Plan:
    return replace(plan, work=tuple(replace(work, table=table) for work in plan.work))


def with_outage(plan: Plan, *nodes: int) -> Plan:
    faults = [PlannedFault(plan.duration // 2, "kill", node, duration=SECOND) for node in nodes]
    return replace(plan, duration=2 * SECOND, faults=tuple(faults))


def draw_lost_unlocks(seed: int) -> Plan:
    return with_outage(on_table(EXPIRING, calm_plan(seed, ["issue"] * 30)), 1)


def draw_throttled(seed: int) -> Plan:
    return on_table(EXPIRING, calm_plan(seed, ["limit"] + ["issue"] * 20))


def draw_moving_items(seed: int) -> Plan:
    """Uneven delays let a write pass between a query's reads of an index entry and of its item."""
    plan = calm_plan(seed, ["update"] * 30 + ["job"] * 6 + ["query"] * 80, SECOND)
    return on_table(INDEXED, replace(plan, jitter=10_000))


PLANS = {
    mistakes.drops_an_item_that_moves_during_a_query: draw_moving_items,
    mistakes.needs_the_catalog_for_every_table: lambda seed: replace(
        calm_plan(seed, ["update"]), members=6
    ),
    mistakes.backfills_without_fences: lambda seed: on_table(
        INDEXED, calm_plan(seed, ["add_index"] + ["job"] * 20, SECOND)
    ),
    mistakes.writes_its_item_without_waiting_for_the_batch_of_claims: lambda seed: on_table(
        INDEXED, calm_plan(seed, ["job"] * 60)
    ),
    mistakes.accepts_writes_that_lack_the_time_to_live: lambda seed: on_table(
        EXPIRING, calm_plan(seed, ["enable_ttl"] + ["issue"] * 20, SECOND)
    ),
    mistakes.reports_a_batch_without_progress_as_a_success: lambda seed: with_outage(
        calm_plan(seed, ["batch_get"] * 10), 1, 2
    ),
    mistakes.expires_an_item_only_after_its_unlock: draw_lost_unlocks,
    mistakes.never_repeats_a_lost_unlock: draw_lost_unlocks,
    mistakes.throttles_unlocks: draw_throttled,
    mistakes.throttles_the_unlock_on_which_expiry_depends: draw_throttled,
}


def draw_for(mistake, seed: int) -> Plan:
    if mistake in PLANS:
        return PLANS[mistake](seed)
    if mistake is mistakes.applies_a_retried_call_again:
        return replace(calm_plan(seed, ["update"] * 10), client_timeout=20_000)
    if mistake is mistakes.reports_contention_as_a_conflict:
        return calm_plan(seed, ["update"] * 20, 1)
    if mistake is mistakes.reads_a_snapshot_only_once:
        return calm_plan(seed, ["transact"] * 10 + ["snapshot"] * 60)
    if mistake is mistakes.backfill_rewrites_no_items:
        plan = calm_plan(seed, ["update"])
        return replace(plan, work=(*plan.work, PlannedWork(plan.duration, 1, "add_index", INDEXED)))
    return calm_plan(seed, ["update", "transact", "query"] * 10, SECOND // 10)


def test_guarantees_hold_under_faults() -> None:
    assert_seeds_pass(draw_dynamodb, 8)


@pytest.mark.parametrize("seed", [2, 6, 8])
def test_queries_return_items_that_move(seed: int) -> None:
    assert not run_plan(draw_moving_items(seed)).failures


def test_contended_updates_of_an_index_key_all_succeed_with_few_requests() -> None:
    def run(count: int):
        plan = calm_plan(1, ["update"] * count, SECOND // 5)
        plan.work = tuple(replace(work, table=INDEXED) for work in plan.work)
        result = run_plan(plan)
        assert not result.failures
        assert result.counts["dynamodb update ok"] == count
        assert not result.counts["dynamodb ThrottlingException"]
        return result.counters["puts_ok"] + result.counters["puts_refused"]

    # An update needs one write, and a claim and a release in each of at most two indexes.
    assert run(101) - run(1) < 6 * 100


@pytest.mark.parametrize("seed", range(3))
def test_transactions_that_wait_for_each_other_all_commit(seed: int) -> None:
    plan = calm_plan(seed, [])
    run = Run(plan)
    run.world.start()
    run.world.schedule.run_until(SECOND)
    run._make_tables()
    for number in range(5):
        items = [{"Update": appending(f"{TABLES[key % 2]}/{key}", number)} for key in range(6)]
        sdk = Sdk(run.world, run.world.add_client(True))
        sdk.start(sdk.call("TransactWriteItems", TransactItems=items[:: (-1) ** number]))
    before = run.world.counts["dynamodb ok"]
    run.world.schedule.run_until(run.world.schedule.now + 3 * SECOND)
    assert run.world.counts["dynamodb ok"] - before == 5


@pytest.mark.long
def test_many_transactions_on_few_items_all_commit() -> None:
    run, random = Run(replace(calm_plan(1, []), delay=200, jitter=500, disk_delay=1_000)), Random(1)
    run.world.start()
    run.world.schedule.run_until(SECOND)
    run._make_tables()
    for number in range(24):
        keys = random.sample(range(10), 5)
        items = [{"Update": appending(f"{TABLES[0]}/{key}", number)} for key in keys]
        sdk = Sdk(run.world, run.world.add_client(True))
        sdk.start(sdk.call("TransactWriteItems", TransactItems=items))
    before = run.world.counts["dynamodb ok"]
    run.world.schedule.run_until(run.world.schedule.now + 3 * SECOND)
    assert run.world.counts["dynamodb ok"] - before == 24


@pytest.mark.long
def test_transactions_keep_committing_when_their_queue_outlasts_the_time_to_wait() -> None:
    def commits(clients: int) -> int:
        run = Run(replace(calm_plan(1, []), delay=8_000, jitter=2_000, disk_delay=30_000))
        world, random = run.world, Random(1)
        world.start()
        world.schedule.run_until(SECOND)
        run._make_tables()

        async def order(sdk: Sdk) -> None:
            while True:
                keys = random.sample(range(10), 5)
                items = [{"Update": appending(f"{TABLES[0]}/{key}", 1)} for key in keys]
                with suppress(CallFailed):
                    await sdk.call("TransactWriteItems", TransactItems=items)

        for _ in range(clients):
            sdk = Sdk(world, world.add_client(True))
            sdk.start(order(sdk))
        world.schedule.run_until(world.schedule.now + 5 * SECOND)
        before = world.counts["dynamodb ok"]
        world.schedule.run_until(world.schedule.now + 15 * SECOND)
        return world.counts["dynamodb ok"] - before

    assert 3 * commits(24) >= commits(2) > 0


def test_plan_file_repeats_the_run() -> None:
    plan = calm_plan(1, ["update", "transact", "job"])
    plan.work = tuple(sorted(plan.work, key=lambda work: work.at))
    assert run_plan(read_plan(write_plan(plan, []))).digest == run_plan(plan).digest


@pytest.mark.pure
@pytest.mark.parametrize("mistake", mistakes.MISTAKES)
def test_checker_catches_the_mistake(mistake, monkeypatch) -> None:
    mistake(monkeypatch)
    assert_checker_catches(
        mistake.__name__, lambda seed: draw_for(mistake, seed), mistakes.MISTAKES[mistake]
    )

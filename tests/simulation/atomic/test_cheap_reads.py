"""Reads that bypass leaders or skip tombstones, and mistakes in them that checkers must catch."""

from dataclasses import replace
from random import Random

import pytest

from kvorum.base.thresholds import DEAD_RANGE_RECORDS
from kvorum.dynamodb.operations.native_port import NativePort
from kvorum.features.atomic import replica_reads
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.ranges.range_read import RangePage
from kvorum.model.quorum import Durability
from kvorum.protocol.replicas import dead_ranges
from kvorum.simulator.plans.generate_dynamodb import draw_dynamodb
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.run import run_plan
from kvorum.simulator.simulation import checker_of
from kvorum.simulator.workloads.dynamodb import DynamoWorkload
from kvorum.simulator.workloads.dynamodb_calls import INDEXED, TABLES
from tests.support.plans import draw_ranges
from tests.support.seeds import assert_seeds_pass
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = [pytest.mark.long, pytest.mark.pure]


@pytest.fixture(autouse=True)
def skip_single_tombstones(monkeypatch):
    """Simulated tables are too small for the long runs of tombstones that nodes normally skip."""
    plan_probe = RangePage.plan_probe
    monkeypatch.setattr(DEAD_RANGE_RECORDS, "value", 1)
    monkeypatch.setattr(RangePage, "plan_probe", lambda page, core, _: plan_probe(page, core, True))


def draw_reads(seed: int) -> Plan:
    """Return a plan with many reads, during which one replica falls behind."""
    random = Random(seed)
    work = [
        PlannedWork(random.randrange(4 * SECOND), 1, kind, random.choice(TABLES), 0, seed + number)
        for number, kind in enumerate(["update", "query", "batch_get", "batch_get"] * 20)
    ]
    plan = Plan(seed, 3, 3, 2, (TablePlan("default", 2, 2, Durability.ONE),), dynamodb=True)
    plan.faults = (PlannedFault(2 * SECOND, "isolate", seed, duration=2 * SECOND),)
    return replace(plan, clients=1, keys=2, duration=4 * SECOND, jitter=3_000, work=tuple(work))


def reads_beneath_unapplied_entries(patch):
    patch.setattr(replica_reads, "has_unapplied_change", lambda *_: False)


def keeps_a_dead_range_after_a_write(patch):
    patch.setattr(dead_ranges._TableRanges, "on_write", lambda *_: None)


def survey_overlooks_the_last_change(patch):
    last_change_of = RaftLog.last_change_of
    patch.setattr(RaftLog, "last_change_of", lambda log, table: last_change_of(log, table) - 1)


def trusts_the_reader_alone(patch):
    patch.setattr(
        replica_reads.ReplicaReads,
        "_majorities",
        lambda reads, partitions: {partition: [reads._core.me] for partition in partitions},
    )


@pytest.mark.parametrize("draw", [draw_dynamodb, draw_ranges])
def test_guarantees_hold_under_faults_when_every_tombstone_is_skipped(draw):
    assert_seeds_pass(draw, 2)


@pytest.mark.parametrize(
    ("mistake", "checker"),
    [
        (reads_beneath_unapplied_entries, "item"),
        (trusts_the_reader_alone, "item"),
        (keeps_a_dead_range_after_a_write, "index"),
        (survey_overlooks_the_last_change, "stream"),
    ],
)
def test_checker_catches_the_mistake(mistake, checker, monkeypatch):
    mistake(monkeypatch)
    assert_checker_catches(mistake.__name__, draw_reads, checker)


def test_expired_items_leave_no_index_entries(monkeypatch):
    create_tables = DynamoWorkload.create_tables

    async def create_with_expired_items(workload, sdk):
        await create_tables(workload, sdk)
        expiry = {"Enabled": True, "AttributeName": "ends"}
        await sdk.call("UpdateTimeToLive", TableName=INDEXED, TimeToLiveSpecification=expiry)
        await sdk.sleep(2 * SECOND)
        created = (await sdk.call("DescribeTable", TableName=INDEXED))["Table"]["CreationDateTime"]
        for name in "abcdef":
            item = {"id": {"S": name}, "tag": {"N": "0"}, "ends": {"N": str(int(created))}}
            await sdk.call("PutItem", TableName=INDEXED, Item=item)
        await sdk.sleep(10 * SECOND)

    monkeypatch.setattr(DynamoWorkload, "create_tables", create_with_expired_items)
    plan = replace(draw_reads(1), faults=(), work=())
    assert not run_plan(plan).failures
    monkeypatch.setattr(NativePort, "_on_expiry", lambda *_: None)
    assert "left behind" in map(checker_of, run_plan(plan, until="left behind").failures)

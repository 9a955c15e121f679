"""Anti-entropy works in steps that stay close to the background budget."""

from itertools import product
from typing import Final

import pytest

from kvorum.base.thresholds import BULK_RECORDS_MIN
from kvorum.model.quorum import Durability
from kvorum.protocol.anti_entropy.merkle_diff import LEAVES_MAX, QUERY_COST, READ_ALLOWANCE_MIN, Row
from kvorum.protocol.anti_entropy.repair_batch import RepairBatch
from kvorum.protocol.anti_entropy.sessions import AntiEntropy, AntiEntropySession
from kvorum.protocol.background.scheduler import RECORD_RECEIVED, RUN_RECEIVED, BackgroundScheduler
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND, Distance, Plan, PlannedWork, TablePlan
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from tests.support.seeds import first_seed

RECORDS: Final = 300
EXCESS: Final = max(QUERY_COST + LEAVES_MAX // 4, QUERY_COST + READ_ALLOWANCE_MIN + 100)


def cluster_with_an_empty_replica(lacking: int) -> World:
    """Return a cluster of two nodes in which node ``lacking`` was down for all writes."""
    plan = Plan(
        seed=1,
        members=2,
        n=2,
        partitions=1,
        keys=RECORDS,
        value_bytes=400,
        tables=(TablePlan("default", 1, 1, Durability.ONE),),
    )
    world = World(plan, Trace())
    # Tell the checkers to expect refusals, because one node is down and some writes need both.
    world.start()
    client = world.add_client()
    world.schedule.run_until(2 * SECOND)
    world.machines[lacking].stop_clean()
    for number in range(RECORDS):
        work = PlannedWork(0, 1, "blind", "default", number, number)
        world.schedule.after(number * 1_000, client.work, work)
    world.schedule.run_until(world.schedule.now + SECOND)
    assert not world.busy
    return world


def run_until_converged(world: World) -> None:
    end = world.schedule.now + 30 * SECOND
    while world.checks.unequal() and world.schedule.now < end:
        world.schedule.run_until(world.schedule.now + SECOND)
    assert world.checks.unequal() == []
    assert world.failures == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("responder", "lists_keys", "in_runs"),
    [(2, False, True), (1, False, True), (1, False, False), (1, True, True)],
)
def test_anti_entropy_steps_stay_within_budget_whichever_node_sends(
    monkeypatch: pytest.MonkeyPatch, responder: int, lists_keys: bool, in_runs: bool
) -> None:
    if not in_runs:
        monkeypatch.setattr(BULK_RECORDS_MIN, "value", 2 * RECORDS + 1)
    world = cluster_with_an_empty_replica(1)
    if not lists_keys:
        world.process(2).node.anti_entropy.missed.forget_all(1)
    excess: list[int] = []
    # The number of records sent in runs (True) and one by one (False).
    sent = {True: 0, False: 0}
    real_step, real_ship = AntiEntropy.work_for, RepairBatch.add
    real_begin = AntiEntropy._begin_diff

    def begin_diff(self: AntiEntropy, session: AntiEntropySession) -> None:
        """Let only one of the nodes start comparisons."""
        if session.member == responder:
            real_begin(self, session)

    def work_for(self: AntiEntropy, allowance: int) -> int:
        cost = real_step(self, allowance)
        excess.append(cost - allowance)
        return cost

    def ship(self: RepairBatch, partition: int, rows: list[Row], generation: int) -> list[int]:
        sent[self.in_runs] += len(rows)
        return real_ship(self, partition, rows, generation)

    monkeypatch.setattr(AntiEntropy, "_begin_diff", begin_diff)
    monkeypatch.setattr(AntiEntropy, "work_for", work_for)
    monkeypatch.setattr(RepairBatch, "add", ship)
    world.machines[1].start()
    run_until_converged(world)
    assert sent[in_runs] > RECORDS // 2
    assert max(excess) < EXCESS


@pytest.mark.long
@pytest.mark.parametrize("lacking", [1, 2])
def test_receiving_records_uses_up_the_receivers_background_work_budget(
    monkeypatch: pytest.MonkeyPatch, lacking: int
) -> None:
    world = cluster_with_an_empty_replica(lacking)
    charged: dict[BackgroundScheduler, int] = {}
    real = BackgroundScheduler.charge

    def charge(self: BackgroundScheduler, units: int) -> None:
        if units:
            charged[self] = charged.get(self, 0) + units
        real(self, units)

    monkeypatch.setattr(BackgroundScheduler, "charge", charge)
    world.machines[lacking].start()
    run_until_converged(world)
    sent = world.process(3 - lacking).env.counters.exchange_sent
    assert sent > RECORDS * 3 // 4
    assert list(charged) == [world.process(lacking).node.background]
    (units,) = charged.values()
    assert sent * RUN_RECEIVED <= units <= sent * RECORD_RECEIVED, "some came in runs"


@pytest.mark.long
@pytest.mark.parametrize("seed", range(first_seed(), first_seed() + 2))
def test_records_written_during_a_network_partition_cross_regions_once(seed: int) -> None:
    """Both regions notice the difference while the other's first query is still in flight."""
    plan = Plan(
        seed=seed,
        members=2,
        n=1,
        partitions=1,
        keys=RECORDS,
        regions=("eu", "us"),
        distances=(Distance("eu", "us", 40_000),),
        tables=(TablePlan("default", 1, 1, Durability.ONE),),
    )
    world = World(plan, Trace())
    world.start()
    clients = {member: world.add_client() for member in (1, 2)}
    world.schedule.run_until(5 * SECOND)
    sides = [(1, clients[1].host), (2, clients[2].host)]
    cut = [pair for source, target in (sides, sides[::-1]) for pair in product(source, target)]
    world.network.cut(cut)
    world.schedule.run_until(10 * SECOND)
    for member, client in clients.items():
        for number in range(RECORDS):
            work = PlannedWork(0, 1, "blind", "default", number, member * RECORDS + number)
            world.schedule.after(number * 1_000, client.work, work)
    world.schedule.run_until(20 * SECOND)
    assert not world.busy
    world.network.heal(cut)
    run_until_converged(world)
    sent = [world.process(member).env.counters.exchange_sent for member in (1, 2)]
    is_known = 2 * RECORDS < sum(sent) <= 2.5 * RECORDS
    assert sum(sent) == 2 * RECORDS or world.exemptions.use(
        Exemption.RESENT_CONFLICTS.when(is_known)
    )

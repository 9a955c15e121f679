"""Pruning compares the local clock with those of several machines."""

from datetime import timedelta

import pytest

from kvorum.backup.continuous.periods import MICROSECOND, time_of
from kvorum.backup.pruning.clocks import CLOCK_TOLERANCE, clock_lead
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import SECOND, Plan, TablePlan
from kvorum.simulator.runtime.blocking_client import BlockingClient
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace

YEAR = timedelta(days=365)


@pytest.mark.parametrize("cores", [1, 2, 3])
def test_isolated_machine_does_not_confirm_its_own_wrong_clock(cores):
    servers = tuple(machine for machine in (1, 2, 3) for _ in range(cores))
    tables = (TablePlan("default", 2, 2, Durability.ONE),)
    plan = Plan(1, len(servers), 3, partitions=8, tables=tables, servers=servers)
    world = World(plan, Trace(), is_judged=False)
    wrong = [node for node in world.machines.values() if world.server_of(node.name) == 1]
    inside, members = {node.member for node in wrong}, world.machines
    world.network.cut([(a, b) for a in members for b in members if (a in inside) != (b in inside)])
    for node in wrong:
        node.skew = YEAR // MICROSECOND
    world.start()
    world.schedule.run_until(5 * SECOND)
    with BlockingClient(world.add_client(knows_all=True), SECOND, 60 * SECOND) as client:
        client.learn_topology()
        lead = clock_lead(client, lambda: time_of(wrong[0].wall()))
    world.stop()
    assert abs(lead - YEAR) < CLOCK_TOLERANCE

"""All nodes learn that an upgrade has finished, also in large clusters and in several regions."""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.keyspace import KEY_REVISION
from kvorum.model.quorum import Durability
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.simulator.plans.plan import SECOND, Plan, TablePlan
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace

TABLES = (TablePlan("default", 1, 1, Durability.ONE),)
PLANS = {
    "connections on demand": Plan(1, 16, 1, 2, TABLES, config=NodeConfig(mesh_members_max=1)),
    "two regions": Plan(1, 4, 2, 4, TABLES, regions=("eu", "eu", "us", "us")),
}


@pytest.mark.parametrize("layout", PLANS)
def test_upgrade_waits_for_the_last_node_and_is_then_known_everywhere(layout):
    world = World(PLANS[layout], Trace(False), is_judged=False)
    *others, last = machines = list(world.machines.values())

    def states_after(seconds, running):
        world.schedule.run_until(world.schedule.now + seconds * SECOND)
        nodes = [machine.process.node for machine in running]
        return {(one.is_upgraded, one.registry.live(DEFAULT_TABLE_ID).durability) for one in nodes}

    for machine in machines:
        machine.start()
    assert states_after(10, machines) == {(True, Durability.ONE)}
    for machine in machines:
        machine.process.node.store.delete(KEY_REVISION)  # As in a store of 0.8.0.
        assert machine.stop_clean()
    for machine in others:
        machine.start()
    assert states_after(10, others) == {(False, Durability.ONE)}
    last.start()
    assert states_after(10, machines) == {(True, Durability.QUORUM)}
    for machine in machines:
        machine.lose_power()
    last.start()
    assert states_after(0, [last]) == {(True, Durability.QUORUM)}

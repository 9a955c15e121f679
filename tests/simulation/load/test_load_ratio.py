"""The load ratio of simulated nodes, which are charged CPU time for each write that they store."""

from itertools import count

import pytest

from kvorum.base.config import NodeConfig
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import make_put
from kvorum.features.load import busy_meter, key_sampler
from kvorum.features.load.feature import LoadMonitor
from kvorum.model.quorum import Durability
from kvorum.simulator.faults.membership_changes import add_member
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Plan, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.runtime.process import SimulatedEnvironment
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace

pytestmark = pytest.mark.pure
PUT_US = 45_000  # Twenty puts a second keep three nodes 90% busy.


@pytest.fixture(autouse=True)
def costly_writes(monkeypatch):
    def cpu_time(env):
        return PUT_US * (env.counters.puts + env.counters.replica_puts - env.bulk_puts)

    monkeypatch.setattr(SimulatedEnvironment, "cpu_time", cpu_time)
    for module in (busy_meter, key_sampler):
        monkeypatch.setattr(module, "WINDOW_US", 5 * SECOND)


class Traffic:
    def __init__(self, members=3):
        tables = (TablePlan("default", 2, 2, Durability.ONE),)
        config = NodeConfig(replace_after_s=5)
        plan = Plan(seed=1, members=members, n=3, partitions=16, tables=tables, config=config)
        self.world = World(plan, Trace(), is_judged=False)
        self.world.start()
        self.wait(2 * SECOND)
        addresses = [Address(one.host, one.port) for one in self.world.ring.topology.members]
        self.client = SimulatedIoAdapter(self.world, FIRST_CLIENT, addresses, bytes(8), 10 * SECOND)
        self.client.call_session(lambda session: session.start())
        self.numbers = count()

    def wait(self, duration_us):
        self.world.schedule.run_until(self.world.schedule.now + duration_us)

    def scrape(self):
        return [process.node.feature(LoadMonitor).sizing() for process in self.world.running]

    def run(self, seconds, rate=20, hot_key=""):
        """Send puts, and return the distinct sizings of the first node, in order."""
        seen = {}
        for _ in range(seconds * rate):
            number = str(next(self.numbers))
            put = make_put("default", hot_key or number, b"v", sort_key=number)
            self.client.call_session(lambda session, put=put: session.submit(put))
            self.wait(SECOND // rate)
            seen[self.scrape()[0]] = None
        return list(seen)


def test_all_nodes_ask_for_growth_unless_the_load_is_one_key():
    traffic = Traffic()
    assert {sizing.ratio for sizing in traffic.run(12, hot_key="hot")} == {1}
    assert set(traffic.scrape()) == {(3, 3, "hot_key")}
    traffic.run(12)
    assert set(traffic.scrape()) == {(3, 5, "cpu")}


@pytest.mark.parametrize(("rate", "needed"), [(20, 5), (2, 3)])
def test_join_holds_the_ratio(rate, needed):
    traffic = Traffic()
    traffic.run(6, rate)
    add_member(traffic.world)
    traffic.world.schedule.run_until(
        traffic.world.schedule.now + SECOND,
        lambda: not traffic.world.process(1).node.ring.is_stable,
    )
    assert traffic.scrape()[0] == (4, 4, "rebalancing")
    assert traffic.run(20, rate)[-2:] == [(4, 4, "measuring"), (4, needed, "cpu")]


def test_region_does_not_shrink_while_a_node_refuses_requests():
    traffic = Traffic(members=4)
    traffic.world.process(2).node.env.counters.overloads += 1
    assert traffic.run(40, rate=1)[-2:] == [(4, 4, "overloaded"), (4, 3, "cpu")]


def test_dead_member_holds_the_ratio_only_until_it_is_replaced():
    traffic = Traffic(members=4)
    traffic.world.machines[4].kill()
    traffic.wait(3 * SECOND)
    assert set(traffic.scrape()) == {(3, 3, "member_down")}
    traffic.wait(40 * SECOND)
    traffic.run(12)
    assert len(traffic.world.ring.topology.members) == 4
    assert set(traffic.scrape()) == {(3, 5, "cpu")}


@pytest.mark.parametrize(("free_per_used", "disk"), [(0, 0), (1, 500), (3, 250)])
def test_disk_use_is_relative_to_the_known_free_space(monkeypatch, free_per_used, disk):
    node = Traffic().world.process(1).node
    engine = node.store.buffer.engine
    stats = engine.stats()._replace(used_bytes=1000)
    monkeypatch.setattr(engine, "stats", lambda: stats)
    monkeypatch.setattr(node.env, "resources", lambda: (0, free_per_used * 1000))
    assert node.status(0).load.disk == disk

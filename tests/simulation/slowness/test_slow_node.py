"""Tests on virtual time that one slow node does not set the latency of the cluster."""

from collections import Counter
from itertools import permutations
from random import Random

import pytest

from kvorum.client.net.addresses import Address
from kvorum.client.ops.control_requests import make_create_table
from kvorum.client.ops.requests import make_get, make_put
from kvorum.features import slow_peers
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Plan, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from tests.support.plans import draw_atomic
from tests.support.seeds import assert_seeds_pass

MEMBERS = (1, 2, 3)


class Traffic:
    """A cluster, and a client that sends 100 requests a second, half of them puts."""

    def __init__(self, resolution, members=3, through=0):
        tables = (TablePlan("default", 2, 2, Durability.ONE),)
        plan = Plan(
            seed=1,
            members=members,
            n=3,
            partitions=32,
            tables=tables,
            delay=100,
            jitter=100,
            disk_delay=500,
            steady=True,
        )
        self.world = World(plan, Trace(), is_judged=False)
        self.world.start()
        self.schedule, self.random = self.world.schedule, Random(1)
        self.wait(2)
        addresses = [Address(one.host, one.port) for one in self.world.ring.topology.members]
        if through:
            addresses = [addresses[through - 1]]
        self.client = SimulatedIoAdapter(self.world, FIRST_CLIENT, addresses, bytes(8), 10 * SECOND)
        self.client.session.routes.only_given = bool(through)
        self.client.call_session(lambda session: session.start())
        self.submit(make_create_table("t", {"resolution": resolution}))
        self.wait(1)
        self.run(3)

    def wait(self, seconds):
        self.schedule.run_until(self.schedule.now + int(seconds * SECOND))

    def submit(self, request):
        self.client.call_session(lambda session: session.submit(request))
        return request

    def pause_regularly(self, member, seconds, pause_us=50_000):
        machine, first = self.world.machines[member], self.schedule.now + member * 33_000
        for at in range(first, first + seconds * SECOND, 100_000):
            self.schedule.at(at, machine.pause)
            self.schedule.at(at + pause_us, machine.resume)

    def run(self, seconds):
        """Return the share of the requests that were not served within 10 ms."""
        served = []
        for _ in range(100 * seconds):
            key = f"key {self.random.randrange(1000)}"
            is_put = self.random.random() < 0.5
            request = self.submit(make_put("t", key, b"v") if is_put else get(key))
            self.schedule.after(10_000, lambda r=request: served.append(r.done and not r.error))
            self.wait(self.random.expovariate(100))
        return served.count(False) / len(served)

    def node(self, member):
        return self.world.process(member).node

    def leaderships(self):
        return [len(self.node(member).feature(AtomicTables).groups.leaders) for member in MEMBERS]

    def reported_slow(self):
        return {p.member for member in MEMBERS for p in self.node(member).status(0).peers if p.slow}

    def gets(self):
        return sum(self.node(member).env.counters.gets for member in MEMBERS)


def get(key):
    return make_get("t", key, b"", None, None)


@pytest.mark.long
def test_client_avoids_a_pausing_node_and_returns_when_it_has_recovered():
    traffic = Traffic("lww")
    traffic.pause_regularly(1, 30)
    # How many requests meet the first pauses, before the client has noticed them, is chance.
    assert traffic.run(1) <= 0.1
    assert traffic.run(29) == 0
    traffic.run(12)
    counters = traffic.node(1).env.counters
    before = counters.puts
    traffic.run(2)
    assert counters.puts - before > 15


@pytest.mark.parametrize(
    ("stalled", "stall_us"), [((2, 3), 40_000), ((2, 3), 110_000), ((2,), 200_000)]
)
@pytest.mark.long
def test_client_keeps_avoiding_a_pausing_node_after_stalls_of_the_others(stalled, stall_us):
    traffic = Traffic("lww")
    traffic.pause_regularly(1, 8)
    traffic.run(2)
    for member in stalled:
        machine = traffic.world.machines[member]
        for after_us in (100_000, 500_000):
            traffic.schedule.after(after_us, machine.pause)
            traffic.schedule.after(after_us + stall_us, machine.resume)
    traffic.run(1)
    assert traffic.run(2) == 0


@pytest.mark.parametrize("fault", ["pauses", "slow syncs"])
@pytest.mark.long
def test_slow_leader_hands_over_once_and_leads_again_when_it_has_recovered(fault):
    traffic = Traffic("atomic")
    balanced = traffic.leaderships()
    if fault == "pauses":
        traffic.pause_regularly(1, 22)
    else:
        traffic.world.machines[1].slowness = 100
    traffic.run(10)
    elections = [traffic.node(member).env.counters.log_leads for member in MEMBERS]
    assert traffic.run(10) <= 0.01
    assert (traffic.leaderships()[0], traffic.reported_slow()) == (0, {1})
    assert [traffic.node(member).env.counters.log_leads for member in MEMBERS] == elections
    traffic.world.machines[1].slowness = 1
    traffic.wait(50)
    assert (traffic.leaderships(), traffic.reported_slow()) == (balanced, set())


@pytest.mark.parametrize(("resolution", "members"), [("lww", 5), ("atomic", 3), ("atomic", 5)])
@pytest.mark.long
def test_forwarding_node_avoids_a_pausing_node(resolution, members):
    """The requests of the HTTP and DynamoDB APIs take this path."""
    traffic = Traffic(resolution, members, through=2)
    traffic.pause_regularly(1, 22)
    traffic.run(10)
    assert traffic.run(10) <= 0.01


def test_no_node_is_singled_out_if_all_are_equally_slow():
    traffic = Traffic("atomic")
    balanced = traffic.leaderships()
    for member in MEMBERS:
        traffic.pause_regularly(member, 15, 20_000)
    traffic.run(15)
    assert (traffic.leaderships(), traffic.reported_slow()) == (balanced, set())


def test_client_returns_to_its_nearest_node_if_the_others_are_even_slower():
    """Gets take 80 ms at the nearest node, and exceed the timeout of an attempt at the others."""
    traffic = Traffic("lww")
    for here, there in permutations((FIRST_CLIENT, *MEMBERS), 2):
        if {here, there} != {FIRST_CLIENT, 1}:
            traffic.world.network.path(here, there).distance = 40_000
    traffic.client.session.routes._nearest = [MEMBERS] * 32
    coordinators = Counter()
    for number in range(100):
        request = traffic.submit(get(f"key {number}"))
        while not request.done:
            traffic.wait(0.001)
        coordinators[request.outcome().coordinator] += 1
    assert coordinators[1] >= 90


def test_hedges_stay_within_their_budget():
    traffic = Traffic("lww")
    before = traffic.gets()
    traffic.world.machines[1].pause()
    requests = [traffic.submit(get(f"key {number}")) for number in range(75)]
    traffic.wait(0.09)
    traffic.world.machines[1].resume()
    traffic.wait(1)
    assert all(request.done and not request.error for request in requests)
    assert 0 < traffic.gets() - before - len(requests) <= 12


def test_write_does_not_overtake_an_earlier_write_that_waits_at_a_stalled_node():
    traffic = Traffic("lww")
    keys = [f"key {number}" for number in range(20)]
    traffic.world.machines[1].pause()
    for value in (b"first", b"second"):
        for key in keys:
            traffic.submit(make_put("t", key, value))
            traffic.submit(get(key))
        traffic.wait(0.03)
    traffic.world.machines[1].resume()
    traffic.wait(1)
    reads = [traffic.submit(get(key)) for key in keys]
    traffic.wait(1)
    assert {read.outcome().value for read in reads} == {b"second"}


@pytest.mark.long
def test_guarantees_hold_under_faults_while_slow_leaders_keep_handing_over(monkeypatch):
    """With these thresholds, ordinary jitter makes one node after another seem slow."""
    thresholds = {"OUTLIER_FACTOR": 1, "OUTLIER_MARGIN_US": 0, "SLOW_SCORE": 1}
    for name, value in (thresholds | {"RECOVERY_INTERVALS": 2}).items():
        monkeypatch.setattr(slow_peers, name, value)
    is_too_slow, verdicts = PrimaryRegion.is_too_slow_to_lead, []

    def recorded(region, partition):
        verdicts.append(is_too_slow(region, partition))
        return verdicts[-1]

    monkeypatch.setattr(PrimaryRegion, "is_too_slow_to_lead", recorded)
    assert_seeds_pass(draw_atomic, 5)
    assert sum(verdicts) >= 10

"""Requests to a cluster of several regions whose nodes have just been started by hand."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

import kvorum
from kvorum.protocol.replicas.new_region import NewRegion
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.run import run_plan
from kvorum.simulator.simulation import checker_of
from kvorum.testing import Cluster
from tests.support.plans import draw_home

pytestmark = pytest.mark.long

CALLS = {
    "put": lambda table: len(table.put("key", b"1", context=None).acks) >= 2,
    "set": lambda table: len(table.set("key", b"1").acks) >= 2,
    "get": lambda table: not table.get("key"),
    "range": lambda table: list(table.range("key")) == [],
    "keys": lambda table: list(table.keys()) == [],
}


@contextmanager
def starting_cluster(second_region_at_us: int, *further_regions: str) -> Iterator[Cluster]:
    """Start the region us later than the others. No node is told that the cluster is new."""
    cluster = Cluster(regions=("eu", "us", *further_regions))
    world = cluster._world

    def start() -> None:
        for machine in world.machines.values():
            machine.founding = False
            world.schedule.after(second_region_at_us * (machine.region == "us"), machine.start)

    world.start, cluster._settle = start, lambda at_once: None
    with cluster:
        cluster.sleep(0.1)
        yield cluster


@pytest.mark.filterwarnings("ignore::kvorum.IncompleteReadWarning")
@pytest.mark.parametrize("call", CALLS)
def test_first_request_waits_for_the_other_region(call):
    with starting_cluster(3 * SECOND) as cluster:
        assert CALLS[call](cluster.client().table("default"))
        assert 3 * SECOND < cluster.now < 5 * SECOND


@pytest.mark.parametrize("call", ["put", "get"])
def test_coordinator_waits_for_owners_that_reach_the_other_region_later(call):
    with starting_cluster(SECOND // 5) as cluster:
        world = cluster._world
        pairs = [(near, far) for near in (2, 3) for far in (4, 5, 6)]
        pairs += [pair[::-1] for pair in pairs]
        world.network.cut(pairs)
        world.schedule.after(SECOND, world.network.heal, pairs)
        client = kvorum.connect(cluster.address("a"), only_given=True)
        cluster.sleep(0.5)
        waiting = [bool(process.node.partitions.initializing) for process in world.running]
        assert waiting[:3] == [False, True, True]
        assert CALLS[call](client.table("default"))
        assert world.running[0].env.counters.puts_unknown == 0


def test_requests_are_refused_while_the_other_region_stays_down_and_wait_again_afterwards():
    with starting_cluster(30 * SECOND) as cluster:
        table = cluster.client().table("default")
        for call in ("put", "get", "set"):
            with pytest.raises(kvorum.QuorumNotMet, match="other regions"):
                CALLS[call](table)
        assert 5 * SECOND < cluster.now < 6 * SECOND
        while any(process.node.partitions.initializing for process in cluster._world.running):
            cluster.sleep(0.005)
        assert all(process.node.catch_up.count for process in cluster._world.running)
        assert CALLS["get"](table)


def test_three_new_regions_catch_up_without_waiting_for_a_routine_round():
    with starting_cluster(SECOND // 5, "asia") as cluster:
        cluster.sleep(2)
        assert [process.node.catch_up.count for process in cluster._world.running] == [0] * 9
        assert CALLS["get"](cluster.client().table("default"))


def early_requests():
    """Return a plan without faults in which the first requests find the owners initializing."""
    plan = draw_home(2039)
    plan.started_by_hand = True
    plan.faults, plan.points, plan.duration = (), (), 6_000_000
    plan.work = tuple(work for work in plan.work if work.at < 500_000)
    return plan


def test_no_early_request_is_refused():
    assert not run_plan(early_requests()).failures


@pytest.mark.pure
def test_checker_catches_a_new_region_that_refuses_requests(monkeypatch):
    monkeypatch.setattr(NewRegion, "delays_requests", False)
    assert "unavailable" in map(checker_of, run_plan(early_requests()).failures)

"""Raft elections are spread over time and come to an end, so that they do not delay requests."""

from functools import partial

import pytest

from kvorum import KvorumError
from kvorum.base.config import NodeConfig
from kvorum.protocol.health.conditions import Condition
from kvorum.protocol.replicas.actions import LEAD
from kvorum.simulator.checks.dynamodb.availability import owners_of
from kvorum.simulator.faults.membership_changes import add_member
from kvorum.simulator.plans.plan import Plan
from kvorum.testing import Cluster, cluster
from tests.support.scripts import NAMES, Stage

PARTITIONS = 128


@pytest.mark.long
def test_join_starts_few_elections_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster, "PARTITIONS_PER_NODE", PARTITIONS // 4)
    with Cluster() as nodes, nodes.client() as client:
        client.create_table("seats", resolution="atomic")
        client.table("seats").put_many((f"seat {number}", b"taken") for number in range(300))
        world, bursts = nodes._world, []
        add_member(world)
        for _ in range(15_000):
            before = {process: process.env.counters.log_claims for process in world.running}
            world.schedule.run_until(world.schedule.now + 1_000)
            bursts += [one.env.counters.log_claims - count for one, count in before.items()]
        assert world.ring.is_stable
        assert len(world.ring.partitions_of(4)) == PARTITIONS * 3 // 4
    assert 0 < max(bursts) <= 8
    # A move has three steps, and each may need one election.
    assert sum(bursts) <= 3 * len(world.ring.partitions_of(4))


def cut_link_between_first_owners(stage: Stage) -> tuple[int, ...]:
    """Break the link between the leader of the item ``k`` and the next owner. Return the owners."""
    stage.play("cluster a b c d n=3 dynamodb=items", "item a k", "pass 3s")
    owners = owners_of(stage.world, stage.dynamodb.storage, b"k")
    stage.play(f"cut {NAMES[owners[0] - 1]} {NAMES[owners[1] - 1]}", "pass 20s")
    return owners


def slowest_put_us(stage: Stage, member: int) -> int:
    durations = []
    for _ in range(10):
        began = stage.world.schedule.now
        stage.dynamodb.put(member, "k")
        durations.append(stage.world.schedule.now - began)
        stage.play("pass 300ms")
    return max(durations)


def test_one_broken_link_delays_no_put_through_any_node() -> None:
    stage = Stage()
    cut_link_between_first_owners(stage)
    assert max(slowest_put_us(stage, member) for member in stage.world.machines) < 100_000


def test_owner_behind_a_broken_link_is_not_delayed_by_the_death_of_the_leader() -> None:
    stage = Stage()
    leader, cut_off, _ = cut_link_between_first_owners(stage)
    slowest_put_us(stage, cut_off)
    stage.play("pass 20s", f"kill {NAMES[leader - 1]}")
    assert slowest_put_us(stage, cut_off) < 500_000


def test_owner_behind_a_broken_link_finds_another_relay_without_backoff() -> None:
    stage = Stage()
    stage.play("cluster a b c d e n=5 dynamodb=items", "item a k", "pass 3s")
    leader, cut_off, *others = owners_of(stage.world, stage.dynamodb.storage, b"k")
    stage.play(f"cut {NAMES[leader - 1]} {NAMES[cut_off - 1]}", "pass 20s")
    slowest_put_us(stage, cut_off)
    for relay in others:
        stage.play("pass 15s", f"kill {NAMES[relay - 1]}")
        assert slowest_put_us(stage, cut_off) < 500_000
        stage.play(f"start {NAMES[relay - 1]}")


def test_elections_end_although_a_sync_takes_longer_than_their_shortest_timeout() -> None:
    with Cluster() as nodes, nodes.client(timeout_seconds=30) as client:
        client.create_table("seats", resolution="atomic")
        world = nodes._world
        world.plan.disk_delay = 400_000

        def elections_after(seconds: int) -> int:
            nodes.sleep(seconds)
            return sum(process.env.counters.log_claims for process in world.running)

        nodes.kill("a")
        client.table("seats").put_many((f"seat {number}", b"taken") for number in range(20))
        nodes.start("a")  # The other nodes hand its partitions back.
        assert 0 < elections_after(20) == elections_after(10)


def slowest_request_during_a_refill_ms(size: int, has_leaders: bool) -> int:
    with Cluster(size) as nodes, nodes.client(timeout_seconds=10) as client:
        client.create_table("seats", resolution="atomic")
        world, seats = nodes._world, client.table("seats")
        seats.put_many((f"seat {number}", b"free") for number in range(8))
        if not has_leaders:
            nodes.kill("bc")
            nodes.start("bc")
        nodes.kill("a")
        world.machines[1].wipe()
        nodes.start("a", at_once=True)
        for process in world.running:  # The refill makes no progress, as if it were very large.
            process.node.anti_entropy.sessions.clear()
        nodes.sleep(3)
        slowest_us = 0
        for number in range(20):
            began = nodes.now
            seats.set(f"seat {number}", b"taken")
            assert seats.get(f"seat {number}").value == b"taken"
            slowest_us = max(slowest_us, nodes.now - began)
        assert any(world.machines[1].process.node.partitions.behind)
    return slowest_us // 1000


@pytest.mark.parametrize("has_leaders", [True, False])
@pytest.mark.parametrize("size", [3, 5])
def test_requests_do_not_wait_for_a_node_that_refills(size: int, has_leaders: bool) -> None:
    assert slowest_request_during_a_refill_ms(size, has_leaders) < 100


@pytest.mark.pure
def test_requests_wait_if_a_node_that_refills_holds_them(monkeypatch: pytest.MonkeyPatch) -> None:
    forbids, text = Condition.REFILLING.value
    monkeypatch.setattr(Condition.REFILLING, "_value_", (forbids & ~LEAD, text))
    assert slowest_request_during_a_refill_ms(3, True) > 1000


def test_partition_moves_back_to_the_only_node_that_has_its_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    config = NodeConfig(peer_dead_timeout_ms=1500, replace_after_s=2)
    monkeypatch.setattr(cluster, "Plan", partial(Plan, config=config))
    with Cluster(4) as nodes, nodes.client(timeout_seconds=1) as client:
        client.create_table("seats", resolution="atomic")
        world, seats = nodes._world, client.table("seats")
        nodes.sleep(3)  # Until the topology has three voters.
        nodes.partition("a", "bcd")
        for key in "xyz":  # Node a creates logs for these requests, but cannot replicate them.
            with pytest.raises(KvorumError):
                seats.put(key, b"taken")
        nodes.sleep(20)
        assert not world.ring.partitions_of(1)
        nodes.heal(at_once=True)
        nodes.sleep(20)
        assert world.ring.partitions_of(1)
        assert world.ring.is_stable

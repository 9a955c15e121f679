"""Joins, leaves and refills wait for no timers, waste few queries, and report their progress."""

from statistics import median
from typing import Final

import pytest

import kvorum
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.simulator.faults.membership_changes import add_member, decommission
from kvorum.status.rebalance_progress import moves_of, moves_text
from kvorum.testing import Cluster
from tests.support.mentions import assert_mentions
from tests.support.moves import MovingCluster, count_queries

pytestmark = [pytest.mark.long, pytest.mark.pure]

RECORDS: Final = 10_000


def test_empty_cluster_grows_and_shrinks_within_a_second():
    cluster = MovingCluster(0, partitions=1024)
    assert cluster.join() < 1
    assert cluster.leave() < 1


@pytest.mark.parametrize(("per_second", "batch"), [(200, 1), (4, 100)])
def test_writes_do_not_slow_down_moves(per_second, batch):
    cluster = MovingCluster(RECORDS)
    cluster.keep_writing(per_second, batch)
    cluster.sleep(1)
    assert max(cluster.refill(), cluster.join(), cluster.leave()) < 2


def test_forwarded_atomic_writes_need_no_retry_during_moves():
    """The DynamoDB API would pass an unknown outcome on to its caller as an error."""
    with Cluster(seed=1) as nodes, kvorum.connect(nodes.address("a"), only_given=True) as client:
        client.create_table("seats", resolution="atomic")
        world, seats = nodes._world, client.table("seats")

        def write_until(has_moved):
            while not has_moved():
                seats.put_many({f"seat {number}": b"taken" for number in range(20)})

        add_member(world)
        write_until(lambda: world.ring.is_stable and world.ring.partitions_of(4))
        decommission(world, world.machines[4])
        write_until(lambda: len(world.running) == 3)
        assert world.process(1).env.counters.forwarded > 0
        assert [process.env.counters.puts_unknown for process in world.running] == [0, 0, 0]


def test_leave_does_not_wait_for_routine_diffs():
    """They cannot count for the move, because they began in an earlier epoch."""
    cluster = MovingCluster(RECORDS // 10)
    cluster.join()
    cluster.sleep(3)
    for process in cluster.world.running:
        anti_entropy = process.node.anti_entropy
        for session in anti_entropy.sessions.values():
            anti_entropy._begin_diff(session)
            session.diff.waiting = True  # Stands for a diff that takes long.
    assert cluster.leave() < 1


def test_new_node_receives_each_record_once_with_few_useless_queries(monkeypatch):
    queries, cluster = count_queries(monkeypatch), MovingCluster(RECORDS)
    cluster.join()
    new = cluster.world.process(4)
    assert new.env.counters.exchange_received == new.node.status(0).records
    assert queries["useless"] < queries["moved"] / 4


def test_long_move_reports_true_sizes_and_estimates():
    cluster = MovingCluster(RECORDS)
    world = cluster.world
    world.plan.unit_cost = 300
    cluster.keep_writing(2)

    def check_size():
        counter = world.process(1).node.tables.counting
        counter.count(lambda: None)
        world.process(1).wake(world.schedule.now)
        cluster.run_until(lambda: not counter.busy)
        [(_, records, _)] = counter.sizes_of(
            [world.process(1).node.registry.live(DEFAULT_TABLE_ID)]
        )
        assert records == pytest.approx(RECORDS + len(cluster.puts), rel=0.04)

    add_member(world)
    cluster.sleep(2)
    estimates, received = [], {}
    while not cluster.has_settled(4):
        check_size()
        statuses = {process.node.name: process.node.status(0) for process in world.running}
        moves = moves_of(world.ring.topology, statuses)
        received[world.schedule.now / 1e6] = world.process(4).env.counters.exchange_received
        if moves.receiving and moves.seconds:
            estimates.append((world.schedule.now / 1e6, moves.seconds))
            assert_mentions(moves_text(moves), "left, limited by the")
        cluster.sleep(0.5)
    # The estimate covers the transfer. Status reports the verification after it separately. That
    # verification can still fetch a record that a client has just written, so the last few records
    # do not count.
    nearly_all = 0.999 * max(received.values())
    transferred_at = min(at for at, count in received.items() if count >= nearly_all)
    # The rate varies, so a single estimate says little.
    ratios = [left / (transferred_at - at) for at, left in estimates if transferred_at - at > 3]
    assert len(ratios) > 10
    assert median(ratios) == pytest.approx(1, rel=0.5)

    decommission(world, world.machines[4])
    while not cluster.has_settled(3):
        check_size()
        cluster.sleep(0.5)

"""A backup does without a machine only if no older release can have left a write on it alone."""

from dataclasses import replace

import pytest

from kvorum.backup.creation.create import make_backup
from kvorum.base.config import NodeConfig
from kvorum.model.quorum import Durability
from kvorum.protocol.health.older_writes import OlderWrites
from kvorum.protocol.requests.replica_set import ReplicaSet
from kvorum.simulator.plans.plan import SECOND, Plan, TablePlan
from kvorum.simulator.runtime.blocking_client import BlockingClient
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace

pytestmark = [pytest.mark.long, pytest.mark.pure]

PLAN = Plan(
    1,
    6,
    3,
    4,
    (TablePlan("default", 2, 2, Durability.QUORUM),),
    config=NodeConfig(reconnect_last_ms=500),
    servers=(1, 1, 2, 2, 3, 3),
)
LAST_MACHINE = (5, 6)
LINKS = [way for a in range(1, 5) for b in LAST_MACHINE for way in ((a, b), (b, a))]


def wait(world, seconds=3):
    world.schedule.run_until(world.schedule.now + seconds * SECOND)


def started(plan=PLAN):
    world = World(plan, Trace(), is_judged=False)
    world.start()
    wait(world)
    return world


def client_of(world, only=0):
    client = BlockingClient(world.add_client(True, only), 5 * SECOND, 600 * SECOND)
    client.learn_topology()
    return client


def restart(world, members):
    for member in members:
        world.machines[member].stop_clean()
    wait(world, 1)
    for member in members:
        world.machines[member].start()
    wait(world)


def is_complete_without_last_machine(world, folder):
    for member in LAST_MACHINE:
        world.machines[member].kill()
    with client_of(world) as client:
        return make_backup(client, folder, "", True)[1].is_complete


def as_older_release(patch):
    """Make puts count nodes, and make nodes neither send nor store the flag of their marks."""
    patch.setattr(ReplicaSet, "set_machines", lambda *_: None)
    patch.setattr(OlderWrites, "_publish", lambda _: None)


@pytest.mark.parametrize("is_reconnected", [False, True])
def test_write_of_an_older_release_on_one_machine_keeps_the_backup_incomplete(
    is_reconnected, tmp_path
):
    with pytest.MonkeyPatch.context() as patch:
        as_older_release(patch)
        world = started()
        world.network.cut(LINKS)
        wait(world)
        with client_of(world, LAST_MACHINE[0]) as client:
            acks = client.table("default").put("order", b"paid").acks
        assert sorted(ack.member for ack in acks) == list(LAST_MACHINE)
    restart(world, world.machines)
    if is_reconnected:
        world.network.heal(LINKS)
        wait(world, 15)
    assert is_complete_without_last_machine(world, tmp_path) == is_reconnected


def test_node_with_an_undelivered_hint_is_not_cleared_after_an_upgrade():
    with pytest.MonkeyPatch.context() as patch:
        as_older_release(patch)
        world = started()
        world.machines[1].kill()
        with client_of(world, 3) as client:
            client.table("default").put_many({f"k{number}": b"" for number in range(16)})
        wait(world)
    restart(world, range(2, 7))
    nodes = [process.node for process in world.running]
    with_hints = {node.me for node in nodes if node.hints.count}
    report = nodes[-1].rollbacks.older_writes.report()
    assert {node.me for node in nodes if not report[node.me]} == with_hints != set()


def test_node_that_reports_nothing_makes_the_backup_count_nodes(tmp_path, monkeypatch):
    world = started()
    monkeypatch.setattr(world.machines[1].process.node.rollbacks.older_writes, "report", dict)
    assert not is_complete_without_last_machine(world, tmp_path)


def test_upgraded_cluster_whose_replicas_share_machines_counts_nodes():
    with pytest.MonkeyPatch.context() as patch:
        as_older_release(patch)
        world = started(replace(PLAN, partitions=16, placed_by_node=True))
    restart(world, world.machines)
    assert set(world.running[0].node.rollbacks.older_writes.report().values()) == {False}

"""A machine with several nodes fails like a single node, and older clusters are corrected."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

import kvorum
from kvorum.base.config import NodeConfig
from kvorum.errors import TRANSIENT_ERRORS
from kvorum.features.rebalancing import transitions
from kvorum.model.cluster.topology import Topology
from kvorum.model.placement.machine_spread import crowded_partitions
from kvorum.model.placement.span_floor import SpanFloor
from kvorum.model.quorum import Durability
from kvorum.protocol.requests.replica_set import ReplicaSet
from kvorum.simulator.plans.generate_machines import draw_machines
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.run import run_plan, run_seed
from kvorum.simulator.simulation import World, checker_of
from kvorum.simulator.trace import Trace
from kvorum.testing import Cluster
from kvorum.testing import cluster as cluster_module
from tests.simulation.mistakes.core import Patch
from tests.support.command_line import Terminal, connect_commands_to
from tests.support.mentions import assert_mentions
from tests.support.seeds import first_seed
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = pytest.mark.long

THREE_PAIRS = (1, 1, 2, 2, 3, 3)
QUICK = NodeConfig(replace_after_s=3, probe_interval_ms=500, peer_dead_timeout_ms=1_500)
KEYS = [f"k{number}" for number in range(24)]


def test_guarantees_hold_when_machines_fail() -> None:
    for seed in range(first_seed(), first_seed() + 3):
        result = run_plan(draw_machines(seed))
        assert not result.failures, "\n".join([*result.failures, f"draw_machines({seed})"])


# Deliberate mistakes.


@pytest.mark.pure
def test_join_before_the_spread_moves_no_partition_to_fewer_machines(monkeypatch: Patch) -> None:
    """The join would otherwise move a partition's last other replica to the machine with two."""
    assert draw_machines(93000002).placed_by_node
    assert not run_seed(93000002, draw_machines).failures
    monkeypatch.setattr(SpanFloor, "excluded", lambda *_: [])
    monkeypatch.setattr(SpanFloor, "is_kept", lambda *_: True)
    assert "crowded" in map(checker_of, run_seed(93000002, draw_machines).failures)


@pytest.mark.long
@pytest.mark.parametrize("seed", [93000818, 93000864, 93000990])
def test_seed_with_a_hidden_generation_or_a_late_leave_passes(seed: int) -> None:
    assert not run_seed(seed, draw_machines).failures


def draw_cut_off_machine(seed: int) -> Plan:
    """Generate a plan in which clients write to a machine that is cut off and then destroyed."""
    tables = (TablePlan("default", 2, 2, Durability.QUORUM),)
    plan = Plan(seed, 6, 3, 4, tables, config=QUICK, servers=THREE_PAIRS, clients=8, keys=24)
    plan.duration, plan.only_given, plan.inside = 7 * SECOND, True, False
    plan.faults = (
        PlannedFault(0, "isolate_server", 3, duration=7 * SECOND),
        PlannedFault(6 * SECOND, "wiped_server", 3, duration=SECOND),
    )
    plan.work = tuple(PlannedWork(2 * SECOND, key, "blind", "default", key) for key in range(24))
    return plan


def counts_nodes_instead_of_machines(patch: Patch) -> None:
    patch.setattr(ReplicaSet, "set_machines", lambda *_: None)


def rebuilds_a_dead_machine_on_the_others(patch: Patch) -> None:
    patch.setattr(transitions, "_awaited", lambda *_: [])


def test_machine_that_is_cut_off_and_then_destroyed_takes_no_write_with_it() -> None:
    result = run_plan(draw_cut_off_machine(1))
    assert (result.failures, result.outside_promise) == ([], 0)


@pytest.mark.pure
@pytest.mark.parametrize(
    ("mistake", "checker"),
    [
        (counts_nodes_instead_of_machines, "machine lost"),
        (counts_nodes_instead_of_machines, "one machine"),
        (rebuilds_a_dead_machine_on_the_others, "crowded"),
    ],
)
def test_checker_catches_a_rule_that_counts_nodes(
    mistake: Any, checker: str, monkeypatch: Patch
) -> None:
    mistake(monkeypatch)
    name = f"{mistake.__name__}-{checker.replace(' ', '-')}"
    assert_checker_catches(name, draw_cut_off_machine, checker)


# Scenarios.


@contextmanager
def cluster_with(patch: Patch, nodes: int, **fields: Any) -> Iterator[Cluster]:
    """Run a simulated cluster whose plan has these fields."""
    fields = {"config": QUICK, "partitions": 16, **fields}
    patch.setattr(cluster_module, "Plan", lambda **given: replace(Plan(**given), **fields))
    with Cluster(nodes) as cluster:
        yield cluster


def owners_of(topology: Topology) -> list[tuple[int, ...]]:
    return [entry.next_owners or entry.owners for entry in topology.partitions]


def assert_serves_all_keys(client: kvorum.Client, value: bytes, sloppy: bool = False) -> None:
    table = client.table("default")
    for key in KEYS:
        table.set(key, value)
        assert value in table.get(key, sloppy=sloppy or None).values


@pytest.mark.parametrize("zones", [(), ("north", "south", "west")], ids=["no zones", "zones"])
@pytest.mark.parametrize("down", ["ab", "ad"], ids=["different zones", "one zone"])
def test_six_machines_serve_all_keys_with_two_of_them_down(
    zones: tuple[str, ...], down: str, monkeypatch: Patch
) -> None:
    with cluster_with(monkeypatch, 6, zones=zones) as cluster, cluster.client("f") as client:
        cluster.kill(down)
        # Two owners of a key can be down, unless both nodes are in one zone.
        assert_serves_all_keys(client, b"at once", sloppy=not (zones and down == "ad"))
        cluster.sleep(10)
        # Nodes a and b are a majority of the voters, so nothing can replace them.
        assert_serves_all_keys(client, b"after replace_after_s", sloppy=down == "ab")


def refused_reads(table: kvorum.Table[bytes], value: bytes, **options: Any) -> int:
    """Count the keys whose reads are refused. All other keys must have this value."""
    results = table.get_many(KEYS, return_exceptions=True, **options)
    values = [one.value for one in results if not isinstance(one, TRANSIENT_ERRORS)]
    assert values == [value] * len(values)
    return len(KEYS) - len(values)


@pytest.mark.parametrize("fault", [Cluster.kill, Cluster.pause, Cluster.partition])
@pytest.mark.parametrize("cores", [2, 4])
def test_one_of_two_machines_serves_all_reads_and_no_write(
    cores: int, fault: Any, monkeypatch: Patch
) -> None:
    with cluster_with(monkeypatch, 2 * cores, servers=(1,) * cores + (2,) * cores) as cluster:
        table = cluster.client().table("default")
        table.put_many(dict.fromkeys(KEYS, b"kept"))
        fault(cluster, "abcdefgh"[cores : 2 * cores])
        assert refused_reads(table, b"kept") == 0
        puts = table.put_many(dict.fromkeys(KEYS, b"refused"), return_exceptions=True)
        assert all(isinstance(one, TRANSIENT_ERRORS) for one in puts)


def test_one_of_two_machines_is_no_quorum_without_an_owner(monkeypatch: Patch) -> None:
    with cluster_with(monkeypatch, 6, servers=(1, 1, 1, 2, 2, 2)) as cluster:
        table = cluster.client().table("default")
        table.put_many(dict.fromkeys(KEYS, b"kept"))
        cluster.kill("cdef")
        assert 0 < refused_reads(table, b"kept") < len(KEYS)


def test_one_of_two_machines_is_no_quorum_without_all_its_owners(monkeypatch: Patch) -> None:
    with cluster_with(monkeypatch, 4, servers=(1, 1, 2, 2)) as cluster:
        cluster.kill("b")
        cluster.client("a").table("default").set_many(dict.fromkeys(KEYS, b"kept"))
        cluster.kill("ac", at_once=True)
        cluster.start("b", at_once=True)
        cluster.sleep(10)
        assert 0 < refused_reads(cluster.client("b").table("default"), b"kept") < len(KEYS)


def test_one_of_two_machines_is_no_quorum_for_r_3_and_w_1(monkeypatch: Patch) -> None:
    with cluster_with(monkeypatch, 6, servers=(1, 1, 1, 2, 2, 2)) as cluster:
        cluster.client().create_table("carts", r=3, w=1)
        cluster.partition("abc")
        cluster.client("d").table("carts").put_many(dict.fromkeys(KEYS, b"new"))
        table = cluster.client().table("carts")
        assert refused_reads(table, b"new") == len(KEYS)
        assert all(table.set(key, b"other").partial_read for key in KEYS)


def test_owner_and_fallback_of_one_machine_are_no_quorum_if_there_is_a_third_machine(
    monkeypatch: Patch,
) -> None:
    """An older release has put the owners on two machines. The third accepts hints."""
    fields = {"servers": THREE_PAIRS, "placed_by_node": True, "config": NodeConfig()}
    with cluster_with(monkeypatch, 6, **fields) as cluster:
        assert crowded_partitions(cluster.client().learn_topology())
        cluster.partition("ab", at_once=True)
        cluster.sleep(5)
        cluster.client("f").table("default").put_many(dict.fromkeys(KEYS, b"new"))
        results = cluster.client().table("default").get_many(KEYS, return_exceptions=True)
        assert not any(isinstance(one, kvorum.Found) and one.fallback_read for one in results)


def test_three_machines_wait_for_a_dead_one_and_survive_a_further_node(monkeypatch: Patch) -> None:
    with (
        cluster_with(monkeypatch, 6, servers=THREE_PAIRS) as cluster,
        cluster.client("f") as client,
    ):
        cluster.sleep(3)
        before = client.learn_topology()
        cluster.kill("ab")
        cluster.sleep(10)
        after = client.learn_topology()
        assert owners_of(after) == owners_of(before)
        # The machine keeps its vote, which passes to b if a is declared dead first.
        assert after.voters in ((1, 3, 5), (2, 3, 5))
        cluster.kill("c")
        assert_serves_all_keys(client, b"with three nodes down", sloppy=True)


def test_dead_machine_is_forgotten_as_a_whole_once_a_fourth_has_its_replicas(
    monkeypatch: Patch,
) -> None:
    config = NodeConfig(replace_after_s=2, forget_after_s=4, peer_dead_timeout_ms=5_000)
    servers = (1, 2, 3, 4, 4)
    with cluster_with(monkeypatch, 5, servers=servers, config=config) as cluster:
        client = cluster.client()
        assert_serves_all_keys(client, b"kept")
        cluster.kill("de")
        cluster.sleep(40)
        topology = client.learn_topology()
        assert [member.name for member in topology.members] == ["a", "b", "c"]
        assert_mentions(topology.history[-1].why, "d is given up", "e is given up")
        assert all(client.table("default").get(key, r=3).value == b"kept" for key in KEYS)


def test_older_cluster_moves_its_voters_by_itself_and_its_replicas_on_command(
    monkeypatch: Patch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    servers = (1, 1, 1, 2, 2, 3, 3)
    with monkeypatch.context() as older:
        # Until the upgrade, the voters stay as the initial topology has them.
        older.setattr(transitions, "choose_voters", lambda *_: (1, 2, 3))
        older.setattr(
            "kvorum.features.rebalancing.next_topology.spread_voters", lambda *_: (1, 2, 3)
        )
        with cluster_with(monkeypatch, 7, servers=servers, placed_by_node=True) as cluster:
            client, terminal = cluster.client(), Terminal(capfdbinary)
            connect_commands_to(cluster, monkeypatch)
            assert_serves_all_keys(client, b"old")
            cluster.sleep(3)
            before = client.learn_topology()
            assert before.voters == (1, 2, 3)
            older.undo()
            cluster.sleep(10)
            upgraded = client.learn_topology()
            assert (upgraded.voters, owners_of(upgraded)) == ((1, 4, 6), owners_of(before))

            assert terminal.run("status") == 0
            assert_mentions(
                terminal.stderr, f"{crowded_partitions(before)} partitions", "kvorum spread"
            )
            assert terminal.run("spread", "--dry-run", "--json") == 0
            assert terminal.document()["copies_to_move"] >= crowded_partitions(before) > 0
            assert owners_of(client.learn_topology()) == owners_of(before)

            monkeypatch.setattr("kvorum.cli.cluster.members.time.sleep", lambda _: cluster.sleep(1))
            assert terminal.run("spread") == 0
            assert crowded_partitions(client.learn_topology(), with_moving=True) == 0
            assert terminal.run("status") == 0
            assert "kvorum spread" not in terminal.stderr
            assert all(client.table("default").get(key, r=3).value == b"old" for key in KEYS)


def test_first_machine_does_not_fork_the_topology_if_it_starts_alone_on_new_disks() -> None:
    """Its nodes are all the voters of the initial topology, with which they start again."""
    tables = (TablePlan("default", 2, 2, Durability.QUORUM),)
    plan = Plan(1, 5, 3, 4, tables, config=QUICK, servers=(1, 1, 1, 2, 3), duration=20 * SECOND)
    plan.faults = (
        PlannedFault(4 * SECOND, "isolate_server", 1, duration=16 * SECOND),
        PlannedFault(4 * SECOND, "wiped_server", 1, duration=SECOND),
    )
    assert run_plan(plan).failures == []


def test_first_agreed_topology_waits_until_its_voters_can_be_on_three_machines() -> None:
    tables = (TablePlan("default", 2, 2, Durability.QUORUM),)
    world = World(Plan(1, 4, 3, 4, tables, config=QUICK, servers=(1, 1, 2, 3)), Trace())
    for member in (1, 2, 3):
        world.machines[member].start()
    world.schedule.run_until(2 * SECOND)
    world.machines[4].start()
    world.schedule.run_until(6 * SECOND)
    assert {topology.voters for topology in world.topologies_seen.values()} == {(), (1, 3, 4)}

"""Status lists all tables despite outdated nodes, and names the full disk that blocks a move."""

import pytest

import kvorum
from kvorum.cli.cluster.node_statuses import tables_of
from kvorum.status.rebalance_progress import moves_of, moves_text
from kvorum.testing import Cluster
from tests.support.mentions import assert_mentions


def names_of(tables):
    return [table.name for table in tables]


def replace_disks(cluster, nodes):
    cluster.kill(nodes)
    for name in nodes:
        cluster._machine(name).wipe()


def isolate(cluster, nodes):
    """Cut nodes off from the other nodes, but not from the clients."""
    machines = cluster._world.machines.values()
    for one in machines:
        for other in machines:
            if (one.name in nodes) != (other.name in nodes):
                cluster._world.network.cut([(one.member, other.member)])


def assert_status_lists(cluster, expected):
    for node in "abc":
        client = cluster.client(node)
        assert names_of(tables_of(client, client.statuses())) == expected


@pytest.mark.parametrize("emptied", ["a", "c", "ab", "bc"])
def test_status_lists_tables_that_isolated_nodes_with_new_disks_lack(emptied):
    with Cluster() as cluster:
        cluster.client().create_table("seats", resolution="atomic")
        replace_disks(cluster, emptied)
        isolate(cluster, emptied)
        cluster.start(emptied, at_once=True)
        cluster.sleep(10)
        assert_status_lists(cluster, ["default", "seats"])


@pytest.mark.parametrize("created", [[], ["new"], ["new", "newer"]])
def test_status_lists_the_tables_of_the_larger_side_of_a_network_partition(created):
    with Cluster() as cluster:
        client = kvorum.connect(cluster.address("b"), only_given=True)
        client.create_table("kept")
        client.create_table("old")
        isolate(cluster, "a")
        cluster.sleep(10)
        client.drop_table("old")
        for name in created:
            client.create_table(name)
        assert_status_lists(cluster, ["default", "kept", *created])


def test_node_that_has_just_started_fetches_the_tables_before_it_lists_them():
    with Cluster() as cluster:
        cluster.client().create_table("seats")
        replace_disks(cluster, "a")
        cluster.pause("bc", at_once=True)
        cluster.start("a", at_once=True)
        for name in "bc":
            cluster._world.schedule.after(300_000, cluster._machine(name).resume)
        client = kvorum.connect(cluster.address("a"), only_given=True)
        assert names_of(client.tables()) == ["default", "seats"]


@pytest.mark.parametrize("is_transferring", [True, False])
def test_status_names_the_full_disk_that_blocks_a_leave(is_transferring):
    with Cluster(nodes=4) as cluster:
        client, full = cluster.client(), cluster._machine("b")
        table, free_bytes = client.table("default"), full.disk.free_bytes
        table.put_many((str(number), b"x") for number in range(200))
        client.change_member("d", "leave")
        for _ in range(10_000):
            entries = full.process.node.ring.topology.partitions
            if any(entry.keepers for entry in entries) and is_transferring == any(
                entry.next_owners for entry in entries
            ):
                break
            cluster.sleep(0.0005)
        full.disk.free_bytes = 0
        table.put_many((str(number), b"y") for number in range(20))
        cluster.sleep(30)

        moves = moves_of(client.learn_topology(), client.statuses())
        assert (moves.leaving, moves.unwritable) == (("d",), ("b",))
        assert bool(moves.coming) == is_transferring
        assert_mentions(moves_text(moves), "cannot write", "disks: b")
        assert "seconds left" not in moves_text(moves)

        full.disk.free_bytes = free_bytes
        cluster.sleep(30)
        assert moves_text(moves_of(client.learn_topology(), client.statuses())) == ""

"""Checks that no acknowledged write is lost while real nodes join and leave under load."""

import shutil
import subprocess

import msgspec

from kvorum.client.net.addresses import Address
from kvorum.local.child_processes import NodeProcess, free_ports
from kvorum.model.cluster.topology import encode_topology
from tests.support.processes.cluster import KVORUM, ON_DISK, RunningCluster, running_cluster
from tests.support.processes.writers import Writers, value_of
from tests.support.replica_comparison import Wanted, wait_until_alike
from tests.support.waiting import wait_until


def join(cluster: RunningCluster, name: str) -> NodeProcess:
    """Start a new node, and wait until it is a member."""
    node = cluster.add_node(name, Address("127.0.0.1", free_ports(1)[0]))
    with cluster.connect() as client:
        wait_until(
            lambda: name in [member.name for member in client.learn_topology().members],
            f"{name} is not let in",
        )
    cluster.save_topology()
    return node


def wait_until_settled(cluster: RunningCluster, *names: str, timeout_seconds: float = 60) -> None:
    """Wait until exactly these nodes are members, all own partitions, and no
    partition is moving.
    """

    def is_settled() -> bool:
        topology = client.learn_topology()
        owners = {owner for entry in topology.partitions for owner in entry.owners}
        return (
            sorted(member.name for member in topology.members) == sorted(names)
            and owners == {member.id for member in topology.members}
            and not any(entry.others or entry.keepers for entry in topology.partitions)
        )

    with cluster.connect() as client:
        wait_until(is_settled, f"the partitions do not get to {', '.join(names)}", timeout_seconds)


def kill_planner(cluster: RunningCluster) -> None:
    """Kill and restart the node that plans the rebalancing, as soon as a partition is moving."""
    with cluster.connect() as client:
        wait_until(
            lambda: any(entry.others for entry in client.learn_topology().partitions),
            "nothing moves",
        )
        topology = client.learn_topology()
    name = next(member.name for member in topology.members if member.id == min(topology.voters))
    cluster.processes[name].kill()
    cluster.start_again(name)


def test_no_write_is_lost_when_nodes_are_added_and_replaced_under_load() -> None:
    """Nodes are also killed and lose their disks. No write may be lost and no delete undone."""
    deleted: list[str] = []
    with running_cluster(1, ON_DISK, n=3) as cluster:
        with Writers(cluster) as writers, cluster.connect() as client:

            def delete_some() -> None:
                writers.wait_for(100)
                for key in list(writers.written)[:50]:
                    del writers.written[key]
                    client.table("default").delete(key, retry=True)
                    deleted.append(key)

            delete_some()
            join(cluster, "b")
            join(cluster, "c")
            kill_planner(cluster)
            wait_until_settled(cluster, "a", "b", "c")
            cluster.processes["c"].kill()
            delete_some()
            shutil.rmtree(cluster.data_dir("c"))
            cluster.start_again("c")
            for old, new in zip("abc", "def", strict=True):
                newcomer = join(cluster, new)
                if new == "d":
                    newcomer.kill()
                    delete_some()
                    cluster.start_again(new)
                client.change_member(old, "leave")
                if new == "e":
                    kill_planner(cluster)
                delete_some()
                leaving = cluster.processes[old]
                wait_until(lambda leaving=leaving: not leaving.running, f"{old} does not leave", 60)
                assert leaving.exit_code == 0, leaving.log_tail()
                del cluster.processes[old]
            wait_until_settled(cluster, "d", "e", "f")
        with cluster.connect() as client:
            expected: Wanted = {key: [value_of(key).decode()] for key in writers.written}
            results = client.table("default").get_many(expected)
            for key, found in zip(expected, results, strict=True):
                assert {*found.values} == {value_of(key)}
            # A write during the last move can reach its third owner only through anti-entropy.
            _, differing, error = wait_until_alike(cluster.addresses, expected, 60)
            assert (differing, error) == ([], "")
            assert not any(result.values for result in client.table("default").get_many(deleted))


def test_all_addresses_can_be_changed_in_the_topology_file() -> None:
    """Edits of the file must take effect, although the cluster agrees on its topology by itself."""
    with running_cluster(engine=ON_DISK) as cluster:
        with cluster.connect() as client:
            client.table("default").put("alice", b"book")
            wait_until(lambda: bool(client.learn_topology().previous), "nothing was decided")
        cluster.stop()
        members = tuple(
            msgspec.structs.replace(member, port=port)
            for member, port in zip(cluster.topology.members, free_ports(3), strict=True)
        )
        edited = msgspec.structs.replace(cluster.topology, members=members)
        (cluster.folder / "topology.json").write_bytes(encode_topology(edited))
        with RunningCluster(edited, cluster.folder, ON_DISK) as moved:
            moved.start()
            moved.wait_until_ready()
            with moved.connect() as client:
                assert client.table("default").get("alice").value == b"book"
                wait_until(
                    lambda: (
                        [member.address for member in client.learn_topology().members]
                        == moved.addresses
                    ),
                    "the cluster does not learn where its members are",
                )


def test_removed_node_exits_when_it_is_started_again() -> None:
    with running_cluster(4, engine=ON_DISK) as cluster, cluster.connect("a") as client:
        client.table("default").put_many((f"key {number}", b"book") for number in range(50))
        removed = cluster.processes["d"]
        assert removed.stop() == 0
        client.change_member("d", "lose")
        wait_until(lambda: client.learn_topology().named("d") is None, "d is still a member")
        removed.start()
        wait_until(lambda: not removed.running, "d keeps running")
        assert "was removed from the cluster" in removed.log_tail()


def test_set_node_command_changes_the_zone_of_a_member() -> None:
    with running_cluster() as cluster, cluster.connect() as client:
        command = [*KVORUM, "set-node", "b", "--zone", "north", "-N", cluster.addresses[0]]
        subprocess.run(command, check=True)
        wait_until(lambda: client.learn_topology().named("b").zone == "north", "b has no zone")

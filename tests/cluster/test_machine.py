"""Tests how ``kvorum serve --cores`` looks after the nodes of a machine."""

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.client.sync_client import Client
from kvorum.errors import QuorumNotMet
from tests.support.command_line import kvorum
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import KVORUM
from tests.support.processes.machine import TIMEOUT_SECONDS, MachineProcess
from tests.support.processes.ports import free_port_range
from tests.support.requirements import requires
from tests.support.waiting import wait_until

pytestmark = [requires("linux"), pytest.mark.timeout(300)]


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[MachineProcess]:
    process = MachineProcess("m", tmp_path)
    try:
        yield process
    finally:
        process.kill()


def found_cluster(folder: Path, *names: str) -> tuple[list[str], str]:
    """Write a topology. Return the command that serves it, and the first node's address."""
    port, file = free_port_range(4), str(folder / "topology.json")
    nodes = [f"--node={name}=127.0.0.1:{port + i},zone=north" for i, name in enumerate(names)]
    assert kvorum("init", file, *nodes, "--n", "1", "--partitions", "8").code == 0
    return [*KVORUM, "serve", "--topology", file], f"127.0.0.1:{port}"


def started(machine: MachineProcess) -> list[tuple[str, bool]]:
    return sorted((event["node"], event["clean"]) for event in machine.events("listening"))


def test_each_node_is_restarted_alone_and_all_stop_cleanly_if_every_process_is_signaled(
    machine: MachineProcess, tmp_path: Path
) -> None:
    serve, address = found_cluster(tmp_path, "m-1", "m-2")
    machine.start(serve)
    machine.wait_for_starts(2)
    second = machine.pid_of("m-2")
    for starts, number in enumerate((signal.SIGTERM, signal.SIGKILL), 3):
        os.kill(machine.pid_of("m-1"), number)
        machine.wait_for_starts(starts)
    assert [event["exit_code"] for event in machine.events("node_exited")] == [0, -signal.SIGKILL]
    assert machine.pid_of("m-2") == second

    again = [*serve, "--name", "m", "--data", str(machine.data)]
    assert subprocess.run(again, capture_output=True, check=False).returncode == 6
    with Client([address]) as client:
        wait_until(lambda: client.status("m-1").peers[0].connected, "m-2 is not connected")
        os.kill(second, signal.SIGSTOP)
        wait_until(lambda: client.status("m-1").commands, "m-2 seems alive", TIMEOUT_SECONDS)
        command = client.status("m-1").commands["m-2"]
        os.kill(second, signal.SIGCONT)
    assert_mentions(command, "--name m", f"--data {machine.data}")

    machine.stop()
    stops = [(event["clean"], event["reason"]) for event in machine.events("stopped")]
    assert stops == [(True, "asked to")] * 3


def test_node_that_cannot_start_does_not_stop_the_others(
    machine: MachineProcess, tmp_path: Path
) -> None:
    serve, _ = found_cluster(tmp_path, "m-1", "m-2")
    machine.start(serve)
    machine.wait_for_starts(2)
    machine.stop()
    store = machine.data / "m-2/store"
    store.rename(tmp_path / "unmounted")
    machine.start(serve)
    wait_until(lambda: machine.events("node_exited"), "m-2 does not fail", TIMEOUT_SECONDS)
    assert machine.events("node_exited")[0]["exit_code"] == 2
    shutil.rmtree(machine.data / "m-2")
    machine.wait_for_starts(2)
    assert started(machine) == [("m-1", True), ("m-2", False)]

    machine.stop()
    machine.start([*serve, "--engine", "sqlite"])
    assert machine.wait() == 2, "if no node can start, the service manager must learn of it"


def test_single_node_grows_to_three_cores_shrinks_and_grows_again(
    machine: MachineProcess, tmp_path: Path
) -> None:
    def members() -> dict[str, str]:
        with Client([address]) as client:
            return {member.name: member.zone for member in client.learn_topology().members}

    def restart(cores: int, starts: int) -> None:
        machine.stop()
        machine.start([*serve, "--cores", str(cores)])
        machine.wait_for_starts(starts)

    def links() -> set[tuple[str, str | None]]:
        return {(one["node"], one.get("member_name")) for one in machine.events("peer_connected")}

    serve, address = found_cluster(tmp_path, "m")
    machine.start([*serve, "--engine", "sqlite"])
    machine.wait_for_starts(1)
    keys = [f"key {number}" for number in range(50)]
    with Client([address], timeout_seconds=60) as client:
        client.table("default").put_many((key, b"kept") for key in keys)

    restart(cores=3, starts=3)
    assert members() == {"m": "north", "m-2": "north", "m-3": "north"}
    assert {event["engine"] for event in machine.events("listening")} == {"sqlite"}

    restart(cores=2, starts=3)
    assert machine.events("more_nodes_than_cores")[0]["names"] == ["m-3"]
    # Until the topology names the disks of all voters, none can leave while it is disconnected.
    wait_until(lambda: ("m", "m-3") in links(), "m does not connect to m-3", TIMEOUT_SECONDS)
    assert kvorum("leave", "m-3", "--ignore-disk-space", "--nodes", address).code == 0
    wait_until(lambda: machine.events("node_skipped"), "m-3 does not exit", TIMEOUT_SECONDS)

    restart(cores=3, starts=2)
    wait_until(lambda: machine.events("node_skipped"), "m-3 is not skipped", TIMEOUT_SECONDS)
    assert started(machine) == [("m", True), ("m-2", True)]

    shutil.rmtree(machine.data / "m-3")
    restart(cores=3, starts=3)
    assert members().keys() == {"m", "m-2", "m-3"}

    def has_read_all_keys() -> bool:
        """A sloppy read would ask a fallback node while a key's only owner is still connecting."""
        with Client([address], timeout_seconds=60) as client:
            try:
                results = client.table("default").get_many(keys, sloppy=False)
            except QuorumNotMet:
                return False
        assert {found.value for found in results} == {b"kept"}
        return True

    wait_until(has_read_all_keys, "the owners stay unreachable", TIMEOUT_SECONDS)


def test_removed_founder_fails_without_join_and_returns_and_moves_with_it(
    machine: MachineProcess, tmp_path: Path
) -> None:
    def nodes_of_machine() -> dict[str, int]:
        with Client([address]) as client:
            members = client.learn_topology().members
        return {one.name: one.port for one in members if one.name.startswith("m-")}

    def join_at(port: int) -> None:
        machine.start([*serve, "--join", address, "--listen", f"127.0.0.1:{port}"])
        machine.wait_for_starts(2)
        assert nodes_of_machine() == {"m-1": port, "m-2": port + 1}
        machine.stop()

    serve, address = found_cluster(tmp_path, "k-1", "k-2", "m-1", "m-2")
    keeper = MachineProcess("k", tmp_path)
    keeper.start(serve)
    try:
        machine.start(serve)
        keeper.wait_for_starts(2)
        machine.wait_for_starts(2)
        first_port = nodes_of_machine()["m-1"]
        assert kvorum("leave", "m-1", "m-2", "--nodes", address).code == 0
        assert machine.wait() == 0
        shutil.rmtree(machine.data)
        machine.start(serve)
        assert machine.wait() == 2, "the service manager must learn that no node was admitted"
        shutil.rmtree(machine.data)
        join_at(first_port)
        join_at(free_port_range(2))
    finally:
        keeper.kill()

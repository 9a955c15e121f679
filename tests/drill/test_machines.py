"""Three machines of four nodes go through the life of a cluster, with TLS and under load.

Each step takes one command on each machine that it concerns, and loses no acknowledged write. A
continuous backup runs throughout, and in the end restores a moment at which a machine was dead.
``KVORUM_TEST_DRILL_CORES=2`` makes the machines smaller. ``KVORUM_TEST_DRILL_RELEASE`` names a
directory with a compiled 0.9.0, which otherwise runs from its source as pure Python.
"""

import os
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.compatibility.release_order import PREVIOUS, release_named
from tests.compatibility.sources import extract_source
from tests.support.network.machine_load import TABLES, WRONG_VALUE
from tests.support.network.machines import OPERATOR, Servers, empty_servers
from tests.support.processes.runbooks import commands_in, sections_of, steps_in
from tests.support.processes.traffic import Program
from tests.support.requirements import requires
from tests.support.waiting import wait_until

pytestmark = [requires("root", "namespaces"), pytest.mark.timeout(3600)]

CORES = int(os.environ.get("KVORUM_TEST_DRILL_CORES", "4"))
FIRST_THREE = ("m1", "m2", "m3")
SETUP = "Set up the cluster"
UPGRADE = "upgrade.md"
TIMEOUT_SECONDS = 180.0
# A restore has every write that was acknowledged more than this long before its time.
RESTORE_MARGIN_SECONDS = 2


class Drill:
    """Checks after each step that the cluster has kept its promises."""

    def __init__(
        self,
        servers: Servers,
        application: Program,
        backup: "subprocess.Popen[bytes]",
        initial_keys: list[str],
    ) -> None:
        self._servers = servers
        self._application = application
        self._backup = backup
        self._initial_keys = initial_keys
        self._moment_of_outage = 0  # A restorable Unix time at which a machine was dead.

    @contextmanager
    def step(self, title: str, **nodes: int) -> Iterator[None]:
        """``nodes`` has the number of nodes that each machine must have afterwards."""
        application, began = self._application, time.monotonic()
        earlier, failed = len(application.requests), len(application.failed)
        yield
        wait_for_cluster(self._servers, nodes)
        self.wait_for_writes()
        self.wait_until_restorable()
        assert self._servers.lost_among(self._initial_keys + application.written) == []
        assert [request for request in application.failed if WRONG_VALUE in request.error] == []
        sys.stdout.write(
            f"{title}: {time.monotonic() - began:.0f} s, {len(application.requests) - earlier} "
            f"requests, {len(application.failed) - failed} failed\n"
        )

    def wait_for_writes(self) -> None:
        """Wait until each table has acknowledged more writes."""

        def written() -> Counter[str]:
            self._application.look()
            return Counter(key.split()[0] for key in self._application.written)

        before = written()
        wait_until(
            lambda: all((written() - before)[table] >= 20 for table in TABLES),
            "writes are not acknowledged",
            TIMEOUT_SECONDS,
        )

    def wait_until_restorable(self) -> int:
        """Wait until the backup has all writes so far, and return a time that restores them."""
        wanted, latest = time.time() + RESTORE_MARGIN_SECONDS, 0

        def is_restorable() -> bool:
            nonlocal latest
            assert self._backup.poll() is None, "the backup service has ended"
            time.sleep(1)  # The service polls once a second, and each check starts a process.
            latest = self._servers.latest_restorable_time()
            return latest > wanted

        wait_until(is_restorable, "the latest restorable time does not advance", TIMEOUT_SECONDS)
        return latest

    def kill_and_note_moment(self, machine: str) -> None:
        """Kill a machine, and wait until writes that it has missed can be restored."""
        self._servers.machines[machine].kill()
        self.wait_for_writes()
        self._moment_of_outage = self.wait_until_restorable()

    def check_restore(self) -> None:
        """Restore the moment at which a machine was dead, into a cluster that replaces this one."""
        servers, moment = self._servers, self._moment_of_outage
        puts = [one for one in self._application.requests if one.kind == "put" and not one.error]
        earlier = [put.key for put in puts if put.ended < moment - RESTORE_MARGIN_SECONDS]
        later = [put.key for put in puts if put.began > moment]
        assert earlier
        assert later
        sys.stdout.write(servers.run("kvorum backup list /backup"))
        servers.start_empty_cluster()
        at = datetime.fromtimestamp(moment, UTC).isoformat()
        servers.run(f"kvorum restore /backup --at {at}")
        assert servers.lost_among(self._initial_keys + earlier) == []
        assert set(servers.lost_among(later)) == set(later), "later writes were restored"
        sys.stdout.write(f"restore of {at}: has {len(earlier)} writes, lacks {len(later)} later\n")


def wait_for_cluster(servers: Servers, nodes: dict[str, int]) -> None:
    """Wait until the cluster has these nodes, and can spare any machine."""

    def counts() -> dict[str, int]:
        return Counter(member.name.partition("-")[0] for member in servers.topology().members)

    wait_until(lambda: counts() == nodes, f"the nodes are not {nodes}", TIMEOUT_SECONDS)
    servers.run(f"kvorum status --check {next(iter(nodes))} --wait 30min")
    topology = servers.topology()
    host_of = {member.id: member.host for member in topology.members}
    assert {len({host_of[node] for node in entry.owners}) for entry in topology.partitions} == {3}


@contextmanager
def under_load(servers: Servers) -> Iterator[Drill]:
    """Run the application and the backup service during the block, and then test the backup."""
    keys = servers.fill()
    with servers.backup_service() as backup, servers.application() as application:
        drill = Drill(servers, application, backup, keys)
        drill.wait_for_writes()
        drill.wait_until_restorable()
        yield drill
    drill.check_restore()


def test_setup_procedure_gives_a_secure_cluster_that_survives_its_first_machine(tmp_path) -> None:
    with empty_servers(tmp_path, CORES) as servers:
        servers.follow(SETUP, 2)
        # The second machine gets a file of its own, without the key of the CA.
        servers.run("kvorum secure node m2 --host 10.0.0.2")
        for name in FIRST_THREE:
            servers.follow(SETUP, 3, on=name)
        servers.add_options("m2", f"--secure {tmp_path}/m2.pem")
        servers.machines["m2"].wait_for_starts(CORES)
        servers.run("systemctl restart kvorum@m2")
        servers.follow(SETUP, 4, 5)
        with under_load(servers) as drill, drill.step("replacement", m2=CORES, m3=CORES, m4=CORES):
            drill.kill_and_note_moment("m1")
            servers.follow("Add a machine", 1)
            servers.machines["m4"].wait_for_starts(CORES)
            servers.follow("Replace a dead machine", 2)


def found_with_release(servers: Servers, source: Path) -> None:
    """Start a release with a topology of 0.4.0, in which replicas share machines."""
    founder = servers.folder / "founder"
    extract_source(release_named("0.4.0"), founder)
    servers.releases = dict.fromkeys(FIRST_THREE, source) | {OPERATOR: founder}
    nodes = [
        f"--node {name}-{core + 1}=10.0.0.{name[1]}:{7401 + core}"
        for name in FIRST_THREE
        for core in range(CORES)
    ]
    servers.run(f"kvorum init topology.json {' '.join(nodes)}")
    servers.run("kvorum secure init")
    servers.run("install -D topology.json /etc/kvorum/topology.json")
    servers.run("install --mode 600 cluster.pem /etc/kvorum/")
    for name in FIRST_THREE:
        options = f"--secure /etc/kvorum/cluster.pem --cores {CORES}"
        servers.run(f"echo 'KVORUM_OPTIONS={options}' > /etc/kvorum/{name}.env")
        servers.run(f"systemctl start kvorum@{name}")
    del servers.releases[OPERATOR]
    servers.run(commands_in(steps_in("cluster.md", SETUP)[4])[0])  # Sets the shell's variables.
    servers.run("kvorum status --check m1-1 --wait 1min")


def test_machines_are_upgraded_rebooted_replaced_added_and_removed_without_loss(tmp_path) -> None:
    release = Path(os.environ.get("KVORUM_TEST_DRILL_RELEASE") or tmp_path / "release")
    if not release.exists():
        extract_source(PREVIOUS, release)
    with empty_servers(tmp_path, CORES) as servers:
        found_with_release(servers, release)
        with under_load(servers) as drill:
            upgrade_three_machines(servers, drill)
            maintain_three_machines(servers, drill)
            remove_founder_and_add_it_again(servers, drill)
            replace_third_machine(servers, drill)
            change_cores(servers, drill, m2=CORES, m4=CORES)


def upgrade_three_machines(servers: Servers, drill: Drill) -> None:
    three = dict.fromkeys(FIRST_THREE, CORES)
    with drill.step("spread and zones", **three):
        assert "replicas share a machine" in servers.run("kvorum status --check", exit_code=1)
        servers.run("kvorum spread")
        for name in FIRST_THREE:
            servers.run(f"kvorum set-node {name} --zone {name}")

    order = machines_by_voters(servers)
    servers.run(command_for(order[0], *commands_in(steps_in(UPGRADE, "Prepare")[6])))
    for name, following in zip(order, [*order[1:], order[0]], strict=True):
        with drill.step(f"upgrade of {name}", **three):
            stop, switch, start, check = commands_in(sections_of(UPGRADE)["Upgrade each node"])
            servers.run(command_for(name, stop))
            assert switch.startswith("ln ")
            del servers.releases[name]
            servers.run(command_for(name, start))
            servers.run(command_for(following, check))

    with drill.step("end of the upgrade", **three):
        servers.follow("Finish", 1, 3, page=UPGRADE)


def machines_by_voters(servers: Servers) -> list[str]:
    """Choose the order of an upgrade as the manual's reader does, from the printed table."""
    [command] = commands_in(steps_in(UPGRADE, "Prepare")[5])
    rows = [line.split() for line in servers.run(command).splitlines()]
    voters = Counter(row[0].partition("-")[0] for row in rows if "yes" in row)
    assert voters.total() == 3
    return sorted(FIRST_THREE, key=lambda name: -voters[name])


def command_for(machine: str, command: str) -> str:
    """Adapt a command that the manual shows for the node a or b."""
    return re.sub(r"(kvorum@|--check )[ab]\b", rf"\g<1>{machine}", command)


def maintain_three_machines(servers: Servers, drill: Drill) -> None:
    three = dict.fromkeys(FIRST_THREE, CORES)
    with drill.step("reboot of m1", **three):
        servers.run("systemctl stop kvorum@m1")
        drill.wait_for_writes()
        servers.run("systemctl start kvorum@m1")
    assert [start["clean"] for start in servers.machines["m1"].events("listening")] == [
        True
    ] * CORES

    for name in FIRST_THREE:
        with drill.step(f"lost disk of {name}", **three):
            servers.machines[name].kill()
            shutil.rmtree(servers.machines[name].data)
            drill.wait_for_writes()
            servers.run(f"systemctl start kvorum@{name}")


def remove_founder_and_add_it_again(servers: Servers, drill: Drill) -> None:
    """The machine returns with its name, its address and the original topology file."""
    earlier = {member.id for member in servers.topology().members if member.name[:2] == "m3"}
    with drill.step("removal and return of m3", **dict.fromkeys(FIRST_THREE, CORES)):
        drill.kill_and_note_moment("m3")
        servers.run("kvorum remove m3 --lost")
        shutil.rmtree(servers.machines["m3"].data)
        servers.follow("Add a machine", 1, on="m3", shown="m4")
        servers.machines["m3"].wait_for_starts(CORES)
        servers.follow("Add a machine", 2, on="m3", shown="m4")
    assert earlier.isdisjoint(member.id for member in servers.topology().members)

    with drill.step("restart of the new m3", **dict.fromkeys(FIRST_THREE, CORES)):
        servers.run("systemctl restart kvorum@m3")


def replace_third_machine(servers: Servers, drill: Drill) -> None:
    with drill.step("fourth machine", m1=CORES, m2=CORES, m3=CORES, m4=CORES):
        servers.follow("Add a machine", 1)
        servers.machines["m4"].wait_for_starts(CORES)
        servers.follow("Add a machine", 2)

    with drill.step("leave of m3", m1=CORES, m2=CORES, m4=CORES):
        servers.follow("Remove a node", 2, 3, on="m3")
        assert servers.machines["m3"].wait() == 0

    with drill.step("new address of m4", m1=CORES, m2=CORES, m4=CORES):
        servers.run("systemctl stop kvorum@m4")
        servers.host_of["m4"] = "m3"
        servers.add_options("m4", "--admin 10.0.0.3 --listen 10.0.0.3")
        servers.run("systemctl start kvorum@m4")
        servers.machines["m4"].wait_for_starts(CORES)


def change_cores(servers: Servers, drill: Drill, **others: int) -> None:
    with drill.step("more cores", m1=CORES + 1, **others):
        servers.add_options("m1", f"--cores {CORES + 1}")
        servers.follow("Use more cores", 1)
    assert {one.zone for one in servers.topology().members if one.name[:2] == "m1"} == {"m1"}

    with drill.step("fewer cores", m1=CORES, **others):
        servers.run(f"kvorum leave m1-{CORES + 1} --ignore-disk-space")
        servers.run("systemctl restart kvorum@m1")
    assert len(servers.machines["m1"].events("listening")) == CORES

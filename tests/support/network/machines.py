"""The servers of ``docs/operate/cluster.md``, each in its own network namespace.

``Servers.run`` takes a command as the manual shows it. Addresses and paths are replaced by those of
the test, and ``systemctl`` runs the command of the supplied unit, with the machine's options. All
machines share one ``/etc/kvorum``. Commands that prepare the operating system are left out.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvorum.model.cluster.topology import Topology, decode_topology
from tests.support.network.hosts import Hosts
from tests.support.processes.machine import MachineProcess
from tests.support.processes.runbooks import commands_in, steps_in
from tests.support.processes.traffic import ROOT, Program

MACHINES = ("m1", "m2", "m3", "m4")
PARTITIONS = 64  # Fewer than the default, because all nodes share the cores of one computer.
OPERATOR = "client"  # The host of the operator's shell and of the application.
UNIT = ROOT / "deploy" / "systemd" / "kvorum@.service"
BACKUP_UNIT = UNIT.with_name("kvorum-backup.service")
SYSTEMCTL = re.compile(r"systemctl (enable --now|start|stop|restart) kvorum@(\w+)")
SYSTEM_SETUP = ("useradd ", "cp deploy/systemd/", "systemctl disable ")
KVORUM = (sys.executable, "-m", "kvorum")
LOAD = (sys.executable, "-m", "tests.support.network.machine_load")


class Servers:
    """Four machines and their operator."""

    def __init__(self, hosts: Hosts, folder: Path, cores: int) -> None:
        self.folder = folder
        self.cores = cores  # Replaces the four cores of the manual's examples.
        self.machines = {name: MachineProcess(name, folder) for name in MACHINES}
        # The machines that run another release, with its directory for PYTHONPATH.
        self.releases: dict[str, Path] = {}
        # The host on which each machine runs, which determines its address.
        self.host_of = {name: name for name in MACHINES}
        self._hosts = hosts
        self._environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("KVORUM_") or name.startswith("KVORUM_TEST_")
        }

    def _localize(self, text: str) -> str:
        text = re.sub(r"10\.0\.0\.(\d)", lambda host: self._hosts.address[f"m{host[1]}"], text)
        text = re.sub(r"(cores[= ])4", rf"\g<1>{self.cores}", text).replace("--owner kvorum ", "")
        text = text.replace("kvorum init ", f"kvorum init --partitions {PARTITIONS} ")
        text = text.replace("--wait 1min", "--wait 1d")  # The test's own timeout applies.
        text = text.replace(" /backup", f" {self.folder}/backup")
        return text.replace("/etc/kvorum", f"{self.folder}/etc")

    def _environment_of(self, host: str) -> dict[str, str]:
        release = self.releases.get(host)
        return self._environment | ({"PYTHONPATH": str(release)} if release else {})

    def follow(
        self, heading: str, *steps: int, on: str = "", shown: str = "m1", page: str = "cluster.md"
    ) -> None:
        """Run steps of a page. What it shows for the machine ``shown`` is done for ``on``."""
        for number in steps:
            for command in commands_in(steps_in(page, heading)[number]):
                if on:
                    command = command.replace(shown, on)
                    command = command.replace(f"10.0.0.{shown[1]}", f"10.0.0.{on[1]}")
                self.run(command)

    def run(self, command: str, exit_code: int = 0) -> str:
        """Run a command, which must end with this exit code, and return its output."""
        command = self._localize(command)
        if service := SYSTEMCTL.fullmatch(command):
            if service[1] in ("stop", "restart"):
                self.machines[service[2]].stop()
            if service[1] != "stop":
                self._start(service[2])
        elif command.startswith("export "):
            self._environment |= dict(word.split("=", 1) for word in command.split()[1:])
        elif not command.startswith(SYSTEM_SETUP):
            program = f"{shlex.quote(sys.executable)} -m kvorum "
            shell = ["sh", "-c", re.sub("^kvorum ", f"exec {program}", command)]
            return self._output(shell, exit_code=exit_code)
        return ""

    def _output(
        self, command: list[str], text: str = "", cwd: Path | None = None, exit_code: int = 0
    ) -> str:
        done = subprocess.run(
            [*self._hosts.enter(OPERATOR), *command],
            cwd=cwd or self.folder,
            env=self._environment_of(OPERATOR),
            input=text,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == exit_code, f"$ {command[-1]}\n{done.stdout}{done.stderr}"
        return done.stdout

    def _start(self, name: str) -> None:
        options = self._options_file(name).read_text().strip().removeprefix("KVORUM_OPTIONS=")
        line = self._arguments_in(UNIT).replace("%i", name).replace("$KVORUM_OPTIONS", options)
        # ``MachineProcess`` appends a data directory, which overrides that of the unit.
        command = [*self._hosts.enter(self.host_of[name]), *KVORUM, *line.split()]
        environment = self._environment_of(name)
        for variable in ("KVORUM_NODES", "KVORUM_SECURE"):  # These belong to the operator's shell.
            environment.pop(variable, None)
        self.machines[name].start(command, environment)

    def _arguments_in(self, unit: Path) -> str:
        [line] = re.findall(r"^ExecStart=\S+ (.*)$", unit.read_text(), re.MULTILINE)
        return self._localize(line)

    @contextmanager
    def backup_service(self) -> Iterator["subprocess.Popen[bytes]"]:
        """Run the continuous backup of the supplied unit. It must stop cleanly in the end."""
        command = [*self._hosts.enter(OPERATOR), *KVORUM, *self._arguments_in(BACKUP_UNIT).split()]
        file = self.folder / "backup.log"
        with file.open("ab") as log:
            service = subprocess.Popen(
                command, env=self._environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            yield service
            service.terminate()
            assert service.wait() == 0
        finally:
            service.kill()
            service.wait()
            sys.stdout.write(f"--- log of the backup service\n{file.read_text()[-3000:]}\n")

    def latest_restorable_time(self) -> int:
        """Return the Unix time that the backup service has last reported to the cluster, or 0."""
        period = json.loads(self.run("kvorum status --json"))["restorable"]
        return period["latest"] if period else 0

    def start_empty_cluster(self) -> None:
        """Destroy the cluster, and replace it with a single new node on m1."""
        for machine in self.machines.values():
            machine.kill()
        shutil.rmtree(self.machines["m1"].data)
        self.run("kvorum init /etc/kvorum/topology.json --force --n 1 --node m1=10.0.0.1:7401")
        self.run("echo 'KVORUM_OPTIONS=--secure /etc/kvorum/cluster.pem' > /etc/kvorum/m1.env")
        self.run("export KVORUM_NODES=10.0.0.1:7401")
        self.run("systemctl start kvorum@m1")
        self.machines["m1"].wait_for_starts(1)

    def _options_file(self, name: str) -> Path:
        return self.folder / "etc" / f"{name}.env"

    def add_options(self, name: str, options: str) -> None:
        """Append to the ``KVORUM_OPTIONS`` of a machine. Later options override earlier ones."""
        file = self._options_file(name)
        file.write_text(f"{file.read_text().strip()} {self._localize(options)}\n")

    def topology(self) -> Topology:
        return decode_topology(self.run("kvorum topology --json").encode())

    def fill(self) -> list[str]:
        """Store some keys in a plain and an atomic table, and return them."""
        keys: list[str] = json.loads(self._output([*LOAD, "fill"], cwd=ROOT))
        return keys

    def lost_among(self, keys: list[str]) -> list[str]:
        """Return the keys that do not have their value."""
        lost: list[str] = json.loads(self._output([*LOAD, "check"], json.dumps(keys), ROOT))
        return lost

    def application(self) -> Program:
        """Start a client that keeps writing and reading."""
        command = [*self._hosts.enter(OPERATOR), *LOAD, "write"]
        return Program(command, self.folder / "application.told", self._environment)


@contextmanager
def empty_servers(folder: Path, cores: int) -> Iterator[Servers]:
    with Hosts([*MACHINES, OPERATOR]) as hosts:
        servers = Servers(hosts, folder, cores)
        try:
            yield servers
        except BaseException:
            for name, machine in servers.machines.items():
                if machine.log.exists():
                    sys.stdout.write(f"--- log of {name}\n{machine.log.read_text()[-3000:]}\n")
            raise
        finally:
            for machine in servers.machines.values():
                machine.kill()

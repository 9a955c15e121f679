"""The servers of ``docs/operate/machines.md``, each in its own network namespace.

``Servers.run`` takes a command as the manual shows it. Addresses and paths are replaced by those of
the test, and ``systemctl`` runs the command of the supplied unit, with the machine's options. All
machines share one ``/etc/kvorum``. Commands that prepare the operating system are left out.
"""

import json
import os
import re
import shlex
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
SYSTEMCTL = re.compile(r"systemctl (enable --now|start|stop|restart) kvorum@(\w+)")
SYSTEM_SETUP = ("useradd ", "cp deploy/systemd/")
LOAD = (sys.executable, "-m", "tests.support.network.machine_load")


class Servers:
    """Four machines and their operator."""

    def __init__(self, hosts: Hosts, folder: Path, cores: int) -> None:
        self.folder = folder
        self.cores = cores  # Replaces the four cores of the manual's examples.
        self.machines = {name: MachineProcess(name, folder) for name in MACHINES}
        # The machines that run another release, with its directory for PYTHONPATH.
        self.releases: dict[str, Path] = {}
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
        return text.replace("/etc/kvorum", f"{self.folder}/etc")

    def _environment_of(self, host: str) -> dict[str, str]:
        release = self.releases.get(host)
        return self._environment | ({"PYTHONPATH": str(release)} if release else {})

    def follow(self, heading: str, *steps: int, on: str = "m1") -> None:
        """Run steps of the page. What it shows for m1 is done for the machine ``on``."""
        for number in steps:
            for command in commands_in(steps_in("machines.md", heading)[number]):
                if on != "m1":
                    command = command.replace("m1", on).replace("10.0.0.1", f"10.0.0.{on[1]}")
                self.run(command)

    def run(self, command: str) -> str:
        """Run a command, which must succeed, and return its output."""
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
            return self._output(["sh", "-c", re.sub("^kvorum ", f"exec {program}", command)])
        return ""

    def _output(self, command: list[str], text: str = "", cwd: Path | None = None) -> str:
        done = subprocess.run(
            [*self._hosts.enter(OPERATOR), *command],
            cwd=cwd or self.folder,
            env=self._environment_of(OPERATOR),
            input=text,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"$ {command[-1]}\n{done.stdout}{done.stderr}"
        return done.stdout

    def _start(self, name: str) -> None:
        [line] = re.findall(r"^ExecStart=\S+ (.*)$", UNIT.read_text(), re.MULTILINE)
        options = self._options_file(name).read_text().strip().removeprefix("KVORUM_OPTIONS=")
        words = self._localize(line).replace("%i", name).replace("$KVORUM_OPTIONS", options).split()
        # ``MachineProcess`` appends a data directory, which overrides that of the unit.
        command = [*self._hosts.enter(name), sys.executable, "-m", "kvorum", *words]
        environment = self._environment_of(name)
        for variable in ("KVORUM_NODES", "KVORUM_SECURE"):  # These belong to the operator's shell.
            environment.pop(variable, None)
        self.machines[name].start(command, environment)

    def _options_file(self, name: str) -> Path:
        return self.folder / "etc" / f"{name}.env"

    def add_options(self, name: str, options: str) -> None:
        """Append to the ``KVORUM_OPTIONS`` of a machine. Later options override earlier ones."""
        file = self._options_file(name)
        file.write_text(f"{file.read_text().strip()} {options}\n")

    def topology(self) -> Topology:
        return decode_topology(self.run("kvorum topology --json").encode())

    def fill(self) -> list[str]:
        """Store some keys in a plain and an atomic table, and return them."""
        keys: list[str] = json.loads(self._output([*LOAD, "fill"], cwd=ROOT))
        return keys

    def lost_among(self, keys: list[str]) -> list[str]:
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

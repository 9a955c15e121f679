"""Runs the runbooks of the manual on real processes.

The commands of a runbook are the lines that begin with ``$`` in the indented ``console`` blocks of
one section. They are run as written, apart from what a single test machine cannot provide:

- Addresses such as ``10.1.0.1:7401`` become loopback ports.
- Absolute paths such as ``/var/lib/kvorum`` move into the test's folder.
- ``systemctl`` and ``kvorum serve`` start and stop child processes.
- A command that the page shows asking for confirmation gets ``--yes``.

Every command must exit with 0. Its output is not compared with the page, so that messages can be
reworded. The tests check the state of the cluster instead.
"""

import os
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, Self

import kvorum
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

PAGES: Final = Path(__file__).parents[3] / "docs" / "operate"
BLOCK: Final = re.compile(r"^ +```console\n(.*?)^ +```$", re.MULTILINE | re.DOTALL)
ADDRESS: Final = re.compile(r"10\.([0-2])\.0\.([1-3]):7401")
IP_ADDRESS: Final = re.compile(r"\b\d+\.\d+\.\d+\.\d+\b")
PATH: Final = re.compile(r"(?<![^ =])/(?=opt/|etc/kvorum|var/lib/kvorum|backup)")
SYSTEMCTL: Final = re.compile(r"systemctl (start|stop) kvorum@(\w+)")
SERVE: Final = re.compile(r"kvorum serve --name (\w+) .*--listen (\S+)")
# The parts of a command that differ between the machines of a region.
NODE_NAME: Final = re.compile(r"(kvorum@|--name |/var/lib/kvorum/)([a-z])\b")
FIRST_MACHINE: Final = re.compile(r"(--listen 10\.\d\.0\.)1")
NETWORKS: Final = 3
MACHINES: Final = 3  # The number of machines in each network.
START_SECONDS: Final = 60.0


def commands_in(page: str, heading: str) -> list[str]:
    """Return the commands between a heading and the next one."""
    sections = re.split(r"^#+ (.*)\n", (PAGES / page).read_text(encoding="utf-8"), flags=re.M)
    text = sections[sections.index(heading) + 1]
    commands = []
    for block in BLOCK.findall(text):
        joined = re.sub(r"\\\n +", "", block)
        for entry in re.split(r"^ +\$ ", joined, flags=re.MULTILINE)[1:]:
            command, _, output = entry.partition("\n")
            commands.append(f"{command} --yes" if "[y/N]" in output else command)
    assert commands, f"{page}: the section {heading!r} has no commands"
    return commands


def on_machine(command: str, offset: int) -> str:
    """Adapt a command for a region's first machine to another one: node a becomes b or c."""
    command = NODE_NAME.sub(lambda name: name[1] + chr(ord(name[2]) + offset), command)
    return FIRST_MACHINE.sub(rf"\g<1>{1 + offset}", command)


class Site:
    """The machines that the manual's examples use, and the shell of their operator.

    There are three machines in each of the networks 10.0.0.x, 10.1.0.x and 10.2.0.x.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self._first_port = free_port_range(NETWORKS * MACHINES + 1)
        self.spare_port = self._first_port + NETWORKS * MACHINES
        self._units: dict[str, tuple[str, str]] = {}  # The command and address of each service.
        for directory in ("opt", "etc/kvorum", "var/lib/kvorum"):
            (folder / directory).mkdir(parents=True)
        self.cluster_file = folder / "etc/kvorum/cluster.pem"
        inherited = {name: value for name, value in os.environ.items() if "KVORUM_" not in name}
        self._environment = inherited | {
            "PATH": f"{folder}/opt/kvorum/bin{os.pathsep}{os.environ['PATH']}",
            "KVORUM_SECURE": str(self.cluster_file),
        }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self.kill(*self.nodes)
        if error is not None:
            for name in self.nodes:
                sys.stdout.write(f"--- log of {name}\n{self._log(name).read_text()[-4000:]}\n")

    def install(self, version: str, source: Path | None = None) -> None:
        """Provide ``/opt/kvorum-VERSION``, which runs today's code or that in ``source``.

        ``/opt/kvorum`` is a link to the version that was installed first.
        """
        program = self.folder / f"opt/kvorum-{version}/bin/kvorum"
        program.parent.mkdir(parents=True)
        variables = f"PYTHONPATH={shlex.quote(str(source))} " if source else ""
        python = shlex.quote(sys.executable)
        program.write_text(f'#!/bin/sh\n{variables}exec {python} -m kvorum "$@"\n')
        program.chmod(0o755)
        if not (self.folder / "opt/kvorum").exists():
            self.run(f"ln -s /opt/kvorum-{version} /opt/kvorum")

    def create_cluster(self, nodes: Mapping[str, str], options: str = "") -> None:
        """Create and start a secure cluster. ``nodes`` has the ``--node`` text for each name."""
        if not self.cluster_file.exists():
            self.run("kvorum secure init /etc/kvorum/cluster.pem")
        members = " ".join(f"--node {name}={text}" for name, text in nodes.items())
        self.run(f"kvorum init /etc/kvorum/topology.json --force --partitions 16 {members}")
        addresses = {name: self._localize(text.split(",")[0]) for name, text in nodes.items()}
        self._environment["KVORUM_NODES"] = ",".join(addresses.values())
        for name, address in addresses.items():
            command = (
                f"/opt/kvorum/bin/kvorum serve --name {name} --topology /etc/kvorum/topology.json "
                f"--data /var/lib/kvorum/{name} --secure /etc/kvorum/cluster.pem {options}"
            )
            self._units[name] = self._localize(command), address
        self.start(*nodes)

    def start(self, *names: str) -> None:
        """Start the services of several nodes at once, and wait until they listen."""
        for name in names:
            self._spawn(name, self._units[name][0])
        for name in names:
            self._wait_until_listening(name, self._units[name][1])

    def follow(
        self,
        page: str,
        heading: str,
        replacing: Mapping[str, str] | None = None,
        machines: Sequence[int] = range(MACHINES),
    ) -> None:
        """Run the commands of a section, with example values replaced as an operator would.

        The manual shows a command that concerns one node only for the first machine of a region.
        Such a command is repeated on each of ``machines``.
        """
        for command in commands_in(page, heading):
            for example, actual in (replacing or {}).items():
                command = command.replace(example, actual)
            for offset in machines if NODE_NAME.search(command) else [0]:
                self.run(on_machine(command, offset))

    def run(self, command: str) -> str:
        """Run one command of the manual, and return its standard output."""
        command = self._localize(command)
        if service := SYSTEMCTL.fullmatch(command):
            action, name = service.groups()
            is_running = self.nodes[name].poll() is None
            if action == "start" and not is_running:
                self.start(name)
            elif action == "stop" and is_running:
                self.nodes[name].terminate()
                assert self.nodes[name].wait() == 0, f"{name} did not stop cleanly"
        elif node := SERVE.match(command):
            self._spawn(node[1], command)
            self._wait_until_listening(node[1], node[2])
        elif command.startswith("export "):
            variables = self._shell(f"{command} && env -0").split("\0")[:-1]
            self._environment = dict(variable.split("=", 1) for variable in variables)
        else:
            return self._shell(command)
        return ""

    def kill(self, *names: str) -> None:
        for name in names:
            self.nodes[name].kill()
        for name in names:
            self.nodes[name].wait()

    def connect(self, address: str, only_given: bool = False) -> kvorum.Client:
        """Return an administrator's client for an address of the manual."""
        return kvorum.connect(
            self._localize(address),
            secure=str(self.cluster_file),
            timeout_seconds=60,
            only_given=only_given,
        )

    def _localize(self, text: str) -> str:
        def loopback(address: re.Match[str]) -> str:
            network, machine = int(address[1]), int(address[2])
            return f"127.0.0.1:{self._first_port + network * MACHINES + machine - 1}"

        text = PATH.sub(f"{self.folder}/", ADDRESS.sub(loopback, text))
        assert set(IP_ADDRESS.findall(text)) <= {"127.0.0.1"}, f"unknown address in: {text}"
        return text

    def _shell(self, command: str) -> str:
        done = subprocess.run(
            ["bash", "-c", command],
            cwd=self.folder,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"$ {command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def _log(self, name: str) -> Path:
        return self.folder / f"{name}.log"

    def _spawn(self, name: str, command: str) -> None:
        assert name not in self.nodes or self.nodes[name].poll() is not None, f"{name} is running"
        with self._log(name).open("ab") as log:
            self.nodes[name] = subprocess.Popen(
                ["bash", "-c", f"exec {command}"],
                cwd=self.folder,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
            )

    def _wait_until_listening(self, name: str, address: str) -> None:
        host, port = address.split(":")

        def is_listening() -> bool:
            assert self.nodes[name].poll() is None, f"{name} has exited"
            with socket.socket() as probe:
                return probe.connect_ex((host, int(port))) == 0

        wait_until(is_listening, f"{name} does not listen", START_SECONDS)

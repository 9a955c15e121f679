"""Runs the runbooks of the manual on real processes.

The commands of a runbook are in the code blocks of its numbered steps: every line of an ``sh``
block, and the lines of a ``console`` block that begin with ``$``. They are run as written, apart
from what a single test machine cannot provide:

- Addresses such as ``10.1.0.1:7401`` become loopback ports.
- Absolute paths such as ``/var/lib/kvorum`` move into the test's folder.
- ``systemctl``, ``kvorum serve`` and the backup service start and stop child processes.
- ``--wait 1min`` waits for longer, because the machine may be busy.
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
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Final, Self

import kvorum
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

PAGES: Final = Path(__file__).parents[3] / "docs" / "operate"
STEP: Final = re.compile(r"^\d+\. (.*\n(?: .*\n|\n)*)", re.MULTILINE)
BLOCK: Final = re.compile(r"^ *```(console|sh)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
ADDRESS: Final = re.compile(r"10\.([0-2])\.0\.([1-4]):7401")
IP_ADDRESS: Final = re.compile(r"\b\d+\.\d+\.\d+\.\d+\b")
PATH: Final = re.compile(r"(?<![^ =])/(?=opt/|etc/kvorum|var/lib/kvorum|backup)")
SYSTEMCTL: Final = re.compile(r"systemctl (start|stop|restart) kvorum@(\w+)")
SERVE: Final = re.compile(r"kvorum serve --name (\w+)(?: .*--listen (\S+))?")
BACKUP_SERVICE: Final = re.compile(r"kvorum backup .*--(every |continuous)")
# The parts of a command that differ between the machines of a region.
NODE_NAME: Final = re.compile(r"(kvorum@|--name |/var/lib/kvorum/|/etc/kvorum/)([a-z])\b")
FIRST_MACHINE: Final = re.compile(r"(--listen 10\.\d\.0\.)1")
NETWORKS: Final = 3
MACHINES: Final = 4  # The number of machines in each network.
START_SECONDS: Final = 60.0
TIMEOUT_SECONDS: Final = 120
# The first machine of each network.
EU, US, NEW = "10.0.0.1:7401", "10.1.0.1:7401", "10.2.0.1:7401"
SECURE: Final = "--secure /etc/kvorum/cluster.pem"
WAIT_UNTIL_HEALTHY: Final = "kvorum status --check --wait 10min"
TABLES: Final = ("default", "seats")


def sections_of(page: str) -> dict[str, str]:
    """Return the text between each heading of a page and the next one."""
    parts = re.split(r"^#+ (.*)\n", (PAGES / page).read_text(encoding="utf-8"), flags=re.M)
    return dict(zip(parts[1::2], parts[2::2], strict=True))


def steps_in(page: str, heading: str) -> dict[int, str]:
    """Return the text of each numbered step of a section."""
    return dict(enumerate(STEP.findall(sections_of(page)[heading]), 1))


def commands_in(text: str) -> list[str]:
    """Return the commands in the code blocks of a step or section."""
    commands = []
    for language, block in BLOCK.findall(text):
        joined = re.sub(r"\\\n +", "", block)
        if language == "sh":
            commands += [line.strip() for line in joined.splitlines()]
            continue
        for entry in re.split(r"^ *\$ ", joined, flags=re.MULTILINE)[1:]:
            command, _, output = entry.partition("\n")
            commands.append(f"{command} --yes" if "[y/N]" in output else command)
    return commands


def three_nodes(names: str, network: int, attributes: str = "") -> dict[str, str]:
    """Return the ``--node`` texts for the three machines of a network."""
    return {
        name: f"10.{network}.0.{machine}:7401{attributes}" for machine, name in enumerate(names, 1)
    }


def on_machine(command: str, offset: int) -> str:
    """Adapt a command for a region's first machine to another one: node a becomes b or c."""
    command = NODE_NAME.sub(lambda name: name[1] + chr(ord(name[2]) + offset), command)
    return FIRST_MACHINE.sub(rf"\g<1>{1 + offset}", command)


class Site:
    """The machines that the manual's examples use, and the shell of their operator.

    There are four machines in each of the networks 10.0.0.x, 10.1.0.x and 10.2.0.x. A cluster or
    region starts on the first three.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.outputs: list[str] = []  # The standard output of each command so far.
        self._first_port = free_port_range(NETWORKS * MACHINES + MACHINES)
        # The first of several unused ports, one for each machine of a network.
        self.spare_port = self._first_port + NETWORKS * MACHINES
        self._units: dict[str, str] = {}  # The command of each node's service.
        self._addresses: dict[str, str] = {}
        for directory in ("opt", "etc/kvorum", "var/lib/kvorum"):
            (folder / directory).mkdir(parents=True)
        self.cluster_file = folder / "etc/kvorum/cluster.pem"
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("KVORUM_") or name.startswith("KVORUM_TEST_")
        }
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
                sys.stdout.write(f"--- log of {name}\n{self.log(name).read_text()[-4000:]}\n")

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
        """Create and start a secure cluster. ``nodes`` has the ``--node`` text for each name.

        ``{port}`` in the options stands for a spare port, which differs for each node.
        """
        if not self.cluster_file.exists():
            self.run("kvorum secure init /etc/kvorum/cluster.pem")
        self.write_topology(nodes)
        for port, name in enumerate(nodes, self.spare_port):
            self.configure(name, f"{SECURE} {options.format(port=port)}")
        self.start(*nodes)

    def write_topology(self, nodes: Mapping[str, str]) -> None:
        """Give every machine the topology of a new cluster, and point the shell at its nodes."""
        members = " ".join(f"--node {name}={text}" for name, text in nodes.items())
        self.run(f"kvorum init /etc/kvorum/topology.json --force --partitions 16 {members}")
        addresses = {name: self._localize(text.split(",")[0]) for name, text in nodes.items()}
        self._environment["KVORUM_NODES"] = ",".join(addresses.values())
        self._addresses |= addresses

    def copy_cluster_file(self) -> None:
        """Copy the operator's ``cluster.pem`` to the nodes, which never see a partial file."""
        self.run("cp -p cluster.pem copy.pem && mv copy.pem /etc/kvorum/cluster.pem")

    def configure(self, name: str, options: str) -> None:
        """Set the options with which a node's service starts from now on."""
        self._units[name] = self._localize(
            f"/opt/kvorum/bin/kvorum serve --name {name} --topology /etc/kvorum/topology.json "
            f"--data /var/lib/kvorum/{name} {options}"
        )

    def start(self, *names: str) -> None:
        """Start the services of several nodes at once, and wait until they listen."""
        for name in names:
            self._spawn(name, self._units[name])
        for name in names:
            self._wait_until_listening(name, self._addresses[name])

    def start_program(self, name: str, command: str) -> None:
        """Start a client that keeps running. ``nodes`` and ``log`` have it under this name."""
        self._spawn(name, self._localize(command))

    def stop(self, name: str) -> None:
        """Stop a service cleanly, if it is running."""
        if self.nodes[name].poll() is None:
            self.nodes[name].terminate()
            assert self.nodes[name].wait() == 0, f"{name} did not stop cleanly"

    def follow(
        self,
        page: str,
        heading: str,
        replacing: Mapping[str, str] | None = None,
        machines: Sequence[int] = range(3),
        by_hand: Mapping[int, Callable[[], object]] | None = None,
        skipping: Sequence[int] = (),
    ) -> None:
        """Run the steps of a section, with example values replaced as an operator would.

        The manual shows a command that concerns one node only for the first machine of a region.
        Such a command is repeated on each of ``machines``.

        ``by_hand`` maps the number of a step to an action that the page describes only in words,
        such as copying a file. The action runs after the commands of that step.
        """
        steps, actions = steps_in(page, heading), by_hand or {}
        assert any(map(commands_in, steps.values())), f"{page}: {heading!r} has no commands"
        assert {*actions, *skipping} <= steps.keys(), f"{page}: {heading!r} has too few steps"
        for number, text in steps.items():
            if number in skipping:
                continue
            for command in commands_in(text):
                for example, actual in (replacing or {}).items():
                    command = command.replace(example, actual)
                for offset in machines if NODE_NAME.search(command) else [0]:
                    self.run(on_machine(command, offset))
            if number in actions:
                actions[number]()

    def run(self, command: str) -> str:
        """Run one command of the manual, and return its standard output."""
        command = self._localize(command).replace("--wait 1min", "--wait 10min")
        if service := SYSTEMCTL.fullmatch(command):
            action, name = service.groups()
            if action != "start":
                self.stop(name)
            if action != "stop" and self.nodes[name].poll() is not None:
                self.start(name)
        elif node := SERVE.match(command):
            name, address = node.groups()
            self._units[name] = command
            self._addresses[name] = address or self._addresses[name]
            self.start(name)
        elif BACKUP_SERVICE.match(command):
            self._spawn("backup", command)
        elif command.startswith(("export ", "unset ")):
            variables = self._shell(f"{command} && env -0").split("\0")[:-1]
            self._environment = dict(variable.split("=", 1) for variable in variables)
        else:
            self.outputs.append(self._shell(command))
            return self.outputs[-1]
        return ""

    def kill(self, *names: str) -> None:
        for name in names:
            self.nodes[name].kill()
        for name in names:
            self.nodes[name].wait()

    def connect(self, address: str, only_given: bool = False) -> kvorum.Client:
        """Return an administrator's client for an address, with TLS if the shell uses TLS."""
        return kvorum.connect(
            self._localize(address),
            secure=self._environment.get("KVORUM_SECURE", ""),
            timeout_seconds=60,
            only_given=only_given,
        )

    def port_of(self, address: str) -> int:
        """Return the loopback port that stands for an address in the manual."""
        return int(self._localize(address).rpartition(":")[2])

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

    def log(self, name: str) -> Path:
        return self.folder / f"{name}.log"

    def _spawn(self, name: str, command: str) -> None:
        assert name not in self.nodes or self.nodes[name].poll() is not None, f"{name} is running"
        with self.log(name).open("ab") as log:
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
            assert self.nodes[name].poll() is None, (
                f"{name} has exited: {self.log(name).read_text()[-2000:]}"
            )
            with socket.socket() as probe:
                return probe.connect_ex((host, int(port))) == 0

        wait_until(is_listening, f"{name} does not listen", START_SECONDS)


def restorable_time(site: Site, address: str = EU) -> str:
    """Wait for the backup service, and return a time that separates earlier and later writes."""
    # A restore has the writes that were acknowledged two seconds before its time.
    wanted = time.time() + 2
    with site.connect(address) as client:
        # Other members may be dead, for example those of a region that is being removed.
        port = site.port_of(address)
        name = [member.name for member in client.topology.members if member.port == port][-1]

        def latest() -> int:
            period = client.status(name).restorable
            return 0 if period is None else period.latest

        wait_until(lambda: latest() > wanted, "no time becomes restorable", TIMEOUT_SECONDS)
        return datetime.fromtimestamp(latest(), UTC).isoformat()


@contextmanager
def writes_survive(
    site: Site, first_address: str, last_address: str
) -> Iterator[dict[str, list[str]]]:
    """Write to a plain and an atomic table during the block, then read all acknowledged writes.

    Yields the growing lists of acknowledged keys, by table.
    """
    stop = threading.Event()
    acknowledged: dict[str, list[str]] = {name: [] for name in TABLES}

    def write(client: kvorum.Client) -> None:
        for number in count():
            if stop.wait(0.1):
                return
            for name, keys in acknowledged.items():
                try:
                    client.table(name).put(f"key {number}", b"written")
                except kvorum.KvorumError:
                    continue  # Only acknowledged writes have to survive.
                keys.append(f"key {number}")

    def wait_for_more_writes() -> None:
        before = {name: len(keys) for name, keys in acknowledged.items()}
        wait_until(
            lambda: all(len(acknowledged[name]) > before[name] for name in TABLES),
            "writes are not acknowledged",
            TIMEOUT_SECONDS,
        )

    with site.connect(first_address) as client, ThreadPoolExecutor(1) as threads:
        client.create_table("seats", resolution="atomic")
        writer = threads.submit(write, client)
        try:
            wait_for_more_writes()
            yield acknowledged
            wait_for_more_writes()
        finally:
            stop.set()
        writer.result()
    check_writes(site, last_address, acknowledged)


def check_writes(site: Site, address: str, acknowledged: Mapping[str, Sequence[str]]) -> None:
    """Check that a cluster has these writes of ``writes_survive``."""
    with site.connect(address) as client:
        for name, keys in acknowledged.items():
            assert [key for key in keys if client.table(name).get(key).value != b"written"] == []

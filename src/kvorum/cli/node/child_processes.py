"""A cluster of node processes on this machine: started, watched, stopped, and never orphaned.

``kvorum up``, the demo and the tests all run their nodes through this. Each node is a separate
``kvorum serve`` in a process group of its own, so that Ctrl-C reaches only the one who started
them, who then stops them in order. All of them hold the reading end of one pipe whose writing
end nobody but the starter has: however the starter ends, killed even, the pipe does too, and the
nodes stop by themselves.
"""

import contextlib
import os
import shlex
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from types import FrameType, TracebackType
from typing import Any, Final, Self

import msgspec
from msgspec.structs import asdict

from kvorum.admin.json_views import text_document
from kvorum.build_info import started_by
from kvorum.cli.framework.error_handling import NodeFailed, using
from kvorum.cli.node.settings import write_whole
from kvorum.client.net.addresses import Address
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.model.cluster.regions import region_from_text
from kvorum.model.cluster.topology import Member, Topology, encode_topology
from kvorum.operating_system import require_posix
from kvorum.retry import Patience, work_done
from kvorum.server.disk.datadir import has_data, holder_of
from kvorum.server.signals import Terminal

STOP_PATIENCE_SECONDS: Final = 20.0
ANSWER_SECONDS: Final = 0.5
TAIL_BYTES: Final = 4000
TOPOLOGY_FILE: Final = "topology.json"
START_PATIENCE_SECONDS: Final = 40.0
PAUSE_SECONDS: Final = 0.05
PORT_MAX: Final = 65_535
ASK_SECONDS: Final = 3.0


class NodePorts(msgspec.Struct, frozen=True):
    """The ports of a node beside its native one; 0: it has no such port."""

    admin: int = 0
    http: int = 0
    dynamodb: int = 0


class NodeProcess:
    """One node of a local cluster; between its starts and stops there is no process."""

    def __init__(
        self, member: Member, command: Sequence[str], data: Path, parent: int, ports: NodePorts
    ) -> None:
        self.member = member
        self.ports = ports
        self.admin, self.http, self.dynamodb = (
            Address(member.host, port) if port else None for port in msgspec.structs.astuple(ports)
        )
        self.name = member.name
        self.data = data
        self.log = data.with_name(f"{member.name}.log")
        self.pid_file = data.with_name(f"{member.name}.pid")
        self.wanted = False  # started, and neither stopped nor killed by us since
        self._command = list(command)
        self._parent = parent
        self._process: subprocess.Popen[bytes] | None = None
        self._log_offset = 0
        self._listens = False
        self._ready = -1  # where a process says that it listens; open until it has, or has ended

    @property
    def address(self) -> str:
        return self.member.address

    @property
    def typed(self) -> str:
        """The command with which a person starts the node by hand."""
        return shlex.join(self._command[self._command.index("kvorum") :])

    @property
    def pid(self) -> int:
        """The process id; 0 if there is none."""
        return self._process.pid if self._process is not None else 0

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def exit_code(self) -> int | None:
        """The exit code of the last process, negative for a signal; None while it runs."""
        return self._process.poll() if self._process is not None else None

    def start(self, founding: bool = False) -> None:
        """Start the node; it is ready a moment later, see ``LocalCluster.wait_until_ready``.

        ``founding`` says that it has never run before, on any disk.
        """
        assert not self.running, f"node {self.name} runs already"
        self._forget()
        if self.pid_file.exists() and not self.runs_elsewhere():
            self.pid_file.unlink(missing_ok=True)  # After a crash of the machine it names anybody.
        self._ready, told = os.pipe()
        try:
            with self.log.open("ab") as log:
                self._log_offset = log.tell()
                ours = ["--parent-fd", str(self._parent), "--ready-fd", str(told)]
                self._process = subprocess.Popen(
                    [*self._command, *ours, *(["--founding"] if founding else [])],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    pass_fds=(self._parent, told),
                    process_group=0,
                )
        finally:
            os.close(told)
        os.set_blocking(self._ready, False)
        self.wanted = True

    def listens(self) -> bool:
        """Return whether this very process has its port: another cluster's node may answer there.

        From then on its id stands in a file, which is so of the one that has the folder, too.
        """
        if self._ready >= 0:
            try:
                said = os.read(self._ready, 1)
            except BlockingIOError:
                return False
            self._forget()
            if said:
                self._listens = True
                self.pid_file.write_text(f"{self.pid}\n")
        return self._listens and self.running

    def _forget(self) -> None:
        """Let go of what the last process has said, or has yet to say."""
        self._listens = False
        if self._ready >= 0:
            os.close(self._ready)
            self._ready = -1

    def stop(self) -> int:
        """Stop the node cleanly and return its exit code; one that hangs is killed."""
        self.ask_to_stop()
        return self.wait()

    def ask_to_stop(self) -> None:
        self.wanted = False
        self.signal(signal.SIGTERM)
        self.signal(signal.SIGCONT)  # One that is paused would never hear of it.

    def wait(self) -> int:
        """Return the exit code once the process has ended; one that does nothing is killed."""
        if self._process is None:
            return 0
        patience = Patience(STOP_PATIENCE_SECONDS)
        code: int | None = None
        while code is None:
            try:
                code = self._process.wait(1.0)
            except subprocess.TimeoutExpired:
                if patience.is_over(work_done(self.pid)):
                    self._process.kill()
        if self._listens:
            self.pid_file.unlink(missing_ok=True)
        self._forget()
        return code

    def runs_elsewhere(self) -> bool:
        """Return whether somebody has started this node by hand, after its process here has ended.

        The file then has the id of that process.
        """
        if not self.data.exists():  # Its data is in memory, so only its port shows that it runs.
            with contextlib.suppress(OSError):
                address = (self.member.host, self.member.port)
                socket.create_connection(address, ANSWER_SECONDS).close()
                return True
            return False
        pid = holder_of(self.data)
        if pid in (0, self.pid):
            self.pid_file.unlink(missing_ok=True)
            return False
        self.pid_file.write_text(f"{pid}\n")
        return True

    def kill(self) -> None:
        """End the process with SIGKILL: it gets no chance to write anything more."""
        self.wanted = False
        self.signal(signal.SIGKILL)
        self.wait()

    def pause(self) -> None:
        self.signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.signal(signal.SIGCONT)

    def signal(self, number: int) -> None:
        if self._process is not None and self._process.poll() is None:
            self._process.send_signal(number)

    def said(self) -> str:
        """Return the end of what the node wrote to its log since it was started last."""
        if not self.log.exists():
            return ""
        with self.log.open("rb") as log:
            size = log.seek(0, os.SEEK_END)
            began = self._log_offset if self._log_offset <= size else 0  # It may be a new file.
            log.seek(max(began, size - TAIL_BYTES))
            return log.read().decode("utf-8", "replace")

    def check(self) -> None:
        """Raise ``NodeFailed`` if the process has ended."""
        if self.exit_code is not None:
            raise NodeFailed(f"{self.ended()}\n{self.said()}".rstrip(), self.exit_code)

    def ended(self) -> str:
        """Return in words how the last process has ended."""
        code = self.exit_code or 0
        how = f"was ended by signal {-code}" if code < 0 else f"ended with exit code {code}"
        return f"node {self.name} {how}"


class LocalCluster:
    """Node processes of one topology, with their data side by side in ``folder``.

    Leaving the context stops every node, and waits until all are gone.
    """

    def __init__(
        self,
        topology: Topology,
        folder: Path,
        engine: str,
        options: Sequence[str] = (),
        ports: Sequence[NodePorts] = (),
        secure: str = "",
    ) -> None:
        """Write the topology; nothing runs yet.

        ``engine`` may be empty: it is then the one that has the data. ``ports`` are those of the
        nodes in their order. ``secure`` is the file by which they speak TLS; empty: they do not.
        """
        require_posix("Starting nodes")
        self.secure = secure
        self.topology = topology
        self.folder = folder
        self.engine = engine
        file = folder / TOPOLOGY_FILE
        with using(file):
            if not file.exists():
                # Without it nobody can read what the nodes are to keep.
                write_whole(file, encode_topology(topology))
        self._parent, self._lifeline = os.pipe()
        self._options = [*options, *(["--secure", secure] if secure else [])]
        self.processes: dict[str, NodeProcess] = {}
        for index, member in enumerate(own_members(topology, folder)):
            own = ports[index] if ports else NodePorts()
            self._add(member, ["--topology", str(file)], own)
        # No member has ever kept anything, so none lacks anything.
        self._founding = not topology.previous and not any(
            has_data(node.data) for node in self.processes.values()
        )

    def _add(self, member: Member, origin: list[str], ports: NodePorts) -> NodeProcess:
        """Return a new node that is started with the topology of ``origin``."""
        data = self.folder / member.name
        command = [*started_by("kvorum"), "serve", *origin, "--name", member.name]
        command += self._options
        if self.engine:
            command += ["--engine", self.engine]
        if self.engine != "memory":
            command += ["--data", str(data)]
        for name, port in asdict(ports).items():
            command += [f"--{name}", str(Address(member.host, port))] if port else []
        node = NodeProcess(member, command, data, self._parent, ports)
        self.processes[member.name] = node
        return node

    def add_node(
        self, name: str, address: Address, ports: NodePorts | None = None, region: str = ""
    ) -> NodeProcess:
        """Start one more node, which joins through those that run; ``region`` as it is typed."""
        running = ",".join(node.address for node in self.processes.values() if node.running)
        # As the cluster is going to number it, if no others come and go.
        number = 1 + max(node.member.id for node in self.processes.values())
        member = Member(number, name, address.host, address.port, region=region_from_text(region))
        origin = ["--join", running, "--listen", str(address)]
        origin += ["--region", region] if region else []
        node = self._add(member, origin, ports or NodePorts())
        node.start()
        return node

    def keep_topology(self) -> Topology | None:
        """Keep the cluster's topology for the next start, and return it; None if nobody answers."""
        running = [node.address for node in self.processes.values() if node.running]
        try:
            with Client(running, timeout_seconds=ASK_SECONDS, secure=self.secure) as client:
                topology = client.learn_topology()
        except KvorumError:
            return None  # The nodes themselves know it, too.
        is_newer = topology.epoch > self.topology.epoch
        self.topology = topology
        for member in topology.members:
            if member.name in self.processes:
                self.processes[member.name].member = member
        # Nodes that forget all begin anew as the first ones.
        if is_newer and self.engine != "memory":
            write_whole(self.folder / TOPOLOGY_FILE, encode_topology(topology))
        return topology

    @property
    def addresses(self) -> list[str]:
        return [node.address for node in self.processes.values()]

    def start(self) -> None:
        for node in self.processes.values():
            node.start(self._founding)
        self._founding = False

    def wait_until_ready(
        self, while_waiting: Callable[[str], None] | None = None, *, whole: bool = False
    ) -> None:
        """Return when every node that runs answers and is connected to all others that run.

        With ``whole``, when each has also caught up with all others, and counts for r.
        ``while_waiting`` is called again and again with what is still missing. Raises
        ``NodeFailed`` if a node ends, or if nothing has changed for ``START_PATIENCE_SECONDS``.
        """
        patience = Patience(START_PATIENCE_SECONDS)
        expected = [node for node in self.processes.values() if node.wanted]
        while True:
            for node in expected:
                node.check()
            problem = self._problem_of(expected, whole)
            if not problem:
                return
            # A node that listens idles; before that, its work is all that shows its progress.
            work = [0 if node.listens() else work_done(node.pid) for node in expected]
            if patience.is_over((problem, work)):
                said = "".join(node.said() for node in expected)
                raise NodeFailed(
                    f"the cluster is not ready, and for {START_PATIENCE_SECONDS:.0f} s nothing "
                    f"has changed: {problem}\n{said}"
                )
            if while_waiting is not None:
                while_waiting(problem)
            time.sleep(PAUSE_SECONDS)

    def _problem_of(self, expected: list[NodeProcess], whole: bool) -> str:
        """Return what is not ready yet; empty if all is."""
        for node in expected:
            if not node.listens():
                return f"node {node.name} does not listen on {node.address} yet"
        ids = {node.member.id for node in expected}
        try:
            addresses = [node.address for node in expected]
            with Client(addresses, timeout_seconds=3.0, secure=self.secure) as client:
                for node in expected:
                    status = client.status(node.name)
                    if status.partitions_not_ready:
                        count = status.partitions_not_ready
                        return f"node {node.name} has yet to learn where {count} partitions stand"
                    if whole and status.partitions_behind:
                        count = status.partitions_behind
                        return f"node {node.name} has yet to catch up in {count} partitions"
                    for peer in status.peers:
                        if peer.member in ids and not peer.connected:
                            return f"node {node.name} is not connected to {peer.name}"
        except KvorumError as error:
            return str(error)
        return ""

    def stop(self) -> None:
        """Stop every node cleanly, all at the same time."""
        for node in self.processes.values():
            node.ask_to_stop()
        for node in self.processes.values():
            node.wait()

    def close(self) -> None:
        if self._parent < 0:
            return
        try:
            self.stop()
        finally:
            for node in self.processes.values():
                node.kill()
            os.close(self._lifeline)
            os.close(self._parent)
            self._parent = -1

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is not None and issubclass(kind, KeyboardInterrupt):
            for node in self.processes.values():
                node.kill()  # Whoever interrupts does not want to wait for a clean stop.
        self.close()


class Stop:
    """Takes SIGINT and SIGTERM as a wish to stop, while inside.

    Who asks twice does not want to wait for a clean end. SIGHUP asks for it only where our terminal
    was closed.
    """

    def __init__(self) -> None:
        self.number = 0  # of the signal that has asked
        self._hung_up = False
        self._terminal = Terminal()
        self._before: dict[int, Any] = {}

    def __enter__(self) -> Self:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            self._before[number] = signal.signal(number, self._on_signal)
        return self

    def __exit__(self, *error: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        if number == signal.SIGHUP:
            self._hung_up = True
        elif self.number:
            raise KeyboardInterrupt
        else:
            self.number = number

    def take_hangup(self) -> bool:
        """Return whether a SIGHUP has come for the nodes, which are to open their logs anew."""
        hung_up, self._hung_up = self._hung_up, False
        if hung_up and self._terminal.is_closed:
            self.number = signal.SIGHUP
            return False
        return hung_up

    def check(self) -> None:
        """Raise ``KeyboardInterrupt`` if we were asked to stop."""
        if self.take_hangup():
            self._hung_up = True  # The nodes have yet to be told.
        if self.number:
            raise KeyboardInterrupt


def own_members(topology: Topology, folder: Path) -> list[Member]:
    """Return the members whose nodes run here: all that founded the cluster, and later ones.

    Others may have joined from elsewhere. Whoever has run here has left a log or data.
    """
    return [
        member
        for member in topology.members
        if not topology.previous
        or (folder / f"{member.name}.log").exists()
        or (folder / member.name).exists()
    ]


def node_document(node: NodeProcess) -> dict[str, object]:
    """Return where a node is to be found, for JSON."""
    return {
        "address": node.address,
        "http": f"http://{node.http}" if node.http else None,
        "admin": f"http://{node.admin}/" if node.admin else None,
        **({"dynamodb": f"http://{node.dynamodb}"} if node.dynamodb else {}),
        "pid": node.pid,
        "log": text_document(str(node.log)),
    }


def port_problem(name: str, host: str, port: int) -> str:
    """Return why node ``name`` could not listen on an address now; empty if it can."""
    if port > PORT_MAX:
        return f"there is no port {port}, for node {name}"
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as trial:
        # As the nodes do: a port whose last connections only linger is free.
        trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            trial.bind((host, port))
        except OSError as error:
            return f"port {port} of {host}, for node {name}: {error.strerror}"
    return ""


def free_ports(count: int) -> list[int]:
    """Return ports that the kernel picks, all different."""
    trials = [socket.socket(socket.AF_INET, socket.SOCK_STREAM) for _ in range(count)]
    try:
        for trial in trials:
            trial.bind(("127.0.0.1", 0))
        return [int(trial.getsockname()[1]) for trial in trials]
    finally:
        for trial in trials:
            trial.close()

"""Starts, watches and stops the node processes of a local cluster, without leaving orphans.

``kvorum up``, the demo and the tests all run their nodes through this module. Each node is a
separate ``kvorum serve`` process in its own process group, so that Ctrl-C reaches only the parent,
which then stops the nodes cleanly. Every node holds the read end of a pipe whose write end only the
parent has. When the parent exits, even by SIGKILL, the pipe closes and the nodes stop by
themselves.
"""

import contextlib
import errno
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

from kvorum.base.build_info import started_by
from kvorum.base.file_errors import using
from kvorum.base.operating_system import bind_server_socket, require_posix
from kvorum.base.retry import ProgressTimeout, work_done
from kvorum.client.net.addresses import Address
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.local.node_failure import NodeFailed
from kvorum.model.cluster.regions import region_from_text
from kvorum.model.cluster.topology import Member, Topology, encode_topology
from kvorum.server.disk.atomic_write import write_atomically
from kvorum.server.disk.datadir import has_data, holder_of
from kvorum.server.disk.engine_registry import SUBSTITUTE, package_problem
from kvorum.server.signals import Terminal
from kvorum.status.json_views import text_document

STOP_TIMEOUT_SECONDS: Final = 20.0
CONNECT_TIMEOUT_SECONDS: Final = 0.5
TAIL_BYTES: Final = 4000
TOPOLOGY_FILE: Final = "topology.json"
START_TIMEOUT_SECONDS: Final = 40.0
POLL_INTERVAL_SECONDS: Final = 0.05
PORT_MAX: Final = 65_535
REQUEST_TIMEOUT_SECONDS: Final = 3.0


class NodePorts(msgspec.Struct, frozen=True):
    """A node's ports other than the native port. 0 means that the port is disabled."""

    admin: int = 0
    http: int = 0
    dynamodb: int = 0


class NodeProcess:
    """One node of a local cluster, which can be started and stopped repeatedly."""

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
        # Whether the node should be running. This is true from ``start`` until the node is stopped
        # or killed through this object.
        self.wanted = False
        self._command = list(command)
        self._parent = parent
        self._process: subprocess.Popen[bytes] | None = None
        self._log_offset = 0
        self._listens = False
        # The pipe on which the process reports that it is listening. It is -1 after the process has
        # sent that report or has exited.
        self._ready = -1

    @property
    def address(self) -> str:
        return self.member.address

    @property
    def command_line(self) -> str:
        """The command line that starts this node manually."""
        return shlex.join(self._command[self._command.index("kvorum") :])

    @property
    def pid(self) -> int:
        """The id of the latest process, or 0 if the node was never started."""
        return self._process.pid if self._process is not None else 0

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def exit_code(self) -> int | None:
        """The latest process's exit code (negative for a signal), or None while it runs."""
        return self._process.poll() if self._process is not None else None

    def start(self, founding: bool = False) -> None:
        """Start the process without waiting for it (see ``LocalCluster.wait_until_ready``).

        ``founding`` means that the node has never run before, on any disk.
        """
        assert not self.running, f"node {self.name} is already running"
        self._reset_readiness()
        if self.pid_file.exists() and not self.runs_elsewhere():
            # Remove the old pid file. After a machine crash, the pid in it could belong to an
            # unrelated process.
            self.pid_file.unlink(missing_ok=True)
        self._ready, ready_writer = os.pipe()
        try:
            with self.log.open("ab") as log:
                self._log_offset = log.tell()
                pipe_options = ["--parent-fd", str(self._parent), "--ready-fd", str(ready_writer)]
                self._process = subprocess.Popen(
                    [*self._command, *pipe_options, *(["--founding"] if founding else [])],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    pass_fds=(self._parent, ready_writer),
                    process_group=0,
                )
        finally:
            os.close(ready_writer)
        os.set_blocking(self._ready, False)
        self.wanted = True

    def listens(self) -> bool:
        """Return whether this process has reported that it is listening, and is still running.

        Probing the port would not be enough, because a node of another cluster could respond there.
        The pid file is written only after the report, when the process is known to own the data
        directory.
        """
        if self._ready >= 0:
            try:
                report = os.read(self._ready, 1)
            except BlockingIOError:
                return False
            self._reset_readiness()
            if report:
                self._listens = True
                self.pid_file.write_text(f"{self.pid}\n")
        return self._listens and self.running

    def _reset_readiness(self) -> None:
        """Reset the listening state and close the readiness pipe of the latest process."""
        self._listens = False
        if self._ready >= 0:
            os.close(self._ready)
            self._ready = -1

    def stop(self) -> int:
        """Stop the node cleanly and return its exit code. A node that hangs is killed."""
        self.request_stop()
        return self.wait()

    def request_stop(self) -> None:
        self.wanted = False
        self.signal(signal.SIGTERM)
        self.signal(signal.SIGCONT)  # A paused process handles SIGTERM only after it is resumed.

    def wait(self) -> int:
        """Wait for the process to exit, and return its exit code. A process that
        hangs is killed.
        """
        if self._process is None:
            return 0
        timeout = ProgressTimeout(STOP_TIMEOUT_SECONDS)
        code: int | None = None
        while code is None:
            try:
                code = self._process.wait(1.0)
            except subprocess.TimeoutExpired:
                if timeout.is_over(work_done(self.pid)):
                    self._process.kill()
        if self._listens:
            self.pid_file.unlink(missing_ok=True)
        self._reset_readiness()
        return code

    def runs_elsewhere(self) -> bool:
        """Return whether someone restarted the node by hand after the original process exited.

        If so, and if the node has a data directory, the pid file is updated to name the new
        process.
        """
        # An in-memory node has no directory lock, so probe its port instead.
        if not self.data.exists():
            with contextlib.suppress(OSError):
                address = (self.member.host, self.member.port)
                socket.create_connection(address, CONNECT_TIMEOUT_SECONDS).close()
                return True
            return False
        pid = holder_of(self.data)
        if pid in (0, self.pid):
            self.pid_file.unlink(missing_ok=True)
            return False
        self.pid_file.write_text(f"{pid}\n")
        return True

    def kill(self) -> None:
        """Kill the process with SIGKILL, so that it cannot write anything more."""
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

    def log_tail(self) -> str:
        """Return the end of the log that the node has written since its latest start."""
        if not self.log.exists():
            return ""
        with self.log.open("rb") as log:
            size = log.seek(0, os.SEEK_END)
            # Read from the beginning if the file has shrunk, because the log has then been rotated.
            start_offset = self._log_offset if self._log_offset <= size else 0
            log.seek(max(start_offset, size - TAIL_BYTES))
            return log.read().decode("utf-8", "replace")

    def check(self) -> None:
        """Raise ``NodeFailed`` if the process has exited."""
        if self.exit_code is not None:
            raise NodeFailed(f"{self.exit_text()}\n{self.log_tail()}".rstrip(), self.exit_code)

    def exit_text(self) -> str:
        """Describe how the latest process exited."""
        code = self.exit_code or 0
        how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        return f"node {self.name} {how}"


class LocalCluster:
    """The node processes of one topology, with their data directories side by side in ``folder``.

    Leaving the context stops all nodes and waits until they have exited.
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
        """Write the topology file, without starting any node.

        An empty ``engine`` leaves the choice to each node, except that new nodes use LMDB if the
        default engine cannot be used. ``ports`` has the extra ports of each node, in the order
        of the members. ``secure`` is the cluster file for TLS, or empty for no TLS.
        """
        require_posix("Starting nodes")
        self.secure = secure
        self.topology = topology
        self.folder = folder
        self.engine = engine
        file = folder / TOPOLOGY_FILE
        with using(file):
            if not file.exists():
                # The topology file must survive a crash, because the nodes' data is unusable
                # without it.
                write_atomically(file, encode_topology(topology))
        self._parent, self._lifeline = os.pipe()
        self._options = [*options, *(["--secure", secure] if secure else [])]
        self.processes: dict[str, NodeProcess] = {}
        for index, member in enumerate(local_members(topology, folder)):
            node_ports = ports[index] if ports else NodePorts()
            self._add(member, ["--topology", str(file)], node_ports)
        # In a new cluster no node has ever stored data, so no node has to catch up.
        self._founding = not topology.previous and not any(
            has_data(node.data) for node in self.processes.values()
        )

    def _add(self, member: Member, origin: list[str], ports: NodePorts) -> NodeProcess:
        """Register a node without starting it.

        ``origin`` has the command-line options that tell the node how to find its cluster.
        """
        data = self.folder / member.name
        command = [*started_by("kvorum"), "serve", *origin, "--name", member.name]
        command += self._options
        if self.engine:
            command += ["--engine", self.engine]
        elif not has_data(data) and package_problem():
            command += ["--engine", SUBSTITUTE]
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
        """Start an additional node, which joins the cluster through the running nodes."""
        running = ",".join(node.address for node in self.processes.values() if node.running)
        # Predict the member id. This is correct unless other nodes join or leave in the meantime.
        number = 1 + max(node.member.id for node in self.processes.values())
        member = Member(number, name, address.host, address.port, region=region_from_text(region))
        origin = ["--join", running, "--listen", str(address)]
        origin += ["--region", region] if region else []
        node = self._add(member, origin, ports or NodePorts())
        node.start()
        return node

    def save_topology(self) -> Topology | None:
        """Fetch the topology and save it for the next start. Return None if no node responds."""
        running = [node.address for node in self.processes.values() if node.running]
        try:
            with Client(
                running, timeout_seconds=REQUEST_TIMEOUT_SECONDS, secure=self.secure
            ) as client:
                topology = client.learn_topology()
        except KvorumError:
            # Failing to save the topology is harmless, because each node also stores its own copy.
            return None
        is_newer = topology.epoch > self.topology.epoch
        self.topology = topology
        for member in topology.members:
            if member.name in self.processes:
                self.processes[member.name].member = member
        # In-memory nodes lose their state, so they must restart from the initial topology.
        if is_newer and self.engine != "memory":
            write_atomically(self.folder / TOPOLOGY_FILE, encode_topology(topology))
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
        """Wait until every started node responds and is connected to all other started nodes.

        With ``whole``, also wait until every node has caught up and counts toward read quorums.
        ``while_waiting`` is called repeatedly with the reason for waiting. Raises ``NodeFailed`` if
        a node exits, or if there is no progress for ``START_TIMEOUT_SECONDS``.
        """
        timeout = ProgressTimeout(START_TIMEOUT_SECONDS)
        expected = [node for node in self.processes.values() if node.wanted]
        while True:
            for node in expected:
                node.check()
            problem = self._not_ready_reason(expected, whole)
            if not problem:
                return
            # A starting node cannot report progress before it listens, so use its resource usage as
            # the sign of progress.
            work = [0 if node.listens() else work_done(node.pid) for node in expected]
            if timeout.is_over((problem, work)):
                logs = "".join(node.log_tail() for node in expected)
                raise NodeFailed(
                    "the cluster is not ready, and has made no progress for "
                    f"{START_TIMEOUT_SECONDS:.0f} s: {problem}\n{logs}"
                )
            if while_waiting is not None:
                while_waiting(problem)
            time.sleep(POLL_INTERVAL_SECONDS)

    def _not_ready_reason(self, expected: list[NodeProcess], whole: bool) -> str:
        """Return the reason why the cluster is not ready, or an empty string if it is ready."""
        for node in expected:
            if not node.listens():
                return f"node {node.name} is not listening on {node.address} yet"
        ids = {node.member.id for node in expected}
        try:
            addresses = [node.address for node in expected]
            with Client(addresses, timeout_seconds=3.0, secure=self.secure) as client:
                for node in expected:
                    status = client.status(node.name)
                    if status.partitions_not_ready:
                        count = status.partitions_not_ready
                        return f"node {node.name} is still initializing {count} partitions"
                    if whole and status.partitions_behind:
                        count = status.partitions_behind
                        return f"node {node.name} is still catching up on {count} partitions"
                    for peer in status.peers:
                        if peer.member in ids and not peer.connected:
                            return f"node {node.name} is not connected to {peer.name}"
        except KvorumError as error:
            return str(error)
        return ""

    def stop(self) -> None:
        """Stop all nodes cleanly and in parallel."""
        for node in self.processes.values():
            node.request_stop()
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
                # Kill the node, because a user who interrupts the shutdown does not want to wait
                # for it.
                node.kill()
        self.close()


class StopSignals:
    """A context manager that records SIGINT and SIGTERM as a request to stop.

    A second signal raises ``KeyboardInterrupt``, so that the user does not have to wait for a clean
    shutdown. SIGHUP requests a stop only if the terminal was closed.
    """

    def __init__(self) -> None:
        self.number = 0  # The signal that requested the stop, or 0 if there was none.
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
        """Consume a pending SIGHUP, and return whether the nodes should reopen their log files."""
        hung_up, self._hung_up = self._hung_up, False
        if hung_up and self._terminal.is_closed:
            self.number = signal.SIGHUP
            return False
        return hung_up

    def check(self) -> None:
        """Raise ``KeyboardInterrupt`` if a stop was requested."""
        if self.take_hangup():
            # Mark the SIGHUP as pending again, because it still has to be forwarded to the nodes.
            self._hung_up = True
        if self.number:
            raise KeyboardInterrupt


def node_name(index: int) -> str:
    """Return the name of the node with this index: a to z, then n27, n28 and so on."""
    return chr(ord("a") + index) if index < 26 else f"n{index + 1}"


def local_members(topology: Topology, folder: Path) -> list[Member]:
    """Return the members that run on this machine, excluding those that joined from elsewhere.

    In an initial topology, all members are local. Later, a member is local if ``folder`` has its
    log or its data.
    """
    return [
        member
        for member in topology.members
        if not topology.previous
        or (folder / f"{member.name}.log").exists()
        or (folder / member.name).exists()
    ]


def node_document(node: NodeProcess) -> dict[str, object]:
    """Return a node's addresses, process id and log file as a JSON document."""
    return {
        "address": node.address,
        "http": f"http://{node.http}" if node.http else None,
        "admin": f"http://{node.admin}/" if node.admin else None,
        **({"dynamodb": f"http://{node.dynamodb}"} if node.dynamodb else {}),
        "pid": node.pid,
        "log": text_document(str(node.log)),
    }


def port_problem(name: str, host: str, port: int) -> OSError | None:
    """Return why the node ``name`` cannot listen on the address, or None if it can."""
    if port > PORT_MAX:
        return OSError(errno.EINVAL, f"port {port} for node {name} is out of range")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as trial:
        try:
            bind_server_socket(trial, (host, port))
        except OSError as error:
            text = f"node {name} cannot listen on port {port} of {host}: {error.strerror}"
            return OSError(error.errno, text)
    return None


def free_ports(count: int) -> list[int]:
    """Return distinct free ports, chosen by the kernel."""
    trials = [socket.socket(socket.AF_INET, socket.SOCK_STREAM) for _ in range(count)]
    try:
        for trial in trials:
            trial.bind(("127.0.0.1", 0))
        return [int(trial.getsockname()[1]) for trial in trials]
    finally:
        for trial in trials:
            trial.close()

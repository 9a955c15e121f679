"""``kvorum serve --cores N``: supervises the nodes of one machine, one for each CPU core.

A node serves requests on one core, so this process starts several (``machine_plan.py``). Each node
that exits is restarted by itself, unless it has left the cluster. The process ends when it is told
to stop, or when none of its nodes can run.

A node treats a second SIGTERM as an order to exit at once, and a service manager may already have
sent the first one to every process. Running nodes are therefore asked to stop through a pipe.
"""

import os
import select
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from enum import Enum, auto
from typing import Final

import structlog

from kvorum.base.backoff import Backoff
from kvorum.base.build_info import started_by
from kvorum.base.operating_system import lock_file
from kvorum.cli.framework.error_handling import IN_USE, OK, USAGE
from kvorum.cli.node.machine_plan import MachineOptions, MachinePlan, plan_machine
from kvorum.errors import InUse, SettingsInvalid
from kvorum.local.child_processes import StopSignals
from kvorum.server.disk.filesystem import make_folder
from kvorum.server.logging_setup import RedirectedStderr, configure_logs
from kvorum.server.process import EXIT_LEFT

POLL_INTERVAL_SECONDS: Final = 0.2
# The delay before a restart doubles for as long as the node fails to start.
FIRST_RESTART_DELAY_US: Final = 2_000_000
LONGEST_RESTART_DELAY_US: Final = 60_000_000
# A node that exits with one of these codes will fail again until an operator removes the cause.
LASTING_FAILURES: Final = (USAGE, IN_USE)
# Passes the command that starts the whole machine to its nodes, which publish it for the status.
COMMAND_VARIABLE: Final = "_KVORUM_MACHINE_COMMAND"


class _State(Enum):
    WAITING = auto()  # For its first start or a restart.
    STARTING = auto()
    LISTENING = auto()
    LEFT = auto()


class _Node:
    """One node of the machine, across its restarts."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.state = _State.WAITING
        self.start_at = 0.0
        # The code of the node's last exit, or None if the node has started successfully since.
        self.exit_code: int | None = None
        self.ready_pipe = -1  # While the node starts, the pipe on which it reports its success.
        self._stop_pipe = -1
        self._process: subprocess.Popen[bytes] | None = None
        self._backoff = Backoff(FIRST_RESTART_DELAY_US, LONGEST_RESTART_DELAY_US)

    def start(self, arguments: Sequence[str], restart_command: str) -> None:
        # Only this process holds the write end, so the node also stops if this process is killed.
        stop_reader, self._stop_pipe = os.pipe()
        self.ready_pipe, ready_writer = os.pipe()
        pipes = ["--parent-fd", str(stop_reader), "--ready-fd", str(ready_writer)]
        try:
            self._process = subprocess.Popen(
                [*started_by("kvorum"), "serve", *arguments, *pipes],
                stdin=subprocess.DEVNULL,
                env={**os.environ, COMMAND_VARIABLE: restart_command},
                pass_fds=(stop_reader, ready_writer),
                process_group=0,
            )
            self.state = _State.STARTING
        except OSError as error:  # For example, the machine is out of memory.
            self._close_pipes()
            self._restart_later(reason=str(error))
        finally:
            os.close(stop_reader)
            os.close(ready_writer)

    def read_ready_pipe(self) -> None:
        if os.read(self.ready_pipe, 1):
            self.state, self.exit_code = _State.LISTENING, None
            self._backoff.reset()
        os.close(self.ready_pipe)
        self.ready_pipe = -1

    def check_exit(self) -> None:
        """If the process has exited, decide whether and when to restart the node."""
        if self._process is None or (code := self._process.poll()) is None:
            return
        self._process = None
        self._close_pipes()
        if code == EXIT_LEFT:
            self.state = _State.LEFT
            _log().info("node_skipped", name=self.name, reason="it has left the cluster")
        else:
            self.exit_code = code
            self._restart_later(exit_code=code)

    def _restart_later(self, **cause: object) -> None:
        seconds = self._backoff.next_pause_seconds()
        self.state, self.start_at = _State.WAITING, time.monotonic() + seconds
        _log().warning("node_exited", name=self.name, **cause, restart_in_seconds=seconds)

    def _close_pipes(self) -> None:
        for pipe in (self._stop_pipe, self.ready_pipe):
            if pipe >= 0:
                os.close(pipe)
        self._stop_pipe = self.ready_pipe = -1

    def ask_to_stop(self) -> None:
        if self.state is _State.LISTENING:
            with suppress(BrokenPipeError):  # The node has just exited.
                os.write(self._stop_pipe, b"\n")
        else:
            self.signal(signal.SIGTERM)  # A node does not watch the pipe until it has started.

    def signal(self, number: int) -> None:
        if self._process is not None:
            self._process.send_signal(number)

    def wait(self) -> None:
        if self._process is not None:
            self._process.wait()


def _log() -> structlog.typing.FilteringBoundLogger:
    logger: structlog.typing.FilteringBoundLogger = structlog.get_logger("kvorum")
    return logger


def run_machine(options: MachineOptions, shared: list[str], command: str, log_json: bool) -> int:
    """Run the nodes of a machine as child processes, and return an exit code.

    ``shared`` has the arguments that all nodes get, and ``command`` starts the machine again.
    """
    plan = plan_machine(options)
    configure_logs(options.name, log_json)
    with _only_instance(options), StopSignals() as stop:
        _log_plan(plan)
        if not plan.commands:
            raise SettingsInvalid(
                f"all nodes of {options.name} have left the cluster. To add the machine again, "
                "move its data directory away and start it with --join"
            )
        supervisor = _Supervisor(plan, lambda: plan_machine(options), shared, command)
        try:
            return supervisor.run(stop)
        finally:
            supervisor.stop_nodes()


@contextmanager
def _only_instance(options: MachineOptions) -> Iterator[None]:
    """Refuse to run twice, because each process would take over the nodes that are restarting."""
    with ExitStack() as stack:
        # Without this lock, the locks of the nodes still protect their data.
        with suppress(OSError):
            if options.data is not None:
                make_folder(str(options.data))
                file = stack.enter_context((options.data / f"{options.name}.lock").open("ab"))
                try:
                    lock_file(file.fileno())
                except BlockingIOError:
                    raise InUse(
                        f"{options.name} is already running with the data directory {options.data}"
                        ". It restarts its nodes by itself; to restart all of them, stop it first"
                    ) from None
        yield


def _log_plan(plan: MachinePlan) -> None:
    for name, folder in plan.left.items():
        reason = f"it has left the cluster; if you delete {folder}, --cores can add it again"
        _log().info("node_skipped", name=name, reason=reason)
    if plan.surplus:
        advice = (
            "lowering --cores does not remove members from the cluster. To remove them without "
            f"losing data, run: kvorum leave {' '.join(plan.surplus)}"
        )
        _log().warning("more_nodes_than_cores", names=plan.surplus, advice=advice)


class _Supervisor:
    """Keeps the nodes of a machine running."""

    def __init__(
        self, plan: MachinePlan, replan: Callable[[], MachinePlan], shared: list[str], command: str
    ) -> None:
        self._commands = dict(plan.commands)
        self._replan = replan
        self._shared = shared
        self._command = command
        self._nodes = [_Node(name) for name in plan.commands]
        self._log_file = RedirectedStderr()

    def run(self, stop: StopSignals) -> int:
        """Return the exit code when a stop is requested, or when no node can run."""
        while not stop.number:
            for node in self._nodes:
                node.check_exit()
            members = [node for node in self._nodes if node.state is not _State.LEFT]
            if all(node.exit_code in LASTING_FAILURES for node in members):
                return max((node.exit_code or OK for node in members), default=OK)
            self._start_due_nodes()
            self._read_ready_pipes(POLL_INTERVAL_SECONDS)
            if stop.take_hangup():
                self._reopen_logs()
        return OK

    def _start_due_nodes(self) -> None:
        now = time.monotonic()
        due = [n for n in self._nodes if n.state is _State.WAITING and n.start_at <= now]
        if any(node.start_at for node in due):
            # An operator may have emptied the directory of a failing node, which must then join.
            # If the plan has become invalid, the node's earlier arguments may still work.
            with suppress(SettingsInvalid):
                self._commands |= self._replan().commands
        for node in due:
            node.start([*self._commands[node.name], *self._shared], self._command)

    def _read_ready_pipes(self, timeout_seconds: float) -> None:
        starting = {node.ready_pipe: node for node in self._nodes if node.ready_pipe >= 0}
        for pipe in select.select(list(starting), [], [], timeout_seconds)[0]:
            starting[pipe].read_ready_pipe()

    def _reopen_logs(self) -> None:
        try:
            self._log_file.reopen()  # Nodes that are restarted later inherit this file.
        except OSError as error:
            _log().warning("log_not_reopened", path=self._log_file.path, reason=error.strerror)
        for node in self._nodes:
            node.signal(signal.SIGHUP)

    def stop_nodes(self) -> None:
        """Stop all nodes cleanly, or at once if this process gets a second signal meanwhile."""
        try:
            self._read_ready_pipes(0)
            for node in self._nodes:
                node.ask_to_stop()
            for node in self._nodes:
                node.wait()
        except KeyboardInterrupt:
            for node in self._nodes:
                node.signal(signal.SIGKILL)
            raise

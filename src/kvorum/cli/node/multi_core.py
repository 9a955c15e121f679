"""``kvorum serve --cores N``: runs one node for each CPU core from a single command.

A node serves requests on one core. This process therefore starts several nodes, each with its own
name, ports and data directory, and forwards signals to them. The nodes share one zone, so that two
of them never hold replicas of the same record as long as there are enough other machines.
"""

import os
import signal
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from kvorum.build_info import started_by
from kvorum.cli.framework.error_handling import IN_USE, USAGE
from kvorum.cli.node.child_processes import PORT_MAX, StopSignals
from kvorum.cli.node.port_checks import Listener, check_no_port_conflicts
from kvorum.client.net.addresses import Address
from kvorum.errors import SettingsInvalid

POLL_INTERVAL_SECONDS: Final = 0.2
RESTART_DELAY_SECONDS: Final = 2.0  # The delay before a failed node is restarted.
# A node that exits with one of these codes is not restarted, because it would fail again in the
# same way.
PERMANENT_FAILURES: Final = (
    USAGE,
    IN_USE,
)


def run_nodes(commands: Mapping[str, list[str]]) -> int:
    """Run the nodes as child processes, and return an exit code when all have exited.

    ``commands`` has the arguments for ``kvorum``, by node name. A node that fails is restarted,
    unless it has left the cluster or was asked to stop.
    """
    # Only this process holds the pipe's write end. When this process exits, the pipe closes, and
    # the nodes notice that their parent is gone.
    parent, _ = os.pipe()
    running: dict[str, subprocess.Popen[bytes]] = {}
    start_at = dict.fromkeys(commands, 0.0)
    code, is_stopping = 0, False
    with StopSignals() as stop:
        while running or start_at:
            for name in [name for name, at in start_at.items() if at <= time.monotonic()]:
                del start_at[name]
                running[name] = _start(commands[name], parent)
            if stop.take_hangup():
                # Forward SIGHUP, which makes the nodes reopen their log files.
                _signal_all(running, signal.SIGHUP)
            if (stop.number or code) and not is_stopping:
                is_stopping = True
                start_at.clear()
                _signal_all(running, signal.SIGTERM)
            for name in [name for name, process in running.items() if process.poll() is not None]:
                exit_code = running.pop(name).returncode
                if exit_code in PERMANENT_FAILURES and not is_stopping:
                    code = exit_code
                elif exit_code and not is_stopping:
                    start_at[name] = time.monotonic() + RESTART_DELAY_SECONDS
            time.sleep(POLL_INTERVAL_SECONDS)
    return code


def _start(command: list[str], parent: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [*started_by("kvorum"), *command, "--parent-fd", str(parent)],
        stdin=subprocess.DEVNULL,
        pass_fds=(parent,),
        process_group=0,
    )


def _signal_all(running: Mapping[str, subprocess.Popen[bytes]], number: int) -> None:
    for process in running.values():
        process.send_signal(number)


def commands_of(
    name: str,
    cores: int,
    zone: str,
    data: Path | None,
    shared: list[str],
    addresses: Mapping[str, Address],
) -> dict[str, list[str]]:
    """Return the command-line arguments of each node, by node name.

    ``addresses`` has the first node's address for each option. Later nodes use the following ports.
    """
    commands: dict[str, list[str]] = {}
    listeners: list[Listener] = []
    for core in range(cores):
        node_name = f"{name}-{core + 1}"
        words = ["serve", "--name", node_name, "--zone", zone or name, *shared]
        if data is not None:
            words += ["--data", str(data / node_name)]
        for option, first in addresses.items():
            if first.port + core > PORT_MAX:
                raise SettingsInvalid(
                    f"{option}: port {first.port + core} for {node_name} is out of range"
                )
            address = Address(first.host, first.port + core)
            listeners.append(Listener(f"the {option} of {node_name}", address))
            words += [option, str(address)]
        commands[node_name] = words
    check_no_port_conflicts(listeners)
    return commands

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
from kvorum.cli.node.child_processes import PORT_MAX, Stop
from kvorum.cli.node.port_checks import Listener, check_apart
from kvorum.client.net.addresses import Address
from kvorum.errors import SettingsInvalid

LOOK_SECONDS: Final = 0.2
PAUSE_SECONDS: Final = 2.0  # The delay before a failed node is restarted.
FINAL: Final = (USAGE, IN_USE)  # The exit codes after which a restart would fail in the same way.


def run_nodes(commands: Mapping[str, list[str]]) -> int:
    """Run the nodes as child processes, and return an exit code when all have exited.

    ``commands`` has the arguments for ``kvorum``, by node name. A node that fails is restarted,
    unless it has left the cluster or was asked to stop.
    """
    # Only this process holds the write end, so the nodes notice when it exits.
    parent, _ = os.pipe()
    running: dict[str, subprocess.Popen[bytes]] = {}
    start_at = dict.fromkeys(commands, 0.0)
    code, stops = 0, False
    with Stop() as stop:
        while running or start_at:
            for name in [name for name, at in start_at.items() if at <= time.monotonic()]:
                del start_at[name]
                running[name] = _start(commands[name], parent)
            if stop.take_hangup():
                _tell(running, signal.SIGHUP)  # The nodes reopen their log files.
            if (stop.number or code) and not stops:
                stops = True
                start_at.clear()
                _tell(running, signal.SIGTERM)
            for name in [name for name, process in running.items() if process.poll() is not None]:
                ended = running.pop(name).returncode
                if ended in FINAL and not stops:
                    code = ended
                elif ended and not stops:
                    start_at[name] = time.monotonic() + PAUSE_SECONDS
            time.sleep(LOOK_SECONDS)
    return code


def _start(command: list[str], parent: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [*started_by("kvorum"), *command, "--parent-fd", str(parent)],
        stdin=subprocess.DEVNULL,
        pass_fds=(parent,),
        process_group=0,
    )


def _tell(running: Mapping[str, subprocess.Popen[bytes]], number: int) -> None:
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
    found: dict[str, list[str]] = {}
    listeners: list[Listener] = []
    for core in range(cores):
        own = f"{name}-{core + 1}"
        words = ["serve", "--name", own, "--zone", zone or name, *shared]
        if data is not None:
            words += ["--data", str(data / own)]
        for option, first in addresses.items():
            if first.port + core > PORT_MAX:
                raise SettingsInvalid(
                    f"{option}: port {first.port + core} for {own} is out of range"
                )
            address = Address(first.host, first.port + core)
            listeners.append(Listener(f"the {option} of {own}", address))
            words += [option, str(address)]
        found[own] = words
    check_apart(listeners)
    return found

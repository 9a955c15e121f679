"""A private network in which processes stand in for containers and reach each other by name."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

SUBNET = "10.99.0"


class HostNetwork:
    """A network namespace with its own ``/etc/hosts``. All processes write to the file ``log``."""

    def __init__(self, folder: Path) -> None:
        self._log = folder / "log"
        self._hosts = folder / "hosts"
        self._hosts.touch()
        self._addresses: dict[str, str] = {}
        # The hosts do not use 127.x.x.x, because nodes treat loopback addresses differently.
        enter = (
            f"ip link set lo up && ip address add {SUBNET}.1/24 dev lo && "
            'mount --bind "$1" /etc/hosts && echo && exec sleep infinity'
        )
        self._namespace = subprocess.Popen(
            ["unshare", "--net", "--mount", "sh", "-c", enter, "sh", str(self._hosts)],
            stdout=subprocess.PIPE,
        )
        assert self._namespace.stdout is not None
        assert self._namespace.stdout.read(1) == b"\n"

    def address_of(self, host: str, *aliases: str) -> str:
        """Return the address of a host, and assign one if the host is new."""
        if host not in self._addresses:
            self._addresses[host] = f"{SUBNET}.{len(self._addresses) + 1}"
            with self._hosts.open("a") as hosts:
                hosts.write(" ".join([self._addresses[host], host, *aliases]) + "\n")
        return self._addresses[host]

    def start(
        self, command: list[str], variables: dict[str, str], directory: str = "/"
    ) -> subprocess.Popen[bytes]:
        environment = os.environ | {"NO_PROXY": "*", "no_proxy": "*"} | variables
        environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        enter = ["nsenter", "--net", "--mount", f"--target={self._namespace.pid}"]
        with self._log.open("ab") as log:
            return subprocess.Popen(
                [*enter, f"--wd={directory}", *command], env=environment, stdout=log, stderr=log
            )

    def succeeds(self, *command: str, **variables: str) -> bool:
        return self.start(list(command), variables).wait() == 0

    def close(self) -> None:
        self._namespace.kill()
        self._namespace.communicate()


def stop_all(processes: Iterable[subprocess.Popen[bytes]]) -> None:
    """Stop processes with SIGTERM, as a container runtime does, and wait for them."""
    processes = list(processes)
    for process in processes:
        process.send_signal(signal.SIGTERM)
    for process in processes:
        process.wait()

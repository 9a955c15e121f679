"""The ``kvorum serve`` process of a pod."""

import os
import socket
import subprocess
import sys
from collections.abc import Sequence
from ipaddress import ip_address
from select import select
from typing import Final

# The pod's grace period is a week, so Kubernetes would not kill a node that hangs in its shutdown.
STOP_TIMEOUT_SECONDS: Final = 60.0


def option_in(words: Sequence[str], option: str) -> str:
    """Return the value of a word of the form ``--option=VALUE``, or "" if there is none."""
    return next((word.partition("=")[2] for word in words if word.startswith(f"{option}=")), "")


def resolves_to(host: str, address: str) -> bool:
    """Return whether the node can listen on its DNS name, which may still be the previous pod's."""
    try:
        found = socket.getaddrinfo(host, None)
    except socket.gaierror:
        return False
    return any(ip_address(info[4][0]) == ip_address(address) for info in found)


class NodeProcess:
    """A running node, which stops by itself if the supervisor dies."""

    def __init__(self, options: Sequence[str]) -> None:
        self._ready, announce = os.pipe()
        command = [sys.executable, "-m", "kvorum", "serve", *options]
        command += ["--parent-fd=0", f"--ready-fd={announce}"]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=[announce])
        os.close(announce)

    def is_starting(self) -> bool:
        """Return whether the node is still joining or loading its data."""
        return not select([self._ready], [], [], 0)[0]

    def exit_code(self) -> int | None:
        """Return the exit code as a shell reports it, or None while the node is running."""
        code = self._process.poll()
        return 128 - code if code is not None and code < 0 else code

    def stop(self) -> int:
        """Stop the node if it is running, and return its exit code."""
        with self._process:
            self._process.terminate()
            try:
                self._process.wait(STOP_TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                self._process.kill()
        os.close(self._ready)
        return self.exit_code() or 0

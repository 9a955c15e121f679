"""Finds consecutive free ports, which commands such as ``kvorum up`` need."""

import os
import socket
from collections import deque
from itertools import count
from pathlib import Path

_searches = count()
# Recently returned ports, which their callers may not have bound yet.
_reserved: deque[int] = deque(maxlen=256)


def free_port_range(length: int) -> int:
    """Return the first of ``length`` consecutive free ports below the kernel's ephemeral range."""
    end = _first_ephemeral_port()
    # Concurrent test runs start their search at different ports. The workers of one run keep far
    # apart, because the port of a node that another worker has stopped appears to be free.
    worker = os.environ.get("PYTEST_XDIST_WORKER", "").removeprefix("gw")
    offset = os.getppid() * 512 + int(worker) * 5_120 if worker else os.getpid() * 512
    start = 10_240 + (offset + next(_searches) * 8) % (end - 11_264)
    candidates: list[int] = [*range(start, end - length, 8), *range(10_240, start, 8)]
    for first in candidates:
        ports = range(first, first + length)
        if all(port not in _reserved and _is_free(port) for port in ports):
            _reserved.extend(ports)
            return first
    raise AssertionError("no free ports")


def _first_ephemeral_port() -> int:
    """Return the first port of the range that the kernel uses for outgoing connections."""
    setting = Path("/proc/sys/net/ipv4/ip_local_port_range")
    first = int(setting.read_text().split()[0]) if setting.exists() else 0
    return first if first > 16_384 else 32_768


def _is_free(port: int) -> bool:
    with socket.socket() as trial:
        try:
            trial.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True

"""Reads a process's memory usage from the kernel, for tests of a node's memory limits."""

from pathlib import Path

from tests.support.requirements import require


def resident_bytes(pid: int) -> int:
    """Return the current resident memory of a process."""
    return _field(pid, "VmRSS")


def peak_bytes(pid: int) -> int:
    """Return the peak resident memory of a process."""
    return _field(pid, "VmHWM")


def _field(pid: int, name: str) -> int:
    require("linux")
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{name}:"):
            return int(line.split()[1]) * 1024
    raise AssertionError(f"process {pid} has no memory: it has ended")

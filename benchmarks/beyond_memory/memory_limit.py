"""Limits the memory of processes, including their page cache, with control groups. Needs root."""

import os
from pathlib import Path
from typing import Final

MOUNT: Final = Path("/sys/fs/cgroup")


class MemoryLimit:
    """A new control group. With version 1 of control groups, it is inside that of this process."""

    def __init__(self, name: str, limit_bytes: int) -> None:
        parent, limit_file, swap = MOUNT, "memory.max", ("memory.swap.max", 0)
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if "memory" in controllers.split(","):
                parent = MOUNT / "memory" / path.lstrip("/")
                limit_file, swap = "memory.limit_in_bytes", ("memory.swappiness", 0)
        self._folder = parent / f"kvorum-bench-{os.getpid()}-{name}"
        self._folder.mkdir()
        try:
            (self._folder / limit_file).write_text(str(limit_bytes))
            if (self._folder / swap[0]).exists():
                (self._folder / swap[0]).write_text(str(swap[1]))
        except OSError:
            self.close()
            raise

    def add(self, pid: int) -> None:
        (self._folder / "cgroup.procs").write_text(str(pid))

    def close(self) -> None:
        """Remove the group. Its processes must have exited."""
        self._folder.rmdir()

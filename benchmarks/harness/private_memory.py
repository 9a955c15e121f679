"""Measure the peak private memory of processes.

Private memory is the anonymous resident memory (``RssAnon``). It excludes the pages of mapped
files, such as LMDB's data file, which the kernel can reclaim. The kernel records no peak for it, so
a thread samples it.
"""

import re
from collections.abc import Callable, Iterable
from pathlib import Path
from threading import Event, Thread
from typing import Final, Self

SAMPLE_SECONDS: Final = 0.1


def private_bytes(pid: int) -> int:
    """Return the private memory of a process, or 0 if the process has exited."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return 0
    match = re.search(r"^RssAnon:\s+(\d+) kB", status, re.MULTILINE)
    return int(match[1]) * 1024 if match else 0


class PeakMemory:
    """A context manager that records the most private memory that any one process has used."""

    def __init__(self, pids: Callable[[], Iterable[int]]) -> None:
        self._pids = pids
        self._ended = Event()
        self._thread = Thread(target=self._watch, daemon=True)
        self.bytes = 0

    def _sample(self) -> None:
        self.bytes = max([self.bytes, *map(private_bytes, self._pids())])

    def _watch(self) -> None:
        while not self._ended.wait(SAMPLE_SECONDS):
            self._sample()

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._ended.set()
        self._thread.join()
        self._sample()

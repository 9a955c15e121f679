"""Measures the processes that live for a whole soak run, and checks that their usage levels off.

The first third of a run is the warm-up. The check compares the medians of the other two thirds, so
that the peaks during faults do not count.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from statistics import median

import psutil
from msgspec import Struct

MB = 1_000_000
# Shorter runs cannot be judged, because nodes remember each transaction for ten minutes.
JUDGED_FROM_MINUTES = 30
SAMPLES_MIN = 10  # In each third.
# The growth that is allowed from the second third to the last.
MEMORY_GROWTH_BYTES = 4 * MB
FILES_GROWTH = 10
DISK_GROWTH_BYTES = 4 * MB
CPU_GROWTH_FACTOR = 1.3
# The disk space for each byte of stored changes, which have keys and fill pages only in part.
CHANGE_SPACE_FACTOR = 2


class Usage(Struct):
    """The resources of one process."""

    memory_bytes: int
    files: int
    cpu_seconds: float


class Sample(Struct):
    """One measurement. Requests and CPU times are totals, and sizes are those of one node."""

    minute: float
    requests: int
    client_cpu_seconds: float
    processes: dict[str, Usage]
    disk_bytes: int
    change_bytes: int  # The changes that the node keeps for a day.


def usage_of(pid: int) -> Usage:
    """Memory excludes mapped files, because LMDB's mapping grows with the stored changes."""
    process = psutil.Process(pid)
    memory, cpu = process.memory_info(), process.cpu_times()
    return Usage(memory.rss - memory.shared, process.num_fds(), cpu.user + cpu.system)


def disk_bytes(folder: Path) -> int:
    """Return the space that is allocated to the files in a folder."""
    total = 0
    for file in folder.rglob("*"):
        with suppress(FileNotFoundError):  # The node has removed the file in the meantime.
            total += file.stat().st_blocks * 512
    return total


def cpu_per(unit: str, name: str, samples: Sequence[Sample]) -> float:
    """Return a process's median CPU seconds for each increase of the field ``unit`` by one."""
    return median(
        (new.processes[name].cpu_seconds - old.processes[name].cpu_seconds)
        / max(getattr(new, unit) - getattr(old, unit), 0.001)
        for old, new in pairwise(samples)
    )


def growth_problems(samples: Sequence[Sample], minutes: float) -> Iterator[str]:
    """Describe each resource that has not leveled off in a run of this length."""
    earlier = [each for each in samples if minutes / 3 <= each.minute < minutes * 2 / 3]
    later = [each for each in samples if minutes * 2 / 3 <= each.minute]
    if min(len(earlier), len(later)) < SAMPLES_MIN:
        yield "samples are missing"
        return

    def growth(value: Callable[[Sample], float]) -> float:
        return median(map(value, later)) - median(map(value, earlier))

    def process_problems(name: str) -> Iterator[str]:
        if (grown := growth(lambda each: each.processes[name].memory_bytes)) > MEMORY_GROWTH_BYTES:
            yield f"memory of {name} has grown by {grown / MB:.1f} MB"
        if (grown := growth(lambda each: each.processes[name].files)) > FILES_GROWTH:
            yield f"files that {name} keeps open have grown by {grown:.0f}"
        # A busy machine spreads the background work over fewer requests, and makes all code slower.
        # Growth therefore counts only if it also shows per minute, and relative to the clients.
        if all(
            cpu_per(unit, name, later) > CPU_GROWTH_FACTOR * cpu_per(unit, name, earlier)
            for unit in ("requests", "minute", "client_cpu_seconds")
        ):
            old, new = (1000 * cpu_per("requests", name, part) for part in (earlier, later))
            yield f"CPU time of {name} has grown from {old:.2f} to {new:.2f} ms for each request"

    for name in samples[0].processes:
        yield from process_problems(name)
    changes = max(growth(lambda each: each.change_bytes), 0)
    grown = growth(lambda each: each.disk_bytes)
    if grown > CHANGE_SPACE_FACTOR * changes + DISK_GROWTH_BYTES:
        yield f"disk space has grown by {grown / MB:.1f} MB, for {changes / MB:.1f} MB of changes"

"""Read the CPU time of other processes, and wait until they are idle."""

import time
from collections.abc import Sequence
from typing import Final

SETTLE_SECONDS: Final = 5.0
IDLE_SHARE: Final = 0.08  # Processes count as idle if together they use less of a core than this.


def cpu_seconds(pids: Sequence[int]) -> float:
    """Add up Linux's CPU clocks of the processes. The times in /proc have steps of 10 ms."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def core_share(pids: Sequence[int], seconds: float) -> float:
    """Wait for ``seconds``, and return the share of a core that the processes used meanwhile."""
    began, before = time.monotonic(), cpu_seconds(pids)
    time.sleep(seconds)
    return (cpu_seconds(pids) - before) / (time.monotonic() - began)


def settle(pids: Sequence[int], idle_seconds: float = 0.1) -> None:
    """Wait until the processes are idle, so that their leftover work is not measured later."""
    deadline = time.monotonic() + SETTLE_SECONDS
    while pids and time.monotonic() < deadline:
        if core_share(pids, idle_seconds) < IDLE_SHARE:
            return

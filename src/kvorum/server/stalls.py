"""Logs the event loop iterations that take so long that clients notice, with their cause."""

import gc
from time import monotonic_ns, thread_time_ns
from typing import Any, Final

from kvorum.protocol.node import Node

STALL_US: Final = 50_000
# A busy host often delays a timer a little, so a pause between iterations must be longer.
PAUSE_US: Final = 100_000
REPORT_INTERVAL_US: Final = 1_000_000  # A node that keeps stalling logs only this often.
# Reading the CPU time is a system call, so it is read only after the node has been busy this long.
CPU_READ_INTERVAL_US: Final = 5_000


class StallReporter:
    """Attributes a long iteration to the phase that took most of its time."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._cpu_us = 0
        self._reported_at = -REPORT_INTERVAL_US
        self._collection_began = 0
        self._collection_ended = 0
        gc.callbacks.append(self._on_collection)

    def close(self) -> None:
        if self._on_collection in gc.callbacks:
            gc.callbacks.remove(self._on_collection)

    def _on_collection(self, phase: str, info: dict[str, Any]) -> None:
        self._collection_ended = monotonic_ns() // 1000
        if phase == "start":
            self._collection_began = self._collection_ended

    def read_cpu(self) -> None:
        """Note the CPU time before an iteration."""
        self._cpu_us = thread_time_ns() // 1000

    def report_pause(self, pause_us: int) -> None:
        """Log that the process did not run between two iterations, although a timer was due."""
        env = self._node.env
        if env.now - self._reported_at >= REPORT_INTERVAL_US:
            self._reported_at = env.now
            env.report("stalled", ms=pause_us // 1000, cpu_ms=0, cause="paused")

    def report(self, phases: dict[str, int], largest_input: str) -> None:
        """Log the current iteration. ``phases`` has the duration of each of its phases."""
        env, background = self._node.env, self._node.background
        if env.now - self._reported_at < REPORT_INTERVAL_US:
            return
        self._reported_at = env.now
        total = sum(phases.values())
        cause = max(phases, key=phases.__getitem__)
        detail = {}
        if 2 * (self._collection_ended - max(self._collection_began, env.now)) > total:
            cause = "garbage_collection"
        elif cause == "timers" and background.stepped_at == env.now:
            detail["task"] = background.last_task
        elif cause == "input" and largest_input:
            detail["peer"] = largest_input
        cpu_us = min(thread_time_ns() // 1000 - self._cpu_us, total)
        env.report("stalled", ms=total // 1000, cpu_ms=cpu_us // 1000, cause=cause, **detail)

"""Timeouts and time measurement that tolerate a busy machine.

While a thread of the test or of one of its child processes waits for a CPU, it is the machine that
is slow, and not the code under test. Timeouts exclude this waiting time, as far as the kernel
reports it. A test on a busy machine therefore takes longer, but does not fail.
"""

import os
import threading
import time
from bisect import bisect_left
from collections.abc import Callable
from pathlib import Path
from typing import Self

DEFAULT_TIMEOUT_SECONDS = 20.0
SAMPLE_SECONDS = 0.1
COUNTED_SHARE = 0.05  # At least this share of the elapsed time always counts.


def _waits() -> dict[str, int]:
    """Return the nanoseconds that each thread of the process tree has waited for a CPU."""
    waits: dict[str, int] = {}
    family = [os.getpid()]
    for pid in family:  # The list grows during the loop.
        try:
            tasks = list(Path(f"/proc/{pid}/task").iterdir())
        except OSError:
            continue  # The process has exited.
        for task in tasks:
            try:
                waits[str(task)] = int((task / "schedstat").read_text().split()[1])
                family += map(int, (task / "children").read_text().split())
            except OSError:
                continue
    return waits


def _seconds_between(before: dict[str, int], after: dict[str, int]) -> float:
    return sum(waited - before.get(task, 0) for task, waited in after.items()) / 1e9


class Stopwatch:
    """Measures elapsed time, minus the time that the test's processes waited for a CPU."""

    def __init__(self) -> None:
        self._before = _waits()
        self._begun = time.monotonic()

    def seconds(self) -> float:
        """Return the measured time.

        Many processes may wait at once, so their waits can add up to more than the elapsed time. A
        minimum share always counts, or a timeout would never expire on a machine that stays busy.
        """
        elapsed = time.monotonic() - self._begun
        return max(elapsed - _seconds_between(self._before, _waits()), elapsed * COUNTED_SHARE)

    def is_past(self, seconds: float) -> bool:
        """Return ``self.seconds() > seconds``, but read /proc only once that is possible."""
        return time.monotonic() - self._begun > seconds and self.seconds() > seconds


def wait_until(
    condition: Callable[[], object], what: str, patience_seconds: float = DEFAULT_TIMEOUT_SECONDS
) -> float:
    """Wait until ``condition`` holds, and return the seconds that this took.

    On a timeout, the test fails with the message ``what``.
    """
    watch = Stopwatch()
    while not condition():
        assert not watch.is_past(patience_seconds), what
        time.sleep(0.05)
    return watch.seconds()


def wait_for(
    what: str, holds: Callable[[], object], patience_seconds: float = DEFAULT_TIMEOUT_SECONDS
) -> None:
    """Wait until ``holds`` returns true. ``what`` names the event in the timeout message."""
    wait_until(holds, f"timed out waiting for: {what}", patience_seconds)


class FairClock:
    """Converts wall-clock times to a clock that stops while the test's processes wait for a CPU.

    Use it to evaluate timestamps that other processes recorded. It takes samples inside its
    ``with`` block.
    """

    def __init__(self) -> None:
        self._moments = [time.time()]
        self._lost = [0.0]  # The cumulative waiting time at each of ``_moments``.
        self._waits = _waits()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="fair-clock")

    def _run(self) -> None:
        while not self._stopped.wait(SAMPLE_SECONDS):
            self._sample()

    def _sample(self) -> None:
        waits, now = _waits(), time.time()
        lost = min(_seconds_between(self._waits, waits), now - self._moments[-1])
        self._waits = waits
        self._lost.append(self._lost[-1] + lost)
        self._moments.append(now)

    def at(self, moment: float) -> float:
        """Convert a wall-clock time to this clock."""
        index = min(max(bisect_left(self._moments, moment), 1), len(self._moments) - 1)
        start, end = self._moments[index - 1], self._moments[index]
        share = min(max((moment - start) / (end - start), 0.0), 1.0)
        lost = self._lost[index - 1] + share * (self._lost[index] - self._lost[index - 1])
        return moment - lost

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()
        self._sample()

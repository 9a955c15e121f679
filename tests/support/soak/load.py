"""Runs workloads in threads, each at its own pace."""

import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from random import Random
from typing import Self

from tests.support.soak.connections import TEMPORARY_ERRORS, Connections
from tests.support.soak.workloads import Workload


class Load:
    """Runs inside its ``with`` block. A workload that is delayed does not catch up afterwards."""

    def __init__(self, workloads: Sequence[Workload], api: Connections, seed: int) -> None:
        self._api = api
        self._stopped = threading.Event()
        self._cpu_seconds: dict[int, float] = {}
        self._threads = [
            threading.Thread(target=self._run, args=(each, Random(f"{seed} {each.name} {number}")))
            for each in workloads
            for number in range(each.threads)
        ]

    @property
    def is_running(self) -> bool:
        return not self._stopped.is_set()

    @property
    def cpu_seconds(self) -> float:
        return sum(self._cpu_seconds.copy().values())

    def _run(self, workload: Workload, random: Random) -> None:
        # All threads start their steps on common ticks, so that their requests are concurrent.
        period = 1 / workload.steps_per_second
        while not self._stopped.wait(period - time.monotonic() % period):
            # The workload has already recorded any temporary error.
            with workload.journal.reporting_exceptions(workload.name), suppress(*TEMPORARY_ERRORS):
                workload.step(self._api, random)
            self._cpu_seconds[threading.get_ident()] = time.thread_time()

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

"""Threads on the simulator's clock that use one lock or one set at the same time."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final
from unittest import mock

from kvorum.client.locks import renewal
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from tests.support.api_model.clients import ThreadedClient
from tests.support.api_model.threads import Threads

TIMEOUT_US: Final = 10 * SECOND
LONGEST_RUN_US: Final = 300 * SECOND


class Crowd:
    """Runs functions in threads, and counts the requests of their clients."""

    def __init__(self, schedule, add_host: Callable[[], SimulatedIoAdapter]) -> None:
        self._schedule = schedule
        self._add_host = add_host
        self.threads = Threads(schedule, self._raise)
        self.requests = 0

    def _raise(self) -> None:
        raise

    def connect(self, count: int) -> list[ThreadedClient]:
        clients = [ThreadedClient(self.threads, self._add_host(), TIMEOUT_US) for _ in range(count)]
        self.run([client.learn_topology for client in clients])
        for client in clients:
            client.runtime.submit = partial(self._submit, client.runtime.submit)
        return clients

    def _submit(self, submit, batch, call) -> None:
        self.requests += len(batch)
        submit(batch, call)

    def run(self, functions: Sequence[Callable[[], object]]) -> None:
        """Start the functions at the same time, and return when all have ended."""
        ends = [self.threads.start(function) for function in functions]
        schedule = self._schedule
        for ended in ends:
            schedule.run_until(schedule.now + LONGEST_RUN_US, ended.is_set)
            assert ended.is_set(), "a thread does not end"


@contextmanager
def crowd_in(schedule, add_host: Callable[[], SimulatedIoAdapter]) -> Iterator[Crowd]:
    crowd = Crowd(schedule, add_host)
    with mock.patch.object(renewal, "threading", crowd.threads.as_module()):
        yield crowd

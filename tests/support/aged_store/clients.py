"""Clients that overwrite, delete and read the keys of all tables throughout the drill."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import count
from random import Random

from kvorum.errors import KvorumError
from tests.support.aged_store.checked_requests import CheckedRequests
from tests.support.waiting import wait_until

CLIENTS = 2
PAUSE_SECONDS = 0.05
TIMEOUT_SECONDS = 120  # A slow machine must not cause a failure.
LARGE_SHARE = 0.3  # The share of the writes that go to the table with large values.
DELETE_SHARE = 0.1


class Clients:
    """Each thread has its own keys, so it knows what a read must return."""

    def __init__(self, cluster, contents, seed):
        self._cluster = cluster
        self._contents = contents
        self._seed = seed
        self._stopped = threading.Event()
        self._is_up = threading.Event()
        self._is_up.set()
        self._restarts = 0  # The number of restarts that have ended.
        self._writes = [0] * CLIENTS
        self._requests = []
        self._pool = ThreadPoolExecutor(CLIENTS)
        self._threads = []

    def __enter__(self):
        self._threads = [self._pool.submit(self._run, number) for number in range(CLIENTS)]
        return self

    def __exit__(self, *_):
        self._stopped.set()
        self._pool.shutdown()
        self.raise_failure()

    @property
    def writes(self):
        return sum(self._writes)

    def describe_fallbacks(self):
        writes = sum(requests.fallback_writes for requests in self._requests)
        return f"a fallback node took {writes} writes"

    def raise_failure(self):
        """Raise the error that has ended a client, if there is one."""
        for thread in self._threads:
            if thread.done():
                thread.result()

    def wait_for(self, writes):
        """Wait until this many further writes have been acknowledged."""
        wanted = self.writes + writes
        wait_until(
            lambda: self.raise_failure() or self.writes >= wanted,
            "the writes have stalled",
            TIMEOUT_SECONDS,
        )

    @contextmanager
    def during_restart(self):
        """Let the clients repeat the requests that fail because their only node is down."""
        self._is_up.clear()
        try:
            yield
        finally:
            self._restarts += 1
            self._is_up.set()

    def _run(self, number):
        contents, random = self._contents, Random(f"{self._seed}/{number}")
        with self._call(partial(self._cluster.connect, timeout_seconds=TIMEOUT_SECONDS)) as client:
            requests = CheckedRequests(
                client, contents, self._call, partial(self._count_hints, client)
            )
            self._requests.append(requests)
            for version in count(1):
                if self._stopped.wait(PAUSE_SECONDS):
                    return
                is_large = random.random() < LARGE_SHARE
                table = contents.large_table if is_large else random.choice(contents.small_tables)
                key = random.randrange(number, table.records, CLIENTS)
                requests.get(table, key)
                requests.write(table, key, None if random.random() < DELETE_SHARE else version)
                self._writes[number] += 1

    def _count_hints(self, client):
        return sum(client.status(name).hints for name in list(self._cluster.processes))

    def _call(self, method, *arguments):
        while True:
            restarts = self._restarts
            try:
                return method(*arguments)
            except KvorumError:
                if self._is_up.is_set() and self._restarts == restarts:
                    raise
                self._is_up.wait()

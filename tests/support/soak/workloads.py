"""The three kinds of workloads that check every read at once, independent of any API.

All keep the amount of live data constant. ``native.py`` and ``dynamodb.py`` supply the requests.
"""

import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Any, TypeVar

from kvorum.base.overrides import override
from tests.support.soak.connections import TEMPORARY_ERRORS, Connections, outcome_of
from tests.support.soak.expectations import (
    ExpectedCount,
    ExpectedExpiry,
    ExpectedNumbers,
    Outcome,
    differences,
)
from tests.support.soak.journal import TIMEOUT_SECONDS, Journal
from tests.support.waiting import Stopwatch

T = TypeVar("T")


def retrying(call: Callable[..., T], *arguments: Any, **options: Any) -> T:
    """Repeat a call while its errors are temporary."""
    watch = None
    while True:
        try:
            return call(*arguments, **options)
        except TEMPORARY_ERRORS:
            watch = watch or Stopwatch()
            if watch.is_past(TIMEOUT_SECONDS):
                raise
            time.sleep(0.2)


class Workload(ABC):
    """An application with its own table, which is named like the workload."""

    threads = 1
    steps_per_second = 1.0  # For each thread.

    def __init__(self, name: str, journal: Journal) -> None:
        self.name = name
        self.journal = journal
        journal.expect_progress(name)

    @abstractmethod
    def create(self, api: Connections) -> None:
        """Create the table. This can be repeated."""

    @abstractmethod
    def step(self, api: Connections, random: Random) -> None:
        """Make a few requests, and check their results. May raise ``TEMPORARY_ERRORS``."""

    @abstractmethod
    def verify(self, api: Connections) -> None:
        """Read and check all keys after the last step, in the original or a restored cluster."""

    @abstractmethod
    def dump(self, api: Connections) -> dict[str, object]:
        """List the entire table, for the comparison with its restored copy."""

    def recorded(self, method: Callable[..., T], api: Connections, *arguments: object) -> T:
        """Make a request, and add it to the history."""
        call = [self.name, method.__name__, *arguments]
        record = partial(self.journal.request, began=time.time(), call=call)
        try:
            result = method(api, *arguments)
        except TEMPORARY_ERRORS as error:
            name = getattr(error, "name", type(error).__name__)
            record(name, message=str(error), outcome=outcome_of(error).value)
            raise
        record(result=result)
        return result

    def attempt(self, write: Callable[..., object], api: Connections, *arguments: Any) -> Outcome:
        try:
            self.recorded(write, api, *arguments)
        except TEMPORARY_ERRORS as error:
            return outcome_of(error)
        self.journal.advance(self.name)
        return Outcome.OK


class NumbersWorkload(Workload):
    """Reads the numbers in a key, and then adds a new number, removes the oldest, or does both."""

    keys = 20
    capacity = 1  # How many numbers a key should hold.
    is_register = False
    can_replace = True  # Whether one request can both add and remove.

    def __init__(self, name: str, journal: Journal) -> None:
        super().__init__(name, journal)
        self._numbers = count(1)
        self._expected = {f"k{key}": ExpectedNumbers(self.is_register) for key in range(self.keys)}

    @abstractmethod
    def read(self, api: Connections, key: str) -> list[int]: ...

    @abstractmethod
    def write(
        self, api: Connections, key: str, added: int | None, removed: list[int]
    ) -> object: ...

    def to_remove(self, found: list[int]) -> list[int]:
        """Choose the numbers to remove from a key that is full."""
        return found

    def _check(self, api: Connections, key: str) -> list[int]:
        found = sorted(self.recorded(self.read, api, key))
        self.journal.report(f"{self.name}/{key}", self._expected[key].problems(found))
        return found

    @override
    def step(self, api: Connections, random: Random) -> None:
        key = random.choice(list(self._expected))
        found = self._check(api, key)
        removed = self.to_remove(found) if len(found) >= self.capacity else []
        only_removes = removed and (not self.can_replace or random.random() < 0.2)
        added = None if only_removes else next(self._numbers)
        outcome = self.attempt(self.write, api, key, added, removed)
        self._expected[key].on_write(added, removed, outcome)

    @override
    def verify(self, api: Connections) -> None:
        for key in self._expected:
            retrying(self._check, api, key)


class CountingWorkload(Workload):
    """Increments a few numbers from several threads."""

    threads = 2
    steps_per_second = 0.5

    def __init__(self, name: str, journal: Journal) -> None:
        super().__init__(name, journal)
        self._expected = {f"k{key}": ExpectedCount() for key in range(4)}

    @abstractmethod
    def read(self, api: Connections, key: str) -> int: ...

    @abstractmethod
    def increment(self, api: Connections, key: str) -> object: ...

    def _check(self, api: Connections, key: str) -> None:
        before = self._expected[key].acknowledged
        found = self.recorded(self.read, api, key)
        self.journal.report(f"{self.name}/{key}", self._expected[key].problems(found, before))

    @override
    def step(self, api: Connections, random: Random) -> None:
        key = random.choice(list(self._expected))
        self._check(api, key)
        self._expected[key].on_begin()
        self._expected[key].on_end(self.attempt(self.increment, api, key))

    @override
    def verify(self, api: Connections) -> None:
        for key in self._expected:
            retrying(self._check, api, key)


class ExpiringWorkload(Workload):
    """Keeps writing new keys with a time to live, and reads them before and after they expire."""

    ttl_seconds = 4
    late_seconds = 1  # How much later than that a value may expire.

    def __init__(self, name: str, journal: Journal) -> None:
        super().__init__(name, journal)
        self._numbers = count()
        self._recent: deque[tuple[str, ExpectedExpiry]] = deque(maxlen=20)
        self._all_expired_at = 0.0

    @abstractmethod
    def exists(self, api: Connections, key: str) -> bool: ...

    @abstractmethod
    def write(self, api: Connections, key: str) -> object: ...

    def _check(self, api: Connections, key: str, expected: ExpectedExpiry) -> None:
        began = time.time()
        is_found = self.recorded(self.exists, api, key)
        self.journal.report(f"{self.name}/{key}", expected.problems(is_found, began, time.time()))

    @override
    def step(self, api: Connections, random: Random) -> None:
        if self._recent:
            self._check(api, *random.choice(self._recent))
        key = f"k{next(self._numbers)}"
        # The expiry time may be rounded down to a whole second.
        earliest = time.time() + self.ttl_seconds - 1
        outcome = self.attempt(self.write, api, key)
        self._all_expired_at = time.time() + self.ttl_seconds + self.late_seconds
        if outcome is Outcome.OK:
            self._recent.append((key, ExpectedExpiry(earliest, self._all_expired_at)))

    @override
    def verify(self, api: Connections) -> None:
        time.sleep(max(self._all_expired_at - time.time(), 0))
        self.journal.report(self.name, differences({}, retrying(self.dump, api)))

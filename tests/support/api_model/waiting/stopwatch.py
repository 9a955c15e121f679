"""Times the client's calls, whichever step, trigger or command makes them."""

from collections.abc import Callable
from contextlib import contextmanager
from functools import wraps
from inspect import iscoroutinefunction, signature
from typing import NamedTuple
from unittest.mock import patch

from kvorum.client.api import crdt_types
from kvorum.client.api.async_table_methods import AsyncTableCalls
from kvorum.client.api.sync_table_methods import TableCalls
from kvorum.client.locks.lock import Lock
from tests.support.api_model.model.bounds import LAST_ATTEMPT_US, PROMPT_US, RELEASE_US
from tests.support.api_model.model.history import NEVER, PRECISION_US, SECOND


class Limits(NamedTuple):
    """The longest duration of a call."""

    when_healthy: int
    always: int


def _one_timeout(timeout_us, arguments):
    return Limits(PROMPT_US, timeout_us)


def _timeout_for_each_request(timeout_us, arguments):
    return Limits(PROMPT_US, NEVER)


def _wait(timeout_us, arguments):
    seconds = arguments["timeout_seconds"]
    wait_us = round(getattr(seconds, "total_seconds", lambda: seconds)() * SECOND)
    return Limits(wait_us + PROMPT_US, wait_us + timeout_us)


def _acquire(timeout_us, arguments):
    wait_us = arguments["timeout_us"]
    if wait_us is None:
        return Limits(NEVER, NEVER)
    last_attempt_us = LAST_ATTEMPT_US if wait_us else timeout_us
    return Limits(wait_us + PROMPT_US, wait_us + last_attempt_us + RELEASE_US)


def _release(timeout_us, arguments):
    return Limits(PROMPT_US, timeout_us + RELEASE_US)  # A renewal may be under way.


TABLES = (TableCalls, AsyncTableCalls)
COUNTERS = (crdt_types.Counter, crdt_types.AsyncCounter)
ELEMENTS = (crdt_types.Set, crdt_types.AsyncSet, crdt_types.Map, crdt_types.AsyncMap)
TIMED: tuple[tuple[tuple[type, ...], str, Callable], ...] = (
    (TABLES, "get set put add delete touch", _one_timeout),
    (TABLES, "update get_many set_many put_many delete_many", _timeout_for_each_request),
    (TABLES, "wait", _wait),
    (ELEMENTS, "read change clear", _one_timeout),
    (COUNTERS, "read add clear", _one_timeout),
    ((Lock,), "locked", _one_timeout),
    ((Lock,), "_acquire", _acquire),  # All forms of ``acquire``, and ``with``.
    ((Lock,), "release", _release),
)


class Stopwatch:
    def __init__(self, program):
        self._program = program
        # By a client's host: the period in which a step has disturbed only that client.
        self.disturbances = {}

    def is_healthy(self, host, since):
        begin, end = self.disturbances.get(host, (NEVER, NEVER))
        is_disturbed = begin <= self._program.now() and since < end
        return self._program.is_healthy_since(since) and not is_disturbed

    def patches(self):
        return [
            patch.object(owner, name, self._timed(getattr(owner, name), limits_of))
            for owners, names, limits_of in TIMED
            for owner in owners
            for name in names.split()
        ]

    def _timed(self, method, limits_of):
        @wraps(method)
        def blocking(*arguments, **options):
            with self._timing(method, limits_of, arguments, options):
                return method(*arguments, **options)

        @wraps(method)
        async def awaited(*arguments, **options):
            with self._timing(method, limits_of, arguments, options):
                return await method(*arguments, **options)

        return awaited if iscoroutinefunction(method) else blocking

    @contextmanager
    def _timing(self, method, limits_of, arguments, options):
        began = self._program.now()
        try:
            yield
        finally:
            # No limit is shorter than this, so quick calls need no further work.
            shortest = min(PROMPT_US, arguments[0]._runtime.timeout_us)
            if self._program.now() - began > shortest and not self._program.threads.is_over:
                given = signature(method).bind(*arguments, **options)
                given.apply_defaults()
                self._judge(method.__qualname__, began, given.arguments, limits_of)

    def _judge(self, name, began, arguments, limits_of):
        runtime = arguments["self"]._runtime
        limits, took = limits_of(runtime.timeout_us, arguments), self._program.now() - began
        text = f"{name} took {took} us from {began}, but may take only"
        if took > limits.always + PRECISION_US:
            self._program.fail(f"timeout exceeded: {text} {limits.always}")
        elif took > limits.when_healthy and self.is_healthy(runtime._io.host, began):
            self._program.fail(f"slow call: {text} {limits.when_healthy} on a healthy cluster")

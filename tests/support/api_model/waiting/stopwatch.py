"""Times the client's calls, whichever step, trigger or command makes them."""

from collections.abc import Callable, Mapping, Sized
from contextlib import closing, contextmanager
from functools import wraps
from inspect import iscoroutinefunction, isfunction, isgeneratorfunction, signature
from typing import NamedTuple
from unittest.mock import patch

from kvorum.client.api import crdt_types
from kvorum.client.api.async_table_methods import AsyncTableCalls
from kvorum.client.api.sync_admin_methods import StoreCalls
from kvorum.client.api.sync_table_methods import TableCalls
from kvorum.client.arguments import DEFAULT_ATTEMPTS
from kvorum.client.feed import Reader
from kvorum.client.follow.iterator import BatchReader
from kvorum.client.locks.lock import Lock
from tests.support.api_model.model import bounds
from tests.support.api_model.model.bounds import PROMPT_US
from tests.support.api_model.model.history import NEVER, PRECISION_US, SECOND


class Limits(NamedTuple):
    """The longest duration of a call."""

    when_healthy: int
    always: int
    # A call that has received a response may go on for this long after it, beyond ``always``.
    after_progress: int = 0
    # Likewise after the client has last heard anything from a node.
    after_contact: int = 0


def _microseconds(seconds):
    return round(getattr(seconds, "total_seconds", lambda: seconds)() * SECOND)


def _one_timeout(timeout_us, arguments):
    return Limits(PROMPT_US, timeout_us)


def _timeout_from_progress(timeout_us, arguments):
    return Limits(PROMPT_US, timeout_us, timeout_us)


def _record_of(key):
    """Return the same text for all ways to name a record."""
    parts = key if isinstance(key, tuple) else (key, b"")
    return repr([part.encode() if isinstance(part, str) else part for part in parts])


def _bulk(timeout_us, arguments):
    """Keys that are sent together share one timeout. Further keys need a node that responds."""
    given = arguments.get("keys", arguments.get("items"))
    if isinstance(given, Sized) and len(given) <= bounds.KEYS_AT_ONCE:
        is_pairs = "items" in arguments and not isinstance(given, Mapping)
        if len({_record_of(one[0] if is_pairs else one) for one in given}) == len(given):
            return _one_timeout(timeout_us, arguments)
    return Limits(PROMPT_US, timeout_us, after_contact=timeout_us)


def _listing(timeout_us, arguments):
    longest_us = bounds.PAGE_ATTEMPTS * timeout_us
    return Limits(PROMPT_US, longest_us, longest_us)


def _update(timeout_us, arguments):
    attempts = arguments["attempts"]
    return Limits(PROMPT_US, timeout_us * (1 if attempts is DEFAULT_ATTEMPTS else attempts))


def _ping(timeout_us, arguments):
    seconds = arguments["timeout_seconds"]
    return Limits(PROMPT_US, timeout_us if seconds is None else _microseconds(seconds))


def _own_timeout(wait_us):
    return Limits(wait_us + PROMPT_US, max(wait_us, bounds.SHORTEST_TIMEOUT_US))


def _wait(timeout_us, arguments):
    return _own_timeout(_microseconds(arguments["timeout_seconds"]))


def _acquire(timeout_us, arguments):
    wait_us = arguments["timeout_us"]
    if wait_us is None:
        return Limits(NEVER, NEVER)
    return _own_timeout(wait_us) if wait_us else Limits(PROMPT_US, timeout_us)


def _next_change(timeout_us, arguments):
    wait_us = arguments["self"]._timeout
    if wait_us is None:
        return Limits(NEVER, NEVER)
    return Limits(wait_us + PROMPT_US, wait_us + timeout_us, timeout_us)


TABLES = (TableCalls, AsyncTableCalls)
COUNTERS = (crdt_types.Counter, crdt_types.AsyncCounter)
ELEMENTS = (crdt_types.Set, crdt_types.AsyncSet, crdt_types.Map, crdt_types.AsyncMap)
SINGLE_ADMINISTRATIVE_REQUESTS = (
    "create_table set_table drop_table tables consumers drop_consumer learn_topology add_member "
    "change_member users change_user spread_replicas trace explain"
)
# These may fetch the topology first, or afterwards.
OTHER_ADMINISTRATIVE_CALLS = (
    "status statuses recover_topology local_get_many list_aside discard_aside clear_rollback"
)
TIMED: tuple[tuple[tuple[type, ...], str, Callable], ...] = (
    (TABLES, "get set put add delete touch", _one_timeout),
    (TABLES, "update", _update),
    (TABLES, "get_many set_many put_many delete_many", _bulk),
    (TABLES, "wait", _wait),
    # Listings and consumers are timed for each result that the caller asks for.
    ((TableCalls,), "keys items records", _listing),
    ((TableCalls,), "range", _timeout_from_progress),
    ((Reader, BatchReader), "next_change", _next_change),
    (ELEMENTS, "read change clear", _one_timeout),
    (COUNTERS, "read add clear", _one_timeout),
    ((Lock,), "locked release", _one_timeout),
    ((Lock,), "_acquire", _acquire),  # All forms of ``acquire``, and ``with``.
    ((StoreCalls,), SINGLE_ADMINISTRATIVE_REQUESTS, _one_timeout),
    ((StoreCalls,), OTHER_ADMINISTRATIVE_CALLS, _timeout_from_progress),
    ((StoreCalls,), "ping", _ping),
)
END = object()


def _runtime_of(target):
    return getattr(target, "_runtime", None) or target.runtime


class _TimedMerge:
    """The ``merge`` of an update, with the time that its calls have taken."""

    def __init__(self, merge, program):
        self._merge, self._program, self.spent_us = merge, program, 0

    def __call__(self, values):
        began = self._program.now()
        try:
            return self._merge(values)
        finally:
            self.spent_us += self._program.now() - began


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
            if limits_of is _update and len(arguments) == 3 and isfunction(arguments[2]):
                arguments = (*arguments[:2], _TimedMerge(arguments[2], self._program))
            with self._timing(method, limits_of, arguments, options):
                return method(*arguments, **options)

        @wraps(method)
        async def awaited(*arguments, **options):
            with self._timing(method, limits_of, arguments, options):
                return await method(*arguments, **options)

        @wraps(method)
        def iterated(*arguments, **options):
            with closing(method(*arguments, **options)) as results:
                while True:
                    with self._timing(method, limits_of, arguments, options):
                        result = next(results, END)
                    if result is END:
                        return
                    yield result

        if isgeneratorfunction(method):
            return iterated
        return awaited if iscoroutinefunction(method) else blocking

    @contextmanager
    def _timing(self, method, limits_of, arguments, options):
        began = self._program.now()
        try:
            yield
        finally:
            # The timeout of ``update`` leaves out ``merge``, whose own calls are timed separately.
            began += sum(one.spent_us for one in arguments if isinstance(one, _TimedMerge))
            # No limit of the model's calls is shorter than this, so quick calls need no more work.
            shortest = min(PROMPT_US, _runtime_of(arguments[0]).timeout_us)
            if self._program.now() - began > shortest and not self._program.threads.is_over:
                given = signature(method).bind(*arguments, **options)
                given.apply_defaults()
                self._judge(method.__qualname__, began, given.arguments, limits_of)

    def _judge(self, name, began, arguments, limits_of):
        program, runtime = self._program, _runtime_of(arguments["self"])
        limits, took = limits_of(runtime.timeout_us, arguments), program.now() - began
        always = limits.always
        if limits.after_progress:
            always = max(always, program.threads.last_response_at + limits.after_progress - began)
        if limits.after_contact:
            heard_at = max(each.last_received_at for each in runtime.routes.connections)
            always = max(always, took - (runtime._io.now - heard_at) + limits.after_contact)
        text = f"{name} took {took} us from {began}, but may take only"
        if took > always + PRECISION_US:
            program.fail(f"timeout exceeded: {text} {always}")
        elif took > limits.when_healthy and self.is_healthy(runtime._io.host, began):
            program.fail(f"slow call: {text} {limits.when_healthy} on a healthy cluster")

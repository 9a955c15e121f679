"""Limits how many calls of an HTTP API run at once, and refuses calls that would wait too long.

A call can consist of many requests to several nodes. If an overloaded cluster started every call,
each would time out after most of its work. Calls therefore wait here before their first request,
and are either run whole or refused without any effect.

The limit follows the latency, so it also adapts to slow disks and to overloaded peers. It
rises by one for each fast call while others are waiting, and falls by one for each slow call. A
slow call also stops counting, so that calls for an unavailable partition cannot hold all places.
"Fast" and "slow" allow for the time that calls take without load. A batch has a weight, and
counts as that many calls. The tenants of waiting calls take turns (``tenancy/tenants.py``).

Native clients pipeline their requests, and have ``connections/fair_queue.py`` instead.
"""

from collections.abc import Callable
from typing import Final

from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.timers import Timer

INITIAL_LIMIT: Final = 64
LIMIT_MIN: Final = 16
FAST_US: Final = 400_000
SLOW_US: Final = 1_000_000
WAIT_MAX_US: Final = 1_500_000
CHECK_INTERVAL_US: Final = 50_000
OVERLOAD_ENDS_US: Final = 5_000_000  # A refusal after this long without one is logged again.
OVERLOADED_TEXT: Final = "this node is overloaded and did not start the request; retry later"


class CallLimit:
    """The running and the waiting calls of one API or table. Any object can identify a call."""

    def __init__(self, shared: SharedState) -> None:
        self._env = shared.env
        self.limit = INITIAL_LIMIT
        # For each running call, oldest first: its start time, whether few other calls were running
        # at that time, and its weight.
        self._running: dict[object, tuple[int, bool, int]] = {}
        # The total weight of the running calls.
        self._load = 0
        # The moving average of the duration without load, which is long in a distant region.
        self._unloaded_us = 0
        # For each waiting call, oldest first: its arrival time, the callback for the decision, its
        # weight and its tenant.
        self._waiting: dict[object, tuple[int, Callable[[bool], None], int, str]] = {}
        # The waiting calls of each tenant, in the order of the tenants' turns.
        self._turns: dict[str, dict[object, None]] = {}
        self._check_timer = Timer(shared.timers, self._check)
        self._overloaded_until = 0

    def try_start(self, call: object, weight: int = 1) -> bool:
        """Count a call as running, or return False if it has to ``wait``."""
        if self._waiting or self._load >= self.limit:
            return False
        self._start(call, weight)
        return True

    def _start(self, call: object, weight: int) -> None:
        self._running[call] = self._env.now, self._load < LIMIT_MIN, weight
        self._load += weight

    def wait(
        self, call: object, on_decision: Callable[[bool], None], weight: int = 1, tenant: str = ""
    ) -> None:
        """Queue a call. A timer passes True to the callback if it may start, or False if not."""
        self._waiting[call] = self._env.now, on_decision, weight, tenant
        self._turns.setdefault(tenant, {})[call] = None
        self._check_timer.start_within(CHECK_INTERVAL_US)

    def is_waiting(self, call: object) -> bool:
        return call in self._waiting

    def finish(self, call: object) -> None:
        """Stop counting a call, and adapt the limit to its duration."""
        if call in self._running:
            started, is_unloaded, weight = self._running[call]
            took = self._env.now - started
            if is_unloaded:
                self._unloaded_us += (min(took, SLOW_US) - self._unloaded_us) // 8
            took -= self._unloaded_us
            if took >= SLOW_US:
                self.limit = max(self.limit - weight, LIMIT_MIN)
            elif took < FAST_US and (self._waiting or self.limit < INITIAL_LIMIT):
                self.limit += weight
        self.forget(call)

    def forget(self, call: object) -> None:
        """Stop counting a call whose duration says nothing about the load."""
        if call in self._running:
            self._load -= self._running.pop(call)[2]
        if self._waiting:
            if call in self._waiting:
                self._dequeue(call)
            self._check_timer.start_within(1)

    def _dequeue(self, call: object) -> None:
        tenant = self._waiting.pop(call)[3]
        del self._turns[tenant][call]
        if not self._turns[tenant]:
            del self._turns[tenant]

    def _check(self) -> None:
        now, running, waiting = self._env.now, self._running, self._waiting
        while running and now - next(iter(running.values()))[0] >= SLOW_US + self._unloaded_us:
            self.finish(next(iter(running)))
        # A call that ends at once makes room only for the next iteration, which keeps this short.
        room = self.limit - self._load
        self._check_timer.stop()  # ``finish`` may have started the timer.
        while waiting:
            may_start = room > 0
            call = (
                next(iter(next(iter(self._turns.values())))) if may_start else next(iter(waiting))
            )
            arrived, on_decision, weight, tenant = waiting[call]
            if not may_start and now - arrived < WAIT_MAX_US:
                self._check_timer.start_within(CHECK_INTERVAL_US)
                return
            if may_start:
                room -= weight
                self._start(call, weight)
                self._turns[tenant] = self._turns.pop(tenant)
            else:
                self._count_refusal()
            self._dequeue(call)
            on_decision(may_start)

    def _count_refusal(self) -> None:
        env = self._env
        env.counters.overloads += 1
        if env.now >= self._overloaded_until:
            tenant = max([(len(calls), name) for name, calls in self._turns.items()])[1]
            env.report("overloaded", waiting=len(self._waiting), tenant=tenant)
        self._overloaded_until = env.now + OVERLOAD_ENDS_US

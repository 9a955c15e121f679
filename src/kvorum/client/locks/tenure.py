"""The phase of one acquisition of a lease, and for how long its holder may rely on it.

The holder counts the time to live from the moment at which it *sent* its last successful write, and
subtracts a margin for clock errors. It therefore gives up before another process can take over.
"""

import os
from enum import Enum, auto
from typing import Final

from kvorum.client.runtime.base import BaseRuntime
from kvorum.errors import LockLost

RENEWALS_PER_TTL: Final = 3
# Timers stop while the machine is suspended, so a holder compares the clock at least this often.
RENEWAL_CHECK_US: Final = 1_000_000
CLOCK_MARGIN_DIVISOR: Final = 10  # The holder does not rely on the last tenth of the time to live.


class Phase(Enum):
    UNWRITTEN = auto()
    ATTEMPTED = auto()  # The record may name this acquisition, as its holder or as a waiter.
    ACQUIRED = auto()  # The lease is held, unless it has been lost since.
    RELEASED = auto()


class Tenure:
    """The part of a lease that needs no request."""

    def __init__(self, key: str, ttl_us: int, clock: BaseRuntime) -> None:
        self.key = key
        self.token = 0  # The index of the write that acquired the lease.
        self.loss: str | None = None  # Why the lease was lost, once that has been noticed.
        self._phase = Phase.UNWRITTEN
        self._ttl_us = ttl_us
        self._clock = clock
        self._valid_until = 0
        self._process = os.getpid()

    @property
    def _is_forked(self) -> bool:
        return self._process != os.getpid()

    @property
    def _has_run_out(self) -> bool:
        return self._clock.lease_now() >= self._valid_until

    @property
    def remaining_us(self) -> int:
        """How long the lease remains valid without another renewal; 0 if it is not held."""
        if self._phase is Phase.RELEASED or self._is_forked:
            return 0
        if self._phase is Phase.ACQUIRED and self.loss is None and self._has_run_out:
            self.loss = "it could not be renewed within its time to live"
        return 0 if self.loss else max(0, self._valid_until - self._clock.lease_now())

    @property
    def has_ended(self) -> bool:
        """Whether the lease was released, or is known to be lost."""
        return self._phase is Phase.RELEASED or self.loss is not None

    def check(self) -> None:
        """Raise ``LockLost`` unless the lease is held. This sends no request."""
        if not self.remaining_us:
            raise self._lost_error()

    def _lost_error(self) -> LockLost:
        state = f"was lost, because {self.loss}" if self.loss else "is not held"
        return LockLost(f"the lock {self.key!r} {state}; another process may hold it now")

    def _extend(self, sent_at: int) -> None:
        self._valid_until = sent_at + self._ttl_us - self._ttl_us // CLOCK_MARGIN_DIVISOR

    def _time_to_renewal(self) -> int:
        """Return 0 if a renewal is due, and otherwise how long to pause before checking again."""
        sent_at = self._valid_until + self._ttl_us // CLOCK_MARGIN_DIVISOR - self._ttl_us
        due_at = sent_at + self._ttl_us // RENEWALS_PER_TTL
        return max(0, min(due_at - self._clock.lease_now(), RENEWAL_CHECK_US))

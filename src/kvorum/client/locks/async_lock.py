"""The object that ``client.lock()`` returns; ``lock.py`` is generated from this file."""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from inspect import iscoroutinefunction
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from kvorum.base.overrides import override
from kvorum.client import arguments
from kvorum.client.arguments import Lifetime
from kvorum.client.locks.async_lease import AsyncLease, logger
from kvorum.client.locks.renewal import AsyncRenewal
from kvorum.client.runtime.call_deadline import SHORTEST_LIMIT_US, CallDeadline
from kvorum.client.runtime.turns import Turn, Turns
from kvorum.errors import BadRequest, LockLost, LockTimeout

if TYPE_CHECKING:
    from kvorum.client.runtime.async_interface import AsyncRuntime

SHORTEST_TTL_US: Final = 1_000_000
FORGOTTEN: Final = (
    "the object that holds the lock %r was garbage collected without a release(), so the lock "
    "is renewed until its client is closed. Keep the object, or use it in a `with` statement"
)
OTHER_OBJECT: Final = (
    "release() did nothing, because the lock %r is held by another object of this client. "
    "Call release() on the object that has acquired the lock"
)


def _warn_if_held(runtime: AsyncRuntime, lease: AsyncLease | None, message: str) -> None:
    # This is not a Python warning, which a filter could turn into an exception.
    if lease is not None and not runtime.has_outlived_cluster() and lease.remaining_us:
        logger.warning(message, lease.key)


@dataclass
class _Holding:
    """One acquisition of a lock object."""

    lease: AsyncLease
    turn: Turn
    process: int
    owner: object  # The thread or task.
    is_block: bool  # Whether a ``with`` statement has acquired the lock, and will release it.
    # Is alive until ``release``, and warns if the lock object is collected before.
    reminder: weakref.finalize[..., AsyncLock]


class AsyncLock:
    """A distributed lock, as returned by ``client.lock(name)``. Use it as a context manager.

    The lock is renewed in the background. It is lost if the renewals fail for its time to live, for
    example during a network partition or a long pause of the process. Leaving the block then raises
    ``LockLost``, unless the block itself has raised an exception.

    A lock that was lost can be acquired again, with or without a ``release`` in between.

    The lock is not reentrant. Threads or tasks may share one object, as with ``threading.Lock``.
    """

    def __init__(
        self,
        runtime: AsyncRuntime,
        name: str,
        table: str,
        ttl_seconds: Lifetime,
        timeout_seconds: Lifetime | None,
        on_lost: Callable[[], object] | None,
    ) -> None:
        if not isinstance(name, str) or not name:
            raise BadRequest(f"the name of a lock must be a non-empty str, not {name!r}")
        if on_lost is not None and (not callable(on_lost) or iscoroutinefunction(on_lost)):
            raise BadRequest(f"on_lost={on_lost!r}: must be an ordinary function without arguments")
        self._ttl_us = arguments.ttl_microseconds(ttl_seconds)
        if self._ttl_us < SHORTEST_TTL_US:
            raise BadRequest(
                f"ttl_seconds={ttl_seconds!r}: must be at least 1, so that there is time to renew "
                "the lock"
            )
        self.name = name
        self._runtime = runtime
        self._table = arguments.table_name(table)
        self._timeout_us = (
            None if timeout_seconds is None else arguments.wait_microseconds(timeout_seconds)
        )
        self._on_lost = on_lost
        self._holding: _Holding | None = None  # The latest acquisition.
        # Gives this object to one thread or task, from the start of ``acquire`` to ``release``.
        # Each process has its own queue, because a fork does not copy threads.
        self._turns: dict[int, Turns] = {}
        # The lost leases of threads or tasks that have not called ``release`` since. Without them,
        # a former holder would see and release the lease of its successor.
        self._displaced: weakref.WeakKeyDictionary[object, AsyncLease] = weakref.WeakKeyDictionary()

    @override
    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r}, is_held={self.is_held})"

    @property
    def _lease(self) -> AsyncLease | None:
        """The latest acquisition, or the caller's own if that was lost and has been replaced."""
        holding = self._holding
        if holding is None or not self._displaced:
            return None if holding is None else holding.lease
        return self._displaced.get(AsyncRenewal.caller(), holding.lease)

    @property
    def token(self) -> int:
        """The fencing token, which is higher than that of every earlier holder of this lock.

        It does not change while the lock is held. It is 0 before the lock is acquired.
        """
        return 0 if self._lease is None else self._lease.token

    @property
    def is_held(self) -> bool:
        """Whether the lock is still held, judging by its last renewal. This sends no request."""
        lease = self._lease
        return lease is not None and lease.remaining_us > 0

    def check(self) -> None:
        """Raise ``LockLost`` unless ``is_held``. Call this between the steps of a long job."""
        if self._lease is None:
            raise LockLost(f"the lock {self.name!r} has not been acquired")
        self._lease.check()

    async def locked(self) -> bool:
        """Ask the cluster whether any process holds the lock."""
        return await self._new_lease(None).is_taken()

    async def owned(self) -> bool:
        """Return whether the calling thread or task has acquired the lock and still holds it."""
        holding = self._holding
        return holding is not None and holding.owner is AsyncRenewal.caller() and self.is_held

    async def acquire(
        self,
        blocking: bool = True,
        timeout: Lifetime | None = None,
        *,
        blocking_timeout: Lifetime | None = None,
    ) -> bool:
        """Wait for the lock, and return True when it is acquired.

        With ``blocking=False``, or after ``timeout`` seconds (-1 for no limit), the result is False
        if the lock is taken. ``blocking_timeout`` is redis-py's name for ``timeout``. Without these
        arguments, the call raises ``LockTimeout`` after the lock's ``timeout_seconds``.

        A timeout includes the call's requests, but they get at least two seconds. In an outage,
        their error is raised.
        """
        timeout = blocking_timeout if timeout is None else timeout
        if not blocking:
            return await self._acquire(0)
        if timeout is not None:
            return await self._acquire(
                None if timeout == -1 else arguments.wait_microseconds(timeout)
            )
        await self._acquire_or_raise(is_block=False)
        return True

    async def _acquire_or_raise(self, is_block: bool) -> None:
        if not await self._acquire(self._timeout_us, is_block, refuses_deadlock=True):
            raise LockTimeout(
                f"the lock {self.name!r} is taken, and was not released within "
                f"{(self._timeout_us or 0) / 1_000_000:g} seconds"
            )

    async def _acquire(
        self, timeout_us: int | None, is_block: bool = False, refuses_deadlock: bool = False
    ) -> bool:
        # A call that does not wait makes one attempt, which has the client's timeout.
        limit_us = SHORTEST_LIMIT_US if timeout_us else self._runtime.timeout_us
        deadline, caller = CallDeadline(self._runtime, timeout_us, limit_us), AsyncRenewal.caller()
        turns = self._turns.setdefault(os.getpid(), Turns())
        self._displaced.pop(caller, None)
        self._end_lost_turn(caller, is_block)
        if refuses_deadlock or timeout_us is None:
            self._refuse_deadlock(turns, caller)
        turn, is_acquired = turns.join(caller), False
        try:
            await self._wait_for(turn, deadline)
            if turn.is_first:
                lease = self._new_lease(None if is_block else turn)
                if await self._contend(lease, deadline):
                    self._begin_holding(lease, turn, is_block)
                    is_acquired = True
        finally:
            if not is_acquired:
                turn.end()
        if not is_acquired and (left_us := deadline.timeout_left_us):
            await self._runtime.idle(left_us)
        return is_acquired

    def _end_lost_turn(self, caller: object, is_block: bool) -> None:
        """Make this object available if its lock was lost.

        Other callers, and nested ``with`` statements, must still wait for the end of a block.
        """
        holding = self._holding
        if holding is None or holding.lease.remaining_us or not holding.lease.loss:
            return
        if not holding.is_block or (holding.owner is caller and not is_block):
            holding.turn.end()

    def _refuse_deadlock(self, turns: Turns, caller: object) -> None:
        holding = self._holding
        if turns.has(caller) or (
            holding is not None and holding.reminder.alive and holding.process != os.getpid()
        ):
            raise BadRequest(
                f"the lock {self.name!r} is not reentrant, and this thread, task or parent process "
                "has already acquired it. Release it first, or call client.lock() after the fork"
            )

    async def _wait_for(self, turn: Turn, deadline: CallDeadline) -> None:
        left_us = deadline.wait_timeout_us
        if left_us is None or left_us > 0:
            await self._runtime.wait_for(turn, left_us)

    async def _contend(self, lease: AsyncLease, deadline: CallDeadline) -> bool:
        """Acquire the lease after the calls of this client that have asked for the lock earlier.

        A call whose timeout ends before its turn makes one attempt, so that its result is the
        cluster's. A signal handler does not wait for the call that it has interrupted.
        """
        caller, place = AsyncRenewal.caller(), (os.getpid(), self._table, self.name)
        contenders = self._runtime.lock_contenders.setdefault(place, Turns())
        is_nested = contenders.has(caller)
        with contenders.join(caller) as turn:
            if not is_nested:
                await self._wait_for(turn, deadline)
            return await lease.acquire_by(deadline)

    def _new_lease(self, turn: Turn | None) -> AsyncLease:
        """Return a lease whose loss ends ``turn``. It does not keep this object alive."""
        on_lost = self._on_lost

        def report_loss() -> None:
            if turn is not None:
                turn.end()
            if on_lost is not None:
                on_lost()

        return AsyncLease(
            self._runtime,
            self._table,
            self.name,
            self._ttl_us,
            on_lost=report_loss,
            has_queue=True,
            predecessor=None if self._holding is None else self._holding.lease,
        )

    def _begin_holding(self, lease: AsyncLease, turn: Turn, is_block: bool) -> None:
        caller, previous = AsyncRenewal.caller(), self._holding
        if previous is not None and previous.reminder.detach() and previous.owner is not caller:
            self._displaced[previous.owner] = previous.lease
        reminder = weakref.finalize(self, _warn_if_held, self._runtime, lease, FORGOTTEN)
        reminder.atexit = False
        self._holding = _Holding(lease, turn, os.getpid(), caller, is_block, reminder)
        self._runtime.lock_leases[self._table, self.name] = lease

    async def release(self) -> None:
        """Release the lock, if it was acquired. Raises ``LockLost`` if it was lost meanwhile."""
        holding = self._holding
        if displaced := self._displaced.pop(AsyncRenewal.caller(), None):
            displaced.check()
        if holding is None or not holding.reminder.detach():
            lease = self._runtime.lock_leases.get((self._table, self.name))
            _warn_if_held(self._runtime, lease, OTHER_OBJECT)
            return
        try:
            await holding.lease.release()
        finally:
            holding.turn.end()
        if holding.lease.loss:
            holding.lease.check()

    async def __aenter__(self) -> Self:
        await self._acquire_or_raise(is_block=True)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            await self.release()
        except LockLost as lost:
            if error is None:
                raise
            if not isinstance(error, LockLost):
                error.add_note(str(lost))

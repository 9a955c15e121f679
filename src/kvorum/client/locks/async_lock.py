"""The object that ``client.lock()`` returns; ``lock.py`` is generated from this file."""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable
from inspect import iscoroutinefunction
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from kvorum.client import arguments
from kvorum.client.arguments import Lifetime
from kvorum.client.locks.async_lease import AsyncLease, logger
from kvorum.client.locks.renewal import AsyncRenewal
from kvorum.errors import BadRequest, LockLost, LockTimeout
from kvorum.overrides import override

if TYPE_CHECKING:
    from kvorum.client.runtime.async_interface import AsyncRuntime

SHORTEST_TTL_US: Final = 1_000_000
TURN_POLL_US: Final = 10_000
FORGOTTEN: Final = (
    "the object that holds the lock %r was garbage collected without a release(), so the lock "
    "is renewed until its client is closed. Keep the object, or use it in a `with` statement"
)
OTHER_OBJECT: Final = (
    "release() did nothing, because the lock %r is held by another object of this client. "
    "Call release() on the object that has acquired the lock"
)


def _warn_if_held(lease: AsyncLease | None, message: str) -> None:
    # This is not a Python warning, which a filter could turn into an exception.
    if lease is not None and lease.remaining_us:
        logger.warning(message, lease.key)


class AsyncLock:
    """A distributed lock, as returned by ``client.lock(name)``. Use it as a context manager.

    The lock is renewed in the background. It is lost if the renewals fail for its time to live, for
    example during a network partition or a long pause of the process. Leaving the block then raises
    ``LockLost``, unless the block itself has raised an exception.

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
        self._lease: AsyncLease | None = None  # The latest acquisition.
        # Gives this object to one thread or task, from the start of ``acquire`` to ``release``.
        # Otherwise a holder that has lost the lock would see and release its successor's lease.
        self._turn = threading.Lock()
        # The callers that wait for ``_turn``, by process id, because a fork does not copy threads.
        self._waiting: dict[int, list[object]] = {}
        # The process id, and the thread or task.
        self._turn_owner: tuple[int, object] | None = None
        # Exists from ``acquire`` to ``release``, and warns if this object is collected meanwhile.
        self._release_reminder: weakref.finalize[..., AsyncLock] | None = None

    @override
    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r}, is_held={self.is_held})"

    @property
    def token(self) -> int:
        """The fencing token, which is higher than that of every earlier holder of this lock.

        It does not change while the lock is held. It is 0 before the lock is acquired.
        """
        return 0 if self._lease is None else self._lease.token

    @property
    def is_held(self) -> bool:
        """Whether the lock is still held, judging by its last renewal. This sends no request."""
        return self._lease is not None and self._lease.remaining_us > 0

    def check(self) -> None:
        """Raise ``LockLost`` unless ``is_held``. Call this between the steps of a long job."""
        if self._lease is None:
            raise LockLost(f"the lock {self.name!r} has not been acquired")
        self._lease.check()

    async def locked(self) -> bool:
        """Ask the cluster whether any process holds the lock."""
        return await self._new_lease().is_taken()

    async def owned(self) -> bool:
        """Return whether the calling thread or task has acquired the lock and still holds it."""
        return self.is_held and self._turn_owner == (os.getpid(), AsyncRenewal.caller())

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
        """
        timeout = blocking_timeout if timeout is None else timeout
        if not blocking:
            return await self._acquire(0)
        if timeout is not None:
            return await self._acquire(
                None if timeout == -1 else arguments.wait_microseconds(timeout)
            )
        self._refuse_deadlock()
        if not await self._acquire(self._timeout_us):
            raise LockTimeout(
                f"the lock {self.name!r} is taken, and was not released within "
                f"{(self._timeout_us or 0) / 1_000_000:g} seconds"
            )
        return True

    def _refuse_deadlock(self) -> None:
        owner = self._turn_owner
        if owner is not None and (owner[0] != os.getpid() or owner[1] is AsyncRenewal.caller()):
            raise BadRequest(
                f"the lock {self.name!r} is not reentrant, and this thread, task or parent process "
                "has already acquired it. Release it first, or call client.lock() after the fork"
            )

    async def _acquire(self, timeout_us: int | None) -> bool:
        runtime = self._runtime
        deadline = None if timeout_us is None else runtime.now() + timeout_us
        if not await self._take_turn(deadline):
            return False
        is_acquired = False
        try:
            self._turn_owner = (os.getpid(), AsyncRenewal.caller())
            lease = self._new_lease()
            is_acquired = await lease.acquire(
                None if deadline is None else deadline - runtime.now()
            )
        finally:
            if is_acquired:
                self._lease = runtime.lock_leases[self._table, self.name] = lease
                self._release_reminder = weakref.finalize(self, _warn_if_held, lease, FORGOTTEN)
                self._release_reminder.atexit = False
            else:
                self._end_turn()
        return is_acquired

    async def _take_turn(self, deadline: int | None) -> bool:
        """Wait for the threads or tasks that have asked for this object earlier."""
        waiting = self._waiting.setdefault(os.getpid(), [])
        ticket = object()
        waiting.append(ticket)
        try:
            while waiting[0] is not ticket or not self._turn.acquire(blocking=False):
                if deadline is None:
                    self._refuse_deadlock()
                elif self._runtime.now() >= deadline:
                    return False
                await self._runtime.sleep(TURN_POLL_US)
            return True
        finally:
            waiting.remove(ticket)

    def _new_lease(self) -> AsyncLease:
        return AsyncLease(
            self._runtime,
            self._table,
            self.name,
            self._ttl_us,
            on_lost=self._on_lost,
            has_queue=True,
        )

    def _end_turn(self) -> None:
        self._turn_owner = None
        self._turn.release()

    async def release(self) -> None:
        """Release the lock, if it was acquired. Raises ``LockLost`` if it was lost meanwhile."""
        lease, reminder = self._lease, self._release_reminder
        if lease is None or reminder is None:
            _warn_if_held(self._runtime.lock_leases.get((self._table, self.name)), OTHER_OBJECT)
            return
        self._release_reminder = None
        reminder.detach()
        try:
            await lease.release()
        finally:
            self._end_turn()
        if lease.loss:
            lease.check()

    async def __aenter__(self) -> Self:
        await self.acquire()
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

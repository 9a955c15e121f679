"""The object that ``client.lock()`` returns; ``lock.py`` is generated from this file."""

from __future__ import annotations

from collections.abc import Callable
from inspect import iscoroutinefunction
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from kvorum.client import arguments
from kvorum.client.arguments import Lifetime
from kvorum.client.locks.async_lease import AsyncLease
from kvorum.errors import BadRequest, LockLost, LockTimeout
from kvorum.overrides import override

if TYPE_CHECKING:
    from kvorum.client.api.async_table_methods import AsyncCalls

SHORTEST_TTL_US: Final = 1_000_000


class AsyncLock:
    """A distributed lock, as returned by ``client.lock(name)``. Use it as a context manager.

    The lock is renewed in the background. It is lost if the renewals fail for its time to live, for
    example during a network partition or a long pause of the process. Leaving the block then raises
    ``LockLost``, unless the block itself has raised an exception.

    The lock is not reentrant. Each thread or task needs its own object from ``client.lock``.
    """

    def __init__(
        self,
        client: AsyncCalls,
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
        self._client = client
        self._table = arguments.table_name(table)
        self._timeout_us = (
            None if timeout_seconds is None else arguments.wait_microseconds(timeout_seconds)
        )
        self._on_lost = on_lost
        self._lease: AsyncLease | None = None  # The latest acquisition.
        self._is_in_use = False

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

    async def acquire(self) -> None:
        """Wait for the lock. Raises ``LockTimeout`` if it is still taken after the timeout."""
        if self._is_in_use:
            raise BadRequest(
                f"this object for the lock {self.name!r} is already in use. A lock is not "
                "reentrant, and each thread or task must call client.lock() to get its own "
                "object"
            )
        self._is_in_use = True
        try:
            lease = AsyncLease(
                self._client, self._table, self.name, self._ttl_us, on_lost=self._on_lost
            )
            if not await lease.acquire(self._timeout_us):
                raise LockTimeout(
                    f"the lock {self.name!r} is taken, and was not released within "
                    f"{(self._timeout_us or 0) / 1_000_000:g} seconds"
                )
        except BaseException:
            self._is_in_use = False
            raise
        self._lease = lease

    async def release(self) -> None:
        """Release the lock, if it was acquired. Raises ``LockLost`` if it was lost meanwhile."""
        lease = self._lease
        if lease is None or not self._is_in_use:
            return
        try:
            await lease.release()
        finally:
            self._is_in_use = False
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

"""The iterator that ``table.follow()`` returns, which delivers a worker's batches key by key.

``python -m scripts.unasync`` generates the blocking version in ``iterator.py`` from this file.
"""

from __future__ import annotations

import copy
import os
from collections import deque
from collections.abc import AsyncIterator
from types import TracebackType
from typing import Any, Generic, NamedTuple, Self

from kvorum.base.overrides import override
from kvorum.client.arguments import V
from kvorum.client.feed_lifecycle import AsyncLifecycle
from kvorum.client.follow.async_worker import LEASE_US, RETRYABLE, AsyncWorker, logger
from kvorum.client.follow.results import LatestChange
from kvorum.client.runtime.call_deadline import CallDeadline
from kvorum.errors import KvorumError, LockLost, LockTimeout


class _Identity(NamedTuple):
    """Identifies the consumer among the readers that a client closes."""

    key: str


class AsyncBatchReader(Generic[V]):
    """Tracks how much of a batch was handled.

    It is separate from the iterator so that it can release the lease after that is discarded.
    """

    def __init__(self, worker: AsyncWorker[V], timeout: int | None) -> None:
        self.worker = worker
        self.runtime = worker.runtime
        self.consumer = _Identity(f"follow {worker.table}/{worker.name}")
        self._timeout = timeout
        self._process = os.getpid()
        self._batch: deque[LatestChange[V]] = deque()
        self._delivered: list[LatestChange[V]] = []  # The change that is being handled, if any.
        self._delivered_at = 0
        self._has_held_lease = False

    @property
    def is_closed(self) -> bool:
        return self.worker.is_stopping

    @is_closed.setter
    def is_closed(self, is_closed: bool) -> None:
        self.worker.is_stopping = is_closed

    async def open(self) -> None:
        """Create the consumer, after discarded iterators of the same name have released it."""
        if self in self.runtime.readers or self.is_closed:
            return
        for other in list(self.runtime.readers):
            if other.is_closed and other.consumer.key == self.consumer.key:
                await other.close()
        worker, outer_call = self.worker, self.worker.call
        worker.call = outer_call or CallDeadline.of_consumer(self.runtime, self._timeout)
        try:
            await worker.open_despite_outages(worker.call.timeout_at)
        finally:
            worker.call = outer_call
        if not self.is_closed:
            self.runtime.readers[self] = None

    def acknowledge(self) -> None:
        """Count the last delivered change as handled."""
        for change in self._delivered:
            self.worker.note_duration(change, self.runtime.lease_now() - self._delivered_at)
        self.worker.mark_handled(self._delivered)
        self._delivered = []

    async def next_change(self) -> LatestChange[V] | None:
        """Return the next change; None after the timeout, or if the iterator was closed."""
        if self._timeout is not None:
            self.worker.call = CallDeadline.of_consumer(self.runtime, self._timeout)
        try:
            return await self._next_change()
        finally:
            self.worker.call = None

    async def _next_change(self) -> LatestChange[V] | None:
        worker = self.worker
        self._process = os.getpid()
        await self.open()
        self.acknowledge()
        if self._batch and worker.is_renewal_due:
            try:
                if await worker.confirm():
                    await worker.renew()
            except RETRYABLE:
                self._batch.clear()  # ``take`` waits for the cluster, and returns these keys again.
        if not worker.is_active:
            self._batch.clear()
        if not self._batch:
            wait_us = None if worker.call is None else worker.call.timeout_left_us
            self._batch.extend(await worker.take(wait=wait_us))
            self._has_held_lease |= worker.is_active
        if self.is_closed:
            return None
        if not self._batch:
            await self._check_end()
            return None
        self._delivered, self._delivered_at = [self._batch.popleft()], self.runtime.lease_now()
        return self._delivered[0]

    async def _check_end(self) -> None:
        """Raise an error at the timeout if another worker has the lease, and changes may remain."""
        worker = self.worker
        if worker.is_active:
            return
        consumer = f"consumer {worker.name!r} of table {worker.table!r}"
        # Only this worker knows that a slow change needs a longer lease, so short runs would repeat
        # that change forever.
        if worker.slow_key is not None:
            key = worker.slow_key[0].decode("utf-8", "backslashreplace")
            raise LockLost(
                f"another worker has taken over {consumer}, because handling the key {key!r} took "
                "longer than the lease. That worker repeats the change, and may fail in the same "
                "way. Increase lease_seconds"
            )
        consequence = (
            "so there may be changes that were not delivered. If that worker has died, its lease "
            f"ends by itself, by default after {LEASE_US // 1_000_000} seconds. Try again, or use "
            "a timeout that is longer than the lease"
        )
        if not self._has_held_lease:
            raise LockTimeout(f"another worker had {consumer} until the timeout, {consequence}")
        if not await worker.has_nothing_left():
            raise LockLost(f"another worker has taken over {consumer}, {consequence}")

    async def save_or_warn(self) -> None:
        """Release the lease. A failure is only logged, because it only repeats changes."""
        # A forked child must not release the lease that its parent holds.
        if self._process != os.getpid():
            return
        try:
            await self.worker.release()
        except KvorumError as error:
            self.worker.is_active = False
            logger.warning(
                "cannot release the lease of consumer %r, so its last changes may be delivered "
                "again: %s",
                self.worker.name,
                error,
            )

    async def close(self) -> None:
        self.is_closed = True
        if self in self.runtime.readers:
            await self.save_or_warn()
            self.runtime.readers.pop(self, None)


class AsyncFollower(AsyncLifecycle, AsyncIterator[LatestChange[V]]):
    """An iterator over the latest states of changed keys, as returned by ``table.follow()``.

    A change counts as handled when the next one is requested. Use the iterator as a context
    manager: leaving the block normally, also by ``break``, confirms the last change as well, and
    lets another worker take over at once. If the block raises, that change is delivered again.
    """

    def __init__(self, worker: AsyncWorker[V], timeout: int | None) -> None:
        self._reader = AsyncBatchReader(worker, timeout)
        self._is_running = False
        reader: Any = self._reader
        self._begin(reader)
        self._open_if_blocking(reader)

    @override
    def __repr__(self) -> str:
        worker = self._reader.worker
        return f"{type(self).__name__}({worker.table!r}, {worker.name!r})"

    @override
    async def __anext__(self) -> LatestChange[V]:
        if self._is_running:
            raise RuntimeError(
                "this iterator is already waiting for a change; only one thread or task can "
                "read from it at a time"
            )
        self._is_running = True
        try:
            await self._started()
            change = await self._reader.next_change()
        except KvorumError as error:
            # The original is part of a reference cycle with its request. It would keep this
            # iterator alive, and so delay the release of the lease.
            raise copy.copy(error.with_traceback(None)) from None
        finally:
            self._is_running = False
        if change is None:
            raise StopAsyncIteration
        return change

    async def commit(self) -> None:
        """Mark every delivered change as handled, and store that now.

        Raises a ``KvorumError`` if it cannot be stored.
        """
        self._reader.acknowledge()
        if await self._reader.worker.confirm():
            await self._reader.worker.renew()

    async def aclose(self) -> None:
        """End the iteration, confirm the handled changes, and let another worker take over.

        The last delivered change does not count as handled unless ``commit()`` was called.
        """
        await self._reader.close()

    async def __aenter__(self) -> Self:
        await self._started()
        await self._reader.open()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is None:
            self._reader.acknowledge()
        await self.aclose()

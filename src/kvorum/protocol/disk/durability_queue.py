"""A queue of actions that must wait until the write-ahead log is synced to disk.

Some actions may take effect only when the preceding writes would survive a power loss: a durable
acknowledgement, a prepare response in a reap round, or a new clock lease. Each is queued with the
log position of the latest write, and runs when the log has been synced up to that position. An
in-memory store has no log, so its actions run immediately.
"""

from abc import abstractmethod
from collections import deque
from collections.abc import Callable

from mypy_extensions import trait

from kvorum.base.overrides import override
from kvorum.storage.store import Store


@trait
class AwaitsDisk:  # No ``ABC``, for the same reason as ``ReplyHandler``.
    """An object that waits for a write to reach the disk, and is told if the write fails.

    Pass it to ``DurabilityQueue.wait``. Exactly one of ``on_durable`` and ``on_disk_failed`` is
    called. Only compiled classes can inherit from this one. Others use ``DurabilityQueue.then``.
    """

    __slots__ = ()

    @abstractmethod
    def on_durable(self) -> None:
        """Called when everything that was written before the wait began is on disk."""

    def on_disk_failed(self) -> None:
        """Called when the write-ahead log has failed permanently."""

    def on_log_refused(self) -> None:
        """Called when the write is not in the write-ahead log yet, because the append failed."""


class _Callback(AwaitsDisk):
    """Adapts the plain callbacks of ``DurabilityQueue.then``."""

    __slots__ = ("_call", "_on_failure")

    def __init__(self, call: Callable[[], object], on_failure: Callable[[], object] | None) -> None:
        self._call = call
        self._on_failure = on_failure

    @override
    def on_durable(self) -> None:
        self._call()

    @override
    def on_disk_failed(self) -> None:
        if self._on_failure is not None:
            self._on_failure()

    @override
    def on_log_refused(self) -> None:
        self.on_disk_failed()


class DurabilityQueue:
    """The actions that are waiting for a disk sync, in write-ahead log order."""

    __slots__ = ("_buffer", "_in_memory", "_store", "_waiting")

    def __init__(self, store: Store) -> None:
        self._store = store
        self._buffer = store.buffer
        self._in_memory = store.volatile
        # Pairs of a position in the write-ahead log and the object that waits for that position to
        # be synced.
        self._waiting: deque[tuple[int, AwaitsDisk]] = deque()

    @property
    def all_on_disk(self) -> bool:
        """Whether every write so far is on disk, or the store is in memory only."""
        buffer = self._buffer
        return self._in_memory or buffer.position <= buffer.durable_position

    def then(
        self, call: Callable[[], object], on_failure: Callable[[], object] | None = None
    ) -> None:
        """Run ``call`` once the latest write is on disk, or immediately if it already is.

        ``on_failure`` is called whenever the write-ahead log refuses the write or fails. A refused
        write is retried, so ``call`` can still follow.
        """
        if not self.wait(_Callback(call, on_failure)):
            call()

    def wait(self, waiting: AwaitsDisk) -> bool:
        """Queue ``waiting`` until the latest write is on disk.

        Returns False if there is nothing to wait for. In that case ``waiting`` is never called.
        """
        if self.all_on_disk:
            return False
        self._buffer.request_sync()
        self._waiting.append((self._buffer.position, waiting))
        return True

    def drain(self) -> None:
        """Notify the waiters whose writes are on disk.

        If the write-ahead log has failed, all remaining waiters are notified of the failure.
        """
        waiting = self._waiting
        position = self._buffer.durable_position
        while waiting and waiting[0][0] <= position:
            waiting.popleft()[1].on_durable()
        while waiting and self._store.failed:
            waiting.popleft()[1].on_disk_failed()

    def on_log_refused(self) -> None:
        """Tell the waiters added in this event loop iteration that the log append has failed."""
        written = self._buffer.written_position
        for position, waiter in reversed(self._waiting):
            if position <= written:
                break
            waiter.on_log_refused()

"""The queue of everything that must wait until the log is on disk.

A durable acknowledgement, a statement in a reap round, a clock lease: each may take effect only
when what was written before it survives a power loss. Whatever has to wait is queued with the log
position of the latest write, and called when the log is on disk up to that position. A volatile
store has no log, so nothing waits.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable

from mypy_extensions import trait

from kvorum.storage.store import Store


@trait
class AwaitsDisk(ABC):
    """A request that must also know of failures of the log, for ``WhenDurable.wait``.

    Either ``on_durable`` or ``on_disk_failed`` is called.
    """

    __slots__ = ()

    @abstractmethod
    def on_durable(self) -> None:
        """Go on: everything written before the wait began is on disk."""

    def on_disk_failed(self) -> None:
        """Give up: the log has failed for good."""

    def on_log_refused(self) -> None:
        """Note that the log has refused the write for now, so a crash of the process loses it."""


class _Then(AwaitsDisk):
    """A call that is not made if the log fails."""

    __slots__ = ("_call",)

    def __init__(self, call: Callable[[], object]) -> None:
        self._call = call

    def on_durable(self) -> None:
        self._call()


class WhenDurable:
    """The queue of one node, in the order of the log."""

    __slots__ = ("_buffer", "_in_memory", "_store", "_waiting")

    def __init__(self, store: Store) -> None:
        self._store = store
        self._buffer = store.buffer
        self._in_memory = store.volatile
        self._waiting: deque[tuple[int, AwaitsDisk]] = deque()  # log position, who waits for it

    @property
    def all_on_disk(self) -> bool:
        """Whether there is nothing to wait for."""
        buffer = self._buffer
        return self._in_memory or buffer.position <= buffer.durable_position

    def then(self, call: Callable[[], object]) -> None:
        """Make a call once the latest write is on disk: now, if there is nothing to wait for."""
        if not self.wait(_Then(call)):
            call()

    def wait(self, waiting: AwaitsDisk) -> bool:
        """Queue ``waiting`` until the latest write is on disk.

        Returns False if there is nothing to wait for; ``waiting`` is not called then.
        """
        if self.all_on_disk:
            return False
        self._waiting.append((self._buffer.position, waiting))
        return True

    def drain(self) -> None:
        """Call everything whose log position is on disk; after a failure of the log, all others."""
        waiting = self._waiting
        position = self._buffer.durable_position
        while waiting and waiting[0][0] <= position:
            waiting.popleft()[1].on_durable()
        while waiting and self._store.failed:
            waiting.popleft()[1].on_disk_failed()

    def on_log_refused(self) -> None:
        """Tell those who wait for this turn's writes that the log has refused them."""
        written = self._buffer.written_position
        for position, each in reversed(self._waiting):
            if position <= written:
                break
            each.on_log_refused()

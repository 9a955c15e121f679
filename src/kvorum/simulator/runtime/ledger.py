"""The ledger of everything that the machines of a simulation have lost.

A machine records each loss here, whether it has lost a disk, a record or the memory of a process.
No checker keeps a list of its own, so a new kind of loss reaches all of them at once.
``checks/data_loss.py`` decides which guarantees the recorded losses excuse.
"""

from collections import defaultdict
from collections.abc import Hashable
from enum import Flag, auto
from typing import Final, NamedTuple

from kvorum.base.durations import WITNESS_WAIT


class Cause(Flag):
    """How a machine has lost data."""

    NEW_DISK = auto()
    # The node has replaced its damaged files with empty ones.
    REFILL = auto()
    DAMAGED_LOG = auto()
    ROLLBACK = auto()
    # A node with the memory engine has stopped.
    MEMORY = auto()
    CORRUPT_RECORD = auto()
    # The engine hides a row, returns an older one, or cannot read it.
    MISREAD_ROW = auto()
    # The node has stopped serving a record, because its replica was stale or damaged.
    SET_ASIDE = auto()
    # The machine has lost the writes that it had not synced.
    POWER_LOSS = auto()
    # The process has ended, with any writes that it had not passed to the operating system.
    STOP = auto()


# The causes that can take the synced data of a whole store.
STORE: Final = Cause.NEW_DISK | Cause.REFILL | Cause.DAMAGED_LOG | Cause.ROLLBACK | Cause.MEMORY
# The causes that can destroy a write, by how far the write had got on its way to the disk.
SYNCED: Final = STORE | Cause.CORRUPT_RECORD
WRITTEN: Final = SYNCED | Cause.POWER_LOSS
BUFFERED: Final = WRITTEN | Cause.STOP


class Loss(NamedTuple):
    """An event in which a machine has lost data."""

    cause: Cause
    at: int
    key: bytes = b""  # The engine key of the record, if only one was affected.
    # For a rollback: the time of the snapshot, and the machine's number of losses at that time.
    kept_until: int = -1
    earlier_losses: int = 0
    # Whether the disk was rolled back in a way that the node may not notice before it votes.
    is_silent: bool = False
    revealed_at: int = -1  # When a witness told the node of the rollback, if one has.

    @property
    def is_revealed(self) -> bool:
        return self.revealed_at >= 0

    def covers(self, key: bytes, written_at: int) -> bool:
        return self.key in (b"", key) and self.kept_until < written_at <= self.at


class Ledger:
    """The losses of each machine, in the order in which they have happened."""

    def __init__(self) -> None:
        self._losses: defaultdict[Hashable, list[Loss]] = defaultdict(list)

    def record(self, machine: Hashable, loss: Loss) -> None:
        self._losses[machine].append(loss)

    def on_rollback_revealed(self, machine: Hashable, now: int) -> None:
        """Note that a node knows of its rollback. If that is in time, it must not have voted."""
        losses = self._losses[machine]
        for index, loss in reversed(list(enumerate(losses))):
            if loss.cause is Cause.ROLLBACK and not loss.is_revealed:
                is_late = loss.is_silent and now - loss.at >= WITNESS_WAIT.us
                losses[index] = loss._replace(revealed_at=now, is_silent=is_late)
            if loss.cause in STORE:
                return

    def count(self, machine: Hashable) -> int:
        return len(self._losses[machine])

    def losses(
        self, machine: Hashable, key: bytes | None = b"", since: int = 0, causes: Cause = SYNCED
    ) -> list[Loss]:
        """Return a machine's losses from ``since`` on that affected its whole store, or ``key``.

        If ``key`` is None, the losses of all single records are included.
        """
        return [
            loss
            for loss in self._losses[machine]
            if loss.at >= since and loss.cause in causes and (key is None or loss.key in (b"", key))
        ]

    def was_unaware(self, machine: Hashable, written_at: int, since: int, until: int) -> bool:
        """Return whether a rollback had taken a write, unknown to the node, within a period."""
        return any(
            loss.covers(b"", written_at) and loss.at <= until and not 0 <= loss.revealed_at < since
            for loss in self.losses(machine, causes=Cause.ROLLBACK)
        )

    def all_losses(self, key: bytes | None = b"", since: int = 0) -> list[Loss]:
        """Like ``losses``, for the synced data of all machines."""
        return [loss for machine in self._losses for loss in self.losses(machine, key, since)]

    def lacks(self, machine: Hashable, written_at: int) -> bool:
        """Return whether a machine's current store has lost what it synced at a certain time."""
        losses = self._losses[machine]
        count = len(losses)
        while count:
            loss = losses[count - 1]
            if loss.cause in STORE and loss.covers(b"", written_at):
                return True
            # Restoring a snapshot undoes the losses that happened after it was taken.
            count = loss.earlier_losses if loss.cause is Cause.ROLLBACK else count - 1
        return False

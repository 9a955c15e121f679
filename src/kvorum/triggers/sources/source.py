"""The interface through which a trigger reads changes and saves its position."""

from abc import ABC, abstractmethod
from typing import Any, Final, NamedTuple

from kvorum.client.arguments import Codec
from kvorum.client.changes import encoded_change
from kvorum.client.sync_client import Client
from kvorum.triggers.event import Event, RecordKey
from kvorum.triggers.source_table import SourceTable

LEASE_TTL_US: Final = 10_000_000  # How long a standby waits after the active process has crashed.
# The longest wait for a change or for the lease. A trigger that sees no change for this long is
# idle; it is several times the delay with which nodes report a change.
WAIT_US: Final = 500_000
EVERY_CHANGE: Final = "every change is delivered at least once, in order for each key"


class Start(NamedTuple):
    """Where a trigger starts, if not at its saved position."""

    anew: bool = False  # Ignore the saved position.
    skip_existing: bool = False  # On the first start, leave out all earlier keys or changes.


class Source(ABC):
    """Reads the changes of one table for one trigger, in only one process at a time.

    The runner calls ``prepare`` once. It then calls ``acquire`` until that succeeds, ``read`` and
    ``acknowledge`` in turns, and ``release``. If the lease was lost, it starts over at ``acquire``.
    A method that has raised a transient error can be called again.
    """

    promise: str  # The delivery guarantee, for the first line of output.
    is_log = True  # Whether events stay as they were read, and are acknowledged in order.
    has_siblings = False  # Whether an event can have several concurrent values.
    # Whether the runner keeps reading after an empty result, which then need not be exact.
    is_endless = False

    def __init__(self, client: Client, table: SourceTable, name: str, codec: Codec[Any]) -> None:
        self.client = client
        self.source_table = table
        self.table = table.name
        self.name = name
        self.codec = codec

    @abstractmethod
    def prepare(self) -> None:
        """Check rights and other preconditions. A standby must find its mistakes at once too."""

    @abstractmethod
    def acquire(self, description: str) -> bool:
        """Try for a short time to become the active process, which ``description`` names."""

    @property
    @abstractmethod
    def active_process(self) -> str:
        """The description of the process for which ``acquire`` has waited, if it is known."""

    @abstractmethod
    def check(self) -> None:
        """Raise ``LockLost`` if another process may have become the active one."""

    @abstractmethod
    def read(self, limit: int) -> list[Event]:
        """Return the first unacknowledged events, waiting for at most about ``WAIT_US``."""

    @property
    def is_listing(self) -> bool:
        """Whether existing keys are still being read, so that an empty ``read`` is not the end."""
        return False

    @abstractmethod
    def read_ahead(self) -> None:
        """Fetch more events for ``read`` without waiting, although some are unacknowledged."""

    def acknowledge_key(self, key: RecordKey) -> None:
        """Mark the event of one key as done, in a source that is not a log."""
        raise AssertionError("a log is acknowledged in order")

    @abstractmethod
    def acknowledge(self, count: int) -> None:
        """Mark the next ``count`` events as done. This sends no request."""

    @abstractmethod
    def release(self) -> None:
        """Save the position if possible, and let another process take over."""

    def event_to_retry(self, event: Event) -> Event | None:
        """Return the event to deliver for a dead letter, or None if ``read`` will return it."""
        return event

    def change_of(self, event: Event) -> Any:
        """Return the object that a Python function receives for an event."""
        keys, data = (event.key, event.sort_key), event.values[0] if event.values else None
        return encoded_change(
            keys, int(event.index), event.expired, event.deleted, data, event.old_value, self.codec
        )

"""What the runner needs from a target, and how a target reports a failure."""

from abc import ABC, abstractmethod
from collections.abc import Sequence

from kvorum.triggers.event import Event


class PartialFailure(Exception):
    """The target has handled the first ``handled`` events, and has failed on the next one."""

    def __init__(self, message: str, handled: int) -> None:
        super().__init__(message)
        self.handled = handled


class Rejected(Exception):
    """The target's response says that it has failed. A traceback would add nothing."""


class Target(ABC):
    """Receives the events of a trigger."""

    @abstractmethod
    def deliver(self, events: Sequence[Event]) -> None:
        """Return if all events were handled.

        Raises ``Later`` if the target is unavailable. Any other exception blames the events.
        """

    def close(self) -> None:
        """Release the target's resources."""

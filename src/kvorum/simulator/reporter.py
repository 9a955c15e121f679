"""The interface through which parts of the simulator report failures and statistics."""

from typing import Protocol


class Reporter(Protocol):
    """Collects the findings of a run. ``World`` implements it."""

    def fail(self, text: str) -> None:
        """Record a failure. ``text`` begins with the name of the checker and a colon."""

    def count(self, what: str) -> None:
        """Count an occurrence of a situation, for the statistics of the run."""

"""The interface through which long jobs below the command line talk to their user."""

from typing import Protocol


class Reporter(Protocol):
    """Receives each result both as text and as JSON, and shows one of the two."""

    def line(self, text: str, /) -> None:
        """Show a result."""

    def json(self, document: object, /) -> None:
        """Show a result to a program."""

    def note(self, text: str, /) -> None:
        """Show an explanation or a warning."""

    def progress(self, text: str, /) -> None:
        """Show a text until the next output replaces it."""

    def count(self, records: int, share: float, /) -> None:
        """Show the number of processed records as progress, and the completed fraction if known."""

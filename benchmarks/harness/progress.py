"""Report the progress of a benchmark whose steps take minutes."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread
from typing import Final

from rich.console import Console

REPORT_SECONDS: Final = 10.0


class Progress:
    """The state of a running step. A step that knows how far it is sets ``records``."""

    def __init__(self) -> None:
        self.records = 0
        self._began = time.monotonic()

    @property
    def seconds(self) -> float:
        """The time since the step began."""
        return time.monotonic() - self._began


@contextmanager
def reporting(console: Console, title: str) -> Iterator[Progress]:
    """Print a line at regular intervals until the block ends."""
    progress = Progress()
    ended = Event()

    def report() -> None:
        while not ended.wait(REPORT_SECONDS):
            count = f", {progress.records:,} records" if progress.records else ""
            console.print(f"  {title}: running for {progress.seconds:.0f} s{count}", style="dim")

    thread = Thread(target=report, daemon=True)
    thread.start()
    try:
        yield progress
    finally:
        ended.set()
        thread.join()

"""Spreads a flush over time, so that it leaves room on the disk for requests.

A commit hands all of its pages to the disk at once, and a request that needs the disk waits behind
them. While there are such requests, chunks are therefore sized to take only a few milliseconds of
the disk's time, and each is followed by an equally long pause. As with PostgreSQL's checkpoints,
this applies only while the flush is on schedule to end before the next one is due.
"""

from collections.abc import Callable
from typing import Final

from kvorum.base.thresholds import FLUSH_CHUNK_RECORDS

WAIT_SECONDS_TARGET: Final = 0.010
# Smaller chunks would consist mostly of the pages that every commit writes.
CHUNK_RECORDS_MIN: Final = 32
PAUSE_SECONDS_MAX: Final = 0.1
IDLE_SECONDS: Final = 1.0  # After this time without a request, a flush runs at full speed.
# The share of the next memtable that may fill before a flush needs to have made progress.
HEAD_START: Final = 0.1


class FlushPace:
    """Chooses the size of each chunk, and the pause before it."""

    def __init__(self, count_requests: Callable[[], int]) -> None:
        self._count_requests = count_requests
        self._requests = count_requests()
        self._busy_until = 0.0
        self.chunk_records = CHUNK_RECORDS_MIN

    def begin(self) -> None:
        """Begin a flush with a small chunk, because the disk's present speed is unknown."""
        self.chunk_records = CHUNK_RECORDS_MIN

    def on_chunk(self, now: float, waited_seconds: float, flushed: float, filled: float) -> float:
        """Adapt to a commit that waited for the given time, and return the seconds to pause.

        ``flushed`` and ``filled`` are shares of the frozen and of the active memtable.
        """
        requests = self._count_requests()
        if requests != self._requests:
            self._requests, self._busy_until = requests, now + IDLE_SECONDS
        larger = min(2 * self.chunk_records, FLUSH_CHUNK_RECORDS.value)
        if now >= self._busy_until or filled > HEAD_START + (1 - 2 * HEAD_START) * flushed:
            self.chunk_records = larger
            return 0.0
        fitting = int(self.chunk_records * WAIT_SECONDS_TARGET / max(waited_seconds, 1e-6))
        self.chunk_records = max(min(fitting, larger), CHUNK_RECORDS_MIN)
        return min(max(waited_seconds, 0.0), PAUSE_SECONDS_MAX)

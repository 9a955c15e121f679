"""Reads the rows of an engine in large chunks, and counts the progress of a conversion."""

from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Final

from kvorum.storage.engine import Engine, EngineDamaged, Rows

CHUNK_ROWS: Final = 10_000
CHUNK_BYTES: Final = 4 << 20
END: Final = b"\xff" * 8  # A key that sorts after all stored keys.
# Writing a row takes about as long as reading and checking this many.
WRITE_COST: Final = 2

# Receives the work that is done, and an estimate of all work. It may raise to end the conversion.
OnProgress = Callable[[int, int], None]


class Progress:
    """The progress of a conversion that checks all rows ``checks`` times, and writes them once."""

    def __init__(self, engine: Engine, checks: int, on_progress: OnProgress) -> None:
        self._total = max(engine.stats().records, 1) * (checks + WRITE_COST)
        self._done = 0
        self._on_progress = on_progress

    def on_checked(self, rows: int) -> None:
        self._done += rows
        self._on_progress(min(self._done, self._total), self._total)

    def on_written(self, rows: int) -> None:
        self.on_checked(WRITE_COST * rows)


def read_chunks(engine: Engine, lo: bytes = b"", hi: bytes = END) -> Iterator[Rows]:
    """Yield the rows of a range under their stored keys. Raises `EngineFailed`."""
    while rows := engine.scan(lo, hi, CHUNK_ROWS, False, CHUNK_BYTES):
        # Continuing from a corrupt key could skip rows, or repeat them forever.
        if rows[0][0] < lo or any(first[0] >= second[0] for first, second in pairwise(rows)):
            raise EngineDamaged(f"the storage engine has keys out of order after {lo[:33].hex()}")
        yield rows
        lo = rows[-1][0] + b"\0"

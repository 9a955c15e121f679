"""Walks over a range of stored keys in slices, so that background work keeps to its budget.

A walk can stop after any slice and go on later. Other keys may be written meanwhile: whoever writes
a key does himself what the walk would do with it. If the engine fails, the walk stays where it is.
Tasks then just try again later; requests fail in the same way, and report it.
"""

from typing import Final

from kvorum.protocol.background_scheduler import BYTES_SHIFT, RECORD_READ
from kvorum.storage.store import Store

ROWS_MAX: Final = 64  # in a usual slice
READ_BYTES: Final = 64 << 10  # a slice ends with the record that brings it past this size
SLICE_COST: Final = 10


class Walk:
    """One walk, from ``at`` to ``end``; with ``reverse`` from ``end`` down to ``at``."""

    __slots__ = ("_reverse", "_store", "at", "cost", "end")

    def __init__(
        self, store: Store, at: bytes = b"", end: bytes = b"", reverse: bool = False
    ) -> None:
        self._store = store
        self._reverse = reverse
        self.at = at  # all keys before this one have been read
        self.end = end  # excluded; with ``reverse``, all keys from here on have been read
        self.cost = (
            SLICE_COST  # of the last slice, in units of ``protocol/background_scheduler.py``
        )

    def begin(self, at: bytes, end: bytes) -> None:
        """Walk over another range."""
        self.at = at
        self.end = end

    def stop(self) -> None:
        """Leave out the rest of the range."""
        self.at = self.end

    @property
    def done(self) -> bool:
        """Whether the whole range has been read."""
        return self.at >= self.end

    def read(self, most: int, until: bytes = b"") -> list[tuple[bytes, bytes]]:
        """Return the next keys with their entries; none at the end of the range.

        The slice has up to ``most`` rows and about `READ_BYTES`. It does not go beyond ``until``,
        if given. Raises ``EngineFailed``.
        """
        until = until or self.end
        rows = self._store.scan(self.at, until, most, self._reverse, READ_BYTES)
        size = 0
        for _, entry in rows:
            size += len(entry)
        self.cost = SLICE_COST + len(rows) * RECORD_READ + (size >> BYTES_SHIFT)
        full = len(rows) >= most or size > READ_BYTES
        if self._reverse:
            self.end = rows[-1][0] if full else self.at
        else:
            self.at = rows[-1][0] + b"\0" if full else until
        return rows

"""Keeps flushed segments of the write-ahead log (WAL) until backups have saved them.

A segment that a reader still needs is renamed instead of removed, so replay never sees it. Writes
always come first: the oldest segments are discarded if the total exceeds a limit or if the disk is
nearly full, and all of them as soon as a write fails. A reader has a lease, so that a reader that
has disappeared does not hold disk space forever.

The readers survive only a clean shutdown, in the clean-stop marker. After a crash the store has a
new id, and readers must start afresh anyway.
"""

from contextlib import suppress
from typing import Final

import msgspec

from kvorum.base.thresholds import RETAINED_WAL_BYTES
from kvorum.storage.filesystem import FileSystem
from kvorum.storage.wal_replay import segment_name, segment_number

# Segments are kept only while the disk has this much free space. Waiting for a write to fail would
# not be enough, because some engines refuse writes for a while after that.
FREE_BYTES_MIN: Final = 256 << 20
RETAINED_PREFIX: Final = "retained-"
NO_SEGMENT: Final = 1 << 32  # Higher than any segment number.


class Reader(msgspec.Struct):
    """A backup that reads the WAL."""

    segment: int  # The oldest segment that the reader needs.
    lease_us: int  # The remaining time. It only passes while the node runs.


class Readers(msgspec.Struct):
    """The readers of a WAL, by id."""

    # Identifies the period in which there were readers without interruption. Outside such a period,
    # the WAL lacks notes (``wal_records.py``).
    series: bytes = b""
    # The store id when the series began. A node that restarts cleanly without reaching any peer
    # changes its store id as a precaution, which does not break its log.
    store_id: bytes = b""
    by_id: dict[str, Reader] = {}


def retained_name(number: int) -> str:
    return RETAINED_PREFIX + segment_name(number)


class WalRetention:
    """The retained segments of one WAL, and their readers. Only the event loop may use it."""

    def __init__(self, files: FileSystem, readers: Readers | None = None) -> None:
        self._files = files
        self.readers = readers or Readers()
        self.bytes_max = RETAINED_WAL_BYTES.value
        self.reserved_bytes = 0  # The free space that ``space.py`` keeps in reserve.
        self._sizes = {number: files.size(retained_name(number)) for number in self._on_disk()}
        for name in self.take_surplus():
            files.remove(name)

    def _on_disk(self) -> list[int]:
        names = [name for name in self._files.names() if name.startswith(RETAINED_PREFIX)]
        numbers = [segment_number(name.removeprefix(RETAINED_PREFIX)) for name in names]
        return [number for number in numbers if number >= 0]

    @property
    def size(self) -> int:
        """The total size of the retained segments, in bytes."""
        return sum(self._sizes.values())

    @property
    def first_needed(self) -> int:
        """The oldest segment that any reader needs."""
        return min((reader.segment for reader in self.readers.by_id.values()), default=NO_SEGMENT)

    def has(self, number: int) -> bool:
        return number in self._sizes

    def pass_time(self, elapsed_us: int) -> None:
        """Shorten the leases, and forget the readers whose lease has ended."""
        for name, reader in list(self.readers.by_id.items()):
            reader.lease_us -= elapsed_us
            if reader.lease_us <= 0:
                del self.readers.by_id[name]

    def on_retired(self, number: int) -> None:
        """Account for a segment that a sync has retired, if it was renamed."""
        with suppress(OSError):  # The segment was removed.
            self._sizes[number] = self._files.size(retained_name(number))

    def missing_free_bytes(self) -> int:
        """Return how much space must be freed before segments may be kept. It can be negative."""
        free_min = max(FREE_BYTES_MIN, self.reserved_bytes)
        try:
            return free_min - self._files.free_space()
        except OSError:
            return self.size  # The disk might be full.

    def take_surplus(self) -> list[str]:
        """Give up the segments that are not needed or do not fit. The caller removes the files."""
        if not self._sizes:
            return []
        excess = max(self.size - self.bytes_max, self.missing_free_bytes())
        RETAINED_WAL_BYTES.note(self.size > self.bytes_max)
        first_needed, names = self.first_needed, []
        for number in list(self._sizes):
            if number >= first_needed and excess <= 0:
                break
            excess -= self._sizes.pop(number)
            names.append(retained_name(number))
        assert self.size <= self.bytes_max, "the retained segments fit into their limit"
        return names

    def discard_all(self) -> bool:
        """Remove all retained segments now. Return whether that has freed any space."""
        has_freed = False
        # The caller reports the failure of its own write if no space can be freed.
        with suppress(OSError):
            for number in self._on_disk():
                with suppress(FileNotFoundError):  # A sync may be removing the segment too.
                    self._files.remove(retained_name(number))
                self._sizes.pop(number, None)
                has_freed = True
        return has_freed

    def read(self, number: int, offset: int, size: int) -> bytes:
        """Read part of a segment, whether it is retained or still in use. Raises `OSError`."""
        # This order finds the file even if a sync renames it at the same time.
        try:
            return self._files.read_range(segment_name(number), offset, size)
        except FileNotFoundError:
            return self._files.read_range(retained_name(number), offset, size)

"""The events that a trigger has read and has not acknowledged yet.

While the change of one key fails, the changes of other keys are delivered ahead of it. The position
in a log can only advance in order, so the window remembers which later events are finished.
"""

from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvorum.triggers.event import Event, RecordKey
from kvorum.triggers.pacing import Pacing
from kvorum.triggers.sources.source import Source

# Encoding makes a batch larger, and many web servers limit a request body to 1 MiB.
BATCH_BYTES_MAX: Final = 512 * 1024
# How far the trigger reads beyond an unfinished event.
WINDOW_EVENTS_MAX: Final = 10_000
WINDOW_BYTES_MAX: Final = 64 * 1024 * 1024


@dataclass(frozen=True, eq=False)
class Entry:
    """An event in the window. Entries are compared by identity, because events can be equal."""

    event: Event


class Window:
    """Hands out events in order for each key, and acknowledges them when they are finished."""

    def __init__(self, source: Source, pacing: Pacing, is_wanted: Callable[[Event], bool]) -> None:
        self._source = source
        self._pacing = pacing
        self._is_wanted = is_wanted
        self._unfinished: dict[Entry, None] = {}  # An ordered set.
        self._unacknowledged: deque[Entry] = deque()  # Used only if the source is a log.

    def __len__(self) -> int:
        return len(self._unfinished)

    def __contains__(self, entry: Entry) -> bool:
        return entry in self._unfinished

    def fill(self, limit: int) -> bool:
        """Read events if the window is empty. Returns False if the source has none left."""
        if self._unfinished:
            self._read(1)  # A source saves its position when it is read.
            return True
        events = self._read(limit)
        self._add(map(Entry, events))
        return bool(events) or self._source.is_listing

    def extend(self) -> None:
        """Add the events that follow those in the window, unless the window is full."""
        known = len(self._unacknowledged)
        size = sum(entry.event.size for entry in self._unacknowledged)
        if known >= WINDOW_EVENTS_MAX or size >= WINDOW_BYTES_MAX:
            return
        self._pacing.despite_outages(self._source.read_ahead)
        events = self._read(WINDOW_EVENTS_MAX)
        if self._source.is_log:
            self._add(map(Entry, events[known:]))
            return
        # The source has read all keys again. A key keeps its entry if its state is unchanged.
        before = {(entry.event.record_key, entry.event.values): entry for entry in self._unfinished}
        self._unfinished.clear()
        self._add(before.get((event.record_key, event.values)) or Entry(event) for event in events)

    def _read(self, limit: int) -> list[Event]:
        return self._pacing.despite_outages(partial(self._source.read, limit))

    def _add(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            self._unfinished[entry] = None
            if self._source.is_log:
                self._unacknowledged.append(entry)
            if not self._is_wanted(entry.event):
                self.finish([entry])

    def _entries_except(self, blocked: Container[RecordKey]) -> Iterator[Entry]:
        return (entry for entry in self._unfinished if entry.event.record_key not in blocked)

    def batch(self, limit: int, blocked: Container[RecordKey]) -> list[Entry]:
        """Return the oldest unfinished entries whose keys are not blocked."""
        batch: list[Entry] = []
        size = 0
        for entry in self._entries_except(blocked):
            size += entry.event.size
            if len(batch) == limit or (batch and size > BATCH_BYTES_MAX):
                break
            batch.append(entry)
        return batch

    def first_of_each_key(self, blocked: Container[RecordKey]) -> list[Entry]:
        """Return all entries that could be delivered next without reordering a key's events."""
        first: dict[RecordKey, Entry] = {}
        for entry in self._entries_except(blocked):
            first.setdefault(entry.event.record_key, entry)
        return list(first.values())

    def finish(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            del self._unfinished[entry]
            if not self._source.is_log:
                self._source.acknowledge_key(entry.event.record_key)
        count = 0
        while self._unacknowledged and self._unacknowledged[0] not in self._unfinished:
            self._unacknowledged.popleft()
            count += 1
        if count:
            self._source.acknowledge(count)

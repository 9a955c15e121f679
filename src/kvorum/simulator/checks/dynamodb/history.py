"""Checks the DynamoDB API against the calls and responses that its clients have seen.

Each write has a unique number, which it appends to a list in its items, the item's *log*. Every
read therefore shows which writes the item has had, and in which order. Only an item with a single
writer is overwritten blindly or deleted, so its order is known too.

The checkers are ``item`` (linearizability), ``transaction`` (atomicity), ``isolation``
(serializability), ``index`` (queries and scans) and ``stream``.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

from kvorum.simulator.checks.linearizable import (
    NEVER,
    PUT,
    READ,
    Held,
    HistoryOperation,
    linearizability_error,
)
from kvorum.simulator.exemptions import Exemption, ExemptionLog

Log = tuple[int, ...]  # The numbers in an item. An absent item has none.


@dataclass
class Write:
    """A write of one item, or a transaction."""

    number: int
    keys: list[str]
    began: int
    ended: int = NEVER  # When the write was acknowledged.
    is_delete: bool = False
    is_refused: bool = False  # Whether the client was told that the write has no effect.


@dataclass
class Read:
    """The items in one response."""

    began: int
    ended: int
    items: list[tuple[str, Log]]
    is_snapshot: bool = False


@dataclass
class Search:
    """A Query or a Scan, with all of its pages."""

    description: str
    read: Read
    # Returns the key by which the search finds an item, or None if the item does not match.
    key_of: Callable[[str, Log], object]
    pages: list[list[str]]  # The keys of the items on each page.
    is_query: bool


class DynamoHistory:
    """The history of one simulation. It must end with a read of every item."""

    def __init__(self, exemptions: ExemptionLog | None = None) -> None:
        self._exemptions = exemptions or ExemptionLog()
        self.writes: list[Write] = []
        self.by_key: dict[str, list[Write]] = {}
        self.reads: list[Read] = []
        self.searches: list[Search] = []
        self.final: dict[str, Log] = {}
        # The old and new images in the stream's records, for the items of a table with a stream.
        self.changes: dict[str, list[tuple[Log, Log]]] = {}
        self.is_stream_complete = False

    def begin(self, keys: list[str], now: int) -> Write:
        """Record that a client is about to send a write."""
        write = Write(len(self.writes), keys, now)
        self.writes.append(write)
        self._exemptions.keys.update(keys)
        for key in keys:
            self.by_key.setdefault(key, []).append(write)
        return write

    def problems(self) -> Iterator[str]:
        """Describe each violation, prefixed with the name of its checker."""
        for key in self.final:
            yield from self._check_item(key)
            for search in self.searches:
                yield from self._check_search(search, key)
        for write in self.writes:
            if len({write.number in self._order(key) for key in write.keys}) > 1:
                yield f"transaction: {write} has changed only some of its items"
        yield from self._check_isolation()
        for key, changes in self.changes.items():
            expected = list(pairwise(self._versions(key)))
            if changes != (expected if self.is_stream_complete else expected[: len(changes)]):
                yield f"stream: {key} had the writes {self._order(key)}, but the records {changes}"

    def _order(self, key: str) -> Log:
        """Return the numbers of the writes that took effect on an item, in order."""
        writes = self.by_key.get(key, [])
        if writes and writes[-1].is_delete and not self.final[key]:
            return tuple(write.number for write in writes)
        return self.final[key]

    def _versions(self, key: str) -> list[Log]:
        """Return all states of an item, beginning with its absence."""
        order = self._order(key)
        return [*(order[:length] for length in range(len(order))), self.final[key]]

    def _check_item(self, key: str) -> Iterator[str]:
        states = dict(zip(self._order(key), map(_held, self._versions(key)[1:]), strict=True))
        operations = [
            HistoryOperation(READ, read.began, ended=read.ended, seen=_held(log))
            for read in self.reads
            for name, log in read.items
            if name == key
        ]
        for write in self.by_key.get(key, ()):
            state = states.get(write.number)
            value = None if state is None else state[1]
            put = HistoryOperation(PUT, write.began, b"%d" % write.number, write.ended, value)
            put.refused = write.is_refused
            operations.append(put)
        applied = [(b"%d" % number, states[number]) for number in self._order(key)]
        if error := linearizability_error(applied, operations):
            yield f"item: {key} with the writes {self._order(key)} is not linearizable: {error}"

    def _check_search(self, search: Search, key: str) -> Iterator[str]:
        """An item that matches throughout a search must appear exactly once.

        The manual exempts an item whose index key changes during a Scan or between pages.
        """
        read = search.read
        if any(page.count(key) > 1 for page in search.pages):
            yield f"index: {search.description} returned {key} twice on one page"
        returned = [log for name, log in read.items if name == key]
        if any(search.key_of(key, log) is None for log in returned):
            yield f"index: {search.description} returned {key} with {returned}, which is no match"
        writes = list(enumerate((self.writes[number] for number in self._order(key)), 1))
        first = max((at for at, write in writes if write.ended < read.began), default=0)
        last = max((at for at, write in writes if write.began <= read.ended), default=0)
        possible = self._versions(key)[first : last + 1]
        keys = {search.key_of(key, log) if log else None for log in possible}
        is_one_query = search.is_query and len(search.pages) == 1
        exemption = Exemption.MOVING_ITEM.when(len(keys) > 1 and not is_one_query)
        if None not in keys and len(returned) != 1 and not self._exemptions.use(exemption, key):
            yield (
                f"index: {search.description} from {read.began} to {read.ended} returned {key} "
                f"{len(returned)} times, although it had one of {possible}"
            )

    def _check_isolation(self) -> Iterator[str]:
        """Check that one serial order explains all items and all transactional reads."""
        graph: TopologicalSorter[int | str] = TopologicalSorter()
        for key in self.final:
            for earlier, later in pairwise(self._order(key)):
                graph.add(later, earlier)
        for number, read in enumerate(self.reads):
            name = f"read {number} at {read.began}"
            for key, log in read.items if read.is_snapshot else ():
                graph.add(name, *log[-1:])
                for later in self._order(key)[len(log) :][:1]:
                    graph.add(later, name)
        try:
            graph.prepare()
        except CycleError as cycle:
            yield f"isolation: each of these must precede the next: {cycle.args[1]}"


def _held(log: Log) -> Held:
    return (b"%d" % log[-1], repr(log).encode()) if log else None

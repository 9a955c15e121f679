"""Counts the records that the whole cluster has of each table.

Every node knows how many it holds itself (``protocol/replicas/table_stats.py``). Whoever is asked for all tables
asks the other members of its region, adds up, and divides by the copies that each record has there.
Where a member does not answer, the others stand for it, since keys are spread evenly: then the
figures are **about** right.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from kvorum.model.tables import TableSettings
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages import TablesUpdate, TablesUpdated

PATIENCE: Final = 1_000_000  # for the other members
FRESH: Final = 10_000_000  # For so long figures are told to those who do not wait for others.

Sizes = dict[bytes, tuple[int, int]]  # by table id: records, and the bytes of one copy of each


class Counting:
    """The figures of all tables, as the members have told them last."""

    __slots__ = (
        "_asked",
        "_awaited",
        "_copies",
        "_going",
        "_is_rough",
        "_next",
        "_records",
        "_round",
        "_shared",
        "_sizes",
        "_was_about",
    )

    def __init__(self, shared: SharedState, records: RecordStore) -> None:
        self._shared = shared
        self._records = records
        self._sizes: Sizes = {}
        self._asked = -FRESH  # when the present figures were asked for
        self._was_about = True  # They are not exact.
        self._is_rough = False  # what some member has told in this round
        self._round = 0
        self._awaited: dict[int, None] = {}  # members that have not answered in this round
        self._copies: dict[int, list[tuple[bytes, int, int]]] = {}  # by member: what it holds
        self._going: list[Callable[[], None]] = []  # who waits for this round
        self._next: list[Callable[[], None]] = []  # who came later, and may have written meanwhile

    @property
    def busy(self) -> bool:
        """Whether anybody waits for figures."""
        return bool(self._going)

    def count(self, then: Callable[[], None]) -> None:
        """Ask all members, and call ``then`` when the figures are there."""
        self._next.append(then)
        if not self._going:
            self._begin()

    def _begin(self) -> None:
        shared = self._shared
        self._going, self._next = self._next, []
        self._round += 1
        self._copies = {}
        self._asked = shared.env.now
        question = TablesUpdate(0, [], counts=True)
        near = [each for each in shared.peer_ids if not shared.ring.is_far(each)]
        self._awaited = {each: None for each in near if shared.env.send(each, question)}
        inventory = self._records.table_stats
        self._is_rough = inventory.is_estimate
        self._take(shared.me, inventory.sizes())
        if self._awaited:
            shared.timers.at(shared.env.now + PATIENCE, partial(self._on_silence, self._round))
        else:
            self._finish()

    def on_told(self, member: int, told: TablesUpdated) -> None:
        """Take what a member holds. It tells nothing if it is older, or has yet to count."""
        if member in self._awaited:
            del self._awaited[member]
            self._is_rough = self._is_rough or told.about
            self._take(member, told.held)
            if not self._awaited:
                self._finish()

    def _take(self, member: int, held: list[tuple[bytes, int, int]] | None) -> None:
        if held is not None:
            self._copies[member] = held

    def _on_silence(self, number: int) -> None:
        if number == self._round and self._awaited:
            self._awaited = {}
            self._finish()

    def _finish(self) -> None:
        """Add up, and tell those who wait."""
        ring, told = self._shared.ring, self._copies
        copies = whole = 0
        for partition in range(ring.partitions):
            owners = ring.owners(partition)
            whole += len(owners)
            copies += sum([owner in told for owner in owners])
        self._was_about = copies < whole or self._is_rough or not ring.is_still
        sums: Sizes = {}
        for held in told.values():
            for table_id, records, size in held:
                before = sums.get(table_id, (0, 0))
                sums[table_id] = before[0] + records, before[1] + size
        self._copies = {}
        self._sizes = {
            table_id: (
                max(round(records * ring.partitions / copies), min(records, 1)),
                round(size * ring.partitions / copies),
            )
            for table_id, (records, size) in sums.items()
            if copies
        }
        if not copies:
            self._asked = -FRESH
        going, self._going = self._going, []
        for then in going:
            then()
        if self._next:
            self._begin()

    @property
    def _is_fresh(self) -> bool:
        return self._shared.env.now - self._asked < FRESH and not self._going

    @property
    def is_about(self) -> bool:
        """Whether what ``sizes_of`` returns now may be somewhat wrong."""
        if self._is_fresh:
            return self._was_about
        ring, inventory = self._shared.ring, self._records.table_stats
        owns_all = len(ring.partitions_of(self._shared.me)) == ring.partitions
        return not owns_all or not ring.is_still or inventory.is_partial or inventory.is_estimate

    def sizes_of(self, tables: Sequence[TableSettings]) -> list[tuple[bytes, int, int]]:
        """Return id, records and bytes of tables, as far as they are known without waiting."""
        if self._is_fresh:
            return [(table.id, *self._sizes.get(table.id, (0, 0))) for table in tables]
        return self._estimated(tables)

    def size_of(self, table: TableSettings) -> tuple[int, int]:
        """Return about how many records and bytes there are; soon it will be known better."""
        if not self._is_fresh and not self._going:
            self.count(_nobody_waits)
        for _, records, size in self.sizes_of([table]):
            return records, size
        return 0, 0

    def _estimated(self, tables: Sequence[TableSettings]) -> list[tuple[bytes, int, int]]:
        """Return what this node's own partitions tell of all, without tables that may be there."""
        shared = self._shared
        ring, inventory = shared.ring, self._records.table_stats
        counted = ring.partitions_of(shared.me)
        if inventory.is_partial:
            end = inventory.counted_to
            counted = [each for each in counted if ring.partition_range(each)[1] <= end]
        found: list[tuple[bytes, int, int]] = []
        for table in tables if counted else ():
            records, size = inventory.of(table.id)
            share = ring.partitions / len(counted)
            if records or share == 1:
                found.append((table.id, round(records * share), round(size * share)))
        return found


def _nobody_waits() -> None:
    pass

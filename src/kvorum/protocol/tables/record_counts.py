"""Counts the records of each table across the cluster.

Every node knows how many records it holds (``protocol/replicas/table_stats.py``). A node that is
asked to list the tables queries the other members of its region, adds up their counts, and divides
by the number of replicas. If a member does not respond, the total is extrapolated from the others,
because keys are spread evenly. The result is then marked as an estimate.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from kvorum.model.tables import TableSettings
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages import TablesUpdate, TablesUpdated

PATIENCE: Final = 1_000_000  # How long to wait for the other members.
# For this long, a result is reused for callers that do not wait for a new count.
FRESH: Final = 10_000_000

# Maps a table id to its number of records and their size in bytes, without replication.
Sizes = dict[bytes, tuple[int, int]]


class Counting:
    """Collects and caches the sizes of all tables from the members of this region."""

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
        self._asked = -FRESH  # When the latest count began.
        self._was_about = True  # Whether the cached result is an estimate.
        self._is_rough = False  # Whether any member has reported an estimate in this round.
        self._round = 0
        self._awaited: dict[int, None] = {}  # The members that have not responded in this round.
        # The table sizes that each member has reported in this round.
        self._copies: dict[int, list[tuple[bytes, int, int]]] = {}
        self._going: list[Callable[[], None]] = []  # The callbacks that wait for this round.
        # The callbacks that wait for the next round. They arrived after this round began, so it may
        # miss their clients' writes.
        self._next: list[Callable[[], None]] = []

    @property
    def busy(self) -> bool:
        """Whether a count is in progress."""
        return bool(self._going)

    def count(self, then: Callable[[], None]) -> None:
        """Query the members of this region, and call ``then`` when the result is available."""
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
        """Record a member's table sizes.

        A member sends none if it runs an older release or has not finished counting its records.
        """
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
        """Compute the totals, and run the waiting callbacks."""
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
        """Whether the current result of ``sizes_of`` is an estimate."""
        if self._is_fresh:
            return self._was_about
        ring, inventory = self._shared.ring, self._records.table_stats
        owns_all = len(ring.partitions_of(self._shared.me)) == ring.partitions
        return not owns_all or not ring.is_still or inventory.is_partial or inventory.is_estimate

    def sizes_of(self, tables: Sequence[TableSettings]) -> list[tuple[bytes, int, int]]:
        """Return the id, record count and size of tables, as far as they are known
        without waiting.
        """
        if self._is_fresh:
            return [(table.id, *self._sizes.get(table.id, (0, 0))) for table in tables]
        return self._estimated(tables)

    def size_of(self, table: TableSettings) -> tuple[int, int]:
        """Return a table's approximate record count and size, and start a recount if they are
        stale.
        """
        if not self._is_fresh and not self._going:
            self.count(_nobody_waits)
        for _, records, size in self.sizes_of([table]):
            return records, size
        return 0, 0

    def _estimated(self, tables: Sequence[TableSettings]) -> list[tuple[bytes, int, int]]:
        """Extrapolate table sizes from this node's own partitions.

        A table without local records is omitted, unless this node has counted every partition.
        """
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

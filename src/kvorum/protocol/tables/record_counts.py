"""Counts the records of each table across the cluster.

Every node knows how many records it holds (``protocol/replicas/table_stats.py``). A node that is
asked to list the tables queries the other members of its region, adds up their counts, and divides
by the number of replicas. If a member does not respond, the total is extrapolated from the others,
because keys are spread evenly. The result is then marked as an estimate.

While partitions move, future and former owners hold records too. Each node then scales its counts
down to the partitions that it owns, and the result is an estimate as well.
"""

from collections.abc import Callable, Sequence
from typing import Final

from kvorum.model.merkle import LEAVES, spans_of
from kvorum.model.tables import TableSettings
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages import TablesUpdate, TablesUpdated

# How long a completed count is reused for callers that cannot wait for a new one.
CACHE_LIFETIME_US: Final = 10_000_000

# Maps a table id to its number of records and their size in bytes. Each record is counted once, not
# once per replica.
Sizes = dict[bytes, tuple[int, int]]


class RecordCounter:
    """Collects and caches the sizes of all tables from the members of this region."""

    def __init__(self, shared: SharedState, records: RecordStore) -> None:
        self._shared = shared
        self._records = records
        self._sizes: Sizes = {}
        self._counted_at = -CACHE_LIFETIME_US  # When the latest count began.
        self._cached_is_estimate = True  # Whether the cached result is an estimate.
        self.silent: list[int] = []  # The members that did not respond to the latest count.
        # The callbacks to run when the count in progress has finished.
        self._waiting: list[Callable[[], None]] = []
        # The callbacks of requests that arrived while a count was already in progress. These
        # requests wait for the next count, because the current one could miss writes that their
        # clients had just made.
        self._waiting_for_next: list[Callable[[], None]] = []

    @property
    def busy(self) -> bool:
        """Whether a count is in progress."""
        return bool(self._waiting)

    def count(self, then: Callable[[], None]) -> None:
        """Query the members of this region, and call ``then`` when the result is available."""
        self._waiting_for_next.append(then)
        if not self._waiting:
            self._begin()

    def _begin(self) -> None:
        self._waiting, self._waiting_for_next = self._waiting_for_next, []
        self._counted_at = self._shared.env.now
        self._ask(may_repeat=True)

    def _ask(self, may_repeat: bool) -> None:
        shared = self._shared
        query = TablesUpdate(0, [], wants_sizes=True)
        local_members = [member for member in shared.peer_ids if not shared.ring.is_remote(member)]
        own, epoch = self.report(0), shared.ring.epoch

        def on_results(results: dict[int, TablesUpdated | NoResponse]) -> None:
            # Across a cutover, a partition can be missing from the reports, or be in too many.
            if may_repeat and shared.ring.epoch != epoch:
                self._ask(may_repeat=False)
            else:
                self._finish({shared.me: own, **results})

        shared.queries.ask_all(dict.fromkeys(local_members, query), TablesUpdated, on_results)

    def report(self, number: int) -> TablesUpdated:
        """Return the sizes of the tables in the partitions that this node owns."""
        table_stats = self._records.table_stats
        sizes, share = table_stats.sizes(), self._owned_share()
        if sizes is None or share == 1:
            return TablesUpdated(number, sizes, table_stats.is_estimate)
        scaled = [
            (table, round(records * share), round(size * share)) for table, records, size in sizes
        ]
        return TablesUpdated(number, scaled, True)

    def _owned_share(self) -> float:
        """Estimate which share of this node's records is in the partitions that it owns."""
        me, ring, trees = self._shared.me, self._shared.ring, self._records.trees
        others = [number for number in ring.unsettled() if not ring.is_owner(me, number)]
        unowned = sum(trees.count_nonempty(*span) for span in spans_of(sorted(others), ring.shift))
        return max(1 - unowned / max(trees.count_nonempty(0, LEAVES), 1), 0) if unowned else 1

    def _finish(self, results: dict[int, TablesUpdated | NoResponse]) -> None:
        """Compute the totals, and run the waiting callbacks."""
        ring = self._shared.ring
        reports: dict[int, list[tuple[bytes, int, int]]] = {}
        self.silent = [one for one in results if not isinstance(results[one], TablesUpdated)]
        has_estimates = False
        for member, result in results.items():
            # A member reports no sizes if it is still counting.
            if isinstance(result, TablesUpdated) and result.sizes is not None:
                reports[member] = result.sizes
                has_estimates |= result.is_estimate
        reporting_replicas = all_replicas = 0
        for partition in range(ring.partitions):
            owners = ring.owners(partition)
            all_replicas += len(owners)
            reporting_replicas += sum([owner in reports for owner in owners])
        self._cached_is_estimate = (
            reporting_replicas < all_replicas or has_estimates or not ring.is_stable
        )
        sums: Sizes = {}
        for sizes in reports.values():
            for table_id, records, size in sizes:
                before = sums.get(table_id, (0, 0))
                sums[table_id] = before[0] + records, before[1] + size
        self._sizes = {
            table_id: (
                max(round(records * ring.partitions / reporting_replicas), min(records, 1)),
                round(size * ring.partitions / reporting_replicas),
            )
            for table_id, (records, size) in sums.items()
            if reporting_replicas
        }
        if not reporting_replicas:
            self._counted_at = -CACHE_LIFETIME_US
        waiting, self._waiting = self._waiting, []
        for then in waiting:
            then()
        if self._waiting_for_next:
            self._begin()

    @property
    def _is_fresh(self) -> bool:
        return self._shared.env.now - self._counted_at < CACHE_LIFETIME_US and not self._waiting

    @property
    def is_estimate(self) -> bool:
        """Whether the current result of ``sizes_of`` is an estimate."""
        if self._is_fresh:
            return self._cached_is_estimate
        ring, table_stats = self._shared.ring, self._records.table_stats
        owns_all = len(ring.partitions_of(self._shared.me)) == ring.partitions
        return (
            not owns_all or not ring.is_stable or table_stats.is_partial or table_stats.is_estimate
        )

    def sizes_of(self, tables: Sequence[TableSettings]) -> list[tuple[bytes, int, int]]:
        """Return each table's id, record count and size, using only figures that are at hand."""
        if self._is_fresh:
            return [(table.id, *self._sizes.get(table.id, (0, 0))) for table in tables]
        return self._estimated(tables)

    def size_of(self, table: TableSettings) -> tuple[int, int]:
        """Return a table's approximate record count and size.

        If these figures are outdated, a new count is started. The only node of a cluster needs no
        count, because its own statistics are exact.
        """
        table_stats = self._records.table_stats
        if len(self._shared.ring.topology.members) == 1 and not table_stats.is_partial:
            return table_stats.of(table.id)
        if not self._is_fresh and not self._waiting:
            self.count(_do_nothing)
        for _, records, size in self.sizes_of([table]):
            return records, size
        return 0, 0

    def _estimated(self, tables: Sequence[TableSettings]) -> list[tuple[bytes, int, int]]:
        """Extrapolate table sizes from this node's own partitions.

        A table without local records is omitted, unless this node has counted every partition.
        """
        shared = self._shared
        ring, table_stats = shared.ring, self._records.table_stats
        counted = ring.partitions_of(shared.me)
        if table_stats.is_partial:
            end = table_stats.counted_to
            counted = [
                partition for partition in counted if ring.partition_range(partition)[1] <= end
            ]
        sizes: list[tuple[bytes, int, int]] = []
        owned_share = self._owned_share()
        for table in tables if counted else ():
            records, size = table_stats.of(table.id)
            share = owned_share * ring.partitions / len(counted)
            if records or share == 1:
                sizes.append((table.id, round(records * share), round(size * share)))
        return sizes


def _do_nothing() -> None:
    pass

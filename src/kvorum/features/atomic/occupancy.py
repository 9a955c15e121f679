"""Finds the partitions in which an atomic table has no records, so that a scan can skip them.

Reading a partition from its leader takes a round of heartbeats, and possibly an election. For a
small table, nearly all of these reads would return nothing. A node therefore first asks each member
of the primary region once in which partitions the table may have records.

**A partition is skipped only if all of its owners report that it is empty.** An owner does so only
if it has no value of the table in its store, and no unapplied entry of the table in its Raft log. A
write that was acknowledged before the query is in the log or the store of a majority of the owners,
so a stale replica cannot hide it. Whichever owner leads the partition, it would return nothing.

In every doubtful case the partition counts as occupied, and the scan reads it from its leader:

- An owner is unreachable, responds too late, or has not completed a handshake yet.
- An owner has a different topology than the asking node, or does not know the table.
- An owner is catching up, is non-voting, or has not loaded its log since it started.
- The primary role is moving to another region.

No state is kept between queries, so dropped tables, restores and clocks need no special handling.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from kvorum.base.thresholds import OCCUPIED_MAX
from kvorum.features.atomic.mutations import is_alive
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.core import Core
from kvorum.protocol.peers.queries import NoResponse
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages.listing import Standing
from kvorum.wire.messages.occupancy import OccupancyQuery, OccupancyResponse

# The maximum number of partitions without a value that a member reads for one query.
EMPTY_READS_MAX: Final = 16
# How long a query waits for the members of this region, and for those of another region.
LOCAL_TIMEOUT_US: Final = 250_000
REMOTE_TIMEOUT_US: Final = 750_000


class Occupancy(NamedTuple):
    """From the queried partition up to ``end`` (exclusive), only ``occupied`` may have records."""

    occupied: list[int]  # In ascending order.
    end: int


class OccupancyQueries:
    """Sends this node's occupancy queries, and responds to those of other members."""

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups

    # The asking node.

    def find(self, table_id: bytes, first: int, on_done: Callable[[Occupancy], None]) -> None:
        """Find the partitions from ``first`` on in which a table may have records.

        ``on_done`` is called exactly once, possibly before this method returns. Its result covers
        at least the partition ``first``.
        """
        core, primary_region = self._core, self._groups.primary_region
        topology = core.ring.topology
        query = OccupancyQuery(b"", table_id, topology.epoch, first)
        members = [
            member.id for member in topology.members if member.region == primary_region.region
        ]
        known: dict[int, OccupancyResponse | NoResponse] = dict.fromkeys(
            members, NoResponse.DISCONNECTED
        )
        if core.me in known:
            known[core.me] = self.on_query(core.me, query)
        core.queries.ask_all(
            {member: query for member in members if member != core.me and self._can_ask(member)},
            OccupancyResponse,
            lambda results: on_done(self._combine(query, known | results)),
            LOCAL_TIMEOUT_US if primary_region.is_here else REMOTE_TIMEOUT_US,
            has_fallback=True,
        )

    def _can_ask(self, member: int) -> bool:
        core = self._core
        return core.peer_features.handles(member, OccupancyQuery) and core.env.reaches(member)

    def _combine(
        self, query: OccupancyQuery, results: dict[int, OccupancyResponse | NoResponse]
    ) -> Occupancy:
        """Combine the results of all members of the primary region."""
        ring, owners_of = self._core.ring, self._groups.primary_region.owners
        first, end = query.first, ring.partitions
        if ring.topology.epoch != query.epoch:
            return Occupancy(list(range(first, end)), end)
        reported: set[int] = set()
        unknown: set[int] = set()  # The members from which there is no usable response.
        for member, result in results.items():
            if isinstance(result, NoResponse) or result.end <= first:
                unknown.add(member)
            else:
                reported.update(result.occupied)
                end = min(end, result.end)
        if not unknown:
            return Occupancy(sorted([number for number in reported if first <= number < end]), end)
        occupied = [
            partition
            for partition in range(first, end)
            if partition in reported or not unknown.isdisjoint(owners_of(partition))
        ]
        if NoResponse.TIMED_OUT in results.values():
            # Cover the rest of the ring, so that the scan does not wait for this member again.
            return Occupancy([*occupied, *range(end, ring.partitions)], ring.partitions)
        return Occupancy(occupied, end)

    # The owners.

    def on_query(self, member: int, query: OccupancyQuery) -> OccupancyResponse:
        """Report the partitions that this node owns and cannot show to be empty."""
        core, primary_region = self._core, self._groups.primary_region
        ring, first = core.ring, query.first
        cannot_tell = OccupancyResponse(query.query_id, [], 0)
        if (
            query.epoch != ring.topology.epoch
            or not 0 <= first < ring.partitions
            or not primary_region.is_here
            or primary_region.is_moving
            or core.fencing.by is not None
            or core.registry.live(query.table_id) is None
        ):
            return cannot_tell
        stored, end = self._tracked_partitions(query.table_id, first)
        if len(stored) > core.records.table_stats.of(query.table_id)[0]:
            try:
                stored = self._without_empty(query.table_id, stored)
            except EngineFailed:
                return cannot_tell
        doubtful = {*self._incomplete_replicas(), *self._groups.may_have_unapplied(query.table_id)}
        occupied = doubtful.union(stored)
        return OccupancyResponse(
            query.query_id, sorted([number for number in occupied if first <= number < end]), end
        )

    def _incomplete_replicas(self) -> list[int]:
        """Return the partitions that this node owns, but does not serve yet or may lack data of."""
        core = self._core
        return [
            partition
            for partition in core.ring.partitions_of(core.me)
            if core.partitions.standing(partition) is not Standing.COMPLETE
        ]

    def _tracked_partitions(self, table_id: bytes, first: int) -> tuple[list[int], int]:
        """Return the next partitions in which the table statistics track records of the table.

        Also return the partition at which the search has stopped.
        """
        ring, table_stats = self._core.ring, self._core.records.table_stats
        end_of_ring = ring.partition_range(ring.partitions - 1)[1]
        found: list[int] = []
        partition = first
        while partition < ring.partitions and not OCCUPIED_MAX.is_reached_by(len(found)):
            runs = table_stats.runs(table_id, ring.partition_range(partition)[0], end_of_ring, 1)
            if not runs:
                return found, ring.partitions
            partition = ring.partition_of_engine_key(runs[0][0])
            found.append(partition)
            partition += 1
        return found, partition

    def _without_empty(self, table_id: bytes, partitions: list[int]) -> list[int]:
        """Read some of the partitions, and leave out those that have no value of the table.

        The statistics keep tracking a removed record until a read finds nothing in its place, and
        scans read only the leader's store. Without these reads, the followers would report the
        partitions of deleted records forever. Raises ``EngineFailed``.
        """
        core = self._core
        remaining: list[int] = []
        reads_left = EMPTY_READS_MAX
        for partition in partitions:
            if reads_left:
                start, end = core.ring.partition_range(partition)
                chunk = core.replica_handler.chunks.read_table(table_id, start, end)
                records = chunk.stored_records.values()
                if not any(is_alive(record_of(stored)) for stored in records):
                    reads_left -= 1
                    if chunk.end >= end and not chunk.damaged:
                        continue
            remaining.append(partition)
        return remaining

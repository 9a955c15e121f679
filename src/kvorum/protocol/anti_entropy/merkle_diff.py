"""The Merkle diff: finds the records in which two replicas differ, and repairs both sides.

The initiating node walks through all partitions that it shares with the peer. It first sends the
hashes of some blocks of leaves, then the leaves of the blocks that differ, and then the keys and
hashes of the records in the leaves that differ. From these, each side works out which records the
other lacks, and sends them. Every query has a bounded size, and only one query is outstanding at a
time.

**Missed writes.** If a node has listed keys that the other has missed in a differing block
(``missed_writes.py``), those keys are repaired first, and the block is then compared again.

**Busy leaves.** Under load, two healthy replicas always differ by the writes in flight between
them. A leaf that differs is therefore compared a second time after ``RECHECK_DELAY``. A leaf is
the XOR of its records' hashes. So if the XOR of the two nodes' leaves is the same both times, the
same records still differ, and they cannot be writes in flight. If the XOR has changed, the leaf is
*busy* and is left for the next diff. After several diffs a busy leaf is compared key by key anyway,
because a key that is written constantly could hide a difference in other keys. Sending a record
that is already in flight is harmless.

**Query size.** Queries grow with the round-trip time. Otherwise a diff would take minutes on a slow
network or on overloaded machines, because each query waits for the previous response. Queries to
another region always have the maximum size.

**Large leaves.** A leaf can hold very many records, especially if they share a partition key. Such
a leaf is split into *subranges* of keys (``SubrangesQuery``). Each subrange is compared by a single
hash, and keys are listed only for the subranges that differ.

**Bulk transfers.** A node that lacks many records runs diffs with several peers at once, which are
paced by ``bulk_transfers.py``. One peer may fill leaves that another diff has already found to
differ. That diff notices it when many of these leaves have changed, or when a query finds nothing
to repair. It then compares the leaves again instead of listing their keys.

**Thorough diffs.** A diff that is needed for catching up, or for verifying the replication lag,
skips the second comparison. A partition that a diff could not compare completely is *uncertain*. A
diff visits the partitions in order, so each one counts as synced as soon as the diff has passed it,
even if the diff fails later. On a former owner, a partition is also uncertain if the peer has not
accepted one of its records.
"""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Generator, Iterator, Mapping
from typing import Final, TypeAlias, TypeVar

from kvorum.base.durations import DIFF_QUERY_WORK, RECHECK_DELAY
from kvorum.base.thresholds import BULK_RECORDS_MIN, BUSY_ROUNDS_MAX, REPAIR_BYTES_MAX
from kvorum.model.key_hashing import SORT_KEY_OFFSET, SPACE_RECORDS, table_id_of
from kvorum.model.merkle import LEAVES, MerkleTrees, entry_hash, leaf_of, leaf_start, spans_of
from kvorum.protocol.anti_entropy.bulk_transfers import WAIT_US, BulkTransfers, Initiator
from kvorum.protocol.anti_entropy.missed_writes import MissedWrites
from kvorum.protocol.anti_entropy.repair_batch import Deliveries, RepairBatch
from kvorum.protocol.background.scheduler import (
    BYTES_SHIFT,
    RECORD_READ,
    RECORD_RECEIVED,
    RECORD_SENT,
    RUN_RECEIVED,
    RUN_SENT,
    BackgroundScheduler,
)
from kvorum.protocol.background.share import FULL_SHARE
from kvorum.protocol.disk.space import Write
from kvorum.protocol.replicas.actions import HAND_OVER
from kvorum.protocol.replicas.partition_state import Partitions, ReplicaRole
from kvorum.protocol.replicas.read_checks import read_checked
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import READ_BYTES, BoundedScanner
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed
from kvorum.storage.scan_window import Scan
from kvorum.wire.messages import Message
from kvorum.wire.messages.anti_entropy import (
    BlocksQuery,
    BlocksResponse,
    LeavesQuery,
    LeavesResponse,
    MissedKeysQuery,
    RecordsQuery,
    RecordsResponse,
    SubrangesQuery,
    SubrangesResponse,
)

# Merkle leaves are first compared in blocks of 64 (2**6). If a partition has fewer leaves, all of
# them form one block.
BLOCK_SHIFT: Final = 6
# Maximum number of blocks of Merkle leaves in one query of normal size. ``LEAVES_MAX`` and
# ``KEYS_MAX`` are the corresponding limits for single leaves and for keys.
BLOCKS_MAX: Final = 128
LEAVES_MAX: Final = 512
KEYS_MAX: Final = 64
# Limits for bulk transfers, in which a peer packs many records into each message.
BULK_RECORDS_MAX: Final = 4096  # Maximum number of records that are sent in response to one query.
# Maximum number of Merkle leaves that the responding node accepts in one query that compares keys.
BULK_LEAVES_ACCEPTED_MAX: Final = 8192
# Maximum number of Merkle leaves that this node lists in a query that asks for records in bulk.
# Listing more would block the event loop for milliseconds.
BULK_LEAVES_SENT_MAX: Final = 1024
# A bulk transfer of records is limited to the amount of background work that the node's budget
# allows in this time. If one round trip takes longer, the round-trip time is used.
BULK_BUDGET_US: Final = 10_000
# If responses are slow, because of the network or a busy machine, a few large queries are faster
# than many small ones.
# Maximum factor by which a query's limits on Merkle leaves and keys are multiplied.
SIZE_FACTOR_MAX: Final = 8
# Queries grow with the round-trip time. Their size limits are multiplied by the measured round-trip
# time divided by this value.
BASE_ROUND_TRIP_US: Final = 20_000
# A Merkle leaf with many records is compared in subranges of at most ``KEYS_MAX`` records. This is
# the maximum number of subranges in one query.
SUBRANGES_MAX: Final = 256
# A large Merkle leaf is compared in subranges of keys. No more subranges are added to a query once
# building the query has cost this many units of background work (about one microsecond each).
SUBRANGES_COST_MAX: Final = 50_000
PREFETCHED_ROWS: Final = 256  # About as many records as one step reads at most.
PREFETCHED_KEYS: Final = 32  # The records of missed writes are read in groups of this size.
JOINED_SPANS_MAX: Final = 64  # Limits the search for ranges of leaves that one scan can read.
QUERY_COST: Final = 30
# A query that compares keys may always spend this many units of background work on reading records,
# even if less budget is available.
READ_ALLOWANCE_MIN: Final = 100

Row = tuple[bytes, bytes]
DiffResponse: TypeAlias = BlocksResponse | LeavesResponse | RecordsResponse | SubrangesResponse
A = TypeVar("A", BlocksResponse, LeavesResponse, RecordsResponse, SubrangesResponse)
R = TypeVar("R")
# Work that is done in steps. The generator yields the cost of each step.
Work: TypeAlias = Generator[int, None, R]


class ReplicaReader:
    """Gives anti-entropy access to this node's Merkle leaves and records."""

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        partitions: Partitions,
        generations: ReapGenerations,
        background: BackgroundScheduler,
        sync_peers: Mapping[int, tuple[int, ...]],
    ) -> None:
        self.shared = shared
        self.records = records
        self.partitions = partitions
        self.generations = generations
        self.background = background
        self.env = shared.env
        self._scanner = BoundedScanner(shared.store)
        self.transfers = BulkTransfers(shared)
        self._deliveries: Deliveries = {}
        self.trees: MerkleTrees = records.trees
        self.block_shift = min(shared.ring.shift, BLOCK_SHIFT)
        self.missed = MissedWrites(shared, records, sync_peers, self.block_shift)

    def partition_of(self, leaf: int) -> int:
        """Return the partition of a leaf."""
        return leaf >> self.shared.ring.shift

    def is_known(self, first: int, end: int) -> bool:
        """Return whether a range of leaves within one partition can be compared now."""
        trees = self.trees
        if trees.stale_count and trees.first_stale(first, end) >= 0:
            return False
        return self.partitions.synced[self.partition_of(first)] >= 0

    def is_paused(self, leaf: int) -> bool:
        """Return whether this node has no room to fetch the records of a leaf's partition."""
        return self.shared.space.pauses(self.partition_of(leaf))

    def is_draining(self, leaf: int) -> bool:
        """Return whether this node is handing over a leaf's partition as its former owner."""
        return self.partitions.get(self.partition_of(leaf)).role == ReplicaRole.DRAINING

    def can_compare(self, spans: list[tuple[int, int]]) -> bool:
        """Return whether all partitions that these leaf ranges touch can be compared now."""
        synced = self.partitions.synced
        return all(
            synced[partition] >= 0
            for first, end in spans
            for partition in range(self.partition_of(first), self.partition_of(end - 1) + 1)
        )

    def is_empty(self, first: int, end: int) -> bool:
        """Return whether this node is known to have no records in a range of leaves."""
        return self.is_known(first, end) and not any(self.trees.leaves[first:end])

    def prefetch(self, spans: list[tuple[int, int]], start: bytes, end: bytes) -> bool:
        """Return whether ``read_records`` can run now, like ``Scanner.prefetch``."""
        prefetcher = self.shared.store.buffer.prefetcher
        if prefetcher is None or not prefetcher.scans_are_cold:
            return True
        spans = spans[_first_span(spans, start) :]
        if spans and prefetcher.awaits_scan_from(max(start, leaf_start(spans[0][0]))):
            return False
        runs = [
            (max(start, leaf_start(first)), min(end, leaf_start(last))) for first, last in spans
        ]
        runs = [(lo, hi) for lo, hi in runs if lo < hi]
        return prefetcher.fetch_scan(Scan(runs, PREFETCHED_ROWS, False, READ_BYTES), None)

    def read_records(
        self,
        spans: list[tuple[int, int]],
        start: bytes,
        end: bytes,
        allowance: int,
        rows_max: int = KEYS_MAX,
    ) -> tuple[list[Row], bytes, int]:
        """Read the records from key ``start`` to ``end`` in some ranges of Merkle leaves.

        Reading stops early when the allowed amount of background work is used up. Returns the
        records, the key up to which the result is complete, and the cost. Raises ``EngineFailed``
        if the storage engine cannot be read.
        """
        rows: list[Row] = []
        cost = 0
        cost_max = max(allowance, READ_ALLOWANCE_MIN)
        scanner = self._scanner
        for first, last in self._runs(spans[_first_span(spans, start) :]):
            lo = max(start, leaf_start(first))
            hi = min(end, leaf_start(last))
            if lo >= hi:
                continue
            if cost >= cost_max or len(rows) >= rows_max:
                return rows, lo, cost
            limit = min(rows_max - len(rows), (cost_max - cost) // RECORD_READ + 1)
            scanner.begin(lo, hi)
            chunk = read_checked(scanner, limit, self.shared.store.buffer, self.trees)
            if self.shared.registry.dropped_ids:
                chunk = [row for row in chunk if not self.is_dropped(row[0])]
            rows += chunk
            cost += scanner.cost
            if not scanner.done:
                return rows, scanner.at, cost
        return rows, end, cost

    def _runs(self, spans: list[tuple[int, int]]) -> Iterator[tuple[int, int]]:
        """Return ranges of leaves that have the same records as ``spans``, but need fewer seeks.

        A seek costs more than reading ten records, so empty ranges are left out, and ranges with
        only empty leaves between them are joined.
        """
        leaves = self.trees.leaves
        if self.trees.stale_count:
            yield from spans
            return
        begin = end = joined = 0
        for first, last in spans:
            if not any(leaves[first:last]):
                continue
            if joined and (joined >= JOINED_SPANS_MAX or any(leaves[end:first])):
                yield begin, end
                joined = 0
            begin, end, joined = begin if joined else first, last, joined + 1
        if joined:
            yield begin, end

    def new_batch(self, peer: int, in_runs: bool) -> RepairBatch:
        return RepairBatch(self.shared, self.generations, self._deliveries, peer, in_runs)

    def add_to_batch(self, batch: RepairBatch, key: bytes, stored: bytes | None) -> int:
        """Add a local record to a repair batch, unless it must not be sent. Return the cost."""
        partition = self.partition_of(leaf_of(key))
        if stored:
            return self._add_partition(batch, partition, [(key, stored)])
        # The record was removed or damaged after it was compared.
        self._may_send(batch, partition, 1)
        return 1

    def visit_keys(
        self,
        keys: list[bytes],
        allowance: Callable[[], int],
        visit: Callable[[bytes, bytes | None], int],
    ) -> Work[list[bytes]]:
        """Pass keys and their records to ``visit``, which returns its cost.

        Stop at the limits of one query, and return the keys that were visited.
        """
        env, buffer = self.env, self.shared.store.buffer
        deadline, cost, size = env.now + DIFF_QUERY_WORK.us, 0, 0
        for index, key in enumerate(keys):
            if REPAIR_BYTES_MAX.is_reached_by(size) or env.now > deadline:
                return keys[:index]
            if index % PREFETCHED_KEYS == 0:
                cold = keys[index : index + PREFETCHED_KEYS]
                while cold := [each for each in cold if not buffer.prefetch(each, None, env.now)]:
                    yield allowance()
            stored = self.get(key)
            length = len(stored or b"")
            size += length
            cost += RECORD_READ + (length >> BYTES_SHIFT) + visit(key, stored)
            if cost >= allowance() or index == len(keys) - 1:
                yield cost
                cost = 0
        return keys

    def add_sorted(self, batch: RepairBatch, rows: list[Row]) -> int:
        """Add records that are sorted by key, like ``add_to_batch`` does with each of them."""
        cost = first = 0
        while first < len(rows):
            partition = self.partition_of(leaf_of(rows[first][0]))
            _, end_key = self.shared.ring.partition_range(partition)
            end = bisect_left(rows, (end_key,), first)
            cost += self._add_partition(batch, partition, rows[first:end])
            first = end
        return cost

    def _may_send(self, batch: RepairBatch, partition: int, count: int) -> bool:
        """Return whether records of a partition may be sent to the batch's peer.

        If the partition cannot be synced now, ``count`` records are counted as failed.
        """
        if batch.peer in self.shared.ring.keepers(partition):
            # The peer is a former owner that is handing over its data, and accepts no more records.
            return False
        partitions = self.partitions
        if partitions.synced[partition] < 0 or partitions.forbidden[partition] & HAND_OVER:
            batch.failed += count
            return False
        return True

    def _add_partition(self, batch: RepairBatch, partition: int, rows: list[Row]) -> int:
        """Add sorted records of one partition to a repair batch, and return the cost."""
        if not self._may_send(batch, partition, len(rows)):
            return len(rows)
        records = self.records
        if self.shared.ring.remote_entries:
            # If a value expired long ago, discard its data before sending the record, because the
            # peer might already have discarded that data.
            rows = [(key, records.drop_data(key, stored)) for key, stored in rows]
        sizes = batch.add(partition, rows, self.partitions.synced[partition])
        self.env.counters.exchange_sent += len(rows)
        self.env.counters.exchange_bytes += sum(sizes)
        cost = len(rows) * (RUN_SENT if batch.in_runs else RECORD_SENT)
        return cost + sum([size >> BYTES_SHIFT for size in sizes])

    def get(self, key: bytes) -> bytes | None:
        """Return the stored record for a key, or None if there is none or its table was dropped."""
        return None if self.is_dropped(key) else self.records.get(key)

    def is_dropped(self, key: bytes) -> bool:
        """Return whether the key's table has been dropped."""
        return table_id_of(key) in self.shared.registry.dropped_ids

    def charge_received(
        self, records: int, records_max: int = 2 * KEYS_MAX, units: int = RECORD_RECEIVED
    ) -> None:
        """Charge the background budget for storing the records that a peer sends as repairs."""
        # The record count comes from a peer. Cap the count, so that a wrong value cannot stall this
        # node's background work.
        self.background.charge(min(max(records, 0), records_max) * units)


class InvalidDiffResponse(Exception):
    """A peer's response does not match the query, or makes no progress."""


class MerkleDiff:
    """One Merkle diff over the partitions that this node shares with a peer.

    Each call of ``work_for`` runs one step. After a query is sent, ``waiting`` is true until the
    peer responds.
    """

    def __init__(
        self,
        reader: ReplicaReader,
        member: int,
        busy_leaves: dict[int, int],
        number: int,
        spans: list[tuple[int, int]],
        thorough: bool,
        resume: Callable[["MerkleDiff"], None],
        first: int = 0,
    ) -> None:
        """Prepare a diff of the leaf ranges in ``spans``.

        ``busy_leaves`` counts, for each leaf, how many diffs with this member have skipped the leaf
        because it kept changing. The diff starts at partition ``first`` and wraps around the ring.
        """
        self._reader = reader
        self.member = member
        self._busy_leaves = busy_leaves
        self.number = number
        self.thorough = thorough
        self._resume = resume
        self._first = first
        self._is_remote = reader.shared.ring.is_remote(member)
        self._work = self._compare(spans)
        # How much work the current step may do, in units of the background budget (about one
        # microsecond each).
        self._allowance = 0
        self._response: DiffResponse | None = None  # The peer's latest response.
        # The size limits of queries are multiplied by this factor, which grows with the round-trip
        # time.
        self._size_factor = 1
        self._queried_at = 0  # When the last query was sent.
        self._round_trip_us = 0  # Round-trip time of the last query about blocks or leaves.
        self.progress_at = reader.env.now
        # Whether the diff is waiting for a response, or for a repair batch to be acknowledged.
        self.waiting = False
        self.pause_until = 0
        # The partitions that could not be compared completely.
        self.uncertain: dict[int, None] = {}
        # How far the comparison has progressed. A partition is finished if the method ``position``
        # returns a lower value than this for it.
        self.reached = 0
        # Maximum number of records that the peer may send in bulk for the last query.
        self._bulk_records_max = 0
        self.repaired = 0  # Number of records delivered in either direction.
        self.undelivered = 0
        self.finished = False
        self.failed = False  # Whether the diff ended with a failure.

    def position(self, partition: int) -> int:
        """Return a partition's position in the order in which this diff visits the ring."""
        return (partition - self._first) % self._reader.partition_of(LEAVES)

    def synced_partitions(self, partitions: list[int], since: int = 0) -> list[int]:
        """Return those of ``partitions`` in which this node now has all of the peer's records.

        Partitions whose ``position`` is below ``since`` are omitted.
        """
        first, count, reached = self._first, self._reader.partition_of(LEAVES), self.reached
        return [
            partition
            for partition in partitions
            if since <= (partition - first) % count < reached and partition not in self.uncertain
        ]

    def work_for(self, allowance: int) -> int:
        """Run the next step and return its cost."""
        if self.finished or self.waiting:
            return 1
        self._allowance = allowance
        try:
            return next(self._work)
        except StopIteration:
            self.finished = True
        except (EngineFailed, InvalidDiffResponse):
            self.finished = self.failed = True
        return QUERY_COST

    def on_response(self, response: "DiffResponse") -> None:
        """Handle the peer's response to the outstanding query."""
        self.waiting = False
        self._response = response
        self.progress_at = self._reader.env.now
        if isinstance(response, BlocksResponse | LeavesResponse):
            self._round_trip_us = self.progress_at - self._queried_at
        elif isinstance(response, RecordsResponse):
            self._reader.charge_received(response.sent, self._bulk_records_max, RUN_RECEIVED)

    def _mark_uncertain(self, leaf: int) -> None:
        """Record that the leaf's partition could not be compared completely."""
        self.uncertain[self._reader.partition_of(leaf)] = None

    def _reach(self, leaf: int) -> None:
        """Record that all leaves before this one have been compared and repaired."""
        partition = self._reader.partition_of(leaf)
        self.reached = self.position(partition) if leaf < LEAVES else partition

    def _query(self, query: Message, kind: type[A], cost: int) -> Work[A]:
        """Send a query that costs ``cost`` budget units, and return the peer's response.

        Raises ``InvalidDiffResponse`` if the response is not of type ``kind``.
        """
        env = self._reader.env
        self.waiting = True
        self.progress_at = self._queried_at = env.now
        if not env.faults.hit("exchange.question_lost") and not env.send(self.member, query):
            self.finished = self.failed = True
        yield cost
        if not isinstance(self._response, kind):
            raise InvalidDiffResponse
        return self._response

    def _compare(self, spans: list[tuple[int, int]]) -> Work[None]:
        """Compare these leaf ranges block by block, and repair the records that differ."""
        reader = self._reader
        shift = reader.block_shift
        # Sort the blocks in reverse order, because they are popped from the end of the list.
        blocks = sorted(
            [block for begin, end in spans for block in range(begin >> shift, end >> shift)],
            key=lambda block: (self.position(reader.partition_of(block << shift)), block),
            reverse=True,
        )
        while blocks:
            self._reach(blocks[-1] << shift)
            queried: list[int] = []
            hashes: list[int] = []
            last = -1
            while blocks and len(queried) < BLOCKS_MAX and blocks[-1] > last:
                last = block = blocks.pop()
                first = block << shift
                if reader.is_known(first, first + (1 << shift)) and not reader.is_paused(first):
                    queried.append(block)
                    hashes.append(reader.trees.hash_of(first, first + (1 << shift)))
                else:
                    self._mark_uncertain(first)
            if not queried:
                continue
            query = BlocksQuery(self.number, queried, pack_hashes(hashes))
            response = yield from self._query(query, BlocksResponse, QUERY_COST + BLOCKS_MAX // 2)
            wanted_factor = (
                SIZE_FACTOR_MAX if self._is_remote else self._round_trip_us // BASE_ROUND_TRIP_US
            )
            factor = min(wanted_factor, response.size_factor, SIZE_FACTOR_MAX)
            self._size_factor = max(factor, 1)
            differing = sorted({*response.differing}.intersection(queried))
            unequal = {*differing, *response.unknown}.intersection(queried)
            reader.missed.forget_blocks(self.member, [b for b in queried if b not in unequal])
            if (yield from self._repair_missed(response.missed, differing)):
                blocks += sorted(unequal, reverse=True)
                continue
            for block in response.unknown:
                if 0 <= block << shift < LEAVES:
                    self._mark_uncertain(block << shift)
            leaves = yield from self._find_leaves(differing)
            reader.env.counters.exchange_leaves += len(leaves)
            if leaves:
                yield from self._repair_leaves(leaves)
                reader.transfers.release(self.member, Initiator.THIS_NODE)
        self._reach(LEAVES)

    def _repair_missed(self, missed_here: list[bytes], blocks: list[int]) -> Work[bool]:
        """Repair some keys that either node has missed in these blocks.

        Return whether the blocks should be compared again. That comparison also finds the records
        that could not be read or delivered here.
        """
        reader = self._reader
        keys = missed_here or reader.missed.next_keys(self.member, blocks)
        keys = sorted(filter(is_record_key, keys))
        if not keys:
            return False
        if not missed_here and not reader.env.links[self.member].connected:
            # No record can be sent until the data connection opens, so keep the keys until then.
            self.finished = self.failed = True
            yield 1
        hashes: list[int] = []

        def add_hash(key: bytes, stored: bytes | None) -> int:
            hashes.append(entry_hash(key, stored) if stored else 0)
            return 0

        is_bulk = BULK_RECORDS_MIN.is_reached_by(len(keys))
        yield from self._wait_for_turn(keys[0], keys[-1] + b"\0", [*map(leaf_of, keys)], is_bulk)
        keys = yield from reader.visit_keys(keys, lambda: self._allowance, add_hash)
        self._bulk_records_max = len(keys)
        query = MissedKeysQuery(self.number, keys, pack_hashes(hashes))
        response = yield from self._query(query, RecordsResponse, QUERY_COST)
        reader.transfers.release(self.member, Initiator.THIS_NODE)
        if response.end <= keys[0]:
            raise InvalidDiffResponse
        self.repaired += response.sent
        reader.env.counters.exchange_received += response.sent
        yield from self._send(response, len(keys), in_runs=True)
        reader.missed.forget_keys(self.member, keys[: bisect_left(keys, response.end)])
        return True

    def _find_leaves(self, blocks: list[int]) -> Work[dict[int, int]]:
        """Return the leaves in these blocks whose records need to be compared.

        Each leaf maps to this node's hash at the time of the comparison.
        """
        reader = self._reader
        shift = reader.block_shift
        compared_at = self.progress_at
        leaves: list[int] = []
        empty: dict[int, int] = {}
        for first in [block << shift for block in blocks]:
            end = first + (1 << shift)
            if self.thorough and reader.is_empty(first, end):
                empty.update(dict.fromkeys(range(first, end), 0))
            else:
                leaves += range(first, end)
        compared: dict[int, int] = {}
        differences = yield from self._compare_leaves(leaves, compared)
        # For each leaf that differed at the first comparison, the XOR of the two nodes' hashes. If
        # the XOR is the same at the second comparison, the difference is not caused by writes in
        # flight.
        suspects = {leaf: difference for leaf, difference in differences.items() if difference}
        if self.thorough or not suspects:
            return empty | {leaf: compared[leaf] for leaf in suspects}
        self.pause_until = compared_at + RECHECK_DELAY.us
        yield 1
        differences = yield from self._compare_leaves(sorted(suspects), compared)
        return {
            leaf: compared[leaf]
            for leaf, difference in differences.items()
            if self._needs_key_comparison(leaf, suspects[leaf], difference)
        }

    def _compare_leaves(self, leaves: list[int], compared: dict[int, int]) -> Work[dict[int, int]]:
        """Return the XOR of the two nodes' hashes for each Merkle leaf.

        The result is 0 for a leaf that is equal or that the peer cannot compare. Leaves that this
        node cannot compare are omitted. This node's hashes are stored in ``compared``.
        """
        differences: dict[int, int] = {}
        leaves_max = LEAVES_MAX * self._size_factor
        for begin in range(0, len(leaves), leaves_max):
            mine: dict[int, int] = {}
            for leaf in leaves[begin : begin + leaves_max]:
                if self._reader.is_known(leaf, leaf + 1):
                    mine[leaf] = self._reader.trees.leaves[leaf]
                else:
                    self._mark_uncertain(leaf)
            compared |= mine
            query = LeavesQuery(self.number, [*mine], pack_hashes([*mine.values()]))
            response = yield from self._query(query, LeavesResponse, QUERY_COST + len(mine) // 4)
            for leaf in response.unknown:
                if leaf in mine:
                    self._mark_uncertain(leaf)
            theirs = dict(zip(response.differing, unpack_hashes(response.values), strict=False))
            differences |= {leaf: value ^ theirs.get(leaf, value) for leaf, value in mine.items()}
        return differences

    def _needs_key_comparison(self, leaf: int, before: int, difference: int) -> bool:
        """Return whether the records in a Merkle leaf should be compared key by key.

        The leaf must still differ at the second comparison. If its difference has changed since the
        first comparison, writes are in flight, and the leaf is skipped unless that has happened in
        too many diffs.
        """
        busy_leaves = self._busy_leaves
        if difference not in (0, before) and not BUSY_ROUNDS_MAX.is_reached_by(
            busy_leaves.get(leaf, 0)
        ):
            busy_leaves[leaf] = busy_leaves.get(leaf, 0) + 1
            self._mark_uncertain(leaf)
            return False
        busy_leaves.pop(leaf, None)
        return difference != 0

    def _repair_leaves(self, compared: dict[int, int]) -> Work[None]:
        """Repair the records that differ in some leaves, which ``_find_leaves`` has returned."""
        reader, leaves = self._reader, sorted(compared)
        start = leaf_start(leaves[0])  # The keys before ``start`` have already been compared.
        # Stack of the key ranges that remain to be compared.
        ranges = [(start, leaf_start(LEAVES))]
        # A Merkle leaf that has more records than one query can list, or -1 if there is none.
        large_leaf = -1
        leaves_max = BULK_LEAVES_SENT_MAX
        is_bulk = False  # Whether the peer sent many records in response to the last query.
        while True:
            while len(ranges) > 1 and start >= ranges[-1][1]:
                ranges.pop()
            start = max(start, ranges[-1][0])
            if start >= leaf_start(LEAVES):
                return
            del leaves[: bisect_left(leaves, leaf_of(start + b"\0\0"))]
            if reader.shared.space.refuses(Write.MOVE):
                for leaf in filter(reader.is_paused, leaves):
                    self._mark_uncertain(leaf)
                leaves[:] = [leaf for leaf in leaves if not reader.is_paused(leaf)]
            if not leaves:
                return
            self._reach(leaves[0])
            if leaves[0] == large_leaf and len(ranges) == 1:
                ranges = yield from self._find_ranges(large_leaf, start)
                continue
            queried = leaves[:leaves_max]
            limit = min(leaf_start(queried[-1] + 1), ranges[-1][1])
            yield from self._wait_for_turn(start, limit, queried, is_bulk)
            if self.thorough and 2 * len(self._changed(queried, compared)) >= KEYS_MAX:
                count = len(leaves)
                yield from self._skip_filled_leaves(leaves, compared)
                if len(leaves) < count:
                    continue
            rows, end, cost = yield from self._read_keys(spans_of(queried, 0), start, limit)
            if end < leaf_start(leaves[0] + 1) and start > leaf_start(leaves[0]):
                large_leaf = leaves[0]
            if end < leaf_start(queried[-1]):
                del queried[bisect_left(queried, leaf_of(end) + (end > leaf_start(leaf_of(end)))) :]
            hashes = [entry_hash(key, stored) for key, stored in rows]
            keys = [key for key, _ in rows]
            self._bulk_records_max = self._affordable_records()
            query = RecordsQuery(
                self.number, queried, start, end, keys, pack_hashes(hashes), self._bulk_records_max
            )
            response = yield from self._query(query, RecordsResponse, QUERY_COST + cost)
            self.repaired += response.sent
            reader.env.counters.exchange_received += response.sent
            if response.failed:
                for leaf in leaves[:BULK_LEAVES_ACCEPTED_MAX]:
                    self._mark_uncertain(leaf)
            if not start < response.end <= end:
                # The peer's response has not advanced the comparison. Fail, because the diff would
                # otherwise repeat the same query forever.
                raise InvalidDiffResponse
            start = response.end
            is_bulk = BULK_RECORDS_MIN.is_reached_by(response.sent)
            leaves_max = _next_leaves_max(queried, response.end, is_bulk and start < end)
            yield from self._send(response, 2 * KEYS_MAX * self._size_factor)
            if self.thorough and keys and not (response.sent or response.wanted):
                yield from self._skip_filled_leaves(leaves, compared)

    def _read_keys(
        self, spans: list[tuple[int, int]], start: bytes, limit: bytes
    ) -> Work[tuple[list[Row], bytes, int]]:
        """Read the local records for one query. The result is that of ``read_records``.

        Reading continues over several steps until the query is full.
        """
        reader, keys_max = self._reader, KEYS_MAX * self._size_factor
        yield from self._prefetch(spans, start, limit)
        rows, end, cost = reader.read_records(spans, start, limit, self._allowance, keys_max)
        while end < limit and len(rows) < keys_max:
            self.progress_at = reader.env.now
            yield cost
            yield from self._prefetch(spans, end, limit)
            more, end, cost = reader.read_records(
                spans, end, limit, self._allowance, keys_max - len(rows)
            )
            rows += more
        return rows, end, cost

    def _prefetch(self, spans: list[tuple[int, int]], start: bytes, end: bytes) -> Work[None]:
        while not self._reader.prefetch(spans, start, end):
            yield self._allowance

    def _wait_for_turn(
        self, start: bytes, end: bytes, leaves: list[int], is_bulk: bool
    ) -> Work[None]:
        """Wait until this diff may query a range of keys (see ``bulk_transfers.py``)."""
        env, transfers = self._reader.env, self._reader.transfers
        transfers.release(self.member, Initiator.THIS_NODE)
        # A small disk has no room for a growing log beside a flush, however few records arrive.
        shared = self._reader.shared
        lacks_room = shared.space.fetches_itself(self._reader.partition_of(leaves[0]))
        while (claimed := transfers.must_wait(self.member, start, end, leaves)) or (
            shared.store.buffer.frozen is not None
            if lacks_room
            else is_bulk and transfers.is_flush_behind
        ):
            if claimed:
                # Another transfer is making progress, because the wait would otherwise end.
                self.progress_at = env.now
            self.pause_until = env.now + WAIT_US
            yield 1
        transfers.claim(self.member, Initiator.THIS_NODE, start, end, is_bulk)

    def _affordable_records(self) -> int:
        """Return how many records the background budget allows the peer to send for one query."""
        share = self._reader.background.share
        if share == FULL_SHARE:
            return BULK_RECORDS_MAX
        budget = share * max(self._round_trip_us, BULK_BUDGET_US) // FULL_SHARE
        return max(budget // RUN_RECEIVED, KEYS_MAX)

    def _changed(self, leaves: list[int], compared: dict[int, int]) -> list[int]:
        """Return those of the leaves whose hash has changed from the one in ``compared``."""
        hashes = self._reader.trees.leaves
        return [leaf for leaf in leaves if hashes[leaf] != compared[leaf]]

    def _skip_filled_leaves(self, leaves: list[int], compared: dict[int, int]) -> Work[None]:
        """Remove the next leaves that no longer differ, because another peer has sent records."""
        following, hashes = leaves[:BULK_LEAVES_SENT_MAX], self._reader.trees.leaves
        if changed := self._changed(following, compared):
            # The leaves of an empty block were never compared, and may be empty on the peer too.
            empty = [leaf for leaf in following if leaf < changed[-1] and not hashes[leaf]]
            differences = yield from self._compare_leaves(sorted({*changed, *empty}), compared)
            leaves[: len(following)] = [leaf for leaf in following if differences.get(leaf) != 0]

    def _find_ranges(self, leaf: int, start: bytes) -> Work[list[tuple[bytes, bytes]]]:
        """Compare a Merkle leaf with many records in parts, beginning at key ``start``.

        Returns the key ranges that remain to be compared, in descending order.
        """
        end = leaf_start(leaf + 1)
        bounds = [start]
        hashes: list[int] = []  # One hash for each subrange of keys.
        spent = 0
        while bounds[-1] < end and spent < SUBRANGES_COST_MAX and len(hashes) < SUBRANGES_MAX:
            self.progress_at = self._reader.env.now
            yield from self._prefetch([(leaf, leaf + 1)], bounds[-1], end)
            rows, reached, cost = self._reader.read_records(
                [(leaf, leaf + 1)], bounds[-1], end, self._allowance
            )
            bounds.append(reached)
            hashes.append(xor_of_hashes(rows))
            spent += cost
            yield cost
        query = SubrangesQuery(self.number, leaf, bounds, pack_hashes(hashes))
        response = yield from self._query(query, SubrangesResponse, QUERY_COST)
        differing = sorted(
            (index for index in response.differing if 0 <= index < len(hashes)), reverse=True
        )
        return [
            (bounds[-1], leaf_start(LEAVES)),
            *[(bounds[index], bounds[index + 1]) for index in differing],
        ]

    def _send(self, response: RecordsResponse, most: int, in_runs: bool = False) -> Work[None]:
        """Send up to ``most`` records that the peer asked for, and wait for all acknowledgments.

        The peer's records have already been merged by now. A record that is now identical to the
        peer's is not sent back.
        """
        reader = self._reader
        wanted = sorted(filter(is_record_key, response.wanted[:most]))
        theirs = dict(zip(response.wanted, unpack_hashes(response.hashes), strict=False))
        # The peer would take many single records for requests, and slow down its own repair.
        in_runs = in_runs or BULK_RECORDS_MIN.is_reached_by(2 * len(response.wanted))
        batch = reader.new_batch(self.member, in_runs)
        leaves = [*map(leaf_of, wanted)]
        while wanted:
            cost = sent = 0
            while sent < len(wanted) and (not sent or cost < self._allowance):
                key = wanted[sent]
                stored = reader.get(key)
                peer_has_it = stored and key in theirs and entry_hash(key, stored) == theirs[key]
                cost += RECORD_READ if peer_has_it else reader.add_to_batch(batch, key, stored)
                sent += 1
            del wanted[:sent]
            self.progress_at = reader.env.now
            if not wanted:
                self.waiting = True
                batch.seal(self._on_batch_done)
            yield cost
        self.repaired += batch.sent
        self.undelivered += batch.failed
        if batch.failed:
            # A former owner discards its records after the sync, so the peer must have them all.
            for leaf in filter(reader.is_draining, leaves):
                self._mark_uncertain(leaf)

    def _on_batch_done(self) -> None:
        """Resume the diff after the peer has responded to every record in the repair batch."""
        if not self.finished:
            self.waiting = False
            self.progress_at = self._reader.env.now
            self._resume(self)


def _first_span(spans: list[tuple[int, int]], start: bytes) -> int:
    """Return the index of the first range of leaves that ends after the key ``start``."""
    return bisect_right(spans, start, key=lambda span: leaf_start(span[1]))


def _next_leaves_max(queried: list[int], reached: bytes, was_cut_short: bool) -> int:
    """Return how many leaves to list in the next query to a peer that supports bulk transfers.

    If the peer could send the records of only the first few leaves, listing all the others again in
    every query would cost more than the records do.
    """
    if not was_cut_short:
        return BULK_LEAVES_SENT_MAX
    covered = bisect_left(queried, leaf_of(reached + b"\0\0"))
    return min(max(2 * covered, KEYS_MAX), BULK_LEAVES_SENT_MAX)


def is_record_key(key: bytes) -> bool:
    """Return whether a key received from a peer has the form of a record key."""
    return key[:1] == SPACE_RECORDS and len(key) >= SORT_KEY_OFFSET


def xor_of_hashes(rows: list[Row]) -> int:
    """Return the XOR of the hashes of some records."""
    total = 0
    for key, stored in rows:
        total ^= entry_hash(key, stored)
    return total


def pack_hashes(values: list[int]) -> bytes:
    """Encode hashes for the wire, as eight little-endian bytes each."""
    return struct.pack(f"<{len(values)}Q", *values)


def unpack_hashes(encoded: bytes) -> list[int]:
    """Decode hashes that were encoded by ``pack_hashes``."""
    return list(struct.unpack_from(f"<{len(encoded) // 8}Q", encoded))

"""The Merkle diff: finds the records in which two replicas differ, and repairs both sides.

The initiating node walks through all partitions that it shares with the peer. It first sends the
hashes of some blocks of leaves, then the leaves of the blocks that differ, and then the keys and
hashes of the records in the leaves that differ. From these, each side works out which records the
other lacks, and sends them. Every query has a bounded size, and only one query is outstanding at a
time.

**Busy leaves.** Under load, two healthy replicas always differ by the writes in flight between
them. A leaf that differs is therefore compared a second time after ``RECHECK_DELAY_US``. A leaf is
the XOR of its records' hashes. So if the XOR of the two nodes' leaves is the same both times, the
same records still differ, and they cannot be writes in flight. If the XOR has changed, the leaf is
*busy* and is left for the next diff. After several diffs a busy leaf is compared key by key anyway,
because a key that is written constantly could hide a difference in other keys. Sending a record
that is already in flight is harmless.

**Query size.** Queries grow with the round-trip time. Otherwise a diff would take minutes on a slow
network or on overloaded machines, because each query waits for the previous response. Queries to
another region always have the maximum size.

**Large leaves.** A leaf can hold very many records, especially if they share a partition key. Such
a leaf is split into *subranges* of keys (``StretchesQuery``). Each subrange is compared by a single
hash, and keys are listed only for the subranges that differ.

**Thorough diffs.** A diff that is needed for catching up, or for verifying the replication lag,
skips the second comparison. A partition that a diff could not compare completely is *uncertain*. A
diff visits the partitions in order, so each one counts as synced as soon as the diff has passed it,
even if the diff fails later.
"""

from bisect import bisect_left
from collections.abc import Callable, Generator
from typing import Final, TypeAlias, TypeVar

from kvorum.model.key_hashing import SORT_KEY_OFFSET, SPACE_RECORDS, table_id_of
from kvorum.model.merkle import LEAVES, Trees, entry_hash, leaf_of, leaf_start, spans_of
from kvorum.protocol.anti_entropy.repair_batch import Shipment
from kvorum.protocol.background_scheduler import (
    BYTES_SHIFT,
    FULL_SHARE,
    RECORD_READ,
    RECORD_RECEIVED,
    RECORD_SENT,
    RUN_RECEIVED,
    RUN_SENT,
    BackgroundScheduler,
)
from kvorum.protocol.replicas.partition_state import Partitions
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import Scanner
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages import Message
from kvorum.wire.messages.anti_entropy import (
    BlocksAnswer,
    BlocksQuery,
    EntriesAnswer,
    EntriesQuery,
    LeavesAnswer,
    LeavesQuery,
    StretchesAnswer,
    StretchesQuery,
)

BLOCK_SHIFT: Final = 6  # A block has 64 leaves, or all leaves of a partition if that has fewer.
# The maximum numbers of blocks, leaves and keys in one query of normal size.
BLOCKS_MAX: Final = 128
LEAVES_MAX: Final = 512
KEYS_MAX: Final = 64
# Limits for bulk transfers, in which the peer sends many records per batch entry.
FILL_MAX: Final = 4096  # Maximum number of records that are sent in response to one query.
FILL_LEAVES: Final = 8192  # Maximum number of leaves that the responder accepts in a key query.
# Maximum number of leaves that the initiator puts into a key query. Listing more would take
# milliseconds.
FILL_ASKED: Final = 1024
# A bulk response may use the background budget that accrues in this time, or in one round trip if
# that is longer.
FILL_TIME: Final = 20_000
# If responses are slow, because of the network or a busy machine, a few large queries are faster
# than many small ones.
LONGER_MAX: Final = 8  # Maximum factor by which the limits on leaves and keys are multiplied.
ANSWER_TIME: Final = 20_000  # The size factor is the round-trip time divided by this value.
# Maximum number of subranges in one query. Each has at most ``KEYS_MAX`` records.
STRETCHES_MAX: Final = 256
# No more subranges are added to a query once it has cost this many budget units.
STRETCHES_COST: Final = 50_000
SECOND_LOOK: Final = 400_000  # Delay between the first and the second comparison of a leaf.
BUSY_ROUNDS_MAX: Final = 6  # Number of diffs after which a busy leaf is compared key by key anyway.
QUESTION_COST: Final = 30
# A key query may always spend this many budget units on reading, however small the allowance is.
READ_LEAST: Final = 100

Row = tuple[bytes, bytes]
Answer: TypeAlias = BlocksAnswer | LeavesAnswer | EntriesAnswer | StretchesAnswer
A = TypeVar("A", BlocksAnswer, LeavesAnswer, EntriesAnswer, StretchesAnswer)
R = TypeVar("R")
# Work that is done in steps. The generator yields the cost of each step.
Work: TypeAlias = Generator[int, None, R]


class Reading:
    """Gives anti-entropy access to this node's Merkle leaves and records."""

    __slots__ = (
        "_walk",
        "background",
        "block_shift",
        "env",
        "generations",
        "partitions",
        "records",
        "shared",
        "trees",
    )

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        partitions: Partitions,
        generations: ReapGenerations,
        background: BackgroundScheduler,
    ) -> None:
        self.shared = shared
        self.records = records
        self.partitions = partitions
        self.generations = generations
        self.background = background
        self.env = shared.env
        self._walk = Scanner(shared.store)
        self.trees: Trees = records.trees
        self.block_shift = min(shared.ring.shift, BLOCK_SHIFT)

    def partition_of(self, leaf: int) -> int:
        """Return the partition of a leaf."""
        return leaf >> self.shared.ring.shift

    def is_known(self, first: int, end: int) -> bool:
        """Return whether a range of leaves within one partition can be compared now."""
        trees = self.trees
        if trees.stale_count and trees.first_stale(first, end) >= 0:
            return False
        return self.partitions.synced[self.partition_of(first)] >= 0

    def tells(self, spans: list[tuple[int, int]]) -> bool:
        """Return whether all partitions that these leaf ranges touch can be compared now."""
        copied = self.partitions.synced
        return all(
            copied[partition] >= 0
            for first, end in spans
            for partition in range(self.partition_of(first), self.partition_of(end - 1) + 1)
        )

    def holds_nothing(self, first: int, end: int) -> bool:
        """Return whether this node is known to have no records in a range of leaves."""
        return self.is_known(first, end) and not any(self.trees.leaves[first:end])

    def rows_of(
        self,
        spans: list[tuple[int, int]],
        start: bytes,
        end: bytes,
        allowance: int,
        rows_max: int = KEYS_MAX,
    ) -> tuple[list[Row], bytes, int]:
        """Read the records from key ``start`` to ``end`` in some leaf ranges, within the allowance.

        Returns the records, the key up to which the result is complete, and the cost. Raises
        ``EngineFailed`` if the storage engine cannot be read.
        """
        rows: list[Row] = []
        cost = 0
        most = max(allowance, READ_LEAST)
        walk = self._walk
        leaves, all_known = self.trees.leaves, not self.trees.stale_count
        for first, last in spans:
            if all_known and last - first == 1 and not leaves[first]:
                # Skip an empty leaf, because seeking to it would cost more than reading ten
                # records.
                continue
            lo = max(start, leaf_start(first))
            hi = min(end, leaf_start(last))
            if lo >= hi:
                continue
            if cost >= most or len(rows) >= rows_max:
                return rows, lo, cost
            limit = min(rows_max - len(rows), (most - cost) // RECORD_READ + 1)
            walk.begin(lo, hi)
            rows += [row for row in walk.read(limit) if not self.hides(row[0])]
            cost += walk.cost
            if not walk.done:
                return rows, walk.at, cost
        return rows, end, cost

    def ship(self, shipment: Shipment, key: bytes, copy: bytes | None) -> int:
        """Add a local record to a repair batch if it may be sent, and return the cost."""
        partition = self.partition_of(leaf_of(key))
        if shipment.peer in self.shared.ring.keepers(partition):
            return 1  # A draining replica accepts no more records.
        generation = self.partitions.synced[partition]
        if generation < 0:
            shipment.failed += 1
        if generation < 0 or not copy:
            # The partition cannot be synced now, or the record has since been removed or damaged.
            return 1
        if self.shared.ring.far:
            # The peer may already have dropped the data of an expired record.
            copy = self.records.drop_data(key, copy)
        self.records.track_for_reaping(
            key, copy
        )  # The peer may lack the record because it has already reaped it.
        size = shipment.add(key, copy, generation)
        self.env.counters.exchange_sent += 1
        self.env.counters.exchange_bytes += size
        return (RUN_SENT if shipment.in_runs else RECORD_SENT) + (size >> BYTES_SHIFT)

    def get(self, key: bytes) -> bytes | None:
        """Return the stored record for a key, or None if there is none or its table was dropped."""
        return None if self.hides(key) else self.records.get(key)

    def hides(self, key: bytes) -> bool:
        """Return whether the key's table has been dropped."""
        return table_id_of(key) in self.shared.registry.dropped_ids

    def charge_received(
        self, records: int, most: int = 2 * KEYS_MAX, units: int = RECORD_RECEIVED
    ) -> None:
        """Charge the background budget for the records that a diff makes a peer
        send to this node.
        """
        # The count comes from a peer. Cap it, so that a wrong value cannot stall this node's
        # background work.
        self.background.charge(min(max(records, 0), most) * units)


class Misled(Exception):
    """A peer's response does not match the query, or makes no progress."""


class Descent:
    """One Merkle diff over the partitions that this node shares with a peer.

    Each call of ``work_for`` runs one step. After a query is sent, ``waiting`` is true until the
    peer responds.
    """

    __slots__ = (
        "_allowance", "_answer", "_asked_at", "_busy_leaves", "_fills", "_first", "_go_on",
        "_is_far", "_longer", "_most", "_reading", "_round_trip", "_sums", "_thorough", "_work",
        "broken", "found", "heard_at", "member", "number", "over", "pause_until", "reached",
        "uncertain", "undelivered", "waiting",
    )  # fmt: skip

    def __init__(
        self,
        reading: Reading,
        member: int,
        busy_leaves: dict[int, int],
        number: int,
        spans: list[tuple[int, int]],
        thorough: bool,
        go_on: Callable[["Descent"], None],
        first: int = 0,
    ) -> None:
        """Prepare a diff of the leaf ranges in ``spans``.

        ``busy_leaves`` counts, for each leaf, the diffs with this member in which the leaf was
        busy. The diff starts at partition ``first`` and wraps around the ring.
        """
        self._reading = reading
        self.member = member
        self._busy_leaves = busy_leaves
        self.number = number
        self._thorough = thorough
        self._go_on = go_on
        self._first = first
        self._is_far = reading.shared.ring.is_far(member)
        self._work = self._compare(spans)
        self._allowance = 0  # Budget units available for the current step.
        self._answer: Answer | None = None  # The peer's latest response.
        self._longer = 1  # Factor by which queries may exceed their normal size.
        self._asked_at = 0  # When the last query was sent.
        self._round_trip = 0  # Round-trip time of the last query about blocks or leaves.
        self.heard_at = reading.env.now
        # Whether the diff is waiting for a response, or for a repair batch to be acknowledged.
        self.waiting = False
        self.pause_until = 0
        # The partitions that could not be compared completely.
        self.uncertain: dict[int, None] = {}
        # The diff has passed all partitions whose ``position`` is below this value.
        self.reached = 0
        self._sums = False  # Whether the peer supports subrange queries.
        self._fills = False  # Whether the peer can send records in bulk in response to a key query.
        # Maximum number of records that the peer may send in bulk for the last query.
        self._most = 0
        self.found = 0  # Number of records delivered in either direction.
        self.undelivered = 0
        self.over = False
        self.broken = False  # Whether the diff ended with a failure.

    def place(self, partition: int) -> int:
        """Return a partition's position in the order in which this diff visits the ring."""
        return (partition - self._first) % self._reading.partition_of(LEAVES)

    def settled(self, partitions: list[int], since: int = 0) -> list[int]:
        """Return those of ``partitions`` in which this node now has all of the peer's records.

        Partitions whose ``position`` is below ``since`` are omitted.
        """
        return [
            each
            for each in partitions
            if since <= self.place(each) < self.reached and each not in self.uncertain
        ]

    def work_for(self, allowance: int) -> int:
        """Run the next step and return its cost."""
        if self.over or self.waiting:
            return 1
        self._allowance = allowance
        try:
            return next(self._work)
        except StopIteration:
            self.over = True
        except (EngineFailed, Misled):
            self.over = self.broken = True
        return QUESTION_COST

    def on_answer(self, answer: "Answer") -> None:
        """Handle the peer's response to the outstanding query."""
        self.waiting = False
        self._answer = answer
        self.heard_at = self._reading.env.now
        if isinstance(answer, BlocksAnswer | LeavesAnswer):
            self._round_trip = self.heard_at - self._asked_at
        elif isinstance(answer, EntriesAnswer) and self._fills:
            self._reading.charge_received(answer.sent, self._most, RUN_RECEIVED)
        elif isinstance(answer, EntriesAnswer):
            self._reading.charge_received(answer.sent)

    def _mark_uncertain(self, leaf: int) -> None:
        """Record that the leaf's partition could not be compared completely."""
        self.uncertain[self._reading.partition_of(leaf)] = None

    def _reach(self, leaf: int) -> None:
        """Record that all leaves before this one have been compared and repaired."""
        partition = self._reading.partition_of(leaf)
        self.reached = self.place(partition) if leaf < LEAVES else partition

    def _query(self, query: Message, kind: type[A], cost: int) -> Work[A]:
        """Send a query that costs ``cost`` budget units, and return the peer's response.

        Raises ``InvalidDiffResponse`` if the response is not of type ``kind``.
        """
        env = self._reading.env
        self.waiting = True
        self.heard_at = self._asked_at = env.now
        if not env.faults.hit("exchange.question_lost") and not env.send(self.member, query):
            self.over = self.broken = True
        yield cost
        if not isinstance(self._answer, kind):
            raise Misled
        return self._answer

    def _compare(self, spans: list[tuple[int, int]]) -> Work[None]:
        """Compare these leaf ranges block by block, and repair the records that differ."""
        reading = self._reading
        shift = reading.block_shift
        blocks = sorted(  # In reverse order, because blocks are popped from the end.
            [block for begin, end in spans for block in range(begin >> shift, end >> shift)],
            key=lambda block: (self.place(reading.partition_of(block << shift)), block),
            reverse=True,
        )
        while blocks:
            self._reach(blocks[-1] << shift)
            asked: list[int] = []
            hashes: list[int] = []
            last = -1
            while blocks and len(asked) < BLOCKS_MAX and blocks[-1] > last:
                last = block = blocks.pop()
                first = block << shift
                if reading.is_known(first, first + (1 << shift)):
                    asked.append(block)
                    hashes.append(reading.trees.hash_of(first, first + (1 << shift)))
                else:
                    self._mark_uncertain(first)
            if not asked:
                continue
            query = BlocksQuery(self.number, asked, packed(hashes))
            answer = yield from self._query(query, BlocksAnswer, QUESTION_COST + BLOCKS_MAX // 2)
            wanted = LONGER_MAX if self._is_far else self._round_trip // ANSWER_TIME
            times = min(wanted, answer.longer, LONGER_MAX)
            self._longer = max(times, 1)
            self._fills, self._sums = answer.fills, answer.sums
            for block in answer.unknown:
                if 0 <= block << shift < LEAVES:
                    self._mark_uncertain(block << shift)
            differing = sorted(b for b in answer.differing if 0 <= b << shift < LEAVES)
            leaves = yield from self._find_leaves(differing)
            reading.env.counters.exchange_leaves += len(leaves)
            if leaves:
                yield from self._exchange(sorted(leaves))
        self._reach(LEAVES)

    def _find_leaves(self, blocks: list[int]) -> Work[list[int]]:
        """Return the leaves in these blocks whose records need to be compared."""
        reading = self._reading
        shift = reading.block_shift
        looked_at = self.heard_at
        leaves: list[int] = []
        # For each leaf that differs, the XOR of both nodes' values at the first comparison.
        suspects: dict[int, int] = {}
        for first in [block << shift for block in blocks]:
            end = first + (1 << shift)
            if self._thorough and self._fills and reading.holds_nothing(first, end):
                suspects.update(dict.fromkeys(range(first, end), 0))
            else:
                leaves += range(first, end)
        differences = yield from self._look(leaves)
        suspects |= {leaf: each for leaf, each in differences.items() if each}
        if self._thorough or not suspects:
            return list(suspects)
        self.pause_until = looked_at + SECOND_LOOK
        yield 1
        differences = yield from self._look(sorted(suspects))
        return [
            leaf for leaf, each in differences.items() if self._lasts(leaf, suspects[leaf], each)
        ]

    def _look(self, leaves: list[int]) -> Work[dict[int, int]]:
        """Return the XOR of both nodes' values for each leaf, or 0 if the peer cannot compare it.

        Leaves that this node cannot compare are omitted.
        """
        differences: dict[int, int] = {}
        most = LEAVES_MAX * self._longer
        for begin in range(0, len(leaves), most):
            mine: dict[int, int] = {}
            for leaf in leaves[begin : begin + most]:
                if self._reading.is_known(leaf, leaf + 1):
                    mine[leaf] = self._reading.trees.leaves[leaf]
                else:
                    self._mark_uncertain(leaf)
            query = LeavesQuery(self.number, [*mine], packed([*mine.values()]))
            answer = yield from self._query(query, LeavesAnswer, QUESTION_COST + len(mine) // 4)
            for leaf in answer.unknown:
                if leaf in mine:
                    self._mark_uncertain(leaf)
            theirs = dict(zip(answer.differing, unpacked(answer.values), strict=False))
            differences |= {leaf: value ^ theirs.get(leaf, value) for leaf, value in mine.items()}
        return differences

    def _lasts(self, leaf: int, before: int, difference: int) -> bool:
        """Return whether a leaf should be compared key by key.

        That is the case if it still differs, and either is not busy or has been busy for too many
        diffs.
        """
        busy_leaves = self._busy_leaves
        if difference not in (0, before) and busy_leaves.get(leaf, 0) < BUSY_ROUNDS_MAX:
            busy_leaves[leaf] = busy_leaves.get(leaf, 0) + 1
            self._mark_uncertain(leaf)
            return False
        busy_leaves.pop(leaf, None)
        return difference != 0

    def _exchange(self, leaves: list[int]) -> Work[None]:
        """Compare the records in these leaves, and repair those that differ."""
        reading = self._reading
        start = leaf_start(leaves[0])  # All keys before this one have been compared.
        # Stack of the key ranges that remain to be compared.
        ranges = [(start, leaf_start(LEAVES))]
        long_leaf = -1  # A leaf with more records than one query can list, or -1.
        while True:
            while len(ranges) > 1 and start >= ranges[-1][1]:
                ranges.pop()
            start = max(start, ranges[-1][0])
            if start >= leaf_start(LEAVES):
                return
            del leaves[: bisect_left(leaves, leaf_of(start + b"\0\0"))]
            if not leaves:
                return
            self._reach(leaves[0])
            if self._sums and leaves[0] == long_leaf and len(ranges) == 1:
                ranges = yield from self._find_ranges(long_leaf, start)
                continue
            some = leaves[: FILL_ASKED if self._fills else KEYS_MAX]
            spans, most = spans_of(some, 0), KEYS_MAX * self._longer
            limit = min(leaf_start(some[-1] + 1), ranges[-1][1])
            rows, end, cost = reading.rows_of(spans, start, limit, self._allowance, most)
            while self._is_far and end < limit and len(rows) < most:
                self.heard_at = reading.env.now
                yield cost
                more, end, cost = reading.rows_of(
                    spans, end, limit, self._allowance, most - len(rows)
                )
                rows += more
            if end < leaf_start(leaves[0] + 1) and start > leaf_start(leaves[0]):
                long_leaf = leaves[0]
            if end < leaf_start(some[-1]):
                del some[bisect_left(some, leaf_of(end) + (end > leaf_start(leaf_of(end)))) :]
            hashes = [entry_hash(key, copy) for key, copy in rows]
            keys = [key for key, _ in rows]
            earned = reading.background.share * max(self._round_trip, FILL_TIME) // FULL_SHARE
            self._most = max(earned // RUN_RECEIVED, KEYS_MAX) if self._fills else 0
            query = EntriesQuery(self.number, some, start, end, keys, packed(hashes), self._most)
            answer = yield from self._query(query, EntriesAnswer, QUESTION_COST + cost)
            self.found += answer.sent
            reading.env.counters.exchange_received += answer.sent
            if answer.failed:
                for leaf in leaves[:FILL_LEAVES]:
                    self._mark_uncertain(leaf)
            if not start < answer.end <= end:
                raise Misled  # Without progress, the diff would never end.
            start = answer.end
            yield from self._send(answer)

    def _find_ranges(self, leaf: int, start: bytes) -> Work[list[tuple[bytes, bytes]]]:
        """Compare a large leaf by subranges, beginning at key ``start``.

        Returns the key ranges that remain to be compared, in descending order.
        """
        end = leaf_start(leaf + 1)
        bounds = [start]
        hashes: list[int] = []  # One hash per subrange.
        spent = 0
        while bounds[-1] < end and spent < STRETCHES_COST and len(hashes) < STRETCHES_MAX:
            self.heard_at = self._reading.env.now
            rows, reached, cost = self._reading.rows_of(
                [(leaf, leaf + 1)], bounds[-1], end, self._allowance
            )
            bounds.append(reached)
            hashes.append(sum_of(rows))
            spent += cost
            yield cost
        query = StretchesQuery(self.number, leaf, bounds, packed(hashes))
        answer = yield from self._query(query, StretchesAnswer, QUESTION_COST)
        differing = sorted(
            (each for each in answer.differing if 0 <= each < len(hashes)), reverse=True
        )
        return [
            (bounds[-1], leaf_start(LEAVES)),
            *[(bounds[place], bounds[place + 1]) for place in differing],
        ]

    def _send(self, answer: EntriesAnswer) -> Work[None]:
        """Send the records that the peer asked for, and wait for all acknowledgments.

        The peer's records have already been merged by now. A record that is now identical to the
        peer's is not sent back.
        """
        reading = self._reading
        wanted = [key for key in answer.wanted[: 2 * KEYS_MAX * self._longer] if is_record_key(key)]
        theirs = dict(zip(answer.wanted, unpacked(answer.hashes), strict=False))
        shipment = Shipment(reading.shared, reading.generations, self.member)
        while wanted:
            cost = sent = 0
            while sent < len(wanted) and (not sent or cost < self._allowance):
                key = wanted[sent]
                copy = reading.get(key)
                is_there = copy and key in theirs and entry_hash(key, copy) == theirs[key]
                cost += RECORD_READ if is_there else reading.ship(shipment, key, copy)
                sent += 1
            del wanted[:sent]
            self.heard_at = reading.env.now
            if not wanted:
                self.waiting = True
                shipment.seal(self._shipped)
            yield cost
        self.found += shipment.sent
        self.undelivered += shipment.failed

    def _shipped(self) -> None:
        """Resume the diff after the peer has responded to every record in the repair batch."""
        if not self.over:
            self.waiting = False
            self.heard_at = self._reading.env.now
            self._go_on(self)


def is_record_key(key: bytes) -> bool:
    """Return whether a key received from a peer has the form of a record key."""
    return key[:1] == SPACE_RECORDS and len(key) >= SORT_KEY_OFFSET


def sum_of(rows: list[Row]) -> int:
    """Return the XOR of the hashes of some records."""
    total = 0
    for key, copy in rows:
        total ^= entry_hash(key, copy)
    return total


def packed(values: list[int]) -> bytes:
    """Encode hashes for the wire, as eight little-endian bytes each."""
    return b"".join([value.to_bytes(8, "little") for value in values])


def unpacked(encoded: bytes) -> list[int]:
    """Decode hashes that were encoded by ``pack_hashes``."""
    return [int.from_bytes(encoded[at : at + 8], "little") for at in range(0, len(encoded) - 7, 8)]

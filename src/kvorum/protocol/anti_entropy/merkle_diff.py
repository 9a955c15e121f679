"""Merkle tree descent: finds the records in which two owners differ, and makes them equal.

The asking node walks through all that both nodes own. It sends the hashes of some blocks of leaves,
then the leaves of the blocks that differ, then the keys and hashes of the records in leaves that
differ. From these each side sees what the other lacks, and sends it. Each query is bounded, and the
next one waits for its answer.

**Busy leaves.** Under load two equal replicas differ at any moment, by the writes on their way
between them. So a leaf that differs is compared a second time after ``SECOND_LOOK``. A leaf is an
XOR of hashes, so if the difference between the two nodes' leaves is the same both times, the same
records differ, and they are not on their way. If it has changed, the leaf is *busy* and is left for
the next descent. After several descents a busy leaf is compared by keys all the same, since a key
that is written all the time could hide a difference in others. To send a record that is on its way
anyway does no harm.

Each query waits for the answer to the last one. So the longer answers take, the more the next query
asks for; otherwise the descent would take minutes on a slow path, or where nodes wait long for a
processor. To another region all queries are as long as they may be.

A leaf can hold very many records, most of all if one partition key has them. Then whole
**stretches** of them are compared by one hash each, and keys are listed only of those that differ.

A **thorough** descent, for catching up, does not wait for a second comparison. A partition that it
could not compare completely is *uncertain*. The descent goes through the partitions in order, so
each one is settled as soon as it is passed, even if the rest fails.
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

BLOCK_SHIFT: Final = 6  # a block has 64 leaves, or a partition's if that has fewer
BLOCKS_MAX: Final = 128  # in one query
LEAVES_MAX: Final = 512
KEYS_MAX: Final = 64
# To a peer that takes runs of records.
FILL_MAX: Final = 4096  # records in the answer to one query
FILL_LEAVES: Final = 8192  # leaves in one query about keys that are answered ...
FILL_ASKED: Final = 1024  # ... and asked about: more would take milliseconds to list
# Such an answer takes what background work earns in this time, or in a round trip if that is more.
FILL_TIME: Final = 20_000
# Where answers take long, by the path or because a machine is busy, few long queries are better.
LONGER_MAX: Final = 8  # so many times as long as above they may be
ANSWER_TIME: Final = 20_000  # an answer that takes twice as long makes the next query twice as long
STRETCHES_MAX: Final = 256  # in one query, each of ``KEYS_MAX`` records at most
STRETCHES_COST: Final = 50_000  # units after which a query takes no further stretch
SECOND_LOOK: Final = 400_000  # from the first comparison of a leaf to the second
BUSY_ROUNDS_MAX: Final = 6  # descents after which a busy leaf is compared by keys
QUESTION_COST: Final = 30
READ_LEAST: Final = 100  # units that a query about keys may cost at least

Row = tuple[bytes, bytes]
Answer: TypeAlias = BlocksAnswer | LeavesAnswer | EntriesAnswer | StretchesAnswer
A = TypeVar("A", BlocksAnswer, LeavesAnswer, EntriesAnswer, StretchesAnswer)
R = TypeVar("R")
Work: TypeAlias = Generator[int, None, R]  # done in steps; it yields the cost of each


class Reading:
    """Reads this node's leaves and records for exchange."""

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
        """Return whether a run of leaves in one partition can be compared now."""
        trees = self.trees
        if trees.stale_count and trees.first_stale(first, end) >= 0:
            return False
        return self.partitions.synced[self.partition_of(first)] >= 0

    def tells(self, spans: list[tuple[int, int]]) -> bool:
        """Return whether all partitions of some runs of leaves may be compared now."""
        copied = self.partitions.synced
        return all(
            copied[partition] >= 0
            for first, end in spans
            for partition in range(self.partition_of(first), self.partition_of(end - 1) + 1)
        )

    def holds_nothing(self, first: int, end: int) -> bool:
        """Return whether there are no records here in a run of leaves."""
        return self.is_known(first, end) and not any(self.trees.leaves[first:end])

    def rows_of(
        self,
        spans: list[tuple[int, int]],
        start: bytes,
        end: bytes,
        allowance: int,
        rows_max: int = KEYS_MAX,
    ) -> tuple[list[Row], bytes, int]:
        """Read records between ``start`` and ``end`` in some runs of leaves, as far as allowed.

        Returns the records, the key up to which none is missing, and the cost. Raises
        ``EngineFailed``.
        """
        rows: list[Row] = []
        cost = 0
        most = max(allowance, READ_LEAST)
        walk = self._walk
        leaves, all_known = self.trees.leaves, not self.trees.stale_count
        for first, last in spans:
            if all_known and last - first == 1 and not leaves[first]:
                continue  # It is empty, and a look at it would cost more than one at ten records.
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
        """Add one of this node's records to a shipment, if it may be sent; return the cost."""
        partition = self.partition_of(leaf_of(key))
        if shipment.peer in self.shared.ring.keepers(partition):
            return 1  # A keeper takes nothing more.
        generation = self.partitions.synced[partition]
        if generation < 0:
            shipment.failed += 1
        if generation < 0 or not copy:
            return 1  # It was removed or damaged meanwhile.
        if self.shared.ring.far:
            copy = self.records.drop_data(key, copy)  # The peer may have done so already.
        self.records.track_for_reaping(
            key, copy
        )  # Perhaps the peer lacks it because it was reaped there.
        size = shipment.add(key, copy, generation)
        self.env.counters.exchange_sent += 1
        self.env.counters.exchange_bytes += size
        return (RUN_SENT if shipment.in_runs else RECORD_SENT) + (size >> BYTES_SHIFT)

    def get(self, key: bytes) -> bytes | None:
        """Return this node's entry for a key, None if the key's table has been dropped."""
        return None if self.hides(key) else self.records.get(key)

    def hides(self, key: bytes) -> bool:
        """Return whether the key's table has been dropped."""
        return table_id_of(key) in self.shared.registry.dropped_ids

    def charge_received(
        self, records: int, most: int = 2 * KEYS_MAX, units: int = RECORD_RECEIVED
    ) -> None:
        """Charge the background budget for records that an exchange makes peers send here."""
        # The number is a peer's, so it is bounded: it must not stop this node's background work.
        self.background.charge(min(max(records, 0), most) * units)


class Misled(Exception):
    """A peer's answer does not belong to its query, or leads nowhere."""


class Descent:
    """One descent through all that this node shares with a peer.

    ``work_for`` does a part of it. After a query, ``waiting`` is true until the peer answers.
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
        """``busy_leaves`` has the number of descents to this member in which each leaf was busy.

        ``first`` is the partition to begin with; after the last one follow those before it.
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
        self._allowance = 0  # units for the present step
        self._answer: Answer | None = None  # the last one
        self._longer = 1  # queries may be so many times as long as usual
        self._asked_at = 0  # when the last query was sent
        self._round_trip = 0  # how long the last answer about blocks or leaves took
        self.heard_at = reading.env.now
        self.waiting = False  # for an answer of the peer, or for the end of a shipment
        self.pause_until = 0
        self.uncertain: dict[int, None] = {}  # partitions not compared completely
        self.reached = 0  # all partitions whose ``place`` is below have been passed
        self._sums = False  # the peer compares stretches
        self._fills = False  # the peer answers a query about keys with runs of records
        self._most = 0  # how many it may send for the last one
        self.found = 0  # records delivered in either direction
        self.undelivered = 0
        self.over = False
        self.broken = False  # it ended by a failure

    def place(self, partition: int) -> int:
        """Return how many partitions of the ring come before this one in this descent."""
        return (partition - self._first) % self._reading.partition_of(LEAVES)

    def settled(self, partitions: list[int], since: int = 0) -> list[int]:
        """Return those of ``partitions`` in which this node now has all that the peer holds.

        Those whose ``place`` is below ``since`` are left out.
        """
        return [
            each
            for each in partitions
            if since <= self.place(each) < self.reached and each not in self.uncertain
        ]

    def work_for(self, allowance: int) -> int:
        """Do the next step; return its cost."""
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
        """Take the peer's answer to the open query."""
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
        """Note that the leaf's partition could not be compared completely."""
        self.uncertain[self._reading.partition_of(leaf)] = None

    def _reach(self, leaf: int) -> None:
        """Note that everything below this leaf has been compared and exchanged."""
        partition = self._reading.partition_of(leaf)
        self.reached = self.place(partition) if leaf < LEAVES else partition

    def _query(self, query: Message, kind: type[A], cost: int) -> Work[A]:
        """Send a query, and return the peer's answer. Raises `Misled` if that is of another kind.

        ``cost`` is that of the query.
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
        """Compare these leaves, block by block, and exchange the records that differ."""
        reading = self._reading
        shift = reading.block_shift
        blocks = sorted(  # taken from the end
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
        """Return those leaves of some blocks whose records are to be compared."""
        reading = self._reading
        shift = reading.block_shift
        looked_at = self.heard_at
        leaves: list[int] = []
        suspects: dict[int, int] = {}  # leaf -> XOR of both sides at the first comparison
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
        """Return the XOR of both sides for each of these leaves; 0 if the peer does not know it.

        Leaves that are unknown here are left out.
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
        """Return whether a leaf still differs, and is not busy or has been so for too long."""
        busy_leaves = self._busy_leaves
        if difference not in (0, before) and busy_leaves.get(leaf, 0) < BUSY_ROUNDS_MAX:
            busy_leaves[leaf] = busy_leaves.get(leaf, 0) + 1
            self._mark_uncertain(leaf)
            return False
        busy_leaves.pop(leaf, None)
        return difference != 0

    def _exchange(self, leaves: list[int]) -> Work[None]:
        """Compare the records of these leaves, and exchange those that differ."""
        reading = self._reading
        start = leaf_start(leaves[0])  # All before this key has been compared.
        ranges = [(start, leaf_start(LEAVES))]  # of keys still to be compared; the next last
        long_leaf = -1  # one with more records than a query can list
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
                raise Misled  # Without progress the descent would never end.
            start = answer.end
            yield from self._send(answer)

    def _find_ranges(self, leaf: int, start: bytes) -> Work[list[tuple[bytes, bytes]]]:
        """Compare a long leaf by stretches, from ``start`` on.

        Returns the ranges of keys that are still to be compared, the last one first.
        """
        end = leaf_start(leaf + 1)
        bounds = [start]
        hashes: list[int] = []  # one for each stretch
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
        """Send the peer the records that it wants, and wait until it has answered for all.

        The peer's own records have arrived by now. One that has replaced the record here does not
        go back.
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
        """Go on: the peer has answered for all records that it was sent."""
        if not self.over:
            self.waiting = False
            self.heard_at = self._reading.env.now
            self._go_on(self)


def is_record_key(key: bytes) -> bool:
    """Return whether a key received from a peer can be that of a record."""
    return key[:1] == SPACE_RECORDS and len(key) >= SORT_KEY_OFFSET


def sum_of(rows: list[Row]) -> int:
    """Return the XOR of the hashes of some records."""
    total = 0
    for key, copy in rows:
        total ^= entry_hash(key, copy)
    return total


def packed(values: list[int]) -> bytes:
    """Return hashes as they are sent: eight bytes each, little-endian."""
    return b"".join([value.to_bytes(8, "little") for value in values])


def unpacked(encoded: bytes) -> list[int]:
    """Return the hashes in ``encoded``, the reverse of ``packed``."""
    return [int.from_bytes(encoded[at : at + 8], "little") for at in range(0, len(encoded) - 7, 8)]

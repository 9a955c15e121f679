"""The answering side of exchange.

It works as a background task, so answers wait for the budget. Each peer has one open query; a new
one replaces it, since the peer has given up the old one. If a query about keys shows that the peer
lacks records, they are sent first, as the budget allows, and the answer follows when the peer has
them.
"""

from functools import partial
from typing import Final

from kvorum.model.merkle import LEAVES, entry_hash, leaf_of, spans_of
from kvorum.protocol.anti_entropy.merkle_diff import (
    BLOCKS_MAX,
    FILL_LEAVES,
    FILL_MAX,
    KEYS_MAX,
    LEAVES_MAX,
    LONGER_MAX,
    QUESTION_COST,
    STRETCHES_MAX,
    Reading,
    Work,
    is_record_key,
    packed,
    sum_of,
    unpacked,
)
from kvorum.protocol.anti_entropy.repair_batch import Shipment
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

Question = BlocksQuery | LeavesQuery | EntriesQuery | StretchesQuery
READ_SHARE: Final = 3  # the part of a step's units that goes into reading, the rest into sending
REPLY_TIME: Final = 1_000_000  # after which a reply covers what has been compared until then
SERVED_LATELY: Final = 2_000_000  # for so long after a query the peer's descent counts as running


class Answerer:
    """Answers the queries of all peers."""

    __slots__ = ("_allowance", "_asked_at", "_member", "_open", "_waiting", "_work", "reading")

    def __init__(self, reading: Reading) -> None:
        self.reading = reading
        self._open: dict[int, Question] = {}  # by member: what it waits for
        self._waiting: dict[int, None] = {}  # members whose query is not begun, the oldest first
        self._member = 0  # whose query is worked on
        self._work: Work[None] | None = None  # what is left of that work
        self._allowance = 0  # units for the present step
        self._asked_at: dict[int, int] = {}  # member -> when its last query was worked on

    def queue_query(self, member: int, question: Question) -> None:
        """Queue a query, in place of the member's last one."""
        self._give_up(member)
        self._open[member] = question
        self._waiting[member] = None
        self._asked_at[member] = self.reading.env.now

    def is_asked_by(self, member: int) -> bool:
        """Return whether this peer has a descent under way with this node."""
        asked_at = self._asked_at.get(member)
        return asked_at is not None and self.reading.env.now - asked_at < SERVED_LATELY

    def forget(self, member: int) -> None:
        """Forget a peer's query: its connection has ended."""
        self._give_up(member)
        self._open.pop(member, None)
        self._waiting.pop(member, None)
        self._asked_at.pop(member, None)

    def _give_up(self, member: int) -> None:
        if member == self._member:
            self._work = None

    def work_for(self, allowance: int) -> int:
        """Send some records, or answer one query.

        Return the cost, or 0 if there is nothing to do.
        """
        self._allowance = allowance
        while self._work is not None or self._waiting:
            if self._work is None:
                self._member = next(iter(self._waiting))
                del self._waiting[self._member]
                self._work = self._answer(self._open[self._member])
            try:
                return next(self._work)
            except StopIteration:
                self._work = None
            except EngineFailed:
                self._work = None
                return QUESTION_COST  # The peer gets no answer, and gives up after a while.
        return 0

    def _answer(self, question: Question) -> Work[None]:
        """Answer a query; yield the cost of each step."""
        if isinstance(question, BlocksQuery):
            yield self._answer_blocks(question)
        elif isinstance(question, LeavesQuery):
            yield self._answer_leaves(question)
        elif isinstance(question, StretchesQuery):
            yield QUESTION_COST
            differing = yield from self._compare_stretches(question)
            self._send(StretchesAnswer(question.number, differing))
            yield QUESTION_COST
        else:
            yield QUESTION_COST
            yield from self._compare_keys(self._member, question)

    def _send(self, answer: Message) -> None:
        del self._open[self._member]
        self.reading.env.send(self._member, answer)

    def _answer_blocks(self, question: BlocksQuery) -> int:
        reading = self.reading
        shift = reading.block_shift
        differing: list[int] = []
        unknown: list[int] = []
        blocks = question.blocks[:BLOCKS_MAX]
        for block, hash_there in zip(blocks, unpacked(question.hashes), strict=False):
            first = block << shift
            if not 0 <= first < LEAVES:
                continue
            end = first + (1 << shift)
            if not reading.is_known(first, end):
                unknown.append(block)
            elif reading.trees.hash_of(first, end) != hash_there:
                differing.append(block)
        self._send(BlocksAnswer(question.number, differing, unknown, True, True, LONGER_MAX))
        return QUESTION_COST + len(blocks) // 2

    def _answer_leaves(self, question: LeavesQuery) -> int:
        reading = self.reading
        differing: dict[int, int] = {}  # leaf -> its value here
        unknown: list[int] = []
        leaves = question.leaves[: LEAVES_MAX * LONGER_MAX]
        for leaf, there in zip(leaves, unpacked(question.values), strict=False):
            if not 0 <= leaf < LEAVES:
                continue
            if not reading.is_known(leaf, leaf + 1):
                unknown.append(leaf)
            elif reading.trees.leaves[leaf] != there:
                differing[leaf] = reading.trees.leaves[leaf]
        values = packed([*differing.values()])
        self._send(LeavesAnswer(question.number, [*differing], values, unknown))
        return QUESTION_COST + len(leaves) // 4

    def _compare_stretches(self, question: StretchesQuery) -> Work[list[int]]:
        """Return the places of the stretches that differ here."""
        reading, bounds = self.reading, question.bounds
        hashes = unpacked(question.hashes)[: max(0, min(STRETCHES_MAX, len(bounds) - 1))]
        leaves = [(question.leaf, question.leaf + 1)]
        differing: list[int] = []
        for place, hash_there in enumerate(hashes):
            at, end = bounds[place], bounds[place + 1]
            total = count = 0
            # One with more records than the peer can have counted is not read to its end.
            while at < end and count <= KEYS_MAX:
                self._asked_at[self._member] = reading.env.now
                if not (0 <= question.leaf < LEAVES and reading.tells(leaves)):
                    # What is set aside is not compared: the query about its keys will say so.
                    return [*range(len(hashes))]
                rows, at, cost = reading.rows_of(leaves, at, end, self._allowance)
                total ^= sum_of(rows)
                count += len(rows)
                yield cost or 1
            if at < end or total != hash_there:
                differing.append(place)
        return differing

    def _compare_keys(self, member: int, question: EntriesQuery) -> Work[None]:
        """Compare the records of some leaves, and send those that the peer lacks; then answer."""
        reading = self.reading
        began = reading.env.now
        asked = question.leaves[: FILL_LEAVES if question.most else KEYS_MAX]
        leaves = {leaf for leaf in asked if 0 <= leaf < LEAVES}
        spans = spans_of(sorted(leaves), 0)
        theirs = dict(
            zip(question.keys[: KEYS_MAX * LONGER_MAX], unpacked(question.hashes), strict=False)
        )
        left = min(max(question.most, KEYS_MAX), FILL_MAX)  # records still to be compared
        wanted: list[bytes] = []  # keys of records that this node lacks
        hashes: list[int] = []  # of what it holds in their place
        shipment = Shipment(reading.shared, reading.generations, member, in_runs=question.most > 0)
        end = question.start  # the key up to which both sides have been compared
        cost = 0
        while True:
            self._asked_at[member] = reading.env.now
            rows, end, cost = reading.rows_of(
                spans, end, question.end, self._allowance // READ_SHARE, left
            )
            for key, copy in rows:
                hash_here, hash_there = entry_hash(key, copy), theirs.pop(key, None)
                if hash_there == hash_here:
                    continue
                if hash_there is not None:
                    wanted.append(key)
                    hashes.append(hash_here)
                cost += reading.ship(shipment, key, copy)
            left -= len(rows)
            if end >= question.end or left <= 0 or reading.env.now - began > REPLY_TIME:
                break
            yield cost or 1
        wanted += [key for key in theirs if key < end and self._lacks(key, leaves)]
        reading.charge_received(len(wanted))
        if not reading.tells(spans):
            shipment.failed += 1  # What is set aside is not compared.
        answer = EntriesAnswer(question.number, end, wanted, 0, 0, packed(hashes))
        shipment.seal(partial(self._finish, member, question, answer, shipment))
        yield cost or 1

    def _lacks(self, key: bytes, leaves: set[int]) -> bool:
        """Return whether a key that only the peer has is one that this node should hold."""
        return is_record_key(key) and leaf_of(key) in leaves and not self.reading.hides(key)

    def _finish(
        self, member: int, question: EntriesQuery, answer: EntriesAnswer, shipment: Shipment
    ) -> None:
        """Answer a query about keys, after the last record has been delivered."""
        if self._open.get(member) is question:
            del self._open[member]
            self._asked_at[member] = self.reading.env.now
            answer.sent, answer.failed = shipment.sent, shipment.failed
            self.reading.env.send(member, answer)

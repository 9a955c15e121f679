"""The responding side of a Merkle diff.

The responder runs as a background task, so its responses wait for the background budget. Each peer
has at most one outstanding query. A new query replaces the old one, which the peer must have
abandoned. If a key query shows that the peer lacks records, the responder first sends those records
as the budget allows, and responds only after the peer has acknowledged them.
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
# One part in this many of a step's budget is spent on reading, and the rest on sending.
READ_SHARE: Final = 3
# After this time, the responder stops and responds with what it has compared so far.
REPLY_TIME: Final = 1_000_000
# A peer's diff counts as running for this long after its last query.
SERVED_LATELY: Final = 2_000_000


class Answerer:
    """Responds to the Merkle diff queries of all peers."""

    __slots__ = ("_allowance", "_asked_at", "_member", "_open", "_waiting", "_work", "reading")

    def __init__(self, reading: Reading) -> None:
        self.reading = reading
        self._open: dict[int, Question] = {}  # The outstanding query of each member.
        # The members whose query has not been started yet, oldest first.
        self._waiting: dict[int, None] = {}
        self._member = 0  # The member whose query is being processed.
        # The remaining steps for the query that is being processed.
        self._work: Work[None] | None = None
        self._allowance = 0  # Budget units available for the current step.
        # For each member, when its query was last received or worked on.
        self._asked_at: dict[int, int] = {}

    def queue_query(self, member: int, question: Question) -> None:
        """Queue a member's query, replacing its previous one."""
        self._give_up(member)
        self._open[member] = question
        self._waiting[member] = None
        self._asked_at[member] = self.reading.env.now

    def is_asked_by(self, member: int) -> bool:
        """Return whether this peer is currently running a diff against this node."""
        asked_at = self._asked_at.get(member)
        return asked_at is not None and self.reading.env.now - asked_at < SERVED_LATELY

    def forget(self, member: int) -> None:
        """Discard a peer's query, for example because its connection has closed."""
        self._give_up(member)
        self._open.pop(member, None)
        self._waiting.pop(member, None)
        self._asked_at.pop(member, None)

    def _give_up(self, member: int) -> None:
        if member == self._member:
            self._work = None

    def work_for(self, allowance: int) -> int:
        """Run one step: send some records, or respond to one query.

        Returns the cost, or 0 if there is nothing to do.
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
                return QUESTION_COST  # The peer gets no response, and its diff will time out.
        return 0

    def _answer(self, question: Question) -> Work[None]:
        """Process a query, yielding the cost of each step."""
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
        differing: dict[int, int] = {}  # This node's value for each leaf that differs.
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
        """Return the indexes of the subranges whose hashes differ on this node."""
        reading, bounds = self.reading, question.bounds
        hashes = unpacked(question.hashes)[: max(0, min(STRETCHES_MAX, len(bounds) - 1))]
        leaves = [(question.leaf, question.leaf + 1)]
        differing: list[int] = []
        for place, hash_there in enumerate(hashes):
            at, end = bounds[place], bounds[place + 1]
            total = count = 0
            # Stop reading once the subrange has more records than the peer can have hashed, because
            # it must differ.
            while at < end and count <= KEYS_MAX:
                self._asked_at[self._member] = reading.env.now
                if not (0 <= question.leaf < LEAVES and reading.tells(leaves)):
                    # The replica cannot be compared now, for example because it was set aside.
                    # Report every subrange as different, so that the key query that follows reports
                    # the failure.
                    return [*range(len(hashes))]
                rows, at, cost = reading.rows_of(leaves, at, end, self._allowance)
                total ^= sum_of(rows)
                count += len(rows)
                yield cost or 1
            if at < end or total != hash_there:
                differing.append(place)
        return differing

    def _compare_keys(self, member: int, question: EntriesQuery) -> Work[None]:
        """Compare the records in some leaves, send those that the peer lacks, and then respond."""
        reading = self.reading
        began = reading.env.now
        asked = question.leaves[: FILL_LEAVES if question.most else KEYS_MAX]
        leaves = {leaf for leaf in asked if 0 <= leaf < LEAVES}
        spans = spans_of(sorted(leaves), 0)
        theirs = dict(
            zip(question.keys[: KEYS_MAX * LONGER_MAX], unpacked(question.hashes), strict=False)
        )
        # Number of records that may still be compared.
        left = min(max(question.most, KEYS_MAX), FILL_MAX)
        # Keys of the records that this node lacks or has in a different version.
        wanted: list[bytes] = []
        # Hashes of this node's versions, for the keys in ``wanted`` that it has.
        hashes: list[int] = []
        shipment = Shipment(reading.shared, reading.generations, member, in_runs=question.most > 0)
        end = question.start  # The key up to which both replicas have been compared.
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
            # The replica cannot be compared now, for example because it was set aside.
            shipment.failed += 1
        answer = EntriesAnswer(question.number, end, wanted, 0, 0, packed(hashes))
        shipment.seal(partial(self._finish, member, question, answer, shipment))
        yield cost or 1

    def _lacks(self, key: bytes, leaves: set[int]) -> bool:
        """Return whether this node should request a key that only the peer has."""
        return is_record_key(key) and leaf_of(key) in leaves and not self.reading.hides(key)

    def _finish(
        self, member: int, question: EntriesQuery, answer: EntriesAnswer, shipment: Shipment
    ) -> None:
        """Respond to a key query once every record sent for it has been
        acknowledged or has failed.
        """
        if self._open.get(member) is question:
            del self._open[member]
            self._asked_at[member] = self.reading.env.now
            answer.sent, answer.failed = shipment.sent, shipment.failed
            self.reading.env.send(member, answer)

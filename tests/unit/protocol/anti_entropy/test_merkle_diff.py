"""Tests the initiating side of a Merkle diff, with the test acting as the peer.

A diff compares blocks, then leaves, then keys, and finally sends the records that differ.
"""

from typing import Final

import pytest

from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.merkle import LEAVES, MerkleTrees, leaf_start
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record, record_of
from kvorum.protocol.anti_entropy.merkle_diff import (
    BASE_ROUND_TRIP_US,
    BLOCKS_MAX,
    BUSY_ROUNDS_MAX,
    KEYS_MAX,
    LEAVES_MAX,
    QUERY_COST,
    SIZE_FACTOR_MAX,
    MerkleDiff,
    ReplicaReader,
    pack_hashes,
)
from kvorum.wire.batch_client import NOT_ASSIGNED, OK, OP_PUT
from kvorum.wire.messages.anti_entropy import (
    AntiEntropyMessage,
    BlocksQuery,
    BlocksResponse,
    LeavesQuery,
    LeavesResponse,
    RecordsQuery,
    RecordsResponse,
    SubrangesQuery,
    SubrangesResponse,
)
from tests.support.fakes.recording import OneNode
from tests.support.records import BOOK

SHIFT: Final = 6
SIZE = 1 << SHIFT
TWO_BLOCKS = [(0, 2 * SIZE)]
LEAF = SIZE + 6  # A leaf in the second block.
EVERYTHING = [(0, LEAVES)]
PARTITION = LEAVES // 8
HELD = encode_stored_record(NO_LOCAL_DOT, b"alice", BOOK)
STEPS_MAX = 2_000
PLENTY: Final = 1 << 20  # A work budget that is larger than the cost of any step.


def key_in(leaf: int, number: int = 0) -> bytes:
    return leaf_start(leaf) + b"%036d" % number


class Story:
    """Member 1 runs a Merkle diff with member 2."""

    def __init__(
        self,
        spans: list[tuple[int, int]] | None = None,
        thorough: bool = False,
        busy_leaves: dict[int, int] | None = None,
        one: OneNode | None = None,
    ) -> None:
        self.one = one or OneNode().connect()
        node = self.one.node
        self.reading = ReplicaReader(
            node, node.records, node.partitions, node.generations, node.background
        )
        self.went_on = 0
        self.descent = MerkleDiff(
            self.reading,
            2,
            {} if busy_leaves is None else busy_leaves,
            7,
            TWO_BLOCKS if spans is None else spans,
            thorough,
            self.go_on,
        )

    def go_on(self, descent: MerkleDiff) -> None:
        assert descent is self.descent
        self.went_on += 1

    @property
    def trees(self) -> MerkleTrees:
        return self.one.node.records.trees

    def hold(self, *keys: bytes) -> "Story":
        for key in keys:
            self.one.node.records.write(key, self.one.store.get(key), HELD)
        return self

    def question(self) -> AntiEntropyMessage | None:
        """Run the diff until it sends a query, and return the query, or None if the diff ends."""
        descent = self.descent
        self.one.env.sent.clear()
        for _ in range(STEPS_MAX):
            if descent.finished:
                return None
            if descent.pause_until > self.one.env.now:
                self.one.env.now = descent.pause_until
            assert descent.work_for(PLENTY) > 0
            if descent.waiting:
                ((member, message),) = self.one.env.sent
                assert member == 2
                assert isinstance(message, AntiEntropyMessage)
                return message
        raise AssertionError("it neither asks nor ends")

    def asks_blocks(self) -> BlocksQuery:
        question = self.question()
        assert isinstance(question, BlocksQuery)
        return question

    def asks_leaves(self) -> LeavesQuery:
        question = self.question()
        assert isinstance(question, LeavesQuery)
        return question

    def asks_keys(self) -> RecordsQuery:
        question = self.question()
        assert isinstance(question, RecordsQuery)
        return question

    def blocks(self, differing: list[int], unknown: list[int] | None = None) -> "Story":
        self.descent.on_response(BlocksResponse(7, differing, unknown or []))
        return self

    def leaves(self, differing: dict[int, int], unknown: list[int] | None = None) -> "Story":
        answer = LeavesResponse(7, [*differing], pack_hashes([*differing.values()]), unknown or [])
        self.descent.on_response(answer)
        return self

    def entries(
        self, end: bytes, wanted: list[bytes] | None = None, sent: int = 0, failed: int = 0
    ) -> "Story":
        self.descent.on_response(RecordsResponse(7, end, wanted or [], sent, failed))
        return self

    def to_keys(self, *leaves: int) -> RecordsQuery:
        """Advance to the key query by reporting that ``leaves`` (by default ``LEAF``) differ."""
        differing = dict.fromkeys(leaves or (LEAF,), 1)
        self.asks_blocks()
        self.blocks([1])
        self.asks_leaves()
        self.leaves(differing)
        self.asks_leaves()
        self.leaves(differing)
        return self.asks_keys()

    def sent(self) -> list[bytes]:
        return [entry.key for entry in self.one.asked(2) if entry.op == OP_PUT]


def test_what_the_peer_wants_is_sent_and_waited_for() -> None:
    keys = [key_in(LEAF, number) for number in range(3)]
    story = Story().hold(*keys)
    question = story.to_keys()
    story.entries(question.end, wanted=keys[:2])
    assert story.descent.work_for(PLENTY) > QUERY_COST
    assert story.descent.waiting
    assert story.sent() == keys[:2]
    assert [record_of(entry.body) for entry in story.one.asked(2)] == [BOOK, BOOK]
    counters = story.one.env.counters
    assert counters.exchange_sent == 2
    assert counters.exchange_bytes == 2 * (len(keys[0]) + len(HELD))
    assert story.descent.work_for(PLENTY) == 1, "nothing more before they have been answered"
    story.one.env.now += 5
    story.one.answers(2, OK, NOT_ASSIGNED)
    assert story.went_on == 1
    assert story.descent.progress_at == story.one.env.now
    assert story.question() is None
    assert (story.descent.repaired, story.descent.undelivered) == (1, 1)


# Limits on the size of queries.


def test_each_question_is_bounded_and_the_next_one_waits_for_its_answer() -> None:
    story = Story(EVERYTHING, thorough=True)
    asked: list[int] = []
    leaves: list[int] = []
    question = story.question()
    while question is not None:
        assert story.descent.work_for(PLENTY) == 1
        if isinstance(question, BlocksQuery):
            assert len(question.blocks) <= BLOCKS_MAX
            assert len(question.hashes) == 8 * len(question.blocks)
            asked += question.blocks
            story.blocks(question.blocks if question.blocks[0] == 0 else [])
        else:
            assert isinstance(question, LeavesQuery)
            assert len(question.leaves) <= LEAVES_MAX
            leaves += question.leaves
            story.leaves({})
        question = story.question()
    assert asked == [*range(LEAVES // SIZE)]
    assert leaves == [*range(BLOCKS_MAX * SIZE)]


@pytest.mark.parametrize(
    ("took", "takes", "times"),
    [
        (BASE_ROUND_TRIP_US, SIZE_FACTOR_MAX, 1), (3 * BASE_ROUND_TRIP_US, SIZE_FACTOR_MAX, 3),
        (100 * BASE_ROUND_TRIP_US, SIZE_FACTOR_MAX, SIZE_FACTOR_MAX), (100 * BASE_ROUND_TRIP_US, 1, 1),
    ],
    ids=["a prompt peer", "a slow one", "a very slow one", "one that takes no longer queries"],
)  # fmt: skip
def test_the_longer_answers_take_the_more_the_next_queries_ask_for(
    took: int, takes: int, times: int
) -> None:
    story = Story(EVERYTHING).hold(
        *[key_in(LEAF, number) for number in range(2 * times * KEYS_MAX)]
    )
    story.asks_blocks()
    story.one.env.now += took
    story.descent.on_response(BlocksResponse(7, [*range(BLOCKS_MAX)], [], size_factor=takes))
    assert len(story.asks_leaves().leaves) == times * LEAVES_MAX
    for _ in range(2 * BLOCKS_MAX * SIZE // LEAVES_MAX):
        question = story.leaves({LEAF: 1}).question()
        if isinstance(question, RecordsQuery):
            break
    assert isinstance(question, RecordsQuery)
    assert len(question.keys) == times * KEYS_MAX


@pytest.mark.parametrize("where", ["nowhere", "start", "before", "beyond"])
def test_a_peer_that_does_not_come_forward_is_given_up(where: str) -> None:
    story = Story().hold(key_in(LEAF))
    question = story.to_keys()
    ends = {
        "nowhere": b"",
        "start": question.start,
        "before": leaf_start(LEAF - 1),
        "beyond": question.end + b"\0",
    }
    story.entries(ends[where], sent=1)
    assert story.question() is None
    assert story.descent.failed
    assert story.descent.synced_partitions([0]) == []


# Writes that arrive during the diff.


def second_look(story: Story, first: int, second: int | None) -> None:
    """Report the peer's hash of ``LEAF`` as ``first``, and as ``second`` when it is rechecked.

    If ``second`` is None, the leaf is equal on both nodes at the recheck.
    """
    story.asks_blocks()
    story.blocks([1]).asks_leaves()
    story.leaves({LEAF: first}).asks_leaves()
    story.leaves({LEAF: second} if second is not None else {})


def test_a_leaf_that_was_restless_in_many_rounds_is_narrowed_all_the_same() -> None:
    one = OneNode().connect()
    busy_leaves: dict[int, int] = {}
    for rounds in range(BUSY_ROUNDS_MAX):
        story = Story(busy_leaves=busy_leaves, one=one)
        second_look(story, 1, 2)
        assert story.question() is None
        assert busy_leaves == {LEAF: rounds + 1}
    story = Story(busy_leaves=busy_leaves, one=one)
    second_look(story, 1, 2)
    assert story.asks_keys().leaves == [LEAF]
    assert busy_leaves == {}


# Leaves whose hashes are being recomputed.


def test_what_is_being_counted_here_is_not_asked_about_and_uncertain() -> None:
    story = Story([(0, SIZE), (PARTITION, PARTITION + SIZE)])
    story.trees.mark_stale(5)
    assert story.asks_blocks().blocks == [PARTITION >> SHIFT]
    assert story.blocks([]).question() is None
    assert story.descent.synced_partitions([0, 1]) == [1]


def test_what_is_being_counted_there_is_uncertain() -> None:
    story = Story([(0, SIZE), (PARTITION, PARTITION + SIZE)])
    story.asks_blocks()
    assert story.blocks([], unknown=[PARTITION >> SHIFT]).question() is None
    assert story.descent.synced_partitions([0, 1]) == [0]


# Invalid responses.


@pytest.mark.parametrize("block", [-1, LEAVES >> SHIFT, 1 << 62])
def test_blocks_that_do_not_exist_are_passed_over(block: int) -> None:
    story = Story()
    story.asks_blocks()
    assert story.blocks([block, 1], unknown=[block]).asks_leaves().leaves == [
        *range(SIZE, 2 * SIZE)
    ]
    assert not story.descent.uncertain


def test_leaves_that_were_not_asked_about_are_passed_over() -> None:
    story = Story()
    story.asks_blocks()
    story.blocks([1]).asks_leaves()
    others = [-1, 0, LEAVES, 1 << 62]
    story.leaves(dict.fromkeys(others, 1), unknown=others)
    assert story.question() is None
    assert story.descent.synced_partitions([0]) == [0]


@pytest.mark.parametrize("key", [b"", b"\1", b"\0unadopted", b"\0" + key_in(LEAF)[1:]])
def test_what_is_no_record_is_never_sent_whoever_wants_it(key: bytes) -> None:
    """The store also contains hints and metadata, and a peer may request a truncated key."""
    story = Story().hold(key_in(LEAF))
    question = story.to_keys()
    story.one.store.put(SPACE_HINTS + key_in(LEAF)[1:], HELD)
    story.one.store.put(b"\0" + key_in(LEAF)[1:], HELD)
    story.entries(question.end, wanted=[key, SPACE_HINTS + key_in(LEAF)[1:], key_in(LEAF)])
    story.descent.work_for(PLENTY)
    assert story.sent() == [key_in(LEAF)]


def test_leaves_without_their_values_are_passed_over() -> None:
    story = Story(thorough=True)
    story.asks_blocks()
    story.blocks([1]).asks_leaves()
    story.descent.on_response(LeavesResponse(7, [LEAF, LEAF + 1], pack_hashes([1]) + b"\0" * 7, []))
    assert story.asks_keys().leaves == [LEAF]


def test_an_answer_about_stretches_that_nobody_has_asked_for_ends_it() -> None:
    story = Story().hold(key_in(LEAF))
    story.to_keys()
    story.descent.on_response(SubrangesResponse(7, [0]))
    assert story.question() is None
    assert story.descent.failed


def test_stretches_that_were_not_asked_about_are_passed_over() -> None:
    story = Story().hold(*[key_in(LEAF, number) for number in range(5 * KEYS_MAX)])
    story.asks_blocks()
    story.descent.on_response(BlocksResponse(7, [1], [], supports_subranges=True))
    for _ in range(2):
        story.asks_leaves()
        story.leaves({LEAF: 1})
    question = story.question()
    while isinstance(question, RecordsQuery):
        story.entries(question.end)
        question = story.question()
    assert isinstance(question, SubrangesQuery)
    story.descent.on_response(SubrangesResponse(7, [-1, 0, 10_000]))
    asked = story.asks_keys()
    assert question.bounds[0] == asked.start < asked.end <= question.bounds[1]

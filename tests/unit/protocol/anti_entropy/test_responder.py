"""Tests the responding side of a Merkle diff: response size limits and invalid queries."""

import pytest

from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.merkle import LEAVES, MerkleTrees, entry_hash, leaf_of, leaf_start
from kvorum.protocol.anti_entropy.merkle_diff import LEAVES_MAX, SIZE_FACTOR_MAX, pack_hashes
from kvorum.protocol.anti_entropy.sessions import AntiEntropy
from kvorum.storage.engine import EngineFailed
from kvorum.wire.batch_client import OP_PUT
from kvorum.wire.messages.anti_entropy import (
    AntiEntropyMessage,
    AnyAntiEntropyMessage,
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

LAST = leaf_start(LEAVES)
MOMENT = 20_000


class Story:
    """Member 1 stores some records, and members 2 and 3 send it queries about them."""

    def __init__(self, records: int = 3, count: int = 3, n: int = 3) -> None:
        self.one = OneNode(count=count, n=n).connect()
        self.one.advance(MOMENT)
        self.keys: list[bytes] = []
        for number in range(records):
            self.hold(b"k%d" % number)

    def hold(self, name: bytes) -> None:
        self.keys = sorted([*self.keys, self.one.hold(name)])

    @property
    def trees(self) -> MerkleTrees:
        return self.one.node.records.trees

    @property
    def exchange(self) -> AntiEntropy:
        return self.one.node.anti_entropy

    def ask(self, *questions: AnyAntiEntropyMessage, member: int = 2) -> None:
        for question in questions:
            self.one.env.sent.clear()
            assert self.one.node.on_control(member, question) is None

    def answers(self, member: int = 2) -> list[AntiEntropyMessage]:
        """Let the background task run, and return the responses that were sent to ``member``."""
        self.one.advance(MOMENT)
        kinds = (BlocksResponse, LeavesResponse, RecordsResponse, SubrangesResponse)
        return [m for to, m in self.one.env.sent if to == member and isinstance(m, kinds)]

    def blocks(self, blocks: list[int], hashes: list[int]) -> tuple[list[int], list[int]]:
        self.ask(BlocksQuery(7, blocks, pack_hashes(hashes)))
        (answer,) = self.answers()
        assert isinstance(answer, BlocksResponse)
        assert answer.number == 7
        return answer.differing, answer.unknown

    def leaves(self, leaves: list[int], values: list[int]) -> LeavesResponse:
        self.ask(LeavesQuery(7, leaves, pack_hashes(values)))
        (answer,) = self.answers()
        assert isinstance(answer, LeavesResponse)
        assert answer.number == 7
        return answer

    def query(
        self,
        shown: dict[bytes, int] | None = None,
        number: int = 7,
        start: bytes = b"",
        end: bytes = LAST,
        leaves: list[int] | None = None,
    ) -> RecordsQuery:
        """Build a key query for ``leaves``, by default for all leaves that contain a record."""
        shown = shown or {}
        if leaves is None:
            leaves = sorted({leaf_of(key) for key in self.keys})
        return RecordsQuery(number, leaves, start, end, [*shown], pack_hashes([*shown.values()]))

    def hash(self, key: bytes) -> int:
        return entry_hash(key, self.one.store.get(key) or b"")

    def sent(self, member: int = 2) -> list[bytes]:
        return [entry.key for entry in self.one.asked(member) if entry.op == OP_PUT]


def the(answers: list[AntiEntropyMessage]) -> RecordsResponse:
    (answer,) = answers
    assert isinstance(answer, RecordsResponse)
    return answer


@pytest.mark.parametrize(
    "question",
    [
        BlocksQuery(7, [0], pack_hashes([1])),
        LeavesQuery(7, [0], pack_hashes([1])),
        SubrangesQuery(7, 0, [leaf_start(0), leaf_start(1)], pack_hashes([1])),
        RecordsQuery(7, [0], b"", LAST, [], b""),
    ],
)
def test_a_question_is_forgotten_once_it_is_answered(question: AnyAntiEntropyMessage) -> None:
    story = Story()
    story.ask(question)
    assert story.exchange._responder._open == {2: question}
    assert story.answers()
    assert story.exchange._responder._open == {}


# Block queries.


def test_a_block_with_a_leaf_that_is_being_counted_is_unknown() -> None:
    story = Story()
    story.ask(BlocksQuery(7, [0, 1], pack_hashes([1, 1])))
    story.trees.mark_stale(63)
    (answer,) = story.answers()
    assert answer == BlocksResponse(7, [1], [0], True, True, SIZE_FACTOR_MAX)


@pytest.mark.parametrize("block", [-1, 1024, 1 << 62, -(1 << 62)])
def test_blocks_that_do_not_exist_are_passed_over(block: int) -> None:
    assert Story().blocks([block, 5], [1, 1]) == ([5], [])


# Leaf queries.


@pytest.mark.parametrize("leaf", [-1, LEAVES, 1 << 62])
def test_leaves_that_do_not_exist_are_passed_over(leaf: int) -> None:
    assert Story().leaves([leaf, 5], [1, 1]) == LeavesResponse(7, [5], pack_hashes([0]), [])


def test_a_question_about_leaves_is_answered_as_far_as_it_may_go() -> None:
    most = LEAVES_MAX * SIZE_FACTOR_MAX
    many = list(range(2 * most))
    answer = Story(records=0).leaves(many, [1] * len(many))
    assert answer.differing == many[:most]
    assert answer.values == bytes(8 * most)
    assert Story().leaves([1, 2], [1]).differing == [1]


# Key queries.


def test_only_records_that_were_asked_about_are_wanted() -> None:
    story = Story(records=0)
    inside = leaf_start(9) + b"x" * 36
    shown = dict.fromkeys(
        [
            b"",
            b"\1",
            b"\1\0",
            b"\1\0\x09",
            leaf_start(9) + b"short",
            leaf_start(8) + b"x" * 36,
            leaf_start(10) + b"x" * 36,
            SPACE_HINTS + inside[1:],
            b"\0" + inside[1:],
            inside,
            inside + b"beyond",
        ],
        1,
    )
    story.ask(story.query(shown, leaves=[9], end=inside + b"\0"))
    assert the(story.answers()).wanted == [inside]


# Replaced queries, engine failures and the cost of responses.


@pytest.mark.parametrize("again", [False, True], ids=["about leaves", "about keys"])
def test_a_new_question_ends_the_sending_for_the_last_one(again: bool) -> None:
    story = Story(records=60)
    story.ask(story.query(number=7))
    while not story.sent():
        story.one.advance(100)
    before = len(story.sent())
    assert before < 20, "not all at once"
    shown = {key: story.hash(key) for key in story.keys}
    story.ask(story.query(shown, number=8) if again else LeavesQuery(8, [], b""))
    (answer,) = story.answers()
    assert isinstance(answer, RecordsResponse if again else LeavesResponse)
    assert answer.number == 8
    while story.sent():
        story.one.accepts(2)
    assert story.answers() == [answer], "nobody waits for the first one any more"
    assert story.sent() == []


def test_an_engine_that_fails_leaves_the_question_without_an_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    story = Story()

    def scan(*_: object) -> list[tuple[bytes, bytes]]:
        raise EngineFailed("the disk is gone")

    with monkeypatch.context() as patched:
        patched.setattr(type(story.one.engine), "scan", scan)
        story.ask(story.query())
        before = story.one.node.background.spent
        assert story.answers() == []
        assert story.one.node.background.spent > before
    story.ask(story.query())
    story.answers()
    assert story.sent() == story.keys


def test_answers_cost_the_background_something_and_longer_ones_more() -> None:
    story = Story(records=0)

    def cost(question: AntiEntropyMessage) -> int:
        before = story.one.node.background.spent
        story.ask(question)
        story.answers()
        return story.one.node.background.spent - before

    for small, large in (
        (BlocksQuery(1, [1], bytes(8)), BlocksQuery(1, [*range(128)], bytes(8 * 128))),
        (LeavesQuery(1, [1], bytes(8)), LeavesQuery(1, [*range(512)], bytes(8 * 512))),
    ):
        assert 0 < cost(small) < cost(large)
    few = cost(story.query(leaves=[1]))
    for number in range(10):
        story.hold(b"k%d" % number)
    assert 0 < few < cost(story.query())

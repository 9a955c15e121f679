"""Tests anti-entropy rounds: peers compare digests, and start a Merkle diff if they differ."""

import pytest

from kvorum.config import NodeConfig
from kvorum.model.merkle import leaf_of, spans_of
from kvorum.protocol.anti_entropy.merkle_diff import BLOCK_SHIFT, KEYS_MAX, pack_hashes
from kvorum.protocol.anti_entropy.sessions import (
    DIFF_TIMEOUT_US,
    EARLY_ROUND_DELAY_US,
    AntiEntropySession,
)
from kvorum.protocol.background_scheduler import RECORD_RECEIVED, RUN_RECEIVED
from kvorum.wire.messages import NOT_COMPARED, UNEQUAL
from kvorum.wire.messages.anti_entropy import (
    AntiEntropyDigest,
    AntiEntropyMessage,
    AnyAntiEntropyMessage,
    BlocksQuery,
    BlocksResponse,
    LeavesQuery,
    LeavesResponse,
    RecordsQuery,
    RecordsResponse,
)
from tests.support.fakes.recording import OneNode

SECOND = 1_000_000
INTERVAL = 5 * SECOND
MOMENT = 20_000


class Story:
    """Member 1 runs anti-entropy with member 2, which the test simulates. Member 3 is down."""

    def __init__(self, count: int = 3, n: int = 3, config: NodeConfig | None = None) -> None:
        self.one = OneNode(count=count, n=n, config=config)
        self.ring = self.one.ring

    def begin(self) -> "Story":
        """Connect to member 2, and advance until the first round has started."""
        self.one.connect(2)
        self.one.advance(2 * EARLY_ROUND_DELAY_US)
        assert len(self.sent()) == 1
        return self

    @property
    def session(self) -> AntiEntropySession:
        return self.one.node.anti_entropy.sessions[2]

    @property
    def open_descents(self) -> int:
        sessions = self.one.node.anti_entropy.sessions.values()
        return sum(session.diff is not None for session in sessions)

    @property
    def digest(self) -> int:
        return self.one.node.records.trees.digest(self.session.spans)

    def sent(self, member: int = 2) -> list[AntiEntropyMessage]:
        """Return the anti-entropy messages that were sent to ``member`` since the last call."""
        sent = [m for to, m in self.one.env.sent if to == member]
        self.one.env.sent.clear()
        return [message for message in sent if isinstance(message, AntiEntropyMessage)]

    def says(self, message: AnyAntiEntropyMessage, member: int = 2) -> list[AntiEntropyMessage]:
        """Deliver ``message`` from ``member``, and return the immediate responses."""
        self.one.env.sent.clear()
        assert self.one.node.on_control(member, message) is None
        self.one.advance(MOMENT)
        return self.sent(member)

    def equal(self, asks: bool = False) -> list[AntiEntropyMessage]:
        return self.says(AntiEntropyDigest(1, self.digest, True, asks))

    def other(self, asks: bool = False) -> list[AntiEntropyMessage]:
        return self.says(AntiEntropyDigest(1, self.digest ^ 1, True, asks))

    def quiet_for(self) -> int:
        """Advance until the node sends an anti-entropy message, and return the elapsed time."""
        began = self.one.env.now
        while not any(isinstance(m, AntiEntropyMessage) for _, m in self.one.env.sent):
            self.one.advance(MOMENT)
            assert self.one.env.now - began < 60 * SECOND
        return self.one.env.now - began


def about(time: int, wanted: int) -> bool:
    """Return whether ``time`` equals ``wanted``, allowing for a jitter of one eighth."""
    return wanted - wanted // 8 <= time <= wanted + wanted // 8 + MOMENT


# Rounds and digests.


def test_a_digest_is_of_all_partitions_that_both_own_and_of_no_others() -> None:
    story = Story(count=4, n=2)
    shared = [p for p in range(8) if story.ring.is_owner(1, p) and story.ring.is_owner(2, p)]
    alone = next(p for p in range(8) if story.ring.is_owner(1, p) and p not in shared)
    assert shared
    assert story.session.partitions == shared
    assert story.session.spans == spans_of(shared, story.ring.shift)
    before = story.begin().digest
    names = [b"k%d" % number for number in range(200)]
    by_partition = {story.ring.partition_of_engine_key(story.one.key(name)): name for name in names}
    story.one.hold(by_partition[alone])
    assert story.equal(asks=True) == [AntiEntropyDigest(1, before)]
    story.one.hold(by_partition[shared[0]])
    (answer,) = story.equal(asks=True)
    assert isinstance(answer, AntiEntropyDigest)
    assert answer.digest != before


def test_rounds_are_spread_so_that_they_do_not_fall_together() -> None:
    story = Story().begin()
    times = []
    for _ in range(6):
        story.equal()
        times.append(story.quiet_for())
    assert len({*times}) > 3
    assert all(about(time + MOMENT, INTERVAL) for time in times)


def test_how_long_a_pair_has_been_equal_is_known_and_ends_with_a_difference() -> None:
    story = Story().begin()
    assert story.session.equal_for == NOT_COMPARED
    story.equal()
    story.one.advance(SECOND)
    story.equal()
    assert story.session.equal_for == SECOND + 2 * MOMENT
    story.other()
    assert story.session.equal_for == UNEQUAL
    story.one.disconnect(2)
    story.begin().equal()
    assert story.session.equal_for >= 0
    story.one.disconnect(2)
    assert story.session.equal_for == NOT_COMPARED


def test_whoever_is_asked_for_its_digest_says_it_and_leaves_the_rest_to_the_asker() -> None:
    story = Story().begin()
    story.one.hold()
    assert story.other(asks=True) == [AntiEntropyDigest(1, story.digest)]
    assert story.open_descents == 0
    assert story.one.env.counters.exchange_narrowed == 0


def test_a_node_that_has_to_catch_up_asks_for_the_others_digests() -> None:
    story = Story()
    story.one.node.catch_up.await_all()
    story.one.connect(2)
    story.one.advance(2 * EARLY_ROUND_DELAY_US)
    assert story.sent() == [AntiEntropyDigest(1, story.digest, True, True)]
    story.equal()
    assert story.one.node.catch_up.count == 8, "member 3 has yet to be met"
    assert not story.one.node.catch_up.waits_for(2)
    story.one.connect(3)
    story.one.advance(2 * EARLY_ROUND_DELAY_US)
    assert story.sent(3) == [AntiEntropyDigest(1, story.digest, True, True)]
    story.says(AntiEntropyDigest(1, story.digest), member=3)
    assert story.one.node.catch_up.count == 0
    assert "caught_up" in story.one.env.events


# Merkle diffs.


def end_of(story: Story) -> None:
    """Run a Merkle diff to its end, with a peer that reports all blocks as equal."""
    question = story.other()
    while question:
        (asked,) = question
        assert isinstance(asked, BlocksQuery)
        question = story.says(BlocksResponse(asked.number, [], []))
    assert story.open_descents == 0


def test_a_peer_that_has_not_answered_in_time_gets_twice_as_long_the_next_time() -> None:
    """Otherwise a peer that is merely slow would time out in every round."""
    story = Story().begin()
    assert story.other()
    story.one.advance(DIFF_TIMEOUT_US + SECOND)
    assert story.session.failures == 1
    assert story.other()
    story.one.advance(2 * DIFF_TIMEOUT_US - SECOND)
    assert story.open_descents == 1
    story.one.advance(2 * SECOND)
    assert story.open_descents == 0


def test_a_query_that_went_into_an_earlier_connection_is_not_waited_for() -> None:
    story = Story().begin()
    (first,) = story.other()
    story.one.node.on_control_open(2)
    assert story.quiet_for() <= 2 * EARLY_ROUND_DELAY_US
    (second,) = story.other()
    assert isinstance(first, BlocksQuery)
    assert isinstance(second, BlocksQuery)
    assert story.says(BlocksResponse(first.number, [0], [])) == [], "a late answer is not taken"
    assert story.says(BlocksResponse(second.number, [0], []))


def test_a_peer_that_cannot_be_asked_is_tried_less_and_less_often() -> None:
    story = Story().begin()
    waits = []
    for failures in range(1, 9):
        story.one.env.unreachable[2] = None
        story.other()
        assert story.session.failures == failures
        assert story.open_descents == 0
        del story.one.env.unreachable[2]
        waits.append(story.quiet_for())
    assert waits[0] < 4 * EARLY_ROUND_DELAY_US
    assert waits[4] > waits[2] > waits[0]
    assert waits[-1] <= INTERVAL + INTERVAL // 8 + MOMENT
    end_of(story)
    assert story.session.failures == 0


@pytest.mark.parametrize(
    ("fills", "sent", "units"),
    [
        (True, 50, 50 * RUN_RECEIVED), (False, 50, 50 * RECORD_RECEIVED),
        (True, -(1 << 60), 0), (False, -(1 << 60), 0),
        (False, 1 << 60, 2 * KEYS_MAX * RECORD_RECEIVED),
    ],
    ids=["in runs", "one by one", "less than none", "none of an older peer", "too many"],
)  # fmt: skip
def test_what_a_peer_says_it_has_sent_is_charged_but_neither_stops_nor_hastens_other_work(
    fills: bool, sent: int, units: int
) -> None:
    story = Story().begin()
    leaf = leaf_of(story.one.hold())
    asked = story.other()
    while not (asked and isinstance(asked[0], RecordsQuery)):
        match asked:
            case [BlocksQuery() as query]:
                block = leaf >> BLOCK_SHIFT
                differing = [block] if block in query.blocks else []
                asked = story.says(BlocksResponse(query.number, differing, [], fills))
            case [LeavesQuery() as query]:
                differing = [leaf] if leaf in query.leaves else []
                values = pack_hashes([1] * len(differing))
                asked = story.says(LeavesResponse(query.number, differing, values, []))
            case _:
                story.one.advance(MOMENT)
                asked = story.sent()
    question = asked[0]
    assert isinstance(question, RecordsQuery)
    background = story.one.node.background
    before = background._charged
    story.one.node.on_control(2, RecordsResponse(question.number, question.end, [], sent, 0))
    assert background._charged - before == units

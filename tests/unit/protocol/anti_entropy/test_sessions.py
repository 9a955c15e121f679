"""Tests anti-entropy rounds: peers compare digests, and start a Merkle diff if they differ."""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.durations import DIFF_TIMEOUT, EARLY_ROUND_DELAY
from kvorum.model.merkle import leaf_of, spans_of
from kvorum.protocol.anti_entropy.merkle_diff import BLOCK_SHIFT, pack_hashes
from kvorum.protocol.anti_entropy.sessions import AntiEntropySession
from kvorum.protocol.background.scheduler import RUN_RECEIVED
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
INTERVAL_US = 5 * SECOND
STEP_US = 20_000


class SessionScenario:
    """Member 1 runs anti-entropy with member 2, which the test simulates. Member 3 is down."""

    def __init__(self, count: int = 3, n: int = 3, config: NodeConfig | None = None) -> None:
        self.harness = OneNode(count=count, n=n, config=config)
        self.ring = self.harness.ring

    def begin(self) -> "SessionScenario":
        """Connect to member 2, and advance until the first round has started."""
        self.harness.connect(2)
        self.harness.advance(2 * EARLY_ROUND_DELAY.us)
        assert len(self.sent()) == 1
        return self

    @property
    def session(self) -> AntiEntropySession:
        return self.harness.node.anti_entropy.sessions[2]

    @property
    def open_diffs(self) -> int:
        sessions = self.harness.node.anti_entropy.sessions.values()
        return sum(session.diff is not None for session in sessions)

    @property
    def digest(self) -> int:
        return self.harness.node.records.trees.digest(self.session.spans)

    def sent(self, member: int = 2) -> list[AntiEntropyMessage]:
        """Return the anti-entropy messages that were sent to ``member`` since the last call."""
        sent = [m for to, m in self.harness.env.sent if to == member]
        self.harness.env.sent.clear()
        return [message for message in sent if isinstance(message, AntiEntropyMessage)]

    def receive(self, message: AnyAntiEntropyMessage, member: int = 2) -> list[AntiEntropyMessage]:
        """Deliver ``message`` from ``member``, and return the immediate responses."""
        self.harness.env.sent.clear()
        assert self.harness.node.on_control(member, message) is None
        self.harness.advance(STEP_US)
        return self.sent(member)

    def receive_equal_digest(self, asks: bool = False) -> list[AntiEntropyMessage]:
        return self.receive(AntiEntropyDigest(1, self.digest, True, asks))

    def receive_different_digest(self, asks: bool = False) -> list[AntiEntropyMessage]:
        return self.receive(AntiEntropyDigest(1, self.digest ^ 1, True, asks))

    def time_until_next_message(self) -> int:
        """Advance until the node sends an anti-entropy message, and return the elapsed time."""
        began = self.harness.env.now
        while not any(isinstance(m, AntiEntropyMessage) for _, m in self.harness.env.sent):
            self.harness.advance(STEP_US)
            assert self.harness.env.now - began < 60 * SECOND
        return self.harness.env.now - began


def is_within_jitter(time: int, wanted: int) -> bool:
    """Return whether ``time`` equals ``wanted``, allowing for a jitter of one eighth."""
    return wanted - wanted // 8 <= time <= wanted + wanted // 8 + STEP_US


# Rounds and digests.


def test_anti_entropy_digest_covers_exactly_the_partitions_that_both_nodes_own() -> None:
    scenario = SessionScenario(count=4, n=2)
    shared = [p for p in range(8) if scenario.ring.is_owner(1, p) and scenario.ring.is_owner(2, p)]
    alone = next(p for p in range(8) if scenario.ring.is_owner(1, p) and p not in shared)
    assert shared
    assert scenario.session.partitions == shared
    assert scenario.session.spans == spans_of(shared, scenario.ring.shift)
    before = scenario.begin().digest
    names = [b"k%d" % number for number in range(200)]
    by_partition = {
        scenario.ring.partition_of_engine_key(scenario.harness.key(name)): name for name in names
    }
    scenario.harness.hold(by_partition[alone])
    assert scenario.receive_equal_digest(asks=True) == [AntiEntropyDigest(1, before)]
    scenario.harness.hold(by_partition[shared[0]])
    (response,) = scenario.receive_equal_digest(asks=True)
    assert isinstance(response, AntiEntropyDigest)
    assert response.digest != before


def test_interval_between_anti_entropy_rounds_has_jitter() -> None:
    scenario = SessionScenario().begin()
    times = []
    for _ in range(6):
        scenario.receive_equal_digest()
        times.append(scenario.time_until_next_message())
    assert len({*times}) > 3
    assert all(is_within_jitter(time + STEP_US, INTERVAL_US) for time in times)


def test_anti_entropy_tracks_how_long_two_replicas_have_been_in_sync() -> None:
    scenario = SessionScenario().begin()
    assert scenario.session.equal_for == NOT_COMPARED
    scenario.receive_equal_digest()
    scenario.harness.advance(SECOND)
    scenario.receive_equal_digest()
    assert scenario.session.equal_for == SECOND + 2 * STEP_US
    scenario.receive_different_digest()
    assert scenario.session.equal_for == UNEQUAL
    scenario.harness.disconnect(2)
    scenario.begin().receive_equal_digest()
    assert scenario.session.equal_for >= 0
    scenario.harness.disconnect(2)
    assert scenario.session.equal_for == NOT_COMPARED


def test_node_responds_to_digest_request_without_starting_a_diff() -> None:
    scenario = SessionScenario().begin()
    scenario.harness.hold()
    assert scenario.receive_different_digest(asks=True) == [AntiEntropyDigest(1, scenario.digest)]
    assert scenario.open_diffs == 0
    assert scenario.harness.env.counters.exchange_narrowed == 0


def test_node_that_is_catching_up_requests_digests_from_its_peers() -> None:
    scenario = SessionScenario()
    scenario.harness.node.catch_up.await_all()
    scenario.harness.connect(2)
    scenario.harness.advance(2 * EARLY_ROUND_DELAY.us)
    assert scenario.sent() == [AntiEntropyDigest(1, scenario.digest, True, True)]
    scenario.receive_equal_digest()
    assert scenario.harness.node.catch_up.count == 8, "member 3 is not synced yet"
    assert not scenario.harness.node.catch_up.waits_for(2)
    scenario.harness.connect(3)
    scenario.harness.advance(2 * EARLY_ROUND_DELAY.us)
    assert scenario.sent(3) == [AntiEntropyDigest(1, scenario.digest, True, True)]
    scenario.receive(AntiEntropyDigest(1, scenario.digest), member=3)
    assert scenario.harness.node.catch_up.count == 0
    assert "caught_up" in scenario.harness.env.events


# Merkle diffs.


def finish_diff(scenario: SessionScenario) -> None:
    """Run a Merkle diff to its end, with a peer that reports all blocks as equal."""
    queries = scenario.receive_different_digest()
    while queries:
        (query,) = queries
        assert isinstance(query, BlocksQuery)
        queries = scenario.receive(BlocksResponse(query.number, [], []))
    assert scenario.open_diffs == 0


def test_diff_timeout_doubles_after_peer_times_out() -> None:
    """Otherwise a peer that is merely slow would time out in every round."""
    scenario = SessionScenario().begin()
    assert scenario.receive_different_digest()
    scenario.harness.advance(DIFF_TIMEOUT.us + SECOND)
    assert scenario.session.failures == 1
    assert scenario.receive_different_digest()
    scenario.harness.advance(2 * DIFF_TIMEOUT.us - SECOND)
    assert scenario.open_diffs == 1
    scenario.harness.advance(2 * SECOND)
    assert scenario.open_diffs == 0


def test_reconnect_abandons_query_sent_on_the_old_connection() -> None:
    scenario = SessionScenario().begin()
    (first,) = scenario.receive_different_digest()
    scenario.harness.node.on_control_open(2)
    assert scenario.time_until_next_message() <= 2 * EARLY_ROUND_DELAY.us
    (second,) = scenario.receive_different_digest()
    assert isinstance(first, BlocksQuery)
    assert isinstance(second, BlocksQuery)
    assert scenario.receive(BlocksResponse(first.number, [0], [])) == [], (
        "a late response is ignored"
    )
    assert scenario.receive(BlocksResponse(second.number, [0], []))


def test_anti_entropy_backs_off_while_a_peer_is_unreachable() -> None:
    scenario = SessionScenario().begin()
    waits = []
    for failures in range(1, 9):
        scenario.harness.env.unreachable[2] = None
        scenario.receive_different_digest()
        assert scenario.session.failures == failures
        assert scenario.open_diffs == 0
        del scenario.harness.env.unreachable[2]
        waits.append(scenario.time_until_next_message())
    assert waits[0] < 4 * EARLY_ROUND_DELAY.us
    assert waits[4] > waits[2] > waits[0]
    assert waits[-1] <= INTERVAL_US + INTERVAL_US // 8 + STEP_US
    finish_diff(scenario)
    assert scenario.session.failures == 0


@pytest.mark.parametrize(
    ("sent", "charged"),
    [(50, 50), (-(1 << 60), 0), (1 << 60, None)],
    ids=["plausible", "negative", "too many"],
)
def test_implausible_record_count_from_a_peer_has_a_bounded_background_cost(
    sent: int, charged: int | None
) -> None:
    scenario = SessionScenario().begin()
    leaf = leaf_of(scenario.harness.hold())
    queries = scenario.receive_different_digest()
    while not (queries and isinstance(queries[0], RecordsQuery)):
        match queries:
            case [BlocksQuery() as query]:
                block = leaf >> BLOCK_SHIFT
                differing = [block] if block in query.blocks else []
                queries = scenario.receive(BlocksResponse(query.number, differing, []))
            case [LeavesQuery() as query]:
                differing = [leaf] if leaf in query.leaves else []
                values = pack_hashes([1] * len(differing))
                queries = scenario.receive(LeavesResponse(query.number, differing, values, []))
            case _:
                scenario.harness.advance(STEP_US)
                queries = scenario.sent()
    key_query = queries[0]
    assert isinstance(key_query, RecordsQuery)
    background = scenario.harness.node.background
    before = background._charged
    scenario.harness.node.on_control(
        2, RecordsResponse(key_query.number, key_query.end, [], sent, 0)
    )
    records = key_query.bulk_records_max if charged is None else charged
    assert background._charged - before == records * RUN_RECEIVED

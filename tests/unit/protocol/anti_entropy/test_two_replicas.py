"""Tests that anti-entropy makes two replicas converge, even if connections or data are lost."""

from itertools import count

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import MISSED_KEYS_MAX
from kvorum.model.key_hashing import engine_key
from kvorum.model.records.merge import merge
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.anti_entropy.responder import AntiEntropyResponder, DiffQuery
from kvorum.protocol.anti_entropy.sessions import AntiEntropySession
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.wire.messages.reaping import GenerationState
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.records import BOOK, PEN

SECOND = 1_000_000
INTERVAL_US = 5 * SECOND
STEP_US = 20_000


class Pair:
    """Two nodes that start with the same records, and that a test can make diverge.

    Unless ``lists_keys`` is set, only the comparison of Merkle leaves can find a difference.
    """

    def __init__(
        self, same: int = 200, interval: int = INTERVAL_US, lists_keys: bool = False
    ) -> None:
        config = NodeConfig(exchange_interval_ms=interval // 1000)
        self._lists_keys = lists_keys
        self.cluster = Cluster(count=2, n=2, config=config)
        for number in range(same):
            for member in (1, 2):
                self.cluster[member].hold(b"k%d" % number)
        self.cluster.advance(3 * SECOND)
        assert self.sent == 0

    def diverge(self, count: int) -> None:
        """Store ``count`` records on member 1 that member 2 lacks."""
        for number in range(count):
            self.cluster[1].hold(b"more%d" % number)

    @property
    def sent(self) -> int:
        """The number of records that both nodes together have sent for anti-entropy."""
        return sum(harness.env.counters.exchange_sent for harness in self.cluster.nodes.values())

    @property
    def equal(self) -> bool:
        harness, two = (node.node.records.trees for node in self.cluster.nodes.values())
        return harness.leaves == two.leaves

    def until_equal(self, seconds: int = 40) -> "Pair":
        for _ in range(seconds * 10):
            if self.equal:
                return self
            self.cluster.advance(SECOND // 10)
        raise AssertionError("the replicas did not converge")

    def disconnect(self) -> None:
        self.cluster.lose(1, 2)
        self.cluster.lose(2, 1)

    def reconnect(self) -> None:
        for member in () if self._lists_keys else (1, 2):
            self.cluster[member].node.anti_entropy.missed.forget_all(3 - member)
        self.cluster.join(1, 2)
        self.cluster.join(2, 1)
        self.cluster.settle()

    @property
    def sessions(self) -> list[AntiEntropySession]:
        return [self.cluster[member].node.anti_entropy.sessions[3 - member] for member in (1, 2)]


def test_repaired_record_is_not_sent_back_to_its_source() -> None:
    """Only the responder sends its record without knowing which node has the newer version."""
    sent = []
    for newer in (1, 2):
        pair = Pair(same=50)
        for number in range(50):
            pair.cluster[newer].hold(b"k%d" % number, merge(BOOK, PEN))
        pair.until_equal().cluster.advance(SECOND)
        sent.append(pair.sent)
    assert sorted(sent) == [50, 100]


def test_convergence_is_confirmed_soon_after_a_repair() -> None:
    """The node that ran the Merkle diff compares digests again without waiting an interval."""
    pair = Pair(interval=60 * SECOND)
    pair.disconnect()
    pair.diverge(1)
    pair.reconnect()
    pair.until_equal()
    pair.cluster.advance(SECOND)
    assert any(session.equal_for >= 0 for session in pair.sessions)
    pair.cluster.advance(150 * SECOND)
    assert all(session.equal_for >= 0 for session in pair.sessions)


def test_partitions_that_caught_up_stay_caught_up_after_a_disconnect() -> None:
    """Each partition catches up separately, without waiting for the records of the others."""
    pair = Pair(same=0)
    two = pair.cluster[2].node
    pair.disconnect()
    pair.diverge(400)
    two.catch_up.await_all()
    pair.reconnect()
    while two.catch_up.count > 5:
        assert pair.sent < 400, "no partition caught up before all records were sent"
        pair.cluster.advance(STEP_US)
        for number in range(400):
            name = b"more%d" % number
            key = pair.cluster[1].key(name)
            if not two.partitions.behind[two.ring.partition_of_engine_key(key)]:
                assert pair.cluster.values(2, name) == [b"book"]
    pair.disconnect()
    assert two.catch_up.count == 5
    pair.reconnect()
    pair.until_equal()
    pair.cluster.advance(SECOND)
    assert two.catch_up.count == 0
    assert two.env.counters.caught_up == 16


def advance_until_diff_pauses(pair: Pair) -> OneNode:
    """Advance until a node has found a differing block and pauses to recheck it.
    Return the node.
    """
    harness = pair.cluster[1]
    pair.cluster[1].put(b"alice", b"acked", w=2, durability=0)
    pair.cluster.settle()
    pair.cluster.sync()
    pair.cluster[1].hold(
        next(
            name
            for name in (b"more%d" % at for at in count())
            if is_in_other_subtree(harness, name)
        )
    )
    while True:
        pair.cluster.advance(SECOND // 100)
        for member, session in zip((1, 2), pair.sessions, strict=True):
            if session.diff is not None and session.diff.pause_until:
                return pair.cluster[member]


def is_in_other_subtree(harness: OneNode, name: bytes) -> bool:
    """Return whether ``name`` is in the partition of "alice", but in another Merkle subtree."""
    key, alice = harness.key(name), harness.key(b"alice")
    partition_of = harness.ring.partition_of_engine_key
    return partition_of(key) == partition_of(alice) and key[1] != alice[1]


def test_partition_is_not_caught_up_until_a_newly_corrupted_record_is_repaired() -> None:
    """Otherwise a get with r=1 would miss an acknowledged write without any warning."""
    pair = Pair()
    harness = advance_until_diff_pauses(pair)
    partition = harness.partition_of()
    harness.damage(harness.key(b"alice"))
    harness.put(b"alice", b"new", w=1, durability=0, client_id=b"client 2")
    assert harness.node.partitions.behind[partition]
    while harness.node.partitions.behind[partition]:
        pair.cluster.advance(SECOND // 100)
    assert sorted(pair.cluster.values(harness.me)) == [b"acked", b"new"]


def test_stale_replica_is_refilled_before_it_counts_as_caught_up() -> None:
    pair = Pair()
    harness = advance_until_diff_pauses(pair)
    other = pair.cluster[3 - harness.me]
    partition = harness.partition_of()
    raised = make_generation(6, other.me)
    other.node.on_control(harness.me, GenerationState(partition, raised, FIRST_GENERATION))
    other.node.reap_generations.record_drop(partition, raised)
    harness.node.on_control(other.me, other.node.reap_generations.state_of(partition))
    assert harness.node.partitions.behind[partition]
    while (
        harness.node.partitions.behind[partition] or harness.node.partitions.current[partition] < 0
    ):
        pair.cluster.advance(SECOND // 100)
    assert pair.cluster.values(harness.me) == [b"acked"]


# One partition key with many sort keys, which all fall into the same leaf.


@pytest.mark.parametrize("writer", [1, 2])
def test_missed_writes_are_repaired_without_reading_their_leaves(writer: int) -> None:
    pair = Pair(lists_keys=True)
    pair.disconnect()
    for number in range(30):
        pair.cluster[writer].hold(b"k%d" % number, merge(BOOK, PEN))
    node = pair.cluster[writer].node
    assert node.status(0).peers[0].missed_writes == 30
    pair.reconnect()
    assert node.status(0).peers[0].partitions_uncompared == 8
    pair.until_equal().cluster.advance(SECOND)
    for harness in pair.cluster.nodes.values():
        assert harness.env.counters.exchange_leaves == 0
        assert harness.node.status(0).peers[0].partitions_uncompared == 0
        assert harness.node.status(0).peers[0].missed_writes == 0


@pytest.mark.parametrize(("same", "keys_max", "listed"), [(0, 8, 8), (500, 8, 10)])
def test_writes_beyond_the_limit_of_missed_keys_are_found_by_comparing_leaves(
    monkeypatch: pytest.MonkeyPatch, same: int, keys_max: int, listed: int
) -> None:
    monkeypatch.setattr(MISSED_KEYS_MAX, "value", keys_max)
    pair = Pair(same, lists_keys=True)
    pair.disconnect()
    pair.diverge(50)
    assert pair.cluster[1].node.anti_entropy.missed.count(2) == listed
    pair.reconnect()
    pair.until_equal()


def test_no_keys_are_listed_for_an_available_peer() -> None:
    pair = Pair(lists_keys=True)
    pair.disconnect()
    pair.reconnect()
    pair.diverge(5)
    assert pair.cluster[1].node.anti_entropy.missed.count(2) == 0


class SortKeyPair(Pair):
    """Two nodes with the same sort keys, except for one key that only the first node has."""

    def __init__(self, records: int, lacking: int) -> None:
        super().__init__(same=0)
        self.disconnect()
        for harness in self.cluster.nodes.values():
            for number in range(records):
                if harness.me == 1 or number != lacking:
                    key = engine_key(
                        harness.ring.hash_key, DEFAULT_TABLE_ID, b"long", b"%06d" % number
                    )
                    harness.node.records.write(
                        key, None, encode_stored_record(NO_LOCAL_DOT, b"long", BOOK)
                    )
        self.reconnect()


def test_one_difference_among_many_sort_keys_needs_few_queries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    queries: list[DiffQuery] = []
    ask = AntiEntropyResponder.queue_query

    def noted(responder: AntiEntropyResponder, member: int, query: DiffQuery) -> None:
        queries.append(query)
        ask(responder, member, query)

    monkeypatch.setattr(AntiEntropyResponder, "queue_query", noted)
    pair = SortKeyPair(5_000, lacking=4_990).until_equal()
    assert pair.sent <= 2, "at most once by each node's diff"
    assert len(queries) < 30, "without subranges, the two diffs need over 150 queries"


@pytest.mark.parametrize("lacking", [0, 70, 129, 399])
def test_missing_sort_key_is_found_at_any_position(lacking: int) -> None:
    assert SortKeyPair(400, lacking).until_equal().sent <= 2

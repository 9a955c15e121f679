"""Tests the refill of an empty node from two peers: no duplicates, no flooding, no omissions."""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.durations import DIFF_CLAIM
from kvorum.base.thresholds import REPAIR_BYTES_MAX
from kvorum.model.merkle import leaf_start
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.anti_entropy.bulk_transfers import (
    WAIT_US,
    YIELD_US_MAX,
    BulkTransfers,
    Initiator,
)
from kvorum.protocol.anti_entropy.merkle_diff import BULK_LEAVES_SENT_MAX, KEYS_MAX
from kvorum.protocol.anti_entropy.responder import AntiEntropyResponder, DiffQuery
from kvorum.storage.flush import drain
from kvorum.wire.messages.anti_entropy import AntiEntropyDigest, RecordsQuery
from kvorum.wire.progress import TRANSFER_US_MAX
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.records import BOOK, PEN, dot, value

RECORDS = 2_000
EMPTY = 3
STEP_US = 10_000
# A small budget, so that a few thousand records need many queries.
SLOW = NodeConfig(background_share_max_percent=5, background_share_idle_percent=5)


def key_in(leaf: int) -> bytes:
    return leaf_start(leaf) + bytes(14) + DEFAULT_TABLE_ID + bytes(8)


class Refill:
    """Members 1 and 2 have one record in each of the first leaves, and member 3 has none."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, record: bytes = BOOK) -> None:
        self.cluster = Cluster(config=SLOW)
        self.cluster.stop(1)  # Members 1 and 2 must not repair each other.
        self.cluster.stop(EMPTY)
        for member in (1, 2):
            for leaf in range(RECORDS):
                self.hold(member, leaf, record)
        self.node = self.cluster[EMPTY].node
        self.node.catch_up.await_all()
        self.queries: list[RecordsQuery] = []  # The key queries that member 3 has sent.
        queue_query = AntiEntropyResponder.queue_query

        def observe(peer: AntiEntropyResponder, member: int, query: DiffQuery) -> None:
            if member == EMPTY and isinstance(query, RecordsQuery):
                self.queries.append(query)
            queue_query(peer, member, query)

        monkeypatch.setattr(AntiEntropyResponder, "queue_query", observe)

    def hold(self, member: int, leaf: int, record: bytes) -> None:
        records = self.cluster[member].node.records
        copy = encode_stored_record(NO_LOCAL_DOT, b"", record)
        records.write(key_in(leaf), records.get(key_in(leaf)), copy)

    def connect(self, *members: int) -> None:
        for member in members:
            self.cluster.join(member, EMPTY)
            self.cluster.join(EMPTY, member)

    @property
    def received(self) -> int:
        return self.node.env.counters.replica_puts

    def until_received(self, count: int) -> None:
        for _ in range(1_000):
            if self.received >= count:
                return
            self.cluster.advance(STEP_US)
        raise AssertionError(f"only {self.received} records arrived")

    def until_caught_up(self) -> None:
        for _ in range(1_000):
            if not self.node.catch_up.busy:
                return
            self.cluster.advance(STEP_US)
        raise AssertionError("the node did not catch up")


def test_two_peers_that_serve_the_same_keys_send_few_records_twice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    refill = Refill(monkeypatch)
    refill.connect(1, 2)
    refill.until_caught_up()
    assert refill.node.records.trees.leaves == refill.cluster[1].node.records.trees.leaves
    assert refill.received < RECORDS * 1.1
    assert sum(len(query.keys) for query in refill.queries) < RECORDS // 2


def test_leaves_that_one_peer_has_filled_are_still_compared_with_the_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    refill = Refill(monkeypatch)
    refill.hold(1, RECORDS - 1, PEN)
    refill.connect(1)
    refill.until_received(200)
    refill.cluster.cut(1)  # Member 1 stops responding while its diff has a claim.
    refill.connect(2)
    refill.until_received(RECORDS)
    refill.queries.clear()
    refill.cluster.heal(1)
    refill.until_caught_up()
    assert refill.node.records.trees.leaves == refill.cluster[1].node.records.trees.leaves
    assert refill.node.env.counters.replica_merges == 1
    assert sum(len(query.keys) for query in refill.queries) < RECORDS // 4


def test_bulk_transfer_waits_while_the_flush_is_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    refill = Refill(monkeypatch)
    buffer = refill.cluster[EMPTY].store.buffer
    refill.connect(1)
    refill.until_received(200)
    assert buffer.freeze()
    buffer.freeze_bytes = 1
    refill.cluster.advance(50 * STEP_US)
    assert refill.received < 500
    assert drain(buffer)
    refill.until_received(RECORDS)


def test_query_lists_few_leaves_if_the_peer_can_send_only_a_few(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    refill = Refill(monkeypatch)
    refill.connect(1)
    refill.until_received(500)
    first, *others = refill.queries
    assert len(first.leaves) == BULK_LEAVES_SENT_MAX
    assert all(KEYS_MAX <= len(query.leaves) <= 2 * query.bulk_records_max for query in others)


def test_response_with_large_records_is_limited_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(REPAIR_BYTES_MAX, "value", 10_000)
    refill = Refill(monkeypatch, first_record(value(dot(8, 1), bytes(1_000))))
    refill.connect(1)
    while len(refill.queries) < 2:
        refill.cluster.advance(STEP_US)
    first, second = refill.queries
    assert first.bulk_records_max > 80
    assert key_in(9) < second.start < key_in(50)


def test_routine_diff_is_abandoned_when_the_peer_fetches_in_bulk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    refill = Refill(monkeypatch)
    refill.connect(1)
    sender = refill.cluster[1].node
    sender.on_control(EMPTY, AntiEntropyDigest(sender.ring.epoch, 1))
    session = sender.anti_entropy.sessions[EMPTY]
    assert session.diff is not None
    refill.until_received(200)
    assert session.diff is None


def test_diff_of_the_sender_fills_an_empty_peer_in_bulk(monkeypatch: pytest.MonkeyPatch) -> None:
    """The peer would take single records for requests, and slow down its background work."""
    refill = Refill(monkeypatch)
    monkeypatch.setattr(type(refill.node.anti_entropy), "_on_digest", lambda *_: None)
    refill.connect(1)
    sender = refill.cluster[1].node.anti_entropy
    sender.missed.forget_all(EMPTY)
    sender._begin_diff(sender.sessions[EMPTY])
    refill.until_received(RECORDS)
    assert not refill.queries
    assert refill.node.env.bulk_puts > RECORDS * 0.9


def test_claim_covers_overlapping_ranges_until_it_is_released_or_expires() -> None:
    harness = OneNode()
    transfers = BulkTransfers(harness.node)
    transfers.claim(2, Initiator.THIS_NODE, b"c", b"e", is_bulk=True)
    assert transfers.must_wait(3, b"a", b"d", ())
    assert transfers.must_wait(3, b"d", b"z", ())
    assert not transfers.must_wait(3, b"a", b"c", ())
    assert not transfers.must_wait(3, b"e", b"z", ())
    transfers.release(2, Initiator.THIS_NODE)
    assert not transfers.must_wait(3, b"a", b"z", ())
    transfers.claim(2, Initiator.THIS_NODE, b"c", b"e", is_bulk=True)
    harness.advance(DIFF_CLAIM.us)
    assert not transfers.must_wait(3, b"a", b"z", ())


def test_claim_lasts_while_its_records_arrive_but_not_forever() -> None:
    node = OneNode().node
    transfers, began = BulkTransfers(node), node.env.now
    transfers.claim(2, Initiator.PEER, b"c", b"e")
    for node.env.now in range(began, began + TRANSFER_US_MAX, DIFF_CLAIM.us):
        assert transfers.must_wait(3, b"a", b"z", ())
        assert not transfers.must_wait(3, b"e", b"z", ())
        transfers.on_arriving(2, 100_000)
    node.env.now += DIFF_CLAIM.us
    transfers.on_arriving(2, 100_000)
    assert transfers.must_wait(3, b"e", b"z", ()), "the data now counts as another transfer"


def test_link_that_is_always_busy_delays_diffs_for_a_limited_time() -> None:
    node = OneNode().node
    transfers, began, waits = BulkTransfers(node), node.env.now, []
    for node.env.now in range(began, began + 2 * YIELD_US_MAX, WAIT_US):
        transfers.on_arriving(2, 100_000)
        waits.append(transfers.must_wait(3, b"a", b"z", ()))
    assert all(waits[: len(waits) // 2])
    assert sum(waits) / len(waits) < 0.56

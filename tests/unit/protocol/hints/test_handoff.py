"""Tests hinted handoff: flow control by credit, oldest hints first, and removal after delivery."""

from collections import deque
from itertools import count, islice
from typing import Any

import pytest

from kvorum.base.durations import HINT_CREDIT, UNRESPONSIVE_AFTER
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record, record_of
from kvorum.protocol.background.scheduler import RECORD_RECEIVED
from kvorum.protocol.hints import handoff
from kvorum.wire.batch_client import NOT_ASSIGNED, OK, OVERDUE, UNWRITABLE
from kvorum.wire.messages.handoff import HandoffCredit, HandoffOffer
from tests.support.fakes.hints import HintHolder
from tests.support.fakes.recording import OneNode, answers_payload, entries_of, number_of
from tests.support.members import with_entry
from tests.support.records import BOOK, PEN

STEP_US = 20_000


class HandoffScenario(HintHolder):
    """A node with hints for member 2, which is initially unavailable."""

    @property
    def keys(self) -> list[bytes]:
        return [self.key(name) for name in self.hinted]

    def reconnect_owner(self, entries: int = 100, size: int = 1 << 20) -> "HandoffScenario":
        """Reconnect member 2 and let it grant credit."""
        self.connect(2)
        self.advance(STEP_US)
        self.credit(entries, size)
        return self

    def credit(self, entries: int, size: int = 1 << 20) -> None:
        assert self.node.on_control(2, HandoffCredit(entries, size)) is None
        self.advance(STEP_US)

    def sent(self) -> list[bytes]:
        return [entry.key for entry in self.asked(2)]

    def pass_time(self, microseconds: int) -> None:
        """Advance the clock while member 2 responds to probes but to no other requests."""
        for _ in range(microseconds // 100_000):
            self.advance(100_000)
            self.respond_to_probes()

    def respond_to_probes(self) -> None:
        batches = self.unanswered.get((2, False), deque())
        while batches and not entries_of(batches[0]):
            response = answers_payload(number_of(batches.popleft()), [])
            self.env.links[2].on_responses(response, self.env.now)

    def deliver(self) -> None:
        """Let member 2 accept the hints that were sent to it, and sync them to disk."""
        self.accepts(2)
        self.marks(2)
        self.advance(STEP_US)


@pytest.mark.parametrize("swallowed", [True, False])
def test_hints_are_offered_again_on_a_new_control_connection(swallowed: bool) -> None:
    """The previous offer either had no connection, or was lost in a network partition."""
    scenario = HandoffScenario()
    if not swallowed:
        scenario.env.unreachable[2] = None
    scenario.connect(2)
    scenario.advance(STEP_US)
    assert any(isinstance(message, HandoffOffer) for _, message in scenario.env.sent) is swallowed
    scenario.env.sent.clear()
    scenario.env.unreachable.clear()
    scenario.node.on_control_open(2)
    scenario.advance(STEP_US)
    assert any(isinstance(message, HandoffOffer) for _, message in scenario.env.sent)
    scenario.credit(100)
    assert len(scenario.sent()) == 1


def test_handoff_sends_only_the_initial_window_until_the_owner_allows_more() -> None:
    scenario = HandoffScenario(hints=20)
    scenario.connect(2)
    scenario.advance(STEP_US)
    assert scenario.sent() == scenario.keys[: handoff.INITIAL_CREDIT_ENTRIES]
    scenario.credit(100)
    assert scenario.sent() == scenario.keys


def test_handoff_resumes_when_unresponsive_owner_responds_on_the_same_connection() -> None:
    scenario = HandoffScenario().reconnect_owner()
    scenario.deliver()
    link = scenario.env.links[2]
    link.probe()
    scenario.advance(2 * UNRESPONSIVE_AFTER.us + STEP_US)
    assert link.state < OVERDUE
    assert scenario.keep(scenario.hinted[0]) == OK
    scenario.credit(100)
    assert scenario.sent() == []
    scenario.respond_to_probes()
    scenario.advance(STEP_US)
    assert scenario.sent() == scenario.keys


def test_hint_updated_during_delivery_is_sent_again() -> None:
    scenario = HandoffScenario().reconnect_owner()
    assert len(scenario.sent()) == 1
    assert scenario.keep(scenario.hinted[0], PEN) == OK
    scenario.deliver()
    assert scenario.hints.count == 1
    assert scenario.sent() == scenario.keys
    scenario.deliver()
    assert scenario.hints.count == 0


def test_handoff_backs_off_while_owner_cannot_write() -> None:
    scenario = HandoffScenario().reconnect_owner()
    scenario.answers(2, (UNWRITABLE, b"full"))
    scenario.advance(50_000)
    assert scenario.sent() == []
    scenario.advance(600_000)
    assert len(scenario.sent()) == 1
    scenario.answers(2, (UNWRITABLE, b"full"))
    scenario.advance(150_000)
    assert scenario.sent() == []
    assert scenario.env.counters.hints_put_off == 2


def test_hint_rejected_by_owner_does_not_block_other_hints() -> None:
    scenario = HandoffScenario(hints=2).reconnect_owner(entries=1)
    scenario.answers(2, (NOT_ASSIGNED, b"the table has been dropped"))
    scenario.pass_time(1_000_000)
    scenario.credit(1)
    assert scenario.sent() == scenario.keys[1:]
    scenario.deliver()
    assert scenario.hints.count == 1
    scenario.pass_time(12_000_000)
    scenario.credit(1)
    assert scenario.sent() == scenario.keys[:1], "the rejected hint is retried later"


@pytest.mark.parametrize("end", ["mark", "loss"])
def test_late_ack_or_disconnect_does_not_affect_a_completed_delivery(
    end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For an owner without a disk, the first ack completes the delivery of a hint."""
    monkeypatch.setattr(handoff, "INITIAL_CREDIT_ENTRIES", 1)
    scenario = HandoffScenario(hints=2)
    scenario.node.peer_features.volatile[2] = True
    scenario.reconnect_owner(entries=1)
    scenario.accepts(2)
    assert scenario.hints.count == 1
    recipient = scenario.node.handoff._recipients[2]
    if end == "mark":
        scenario.marks(2)
        assert recipient.credit_until > scenario.env.now, "the credit is still valid"
    else:
        scenario.disconnect(2)
    assert scenario.hints.count == 1
    assert recipient.bytes >= 0
    assert scenario.env.counters.hints_handed == 1


def test_hints_of_dropped_tables_are_discarded_without_being_sent() -> None:
    scenario = HandoffScenario(hints=2)
    scenario.node.registry.dropped_ids[scenario.keys[0][17:25]] = None
    scenario.reconnect_owner()
    assert scenario.hints.count == 0
    assert scenario.sent() == []


# The receiving side.


def test_receiver_divides_its_handoff_capacity_among_the_senders() -> None:
    harness = OneNode(count=5).connect()
    first = harness.node.on_control(2, HandoffOffer(10, 1_000))
    assert first == HandoffCredit(handoff.CREDIT_ENTRIES, handoff.CREDIT_BYTES)
    second = harness.node.on_control(3, HandoffOffer(10, 1_000))
    assert second == HandoffCredit(handoff.CREDIT_ENTRIES // 2, handoff.CREDIT_BYTES // 2)
    harness.advance(HINT_CREDIT.us + 1)
    assert harness.node.on_control(3, HandoffOffer(10, 1_000)) == first


def charged(harness: OneNode) -> int:
    return harness.node.background._charged


def test_receiving_hints_uses_up_the_receivers_background_work_budget() -> None:
    harness = OneNode(count=5).connect()
    harness.node.on_control(2, HandoffOffer(1_000, 1_000))
    assert charged(harness) == 0, "no hint has been received yet"
    harness.advance(1_000_000)
    harness.node.on_control(2, HandoffOffer(300, 1_000))
    assert charged(harness) == 700 * RECORD_RECEIVED
    harness.advance(1_000_000)
    harness.node.on_control(2, HandoffOffer(310, 1_000))  # The number of hints has grown.
    assert charged(harness) == 700 * RECORD_RECEIVED
    harness.advance(1_000_000)
    harness.node.on_control(2, HandoffOffer(0, 0))
    assert charged(harness) == 1_010 * RECORD_RECEIVED
    harness.node.on_control(2, HandoffOffer(5, 1_000))
    assert charged(harness) == 1_010 * RECORD_RECEIVED, "a new offer is not charged"


@pytest.mark.parametrize("offerers", [(2,), (2, 3, 4, 5)])
def test_implausibly_large_handoff_offer_cannot_starve_background_work(
    offerers: tuple[int, ...],
) -> None:
    harness = OneNode(count=5).connect()
    for entries in (1 << 60, 0):
        for member in offerers:
            harness.node.on_control(member, HandoffOffer(entries, 1_000))
        harness.advance(1_000_000)
    share = harness.config.background_share_max_percent
    half = 1_000_000 * share // 100 // 2
    # The charge for the first sender. The share grows as the other senders finish.
    first = half // len(offerers)
    most = sum(half // left for left in range(1, len(offerers) + 1))
    assert first <= charged(harness) <= most
    before = charged(harness)
    harness.node.on_control(2, HandoffOffer(-5, -5))
    assert charged(harness) == before


class MovingPartition:
    """Member 1 has hints for member 2 in a partition that moves to other owners."""

    def __init__(self, hints: int, owners: tuple[int, ...], fallbacks: tuple[int, ...]) -> None:
        self.harness = OneNode(count=6, n=len(owners))
        self.partition = self.harness.partition_of()
        self.reassign(owners=owners, fallbacks=fallbacks)
        names = (b"%d" % number for number in count())
        here = (name for name in names if self.harness.partition_of(name) == self.partition)
        self.keys = [self.harness.key(name) for name in islice(here, hints)]
        for key in self.keys:
            assert (
                self.harness.node.hints.keep_hint(
                    key, 2, 1, 0, encode_stored_record(NO_LOCAL_DOT, b"any", BOOK)
                )
                == OK
            )

    def reassign(self, **changes: Any) -> None:
        topology = with_entry(self.harness.node.ring.topology, self.partition, **changes)
        self.harness.learn(topology)

    def owners(self) -> set[tuple[int, ...]]:
        hints = [self.harness.node.hints.hint(key) for key in self.keys]
        return {hint.owners for hint in hints if hint is not None}


def test_hint_becomes_a_record_when_its_node_becomes_the_only_owner() -> None:
    """The original owner is lost, so the hint is the only remaining record of the write."""
    scenario = MovingPartition(3, (2,), (1, 3, 4))
    scenario.reassign(owners=(1,), fallbacks=(3, 4, 5))
    scenario.harness.advance(10 * STEP_US)
    assert scenario.harness.node.hints.count == 0
    stored_records = [scenario.harness.store.get(key) for key in scenario.keys]
    assert [record_of(stored or b"") for stored in stored_records] == [BOOK] * 3


def test_hints_for_former_owners_are_readdressed_to_current_owners_after_restart() -> None:
    scenario = MovingPartition(3, (2, 3, 4), (1, 5, 6))
    scenario.reassign(owners=(3, 4, 5), fallbacks=(1, 6), keepers=(2,))
    scenario.harness.sync()
    scenario.harness.ring.apply_topology(scenario.harness.node.ring.topology)
    scenario.harness.restart(clean=False)
    assert scenario.owners() == {(2,)}
    scenario.harness.advance(10 * STEP_US)
    assert scenario.owners() == {(3, 4, 5)}

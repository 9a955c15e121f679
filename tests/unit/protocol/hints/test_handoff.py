"""Tests hinted handoff: flow control by credit, oldest hints first, and removal after delivery."""

from collections import deque
from itertools import count, islice
from typing import Any

import pytest

from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record, record_of
from kvorum.protocol.background_scheduler import RECORD_RECEIVED
from kvorum.protocol.hints import handoff
from kvorum.wire.batch_client import NOT_ASSIGNED, OK, UNRESPONSIVE_AFTER_US, UNWRITABLE
from kvorum.wire.messages.handoff import HandoffCredit, HandoffOffer
from tests.support.fakes.hints import Keeper
from tests.support.fakes.recording import OneNode, answers_payload, entries_of, number_of
from tests.support.members import with_entry
from tests.support.records import BOOK, PEN

STEP = 20_000


class Story(Keeper):
    """A node with hints for member 2, which is initially unavailable."""

    @property
    def keys(self) -> list[bytes]:
        return [self.key(name) for name in self.hinted]

    def back(self, entries: int = 100, size: int = 1 << 20) -> "Story":
        """Reconnect member 2 and let it grant credit."""
        self.connect(2)
        self.advance(STEP)
        self.credit(entries, size)
        return self

    def credit(self, entries: int, size: int = 1 << 20) -> None:
        assert self.node.on_control(2, HandoffCredit(entries, size)) is None
        self.advance(STEP)

    def sent(self) -> list[bytes]:
        return [entry.key for entry in self.asked(2)]

    def pass_time(self, microseconds: int) -> None:
        """Advance the clock while member 2 responds to probes but to no other requests."""
        for _ in range(microseconds // 100_000):
            self.advance(100_000)
            self.answers_probes()

    def answers_probes(self) -> None:
        batches = self.unanswered.get((2, False), deque())
        while batches and not entries_of(batches[0]):
            answer = answers_payload(number_of(batches.popleft()), [])
            self.env.links[2].on_responses(answer, self.env.now)

    def deliver(self) -> None:
        """Let member 2 accept the hints that were sent to it, and sync them to disk."""
        self.accepts(2)
        self.marks(2)
        self.advance(STEP)


@pytest.mark.parametrize("swallowed", [True, False])
def test_hints_are_offered_anew_on_a_new_control_connection(swallowed: bool) -> None:
    """The previous offer either had no connection, or was lost in a network partition."""
    story = Story()
    if not swallowed:
        story.env.unreachable[2] = None
    story.connect(2)
    story.advance(STEP)
    assert any(isinstance(message, HandoffOffer) for _, message in story.env.sent) is swallowed
    story.env.sent.clear()
    story.env.unreachable.clear()
    story.node.on_control_open(2)
    story.advance(STEP)
    assert any(isinstance(message, HandoffOffer) for _, message in story.env.sent)
    story.credit(100)
    assert len(story.sent()) == 1


def test_a_few_hints_go_ahead_of_the_credit_and_the_others_wait_for_it() -> None:
    story = Story(hints=20)
    story.connect(2)
    story.advance(STEP)
    assert story.sent() == story.keys[: handoff.INITIAL_CREDIT_ENTRIES]
    story.credit(100)
    assert story.sent() == story.keys


def test_hints_go_home_as_soon_as_their_owner_speaks_again_on_the_old_connection() -> None:
    story = Story().back()
    story.deliver()
    link = story.env.links[2]
    link.probe()
    story.advance(2 * UNRESPONSIVE_AFTER_US + STEP)
    assert not link.alive
    assert story.keep(story.hinted[0]) == OK
    story.credit(100)
    assert story.sent() == []
    story.answers_probes()
    story.advance(STEP)
    assert story.sent() == story.keys


def test_a_hint_that_has_grown_since_it_was_sent_is_sent_again() -> None:
    story = Story().back()
    assert len(story.sent()) == 1
    assert story.keep(story.hinted[0], PEN) == OK
    story.deliver()
    assert story.hints.count == 1
    assert story.sent() == story.keys
    story.deliver()
    assert story.hints.count == 0


def test_an_owner_that_cannot_write_is_asked_after_pauses_that_double() -> None:
    story = Story().back()
    story.answers(2, (UNWRITABLE, b"full"))
    story.advance(50_000)
    assert story.sent() == []
    story.advance(600_000)
    assert len(story.sent()) == 1
    story.answers(2, (UNWRITABLE, b"full"))
    story.advance(150_000)
    assert story.sent() == []
    assert story.env.counters.hints_put_off == 2


def test_a_key_that_the_owner_will_not_have_holds_nobody_up() -> None:
    story = Story(hints=2).back(entries=1)
    story.answers(2, (NOT_ASSIGNED, b"the table has been dropped"))
    story.pass_time(1_000_000)
    story.credit(1)
    assert story.sent() == story.keys[1:]
    story.deliver()
    assert story.hints.count == 1
    story.pass_time(12_000_000)
    story.credit(1)
    assert story.sent() == story.keys[:1], "it is tried again after a while"


@pytest.mark.parametrize("end", ["mark", "loss"])
def test_what_comes_after_a_delivery_changes_nothing(
    end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For an owner without a disk, the first ack completes the delivery of a hint."""
    monkeypatch.setattr(handoff, "INITIAL_CREDIT_ENTRIES", 1)
    story = Story(hints=2)
    story.node.peer_features.volatile[2] = True
    story.back(entries=1)
    story.accepts(2)
    assert story.hints.count == 1
    recipient = story.node.handoff._recipients[2]
    if end == "mark":
        story.marks(2)
        assert recipient.credit_until > story.env.now, "no reason to ask for credit anew"
    else:
        story.disconnect(2)
    assert story.hints.count == 1
    assert recipient.bytes >= 0
    assert story.env.counters.hints_handed == 1


def test_hints_of_dropped_tables_are_let_go_and_damaged_ones_given_up() -> None:
    story = Story(hints=2)
    story.node.registry.dropped_ids[story.keys[0][17:25]] = None
    story.back()
    assert story.hints.count == 0
    assert story.sent() == []


# The receiving side.


def test_credit_is_shared_among_all_who_offer() -> None:
    one = OneNode(count=5).connect()
    first = one.node.on_control(2, HandoffOffer(10, 1_000))
    assert first == HandoffCredit(handoff.CREDIT_ENTRIES, handoff.CREDIT_BYTES)
    second = one.node.on_control(3, HandoffOffer(10, 1_000))
    assert second == HandoffCredit(handoff.CREDIT_ENTRIES // 2, handoff.CREDIT_BYTES // 2)
    one.advance(handoff.CREDIT_LIFETIME_US + 1)
    assert one.node.on_control(3, HandoffOffer(10, 1_000)) == first


def charged(one: OneNode) -> int:
    return one.node.background._charged


def test_what_was_taken_since_the_last_offer_counts_as_background_work_of_the_taker() -> None:
    one = OneNode(count=5).connect()
    one.node.on_control(2, HandoffOffer(1_000, 1_000))
    assert charged(one) == 0, "nothing has come yet"
    one.advance(1_000_000)
    one.node.on_control(2, HandoffOffer(300, 1_000))
    assert charged(one) == 700 * RECORD_RECEIVED
    one.advance(1_000_000)
    one.node.on_control(2, HandoffOffer(310, 1_000))  # The number of hints has grown.
    assert charged(one) == 700 * RECORD_RECEIVED
    one.advance(1_000_000)
    one.node.on_control(2, HandoffOffer(0, 0))
    assert charged(one) == 1_010 * RECORD_RECEIVED
    one.node.on_control(2, HandoffOffer(5, 1_000))
    assert charged(one) == 1_010 * RECORD_RECEIVED, "what it says now is another story"


@pytest.mark.parametrize("offerers", [(2,), (2, 3, 4, 5)])
def test_a_wrong_word_charges_no_more_than_the_time_is_worth(offerers: tuple[int, ...]) -> None:
    one = OneNode(count=5).connect()
    for entries in (1 << 60, 0):
        for member in offerers:
            one.node.on_control(member, HandoffOffer(entries, 1_000))
        one.advance(1_000_000)
    share = one.config.background_share_max_percent
    half = 1_000_000 * share // 100 // 2
    # The charge for the first sender. The share grows as the other senders finish.
    first = half // len(offerers)
    most = sum(half // left for left in range(1, len(offerers) + 1))
    assert first <= charged(one) <= most
    before = charged(one)
    one.node.on_control(2, HandoffOffer(-5, -5))
    assert charged(one) == before


class Moving:
    """Member 1 has hints for member 2 in a partition that moves to other owners."""

    def __init__(self, hints: int, owners: tuple[int, ...], fallbacks: tuple[int, ...]) -> None:
        self.one = OneNode(count=6, n=len(owners))
        self.partition = self.one.partition_of()
        self.follow(owners=owners, fallbacks=fallbacks)
        names = (b"%d" % number for number in count())
        here = (name for name in names if self.one.partition_of(name) == self.partition)
        self.keys = [self.one.key(name) for name in islice(here, hints)]
        for key in self.keys:
            assert (
                self.one.node.hints.keep_hint(
                    key, 2, 1, 0, encode_stored_record(NO_LOCAL_DOT, b"any", BOOK)
                )
                == OK
            )

    def follow(self, **changes: Any) -> None:
        topology = with_entry(self.one.node.ring.topology, self.partition, **changes)
        self.one.learn(topology)

    def owners(self) -> set[tuple[int, ...]]:
        hints = [self.one.node.hints.hint(key) for key in self.keys]
        return {hint.owners for hint in hints if hint is not None}


def test_whoever_comes_to_own_a_key_alone_keeps_its_hint_as_the_record() -> None:
    """The original owner is lost, so the hint is the only remaining record of the write."""
    story = Moving(3, (2,), (1, 3, 4))
    story.follow(owners=(1,), fallbacks=(3, 4, 5))
    story.one.advance(10 * STEP)
    assert story.one.node.hints.count == 0
    held = [story.one.store.get(key) for key in story.keys]
    assert [record_of(copy or b"") for copy in held] == [BOOK] * 3


def test_after_a_start_hints_for_former_owners_are_found_and_go_to_the_present_ones() -> None:
    story = Moving(3, (2, 3, 4), (1, 5, 6))
    story.follow(owners=(3, 4, 5), fallbacks=(1, 6), keepers=(2,))
    story.one.sync()
    story.one.ring.apply_topology(story.one.node.ring.topology)
    story.one.restart(clean=False)
    assert story.owners() == {(2,)}
    story.one.advance(10 * STEP)
    assert story.owners() == {(3, 4, 5)}

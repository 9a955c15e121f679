"""Tests that records of stale replicas are set aside gradually, and kept until discarded."""

import pytest

from kvorum.base.durations import REAP_REPORT_WAIT
from kvorum.errors import BAD_REQUEST
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.hint import Hint
from kvorum.model.records.record import Value, first_record, record_digest, split_values
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.health.stale_copies import StaleCopies
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION, NOT_READY
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.protocol.timers import RETRY_PAUSE_US
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.reaping import GenerationStates
from kvorum.wire.messages.stale_copies import (
    ASIDE_PAGE_MAX,
    AsideAnswer,
    AsideDiscard,
    AsideDiscarded,
    AsideQuery,
    CopyAside,
)
from tests.support.fakes.recording import OneNode, generation_of
from tests.support.records import dot, value


def stored(name: bytes, store: int = 8, data: bytes = b"book") -> bytes:
    return encode_stored_record(NO_LOCAL_DOT, name, first_record(value(dot(store, 1), data)))


def values_of(record: bytes) -> list[bytes]:
    return sorted(Value(packed).data for packed in split_values(record))


class StaleScenario:
    """A node with helpers to set records aside, list them and discard them."""

    def __init__(self) -> None:
        self.harness = OneNode()

    @property
    def aside(self) -> StaleCopies:
        return self.harness.node.stale_copies

    def set_aside(self, *names: bytes, data: bytes = b"book") -> "StaleScenario":
        self.aside.set_aside([(self.harness.key(name), stored(name, data=data)) for name in names])
        return self

    def page(self, start: bytes = b"", limit: int = ASIDE_PAGE_MAX) -> list[CopyAside]:
        response = self.harness.answer_to(AsideQuery(5, start, limit), AsideAnswer)
        assert response.request == 5
        return response.copies

    def pages(self, limit: int) -> list[list[CopyAside]]:
        pages = []
        start = b""
        while page := self.page(start, limit):
            pages.append(page)
            start = page[-1].key + b"\0"
        return pages

    def discard(self, *copies: tuple[bytes, bytes]) -> int:
        response = self.harness.answer_to(AsideDiscard(6, list(copies)), AsideDiscarded)
        assert response.request == 6
        return response.count

    def refusal(self, request: AsideQuery | AsideDiscard) -> tuple[int, str]:
        response = self.harness.answer_to(request, ControlRefused)
        return response.code, response.text


def key_and_digest(copy: CopyAside) -> tuple[bytes, bytes]:
    return copy.key, record_digest(copy.record)


def test_quarantined_hint_lists_its_intended_owners() -> None:
    scenario = StaleScenario().set_aside(b"own")
    hint = Hint(2, 1, 7, (2, 3), stored(b"hinted"))
    position = SPACE_HINTS + scenario.harness.key(b"hinted")[1:]
    scenario.aside.set_aside([(position, hint.encode())])
    plain_record, hinted_record = scenario.page()
    assert (plain_record.key[:1], plain_record.hint_for) == (SPACE_RECORDS, [])
    assert (hinted_record.key, hinted_record.partition_key, hinted_record.hint_for) == (
        position,
        b"hinted",
        [2, 3],
    )
    assert scenario.discard(key_and_digest(hinted_record)) == 1
    assert scenario.page() == [plain_record]


def test_key_that_is_quarantined_twice_keeps_the_values_of_both_records() -> None:
    scenario = StaleScenario()
    key = scenario.harness.key(b"k")
    hinted = SPACE_HINTS + key[1:]
    first, second = stored(b"k", 8, b"book"), stored(b"k", 9, b"pen")
    for stored_record, owner in ((first, 2), (second, 3)):
        scenario.aside.set_aside(
            [(key, stored_record), (hinted, Hint(1, 1, 7, (owner,), stored_record).encode())]
        )
    plain_record, hinted_record = scenario.page()
    assert values_of(plain_record.record) == values_of(hinted_record.record) == [b"book", b"pen"]
    assert hinted_record.hint_for == [2, 3]
    assert scenario.aside.count == 2


def test_discarding_quarantined_records_removes_only_those_whose_digest_matches() -> None:
    scenario = StaleScenario().set_aside(b"one", b"two")
    first, second = scenario.page()
    assert scenario.discard(key_and_digest(first), (second.key, b"of another one"), (b"", b"")) == 1
    assert scenario.discard(key_and_digest(first)) == 0
    scenario.harness.sync()
    scenario.harness.restart(clean=False)
    assert scenario.aside.count == 1
    assert scenario.page() == [second]


@pytest.mark.parametrize("limit", [0, ASIDE_PAGE_MAX + 1])
def test_listing_with_out_of_range_page_size_is_refused(limit: int) -> None:
    code, text = StaleScenario().refusal(AsideQuery(5, b"", limit))
    assert code == BAD_REQUEST
    assert "must be between 1 and 256" in text


def test_discard_request_with_too_many_records_is_refused() -> None:
    scenario = StaleScenario().set_aside(b"k")
    (copy,) = scenario.page()
    code, _ = scenario.refusal(AsideDiscard(6, [key_and_digest(copy)] * (ASIDE_PAGE_MAX + 1)))
    assert code == BAD_REQUEST
    assert scenario.page() == [copy]


FIFTH = make_generation(5, 2)
SIXTH = make_generation(6, 2)
SECOND = 1_000_000


def node_with_records(count: int) -> OneNode:
    harness = OneNode()
    for number in range(count):
        harness.hold(b"k%d" % number)
    harness.sync()
    return harness


def test_stale_replicas_are_quarantined_a_few_records_at_a_time() -> None:
    """This happens, for example, after a disk is restored from a snapshot."""
    harness = node_with_records(40 * ROWS_MAX)
    everything = [(partition, SIXTH, FIFTH) for partition in range(harness.ring.partitions)]
    harness.node.on_control(2, GenerationStates(everything))
    counters = harness.env.counters
    moved = []
    while counters.partitions_set_aside < harness.ring.partitions:
        before = counters.records_set_aside
        harness.env.now = harness.node.next_deadline()
        harness.node.advance()
        harness.end_turn()
        moved.append(counters.records_set_aside - before)
    assert sum(moved) == 40 * ROWS_MAX == harness.node.stale_copies.count
    assert max(moved) <= ROWS_MAX
    assert all(
        harness.node.reap_generations.known(partition) == SIXTH for partition, *_ in everything
    )


def test_more_stale_replicas_do_not_cause_more_retries_on_a_failed_engine() -> None:
    harness = node_with_records(10)
    scans = 0

    def fails(*arguments: object) -> list[tuple[bytes, bytes]]:
        nonlocal scans
        scans += 1
        raise EngineFailed("a bad disk")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(harness.store, "scan", fails)
        for partition in range(harness.ring.partitions):
            harness.node.on_control(2, GenerationStates([(partition, SIXTH, FIFTH)]))
            harness.advance(1_000)
        harness.advance(10 * RETRY_PAUSE_US)
    assert 2 <= scans <= 12
    harness.advance(SECOND)
    assert harness.node.stale_copies.count == 10


def rolled_back(full: bool) -> tuple[OneNode, int]:
    """Return a crashed and restarted node with a record that the other owners have reaped."""
    harness = OneNode()
    harness.put(value=b"deleted since", w=1)
    harness.sync()
    harness._adopts = False
    harness.restart(clean=False)
    if full:
        harness.disk.free_bytes = 0
        harness.store.put(b"\0x", b"x")
        assert not harness.store.end_turn()
    return harness, harness.partition_of()


def test_stale_replica_is_not_served_even_if_a_full_disk_prevents_its_quarantine() -> None:
    """The node cannot store the new generation, but must not treat the replica as verified."""
    harness, partition = rolled_back(full=True)
    harness.node.on_control(2, GenerationStates([(partition, SIXTH, FIFTH)]))
    assert generation_of(harness.node, harness.key()) == NOT_READY
    end_turn, harness.end_turn = harness.end_turn, lambda: harness
    harness.advance(3 * SECOND)
    assert generation_of(harness.node, harness.key()) == NOT_READY
    harness.disk.free_bytes = 1 << 30
    harness.end_turn = end_turn
    harness.end_turn()
    harness.advance(3 * SECOND)
    assert generation_of(harness.node, harness.key()) == SIXTH
    assert harness.node.stale_copies.count == 1


def test_data_from_an_older_release_is_treated_as_never_having_purged_tombstones() -> None:
    harness = node_with_records(1)
    harness.store.delete(b"\0unadopted")
    harness.sync()
    harness._adopts = False
    harness.restart()
    assert harness.node.partitions.initializing == {}
    harness.advance(REAP_REPORT_WAIT.us)
    assert generation_of(harness.node, harness.key()) == FIRST_GENERATION

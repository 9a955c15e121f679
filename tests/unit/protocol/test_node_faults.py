"""Tests a node whose write-ahead log cannot be written, or whose wall clock jumps."""

import pytest

from kvorum.client.results import Stored
from kvorum.errors import OVERLOADED
from tests.support.fakes.recording import OneNode

HOUR = 3_600_000_000
SECOND = 1_000_000


def with_full_disk() -> OneNode:
    """Return a node that has just failed to append a put to its write-ahead log."""
    harness = OneNode().connect()
    harness.put()
    harness.disk.free_bytes = 0
    assert not harness.store.end_turn()
    harness.node.when_durable.on_log_refused()
    # Free the space so that the harness can end iterations. Nothing is synced yet.
    harness.disk.free_bytes = 1 << 30
    return harness


def test_local_write_does_not_count_toward_the_quorum_if_logging_it_failed() -> None:
    harness = with_full_disk()
    harness.accepts(2)
    harness.marks(2)
    assert harness.client.take() == [], "the unlogged local write must not count"
    harness.accepts(3)
    stored = harness.client.stored()
    assert sorted(ack.member for ack in stored.acks) == [2, 3]


def test_write_logged_before_a_log_failure_still_counts_toward_the_quorum() -> None:
    harness = OneNode().connect()
    harness.put(b"early")
    harness.end_turn()
    harness.put(b"late")
    harness.disk.free_bytes = 0
    assert not harness.store.end_turn()
    harness.node.when_durable.on_log_refused()
    harness.disk.free_bytes = 1 << 30
    harness.accepts(2)
    harness.marks(2)
    ((number, outcome),) = harness.client.outcomes()
    assert number == 1
    assert isinstance(outcome, Stored)


def with_lww_table() -> tuple[OneNode, bytes]:
    """Return a node that knows its peers' clocks, and the id of a last-write-wins table."""
    harness = OneNode()
    for member in (2, 3):
        harness.node.peer_clocks.on_response(member, harness.env.now, harness.env.wall)
    table_id = harness.create("newest", resolution="lww", durability="none", w=1)
    harness.sync()
    harness.advance(2 * SECOND)
    harness.sync()
    harness.client.take()
    return harness, table_id


@pytest.mark.parametrize("step", [HOUR, -HOUR])
def test_last_write_wins_puts_are_refused_until_a_clock_jump_is_corrected(step: int) -> None:
    harness, table = with_lww_table()
    harness.put(table=table)
    harness.client.stored()
    harness.env.wall += step
    harness.node.peer_clocks.on_response(2, harness.env.now, harness.env.wall - step)
    harness.put(b"bob", table=table)
    refusal = harness.client.refused()
    assert refusal.code == OVERLOADED
    assert "clock differs too much from its peers" in refusal.text
    assert harness.env.counters.clock_refusals == 1
    last = harness.node.clock.last
    # Tables that do not resolve conflicts by timestamp still accept puts.
    harness.put(b"carol", durability=0, w=1)
    harness.client.stored()
    assert harness.node.clock.last == last, "the hybrid clock must not advance"
    harness.env.wall -= step
    harness.put(b"bob", table=table)
    harness.client.stored()
    assert harness.node.clock.last <= harness.env.wall + SECOND


def test_last_write_wins_key_stays_writable_after_a_fast_clock_is_corrected() -> None:
    """Otherwise each key would accept one put with the future timestamp and refuse the next."""
    harness = OneNode(count=1, n=1, durable=False)
    table = harness.create("clocked", resolution="lww")
    harness.env.wall += HOUR
    harness.advance(SECOND)
    harness.client.take()
    harness.put(table=table, durability=0)
    harness.env.wall -= HOUR
    harness.advance(SECOND)
    context = b""
    for _ in range(3):
        harness.put(table=table, durability=0)
        harness.put(table=table, durability=0, context=context)
        outcomes = [outcome for _, outcome in harness.client.outcomes()]
        assert all(isinstance(outcome, Stored) for outcome in outcomes), outcomes
        assert isinstance(outcomes[-1], Stored)
        context = outcomes[-1].context

"""Tests a node whose write-ahead log cannot be written, or whose wall clock jumps."""

import pytest

from kvorum.client.results import Stored
from kvorum.errors import OVERLOADED
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.wire.messages import TableAnswer, TableCreate
from tests.support.fakes.recording import OneNode

HOUR = 3_600_000_000
SECOND = 1_000_000


def with_full_disk() -> OneNode:
    """Return a node that has just failed to append a put to its write-ahead log."""
    one = OneNode().connect()
    one.put()
    one.disk.free_bytes = 0
    assert not one.store.end_turn()
    one.node.when_durable.on_log_refused()
    # Free the space so that the harness can end iterations. Nothing is synced yet.
    one.disk.free_bytes = 1 << 30
    return one


def test_local_write_does_not_count_toward_w_if_its_wal_append_failed() -> None:
    one = with_full_disk()
    one.accepts(2)
    one.marks(2)
    assert one.client.take() == [], "one other owner and a write that no log has are not two"
    one.accepts(3)
    stored = one.client.stored()
    assert sorted(ack.member for ack in stored.acks) == [2, 3]


def test_write_logged_before_a_wal_failure_still_counts_toward_w() -> None:
    one = OneNode().connect()
    one.put(b"early")
    one.end_turn()
    one.put(b"late")
    one.disk.free_bytes = 0
    assert not one.store.end_turn()
    one.node.when_durable.on_log_refused()
    one.disk.free_bytes = 1 << 30
    one.accepts(2)
    one.marks(2)
    ((number, outcome),) = one.client.outcomes()
    assert number == 1
    assert isinstance(outcome, Stored)


def with_lww_table() -> tuple[OneNode, bytes]:
    """Return a node that knows its peers' clocks, and the id of a last-write-wins table."""
    one = OneNode()
    for member in (2, 3):
        one.node.clocks.on_response(member, one.env.now, one.env.wall)
    one.question(TableCreate(1, "newest", resolution="lww", durability="none", w=1))
    one.sync()
    one.advance(2 * SECOND)
    one.sync()
    response = one.client.message(TableAnswer)
    assert response.tables[0].name != DEFAULT_TABLE
    return one, response.tables[0].id


@pytest.mark.parametrize("step", [HOUR, -HOUR])
def test_lww_puts_are_refused_after_a_clock_jump_until_it_is_corrected(step: int) -> None:
    one, table = with_lww_table()
    one.put(table=table)
    one.client.stored()
    one.env.wall += step
    one.node.clocks.on_response(2, one.env.now, one.env.wall - step)
    one.put(b"bob", table=table)
    refusal = one.client.refused()
    assert refusal.code == OVERLOADED
    assert "clock differs too much from its peers" in refusal.text
    assert one.env.counters.clock_refusals == 1
    last = one.node.clock.last
    # Tables that do not resolve conflicts by timestamp still accept puts.
    one.put(b"carol", durability=0, w=1)
    one.client.stored()
    assert one.node.clock.last == last, "and draws the clock nowhere."
    one.env.wall -= step
    one.put(b"bob", table=table)
    one.client.stored()
    assert one.node.clock.last <= one.env.wall + SECOND


def test_lww_key_stays_writable_after_a_fast_clock_is_corrected() -> None:
    """Otherwise each key would accept one put with the future timestamp and refuse the next."""
    one = OneNode(count=1, n=1, durable=False)
    table = one.create("clocked", resolution="lww")
    one.env.wall += HOUR
    one.advance(SECOND)
    one.client.take()
    one.put(table=table, durability=0)
    one.env.wall -= HOUR
    one.advance(SECOND)
    context = b""
    for _ in range(3):
        one.put(table=table, durability=0)
        one.put(table=table, durability=0, context=context)
        outcomes = [outcome for _, outcome in one.client.outcomes()]
        assert all(isinstance(outcome, Stored) for outcome in outcomes), outcomes
        assert isinstance(outcomes[-1], Stored)
        context = outcomes[-1].context

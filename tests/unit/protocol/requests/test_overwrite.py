"""Tests puts, deletes and touches that first read the key and then replace the values found."""

import pytest

from kvorum.client.results import Found, Stored
from kvorum.config import NodeConfig
from kvorum.errors import OVERLOADED, QUORUM_NOT_MET, TOO_MANY_SIBLINGS
from kvorum.model.records.record import lww_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.batch_client import OK, OP_GET
from kvorum.wire.client_frames import ANY_VALUE, READ_FIRST, TOMBSTONE, TOUCH
from tests.support import records
from tests.support.fakes.recording import OneNode, RecordingPort, Refusal, a_record
from tests.support.fakes.wired_nodes import Cluster

NONE = 0
DELETE = TOMBSTONE | READ_FIRST


def outcome(one: OneNode) -> object:
    return one.client.outcome()


def test_values_that_wait_for_their_reads_are_bounded() -> None:
    config = NodeConfig(overlay_bytes_max=1 << 17, flush_bytes=1 << 16)
    one = OneNode(config=config).connect()
    for key in (b"a", b"b"):
        one.put(key, bytes(70_000), flags=READ_FIRST, w=1, durability=NONE)
    refusal = outcome(one)
    assert isinstance(refusal, Refusal)
    assert refusal.code == OVERLOADED
    one.answers(asked_for_a_read(one), OK)
    assert isinstance(outcome(one), Stored)
    one.put(b"b", bytes(70_000), flags=READ_FIRST, w=1, durability=NONE)
    assert one.client.in_flight == 1


def test_a_delete_whose_read_fails_is_refused_and_has_written_nothing() -> None:
    one = OneNode().connect()
    one.put(value=b"", flags=DELETE)
    assert one.client.in_flight == 1
    one.advance(5_010_000)
    refusal = outcome(one)
    assert isinstance(refusal, Refusal)
    assert refusal.code == QUORUM_NOT_MET
    assert refusal.text.endswith("responded); nothing was written")
    assert one.client.in_flight == 0
    assert one.store.get(one.key()) is None
    assert one.env.counters.puts_refused == 1


def asked_for_a_read(one: OneNode) -> int:
    (member,) = [
        member for member in one.others if any(each.op == OP_GET for each in one.asked(member))
    ]
    return member


def test_a_delete_that_arrives_twice_while_it_reads_writes_once() -> None:
    one = OneNode().connect()
    again = RecordingPort()
    one.put(value=b"", flags=DELETE, counter=7, durability=NONE)
    reader = asked_for_a_read(one)
    one.put(value=b"", flags=DELETE, counter=7, durability=NONE, client=again)
    one.answers(reader, OK)
    held = one.store.get(one.key())
    one.end_turn()
    one.answers(reader, OK)
    assert one.store.get(one.key()) == held
    one.accepts(reader)
    again.stored()
    one.client.unknown()
    assert (one.client.in_flight, again.in_flight) == (0, 0)


def test_a_delete_of_what_was_written_far_ahead_of_the_clock_may_be_tried_again() -> None:
    """The node obtained the context itself, so the error must not blame the client's context."""
    one = OneNode().connect()
    table = one.create("newest", resolution="lww", durability="none", w=1)
    one.sync()
    one.client.take()
    one.put(value=b"", flags=DELETE, table=table, w=1)
    ahead = lww_record(records.value(records.dot(8, 1), clock=one.env.wall + 3_600_000_000))
    one.answers(asked_for_a_read(one), a_record(ahead))
    refusal = outcome(one)
    assert isinstance(refusal, Refusal)
    assert refusal.code == OVERLOADED
    assert "too far ahead" in refusal.text


# Touch: setting a new time to live for the existing value.

SECOND = 1_000_000


def touch(one: OneNode, ttl: int, table: bytes = DEFAULT_TABLE_ID) -> None:
    one.put(value=ANY_VALUE, flags=DELETE | TOUCH, ttl=ttl, table=table, durability=NONE)


def found_at(one: OneNode, table: bytes = DEFAULT_TABLE_ID) -> Found:
    one.get(r=1, table=table)
    found = outcome(one)
    assert isinstance(found, Found)
    return found


def tables_of(one: OneNode) -> list[bytes]:
    newest = one.create("newest", resolution="lww", durability="none")
    one.client.message()
    return [DEFAULT_TABLE_ID, newest]


def test_a_touched_value_expires_at_another_time_and_is_else_as_it_was() -> None:
    one = OneNode(count=1, n=1, durable=False)
    for table in tables_of(one):
        one.put(ttl=2 * SECOND, content_type=b"text/plain", table=table, durability=NONE)
        assert isinstance(outcome(one), Stored)
        before = found_at(one, table).siblings[0]
        touch(one, 60 * SECOND, table)
        stored = outcome(one)
        assert isinstance(stored, Stored)
        assert (len(stored.acks), stored.sibling_count) == (1, 0)
        (after,) = found_at(one, table).siblings
        assert (after.value, after.content_type) == (b"book", "text/plain")
        assert after.expiry - before.expiry == 58 * SECOND
        touch(one, 0, table)
        assert isinstance(outcome(one), Stored)
        assert found_at(one, table).siblings[0].expiry == 0, "as the table says"


def test_what_is_not_there_cannot_be_touched_and_several_values_are_merged_first() -> None:
    one = OneNode(count=1, n=1, durable=False)
    for prepare in (
        lambda: None,
        lambda: one.put(ttl=SECOND, durability=NONE),
        lambda: one.put(value=b"", flags=DELETE, durability=NONE),
    ):
        prepare()
        one.env.wall += 2 * SECOND
        one.client.take()
        touch(one, SECOND)
        stored = outcome(one)
        assert isinstance(stored, Stored)
        assert stored.acks == ()
        assert not found_at(one)
    for value in (b"pen", b"ink"):
        one.put(value=value, durability=NONE)
        outcome(one)
    touch(one, SECOND)
    refusal = outcome(one)
    assert isinstance(refusal, Refusal)
    assert (refusal.code, one.client.in_flight) == (TOO_MANY_SIBLINGS, 0)
    assert len(found_at(one).values) == 2


@pytest.mark.parametrize("resolution", ["siblings", "lww"])
def test_a_value_that_is_written_while_another_is_touched_stays_alone(resolution: str) -> None:
    """The rewritten old value must neither become a sibling of the new value nor replace it."""
    cluster = Cluster()
    table = cluster.create("carts", resolution=resolution, durability="none")
    cluster[1].put(table=table)
    cluster.settle()
    stored = outcome(cluster[1])
    assert isinstance(stored, Stored)
    touch(cluster[1], 60 * SECOND, table)  # The read of the touch is still in flight.
    cluster[1].put(value=b"pen", context=stored.context, table=table, w=1)
    cluster.settle()
    cluster[2].get(r=3, table=table)
    cluster.settle()
    found = outcome(cluster[2])
    assert isinstance(found, Found)
    assert found.values == (b"pen",)


def test_of_two_nodes_the_one_that_only_touches_a_value_does_not_undo_a_write() -> None:
    cluster = Cluster()
    table = cluster.create("newest", resolution="lww", durability="none")
    cluster[1].put(table=table, w=3)
    cluster.settle()
    outcome(cluster[1])
    cluster.cut(3)
    cluster[3].env.wall += SECOND
    cluster[3].put(value=b"pen", table=table, w=1)  # No other node receives this write.
    cluster[2].env.wall += 2 * SECOND
    cluster[2].put(
        value=ANY_VALUE,
        flags=DELETE | TOUCH,
        ttl=60 * SECOND,
        table=table,
        w=1,
        durability=NONE,
        client_id=b"client 2",
    )
    cluster.settle()
    # Leave time for hedging, because the read may have gone to the isolated node.
    cluster.advance(SECOND // 5)
    assert isinstance(outcome(cluster[2]), Stored)
    cluster.heal(3)
    cluster.settle()
    cluster[1].get(r=3, table=table)
    cluster.settle()
    found = outcome(cluster[1])
    assert isinstance(found, Found)
    assert found.values == (b"pen",)

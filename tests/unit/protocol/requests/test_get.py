"""Tests the coordination of gets: read repair, expiry, large records and hedging."""

from kvorum.client.results import Found
from kvorum.model.records.merge import encode
from kvorum.model.records.record import lww_record
from kvorum.model.records.stored_record import record_of
from kvorum.wire.batch_client import LATER, OK, OP_GET, USE_LARGE_CONNECTION
from tests.support.fakes.recording import OneNode, a_record
from tests.support.fault_points import HitsAt
from tests.support.records import dot, seen_of_dots, value

NONE = 0
DEADLINE = 5_000_000
NEW = encode(seen_of_dots([dot(1, 1), dot(1, 2)]), {dot(1, 2): value(dot(1, 2))})


def connected() -> OneNode:
    return OneNode().connect()


def found(one: OneNode) -> Found:
    return one.client.found()


def copy(one: OneNode, value_bytes: bytes = b"book") -> bytes:
    """Write a value, let all peers acknowledge it, and return the stored record."""
    one.put(value=value_bytes, durability=NONE, w=1)
    one.client.take()
    for member in one.others:
        large = len(value_bytes) > one.config.large_bytes
        one.answers(member, OK, large=large)
    return record_of(one.store.get(one.key()) or b"")


def test_a_get_whose_client_has_gone_still_mends() -> None:
    one = connected()
    one.get(r=2)
    (first,) = [member for member in one.others if one.asked(member)]
    one.client.closed = True
    one.answers(first, a_record(NEW))
    assert record_of(one.store.get(one.key()) or b"") == NEW
    one.get(r=3, client=one.client)
    one.advance(DEADLINE + 10_000)
    assert one.client.in_flight == 0
    assert one.client.take() == []


def test_values_that_have_expired_are_shown_as_deleted_unless_the_clock_is_off() -> None:
    one = connected()
    one.put(w=1, durability=NONE, ttl=1_000_000)
    one.advance(1_000_001)
    one.client.take()
    one.get(r=1)
    assert found(one).deleted
    one.node.clocks.on_response(2, one.env.now, one.env.wall + 60_000_000)
    one.get(r=1)
    assert found(one).values == (b"book",)


def test_last_write_wins_answers_say_so() -> None:
    one = connected()
    record = lww_record(value(dot(1, 1), b"book", clock=5))
    table = one.create("clocked", resolution="lww", durability="none")
    one.get(r=2, table=table)
    (first,) = [member for member in one.others if one.asked(member)]
    one.client.take()
    one.answers(first, a_record(record))
    (payload,) = one.client.take()
    assert payload[1] & 2, "the flag of a table that keeps one winner"


def test_a_large_record_that_was_put_off_is_asked_for_on_the_large_connection_again() -> None:
    one = connected()
    record = copy(one, bytes(one.config.large_bytes + 1))
    one.get(r=2)
    (first,) = [member for member in one.others if one.asked(member)]
    one.answers(first, USE_LARGE_CONNECTION)
    one.answers(first, LATER, large=True)
    one.advance(10_000)
    assert [entry.op for entry in one.asked(first, large=True)] == [OP_GET]
    one.answers(first, a_record(record), large=True)
    assert found(one).known


def test_one_owner_more_may_be_asked_from_the_start() -> None:
    one = connected()
    one.env.faults = HitsAt("get.hedge_at_once")
    one.get(r=2)
    assert all(len(one.asked(member)) == 1 for member in one.others)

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
DEADLINE_US = 5_000_000
NEW = encode(seen_of_dots([dot(1, 1), dot(1, 2)]), {dot(1, 2): value(dot(1, 2))})


def connected() -> OneNode:
    return OneNode().connect()


def get_result(one: OneNode) -> Found:
    return one.client.found()


def write_record(one: OneNode, value_bytes: bytes = b"book") -> bytes:
    """Write a value, let all peers acknowledge it, and return the stored record."""
    one.put(value=value_bytes, durability=NONE, w=1)
    one.client.take()
    for member in one.others:
        large = len(value_bytes) > one.config.large_bytes
        one.answers(member, OK, large=large)
    return record_of(one.store.get(one.key()) or b"")


def test_read_repair_continues_after_the_client_disconnects() -> None:
    one = connected()
    one.get(r=2)
    (first,) = [member for member in one.others if one.asked(member)]
    one.client.closed = True
    one.answers(first, a_record(NEW))
    assert record_of(one.store.get(one.key()) or b"") == NEW
    one.get(r=3, client=one.client)
    one.advance(DEADLINE_US + 10_000)
    assert one.client.in_flight == 0
    assert one.client.take() == []


def test_expired_value_reads_as_deleted_unless_the_clock_is_skewed() -> None:
    one = connected()
    one.put(w=1, durability=NONE, ttl=1_000_000)
    one.advance(1_000_001)
    one.client.take()
    one.get(r=1)
    assert get_result(one).deleted
    one.node.clocks.on_response(2, one.env.now, one.env.wall + 60_000_000)
    one.get(r=1)
    assert get_result(one).values == (b"book",)


def test_get_response_for_lww_table_has_the_lww_flag() -> None:
    one = connected()
    record = lww_record(value(dot(1, 1), b"book", clock=5))
    table = one.create("clocked", resolution="lww", durability="none")
    one.get(r=2, table=table)
    (first,) = [member for member in one.others if one.asked(member)]
    one.client.take()
    one.answers(first, a_record(record))
    (payload,) = one.client.take()
    assert payload[1] & 2, "the flag of a table that keeps one winner"


def test_deferred_read_of_large_record_is_retried_on_the_large_connection() -> None:
    one = connected()
    record = write_record(one, bytes(one.config.large_bytes + 1))
    one.get(r=2)
    (first,) = [member for member in one.others if one.asked(member)]
    one.answers(first, USE_LARGE_CONNECTION)
    one.answers(first, LATER, large=True)
    one.advance(10_000)
    assert [entry.op for entry in one.asked(first, large=True)] == [OP_GET]
    one.answers(first, a_record(record), large=True)
    assert get_result(one).known


def test_injected_fault_makes_get_hedge_immediately() -> None:
    one = connected()
    one.env.faults = HitsAt("get.hedge_at_once")
    one.get(r=2)
    assert all(len(one.asked(member)) == 1 for member in one.others)

"""Tests the coordination of gets: read repair, expiry, large records and hedging."""

from kvorum.client.results import Found
from kvorum.model.cluster.topology import make_topology
from kvorum.model.records.merge import as_tombstone, dot_set_of, encode, update
from kvorum.model.records.record import lww_record
from kvorum.model.records.stored_record import record_of
from kvorum.wire.batch_client import (
    LATER,
    NO_RECORD_CATCHING_UP,
    OK,
    OP_GET,
    OP_PUT,
    RECORD_EQUAL,
    USE_LARGE_CONNECTION,
    digest_for_get,
)
from kvorum.wire.client_frames import FORWARDED, ONLY_PRESENCE
from tests.support.fakes.recording import OneNode, a_record
from tests.support.fault_points import HitsAt
from tests.support.members import ENTROPY, machine_members
from tests.support.records import dot, seen_of_dots, value

NONE = 0
DEADLINE_US = 5_000_000
NEW = encode(seen_of_dots([dot(1, 1), dot(1, 2)]), {dot(1, 2): value(dot(1, 2))})


def connected() -> OneNode:
    return OneNode().connect()


def get_result(harness: OneNode) -> Found:
    return harness.client.found()


def write_record(harness: OneNode, value_bytes: bytes = b"book") -> bytes:
    """Write a value, let all peers acknowledge it, and return the stored record."""
    harness.put(value=value_bytes, durability=NONE, w=1)
    harness.client.take()
    for member in harness.others:
        large = len(value_bytes) > harness.config.large_bytes
        harness.answers(member, OK, large=large)
    return record_of(harness.store.get(harness.key()) or b"")


def test_read_repair_continues_after_the_client_disconnects() -> None:
    harness = connected()
    harness.get(r=2)
    (first,) = [member for member in harness.others if harness.asked(member)]
    harness.client.closed = True
    harness.answers(first, a_record(NEW))
    assert record_of(harness.store.get(harness.key()) or b"") == NEW
    harness.get(r=3, client=harness.client)
    harness.advance(DEADLINE_US + 10_000)
    assert harness.client.in_flight == 0
    assert harness.client.take() == []


def ask_for_presence(harness: OneNode) -> tuple[bytes, int]:
    """Write a long value and ask for its presence. Return its record and the queried peer."""
    record = write_record(harness, bytes(5000))
    harness.get(r=2, flags=ONLY_PRESENCE)
    (peer,) = [member for member in harness.others if harness.asked(member)]
    assert [entry.body for entry in harness.asked(peer)] == [digest_for_get(record)]
    assert harness.client.take() == []
    return record, peer


def test_presence_get_counts_a_peer_with_an_equal_record_and_omits_the_data() -> None:
    harness = connected()
    _, peer = ask_for_presence(harness)
    harness.answers(peer, RECORD_EQUAL)
    found = get_result(harness)
    assert (found.data, set(found.replicas)) == ((b"",), {1, peer})
    assert harness.asked(peer) == []


def test_presence_get_accepts_the_whole_record_from_a_peer_that_ignores_the_digest() -> None:
    harness = connected()
    record, peer = ask_for_presence(harness)
    harness.answers(peer, a_record(record))
    assert get_result(harness).data == (b"",)


def test_presence_get_repairs_a_peer_with_the_whole_record() -> None:
    harness = connected()
    record, peer = ask_for_presence(harness)
    harness.answers(peer, OK)
    assert get_result(harness)
    assert [(one.op, record_of(one.body)) for one in harness.asked(peer)] == [(OP_PUT, record)]


def test_presence_get_finds_a_delete_that_only_the_peer_has() -> None:
    harness = connected()
    record, peer = ask_for_presence(harness)
    deleted = update(record, dot_set_of(record), as_tombstone(value(dot(9, 1))))
    harness.answers(peer, a_record(deleted))
    assert get_result(harness).deleted
    assert record_of(harness.store.get(harness.key()) or b"") == deleted


def test_get_does_not_count_an_equal_record_if_it_has_sent_no_digest() -> None:
    harness = connected()
    write_record(harness)
    harness.get(r=2)
    (peer,) = [member for member in harness.others if harness.asked(member)]
    harness.answers(peer, RECORD_EQUAL)
    assert harness.client.take() == []


def test_expired_value_reads_as_deleted_unless_the_clock_is_skewed() -> None:
    harness = connected()
    harness.put(w=1, durability=NONE, ttl=1_000_000)
    harness.advance(1_000_001)
    harness.client.take()
    harness.get(r=1)
    assert get_result(harness).deleted
    harness.node.peer_clocks.on_response(2, harness.env.now, harness.env.wall + 60_000_000)
    harness.get(r=1)
    assert get_result(harness).values == (b"book",)


def test_get_response_marks_a_last_write_wins_table() -> None:
    harness = connected()
    record = lww_record(value(dot(1, 1), b"book", clock=5))
    table = harness.create("clocked", resolution="lww", durability="none")
    harness.get(r=2, table=table)
    (first,) = [member for member in harness.others if harness.asked(member)]
    harness.client.take()
    harness.answers(first, a_record(record))
    (payload,) = harness.client.take()
    assert payload[1] & 2, "the last-write-wins flag is set"


def test_read_of_a_large_record_is_retried_on_the_connection_for_large_records() -> None:
    harness = connected()
    record = write_record(harness, bytes(harness.config.large_bytes + 1))
    harness.get(r=2)
    (first,) = [member for member in harness.others if harness.asked(member)]
    harness.answers(first, USE_LARGE_CONNECTION)
    harness.answers(first, LATER, large=True)
    harness.advance(10_000)
    assert [entry.op for entry in harness.asked(first, large=True)] == [OP_GET]
    harness.answers(first, a_record(record), large=True)
    assert get_result(harness).known


def test_get_waits_for_a_large_connection_that_is_opened_on_demand() -> None:
    harness = connected()
    record = write_record(harness, bytes(harness.config.large_bytes + 1))
    harness.get(r=2)
    (first,) = [member for member in harness.others if harness.asked(member)]
    link = harness.env.large_links[first]
    link.close()
    link.on_demand = True
    harness.answers(first, USE_LARGE_CONNECTION)
    link.open(harness.env.now)
    harness.advance(10_000)
    harness.answers(first, a_record(record), large=True)
    assert get_result(harness).known


def test_injected_fault_makes_get_hedge_immediately() -> None:
    harness = connected()
    harness.env.faults = HitsAt("get.hedge_at_once")
    harness.get(r=2)
    assert all(len(harness.asked(member)) == 1 for member in harness.others)


def test_fallback_node_that_counts_itself_last_does_not_wait_for_the_timeout() -> None:
    """Node 1 substitutes only after node 2 has failed, because they share a machine."""
    topology = make_topology(machine_members(2, 1, 1), 3, 8, ENTROPY)
    harness = OneNode(topology=topology).connect(2, 3)
    harness.get(key=harness.owned_key(owned=False), r=2, flags=FORWARDED)
    harness.answers(3, (NO_RECORD_CATCHING_UP, b""))
    assert harness.client.take() == []
    harness.disconnect(2)
    assert set(get_result(harness).replicas) == {1, 3}

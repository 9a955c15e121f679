"""Tests puts, deletes and touches that first read the key and then replace the values found."""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.client.results import Found, Stored
from kvorum.errors import OVERLOADED, QUORUM_NOT_MET, TOO_MANY_SIBLINGS
from kvorum.model.records.merge import merge, update
from kvorum.model.records.record import lww_record, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.batch_client import OK, OP_GET, RECORD_DAMAGED, RECORD_EQUAL, digest_for_get
from kvorum.wire.client_frames import ANY_VALUE, READ_FIRST, REPORT_READ, TOMBSTONE, TOUCH
from tests.support import records
from tests.support.fakes.recording import OneNode, RecordingPort, Refusal, a_record
from tests.support.fakes.wired_nodes import Cluster

NONE = 0
DELETE = TOMBSTONE | READ_FIRST


def outcome(harness: OneNode) -> object:
    return harness.client.outcome()


def test_overwrites_waiting_for_their_preliminary_read_use_bounded_memory() -> None:
    config = NodeConfig(overlay_bytes_max=1 << 17, flush_bytes=1 << 16)
    harness = OneNode(config=config).connect()
    for key in (b"a", b"b"):
        harness.put(key, bytes(70_000), flags=READ_FIRST, w=1, durability=NONE)
    refusal = outcome(harness)
    assert isinstance(refusal, Refusal)
    assert refusal.code == OVERLOADED
    harness.answers(member_with_pending_read(harness), OK)
    assert isinstance(outcome(harness), Stored)
    harness.put(b"b", bytes(70_000), flags=READ_FIRST, w=1, durability=NONE)
    assert harness.client.in_flight == 1


@pytest.mark.parametrize("flags", [READ_FIRST, DELETE])
def test_only_an_overwrite_goes_ahead_if_the_other_replicas_are_damaged(flags: int) -> None:
    harness = OneNode().connect()
    value = b"" if flags == DELETE else b"book"
    harness.put(value=value, flags=flags | REPORT_READ, durability=NONE)
    for _ in range(2):
        harness.answers(member_with_pending_read(harness), RECORD_DAMAGED)
    harness.accepts(2)
    result = outcome(harness)
    if flags == DELETE:
        assert isinstance(result, Refusal)
        assert result.code == QUORUM_NOT_MET
    else:
        assert isinstance(result, Stored)
        assert result.partial_read


def test_delete_is_refused_without_writing_if_its_preliminary_read_fails() -> None:
    harness = OneNode().connect()
    harness.put(value=b"", flags=DELETE)
    assert harness.client.in_flight == 1
    harness.advance(5_010_000)
    refusal = outcome(harness)
    assert isinstance(refusal, Refusal)
    assert refusal.code == QUORUM_NOT_MET
    assert refusal.text.endswith("responded); nothing was written")
    assert harness.client.in_flight == 0
    assert harness.store.get(harness.key()) is None
    assert harness.env.counters.puts_refused == 1


@pytest.mark.parametrize("peer_has", ["equal record", "sibling"])
def test_overwrite_of_a_large_value_sends_a_digest_and_replaces_what_the_peer_has(
    peer_has: str,
) -> None:
    harness = OneNode().connect()
    harness.put(value=bytes(5000), w=1, durability=NONE)
    for member in harness.others:
        harness.accepts(member)
    assert isinstance(outcome(harness), Stored)
    old = record_of(harness.store.get(harness.key()) or b"")
    harness.put(value=b"new", flags=READ_FIRST, w=1, durability=NONE)
    peer = member_with_pending_read(harness)
    assert [entry.body for entry in harness.asked(peer)] == [digest_for_get(old)]
    assert harness.client.take() == []
    held = update(old, None, records.value(records.dot(9, 1))) if peer_has == "sibling" else old
    harness.answers(peer, RECORD_EQUAL if peer_has == "equal record" else a_record(held))
    assert isinstance(outcome(harness), Stored)
    new = record_of(harness.store.get(harness.key()) or b"")
    (value,) = split_values(merge(held, new))
    assert value.endswith(b"new")


def member_with_pending_read(harness: OneNode) -> int:
    (member,) = [
        member
        for member in harness.others
        if any(entry.op == OP_GET for entry in harness.asked(member))
    ]
    return member


def test_delete_retried_while_still_in_progress_is_written_once() -> None:
    harness = OneNode().connect()
    retry_client = RecordingPort()
    harness.put(value=b"", flags=DELETE, counter=7, durability=NONE)
    reader = member_with_pending_read(harness)
    harness.put(value=b"", flags=DELETE, counter=7, durability=NONE, client=retry_client)
    harness.answers(reader, OK)
    stored_record = harness.store.get(harness.key())
    harness.end_turn()
    harness.answers(reader, OK)
    assert harness.store.get(harness.key()) == stored_record
    harness.accepts(reader)
    retry_client.stored()
    harness.client.unknown()
    assert (harness.client.in_flight, retry_client.in_flight) == (0, 0)


def test_delete_of_value_with_far_future_timestamp_gets_a_retryable_error() -> None:
    """The node obtained the context itself, so the error must not blame the client's context."""
    harness = OneNode().connect()
    table = harness.create("newest", resolution="lww", durability="none", w=1)
    harness.sync()
    harness.client.take()
    harness.put(value=b"", flags=DELETE, table=table, w=1)
    ahead = lww_record(records.value(records.dot(8, 1), clock=harness.env.wall + 3_600_000_000))
    harness.answers(member_with_pending_read(harness), a_record(ahead))
    refusal = outcome(harness)
    assert isinstance(refusal, Refusal)
    assert refusal.code == OVERLOADED
    assert "too far ahead" in refusal.text


# Touch: setting a new time to live for the existing value.

SECOND = 1_000_000


def touch(harness: OneNode, ttl: int, table: bytes = DEFAULT_TABLE_ID) -> None:
    harness.put(value=ANY_VALUE, flags=DELETE | TOUCH, ttl=ttl, table=table, durability=NONE)


def read_key(harness: OneNode, table: bytes = DEFAULT_TABLE_ID) -> Found:
    harness.get(r=1, table=table)
    result = outcome(harness)
    assert isinstance(result, Found)
    return result


def tables_of(harness: OneNode) -> list[bytes]:
    newest = harness.create("newest", resolution="lww", durability="none")
    harness.client.message()
    return [DEFAULT_TABLE_ID, newest]


def test_touch_changes_only_the_expiry_time() -> None:
    harness = OneNode(count=1, n=1, durable=False)
    for table in tables_of(harness):
        harness.put(ttl=2 * SECOND, content_type=b"text/plain", table=table, durability=NONE)
        assert isinstance(outcome(harness), Stored)
        before = read_key(harness, table).siblings[0]
        touch(harness, 60 * SECOND, table)
        stored = outcome(harness)
        assert isinstance(stored, Stored)
        assert (len(stored.acks), stored.sibling_count) == (1, 0)
        (after,) = read_key(harness, table).siblings
        assert (after.value, after.content_type) == (b"book", "text/plain")
        assert after.expiry - before.expiry == 58 * SECOND
        touch(harness, 0, table)
        assert isinstance(outcome(harness), Stored)
        assert read_key(harness, table).siblings[0].expiry == 0, "the table's default applies"


def test_touch_skips_a_missing_value_and_refuses_a_key_with_siblings() -> None:
    harness = OneNode(count=1, n=1, durable=False)
    for prepare in (
        lambda: None,
        lambda: harness.put(ttl=SECOND, durability=NONE),
        lambda: harness.put(value=b"", flags=DELETE, durability=NONE),
    ):
        prepare()
        harness.env.wall += 2 * SECOND
        harness.client.take()
        touch(harness, SECOND)
        stored = outcome(harness)
        assert isinstance(stored, Stored)
        assert stored.acks == ()
        assert not read_key(harness)
    for value in (b"pen", b"ink"):
        harness.put(value=value, durability=NONE)
        outcome(harness)
    touch(harness, SECOND)
    refusal = outcome(harness)
    assert isinstance(refusal, Refusal)
    assert (refusal.code, harness.client.in_flight) == (TOO_MANY_SIBLINGS, 0)
    assert len(read_key(harness).values) == 2


@pytest.mark.parametrize("resolution", ["siblings", "lww"])
def test_put_concurrent_with_touch_leaves_only_the_new_value(resolution: str) -> None:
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
    result = outcome(cluster[2])
    assert isinstance(result, Found)
    assert result.values == (b"pen",)


def test_touch_on_an_isolated_node_does_not_undo_a_last_write_wins_update() -> None:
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
    result = outcome(cluster[1])
    assert isinstance(result, Found)
    assert result.values == (b"pen",)

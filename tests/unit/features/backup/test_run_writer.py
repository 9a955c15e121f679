"""When a node reports a run of restored records as stored, and when it declines the run."""

from collections.abc import Callable

import pytest

from kvorum.features.backup.run_writer import QUEUED_RUNS_MAX
from kvorum.model.key_hashing import engine_key
from kvorum.model.records.merge import merge
from kvorum.model.records.record import first_record, lww_record
from kvorum.model.records.stored_record import record_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.batch_client import OP_RUN, UNWRITABLE
from kvorum.wire.messages.backup import RUN_BYTES_MAX, RUN_ROWS_MAX, RestoreAnswer, RestoreQuery
from kvorum.wire.record_runs import unpack_run
from tests.support.fakes.announcements import learn_peer
from tests.support.fakes.recording import OneNode, RecordingPort
from tests.support.members import with_entry
from tests.support.records import dot, value

Rows = list[tuple[bytes, bytes, bytes]]
RECORD = first_record(value(dot(7, 1), b"restored"))
ROWS: Rows = [(b"alice", sort_key, RECORD) for sort_key in (b"2", b"", b"1")]
MILLISECOND = 1_000


def connected(count: int = 3, durable: bool = True) -> OneNode:
    harness = OneNode(count=count, durable=durable)
    for member in harness.others:
        learn_peer(harness.node, member)
    return harness.connect()


def send(harness: OneNode, rows: Rows = ROWS, table: bytes = DEFAULT_TABLE_ID) -> None:
    harness.question(RestoreQuery(5, table, rows))
    harness.advance(2 * MILLISECOND)


def is_stored(harness: OneNode) -> bool:
    assert harness.client.in_flight == 0
    return harness.client.message(RestoreAnswer).stored


def confirm(harness: OneNode, member: int) -> None:
    """Let an owner acknowledge the run, and sync it to disk."""
    if member == harness.me:
        harness.sync()
    else:
        harness.accepts(member)
        harness.marks(member)


@pytest.mark.parametrize("last", [1, 2, 3])
def test_run_is_stored_only_when_every_owner_has_it_on_disk(last: int) -> None:
    harness = connected()
    send(harness)
    keys = [
        engine_key(harness.ring.hash_key, DEFAULT_TABLE_ID, b"alice", sort_key)
        for sort_key in (b"", b"1", b"2")
    ]
    for member in harness.others:
        [run] = harness.asked(member)
        assert run.op == OP_RUN
        assert unpack_run(run.body) == [(key, harness.store.get(key)) for key in keys]
        harness.accepts(member)
    for member in {1, 2, 3} - {last}:
        confirm(harness, member)
    assert harness.client.take() == []
    confirm(harness, last)
    assert is_stored(harness)


def test_run_of_a_table_without_durability_needs_every_owner_but_no_disk() -> None:
    harness = connected()
    table = harness.create("cache", durability="none")
    harness.client = RecordingPort()
    send(harness, table=table)
    harness.accepts(2)
    assert harness.client.take() == []
    harness.accepts(3)
    assert is_stored(harness)


def test_run_is_merged_with_existing_records() -> None:
    harness = connected()
    existing = first_record(value(dot(8, 1), b"existing"))
    key = harness.hold(b"alice", existing)
    send(harness)
    assert record_of(harness.store.get(key)) == merge(existing, RECORD)


@pytest.mark.parametrize(
    "fail",
    [
        lambda harness: harness.answers(3, (UNWRITABLE, b"the disk is full")),
        lambda harness: harness.disconnect(3),
        lambda harness: (harness.accepts(3), harness.disconnect(3)),
        lambda harness: (harness.accepts(3), harness.advance(5_100 * MILLISECOND)),
    ],
    ids=["refuses", "disconnects", "disconnects before its sync", "never syncs"],
)
def test_run_is_not_stored_if_one_owner_fails(fail: Callable[[OneNode], object]) -> None:
    harness = connected()
    send(harness)
    confirm(harness, 1)
    confirm(harness, 2)
    fail(harness)
    assert not is_stored(harness)


def start_move(harness: OneNode, key: bytes) -> None:
    owners = harness.owners_of(key)
    [newcomer] = {1, 2, 3, 4} - {*owners}
    moving = with_entry(
        harness.topology,
        harness.partition_of(key),
        next_owners=(*owners[:2], newcomer),
        fallbacks=(),
    )
    harness.learn(moving)


def test_run_is_not_stored_if_its_partition_is_moving_or_begins_to_move() -> None:
    harness = connected(count=4)
    key = harness.owned_key()
    send(harness, [(key, b"", RECORD)])
    start_move(harness, key)
    for member in harness.owners_of(key):
        confirm(harness, member)
    assert not is_stored(harness)
    send(harness, [(key, b"", RECORD)])
    assert not is_stored(harness)


def assert_declined(harness: OneNode, rows: Rows = ROWS, table: bytes = DEFAULT_TABLE_ID) -> None:
    """Check that the run is declined at once, and that nothing is stored or sent."""
    harness.client = RecordingPort()
    send(harness, rows, table)
    assert not is_stored(harness)
    assert harness.store.scan(b"\1", b"\2", 1) == []
    assert not any(entry.op == OP_RUN for peer in harness.others for entry in harness.asked(peer))


@pytest.mark.parametrize(
    "rows",
    [
        [],
        [(b"", b"", RECORD)],
        [(b"k" * 3_000, b"", RECORD)],
        [(b"alice", b"s" * 2_000, RECORD)],
        [*ROWS, (b"alice", b"3", RECORD[:-1])],
        [*ROWS, (b"alice", b"3", lww_record(value(dot(7, 1), b"of another kind of table")))],
        [*ROWS, ROWS[0]],
        [(b"%d" % number, b"", RECORD) for number in range(20)],  # Several partitions.
        [(b"alice", b"%d" % number, RECORD) for number in range(RUN_ROWS_MAX + 1)],
        [(b"alice", b"", first_record(value(dot(7, 1), bytes(RUN_BYTES_MAX))))],
    ],
)
def test_invalid_or_oversized_run_is_declined(rows: Rows) -> None:
    assert_declined(connected(), rows)


def test_run_is_declined_for_unknown_and_atomic_tables() -> None:
    harness = connected()
    assert_declined(harness, table=b"unknown!")
    assert_declined(harness, table=harness.create("seats", resolution="atomic"))


def test_run_is_declined_unless_all_owners_can_store_it() -> None:
    assert_declined(connected(durable=False))  # The table requires a disk.
    harness = connected()
    harness.disconnect(3)
    assert_declined(harness)
    harness = connected(count=4)
    assert_declined(harness, [(harness.owned_key(owned=False), b"", RECORD)])


def test_runs_wait_for_the_background_budget() -> None:
    harness = OneNode(count=1, n=1)
    rows = [(b"alice", b"%d" % number, RECORD) for number in range(RUN_ROWS_MAX)]
    for _ in range(10):
        harness.question(RestoreQuery(5, DEFAULT_TABLE_ID, rows))
    harness.advance(5 * MILLISECOND)
    harness.sync()
    stored_at_first = len(harness.client.take())
    assert 1 <= stored_at_first <= 2
    harness.advance(500 * MILLISECOND)
    harness.sync()
    assert len(harness.client.take()) == 10 - stored_at_first


def test_queue_of_runs_is_limited_and_is_declined_at_shutdown() -> None:
    harness = connected()
    for _ in range(QUEUED_RUNS_MAX + 1):
        harness.question(RestoreQuery(5, DEFAULT_TABLE_ID, ROWS))
    assert not harness.client.message(RestoreAnswer).stored
    assert harness.node.has_pending_requests
    for feature in harness.node.features:
        feature.on_stop()
    assert len(harness.client.take()) == QUEUED_RUNS_MAX
    assert not harness.node.has_pending_requests

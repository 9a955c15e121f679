"""Sending many records at once has the same effects as sending them one by one."""

from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import encode_stored_record
from kvorum.protocol.anti_entropy.merkle_diff import ReplicaReader, Row
from kvorum.protocol.anti_entropy.repair_batch import RUN_BYTES, RepairBatch
from kvorum.protocol.replicas.partition_state import NOT_READY
from tests.support.fakes.recording import OneNode
from tests.support.records import BOOK, dot, record_of_dots, value

RECORDS = (
    BOOK,
    first_record(value(dot(8, 1), b"", tombstone=True)),
    first_record(value(dot(8, 1), b"expires", expiry=1 << 60)),
    first_record(value(dot(8, 1), bytes(RUN_BYTES // 2))),
    first_record(value(dot(8, 1), bytes(RUN_BYTES))),
    record_of_dots([dot(store, 1) for store in range(1, 6)], [dot(5, 1)]),
)


def effects(records: list[bytes], unready: set[int], in_runs: bool, at_once: bool) -> object:
    """Send records to member 2, and return everything that this changes on the sender."""
    harness = OneNode().connect()
    node = harness.node
    rows: list[Row] = sorted(
        (harness.key(b"%d" % number), encode_stored_record(dot(1, 1), b"%d" % number, record))
        for number, record in enumerate(records)
    )
    for partition in unready:
        node.partitions.synced[partition] = NOT_READY
    reader = ReplicaReader(
        node, node.records, node.partitions, node.reap_generations, node.background, {}
    )
    batch = RepairBatch(node, node.reap_generations, {}, 2, in_runs)
    if at_once:
        cost = reader.add_sorted(batch, rows)
    else:
        cost = sum(reader.add_to_batch(batch, key, stored) for key, stored in rows)
    batch.seal(lambda: None)
    counters = harness.env.counters
    return (
        harness.end_turn().unanswered,
        (cost, batch.pending, batch.failed, batch.size),
        (counters.exchange_sent, counters.exchange_bytes),
    )


@settings(max_examples=30)
@given(
    st.lists(st.sampled_from(RECORDS), min_size=10, max_size=60),
    st.sets(st.integers(0, 7), max_size=3),
    st.booleans(),
)
def test_sending_sorted_records_equals_sending_each(
    records: list[bytes], unready: set[int], in_runs: bool
) -> None:
    assert effects(records, unready, in_runs, True) == effects(records, unready, in_runs, False)

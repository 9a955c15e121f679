"""Skipping remembered tombstones never changes what a range read returns."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.base.thresholds import lowered
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.replicas.scanner import ROWS_MAX
from tests.support.fakes.recording import OneNode
from tests.support.records import dot, value

DELETED, EXPIRING, PERMANENT = 0, 10, 100  # The time until which a record is live.
spans = st.tuples(st.integers(0, 12), st.integers(1, 12))
writes = st.tuples(spans, st.sampled_from([None, DELETED, DELETED, EXPIRING, PERMANENT]))
reads = st.tuples(spans, st.booleans(), st.sampled_from([5, 15]), st.integers(1, 5))


def write(records, model, keys, until):
    """Write or remove some records. A removed record counts as deleted."""
    for key in keys:
        model[key] = until or DELETED
        if until is not None:
            record = first_record(value(dot(1, 1), b"", expiry=until, tombstone=not until))
            stored = encode_stored_record(NO_LOCAL_DOT, b"alice", record)
            records.write(key, records.get(key), stored)
        elif records.get(key):
            records.forget(key, records.get(key))


@given(steps=st.lists(st.tuples(writes, reads), max_size=25))
@lowered({"dead_range_records": 1, "dead_ranges_max": 3})
def test_reads_return_exactly_the_live_records(steps):
    harness = OneNode(count=1, n=1, durable=False)
    records, chunks = harness.node.records, harness.node.replica_handler.chunks
    keys = [harness.key() + bytes([number]) for number in range(25)]
    model = dict.fromkeys(keys, DELETED)
    for ((first, count), until), ((low, length), reverse, wall, most) in steps:
        write(records, model, keys[first : first + count], until)
        start, end, found = keys[low], keys[low + length], []
        while start < end:
            chunk = chunks.read_live(DEFAULT_TABLE_ID, start, end, reverse, wall, most)
            found += chunk.stored_records
            start, end = (start, chunk.start) if reverse else (chunk.end, end)
        live = [key for key in keys[low : low + length] if model[key] > wall]
        assert found == sorted(live, reverse=reverse)


@given(steps=st.lists(st.tuples(writes, reads, st.sampled_from([None, True, False])), max_size=25))
@lowered({"dead_range_records": 1, "dead_ranges_max": 3})
def test_scans_skip_only_confirmed_runs_that_no_write_has_revived(steps):
    """Each step writes, and then confirms or disputes the earlier reads, or leaves them open."""
    harness = OneNode(count=1, n=1, durable=False)
    records, chunks = harness.node.records, harness.node.replica_handler.chunks
    keys = [harness.key() + bytes([number]) for number in range(25)]
    model, proposed, confirmed = dict.fromkeys(keys, DELETED), [], []
    for ((first, count), until), ((low, length), reverse, wall, most), verdict in steps:
        write(records, model, keys[first : first + count], until)
        while verdict is not None and proposed:
            run = proposed.pop()
            chunks.confirmed_ranges.resolve(run, verdict)
            confirmed += [(run.low, run.high)] * verdict
        start, end, found, covered = keys[low], keys[low + length], [], confirmed.copy()
        while start < end:
            chunk = chunks.read_for_check(DEFAULT_TABLE_ID, start, end, reverse, wall, most)
            found += chunk.stored_records
            covered += chunk.parts
            proposed += chunk.dead_runs
            for run in chunk.dead_runs:
                chunks.confirmed_ranges.propose(run)
            start, end = (start, chunk.start) if reverse else (chunk.end, end)
        read = keys[low : low + length]
        assert found == sorted([key for key in read if model[key] > wall], reverse=reverse)
        assert all(any(low <= key < high for low, high in covered) for key in read)


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize(
    ("is_cold", "deleted", "read"), [(False, 1, 5), (False, 100, 149), (True, 100, ROWS_MAX)]
)
def test_search_for_one_record_reads_more_rows_the_more_tombstones_it_meets(
    reverse, is_cold, deleted, read
):
    """A cold store stops after the rows that were prefetched, but does not stop before them."""
    harness = OneNode(count=1, n=1, durable=False)
    keys = sorted((harness.key() + bytes([number]) for number in range(200)), reverse=reverse)
    write(harness.node.records, {}, keys[:deleted], DELETED)
    write(harness.node.records, {}, keys[deleted:], PERMANENT)
    harness.store.buffer.is_cold = is_cold
    start, end = harness.key(), harness.key() + b"\xff"
    chunk = harness.node.replica_handler.chunks.read_live(
        DEFAULT_TABLE_ID, start, end, reverse, 5, 1
    )
    assert chunk.dead_count + len(chunk.stored_records) == read

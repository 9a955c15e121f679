"""Skipping remembered tombstones never changes what a range read returns."""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.thresholds import lowered
from tests.support.fakes.recording import OneNode
from tests.support.records import dot, value

DELETED, EXPIRING, PERMANENT = 0, 10, 100  # The time until which a record is live.
spans = st.tuples(st.integers(0, 12), st.integers(1, 12))
writes = st.tuples(spans, st.sampled_from([None, DELETED, DELETED, EXPIRING, PERMANENT]))
reads = st.tuples(spans, st.booleans(), st.sampled_from([5, 15]), st.integers(1, 5))


@given(steps=st.lists(st.tuples(writes, reads), max_size=25))
@lowered({"dead_range_records": 1, "dead_ranges_max": 3})
def test_reads_return_exactly_the_live_records(steps):
    harness = OneNode(count=1, n=1, durable=False)
    records, chunks = harness.node.records, harness.node.replica.chunks
    keys = [harness.key() + bytes([number]) for number in range(25)]
    model = dict.fromkeys(keys, DELETED)
    for ((first, count), until), ((low, length), reverse, wall, most) in steps:
        for key in keys[first : first + count]:
            model[key] = until or DELETED
            if until is not None:
                record = first_record(value(dot(1, 1), b"", expiry=until, tombstone=not until))
                stored = encode_stored_record(NO_LOCAL_DOT, b"alice", record)
                records.write(key, records.get(key), stored)
            elif records.get(key):
                records.forget(key, records.get(key))
        start, end, found = keys[low], keys[low + length], []
        while start < end:
            chunk = chunks.read_live(DEFAULT_TABLE_ID, start, end, reverse, wall, most)
            found += chunk.stored_records
            start, end = (start, chunk.start) if reverse else (chunk.end, end)
        live = [key for key in keys[low : low + length] if model[key] > wall]
        assert found == sorted(live, reverse=reverse)

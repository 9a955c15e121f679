"""Replicas converge even if a rolled-back Raft leader has given one dot to two writes."""

import pytest

from kvorum.model.records.record import lww_record, pack_value
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record, record_of
from tests.support.fakes.recording import OneNode
from tests.support.records import dot


def kept_after(*records: bytes) -> bytes:
    harness = OneNode()
    key = harness.key(b"alice")
    for record in records:
        stored = encode_stored_record(NO_LOCAL_DOT, b"alice", record)
        assert harness.node.merger.merge_received(key, stored)
    return record_of(harness.store.get(key) or b"")


@pytest.mark.parametrize("values", [(b"one", b"two"), (b"one", None), (None, None)])
def test_different_records_with_the_same_dot_converge(values) -> None:
    first, second = (
        lww_record(pack_value(dot(1, 1), 5, 0, bytes([number]) * 16, not value, b"", value or b""))
        for number, value in enumerate(values, 1)
    )
    assert kept_after(first, second) == kept_after(second, first)

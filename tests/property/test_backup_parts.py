"""A restore splits a large record into parts that merge back into the same record."""

import pytest
from hypothesis import given

from kvorum.backup.restoring import record_writer
from kvorum.model.records.merge import merge
from kvorum.model.records.record import check_record, head_of
from tests.support.records import records


@given(records.filter(lambda record: head_of(record)[4] > 0))
def test_parts_of_split_record_merge_into_the_original(record: bytes) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(record_writer, "PART_BYTES", 0)
        first, *others = record_writer.split_record(record)
    assert len(others) == head_of(record)[4] - 1
    for other in others:
        check_record(other)
        first = merge(other, first)
    assert first == record

"""Items with undo values, the cut record and commit records keep their bytes in format 1."""

import msgspec

from kvorum.model.dynamodb_cuts import CutRecord, Undo, UndoValue, stored_form, undo_of
from kvorum.model.dynamodb_locks import commit_record, cut_of, is_committed

ITEM = (
    b'\0\xc1undo\1\x94\0\x92\x93\x07\xc0\0\x93\x08\xc4\x10{"id":{"S":"a"}}\x63'
    b'\xc4\x1e{"id":{"S":"a"},"v":{"N":"1"}}\0'
)
CUT_RECORD = (
    b'{"cut":1099511627777,"region":"us","epoch":9,"complete":7,"removable":6,'
    b'"reverted":[[7,1099511627777]]}'
)


def test_item_with_undo_values_is_read_and_written_as_stored() -> None:
    values = [UndoValue(7, None, 0), UndoValue(8, b'{"id":{"S":"a"}}', 99)]
    undo = Undo(0, values, b'{"id":{"S":"a"},"v":{"N":"1"}}', 0)
    assert undo_of(ITEM) == undo
    assert stored_form(undo) == ITEM


def test_cut_record_is_read_and_written_as_stored() -> None:
    record = CutRecord(1 << 40 | 1, "us", 9, 7, 6, ((7, 1 << 40 | 1),))
    assert msgspec.json.decode(CUT_RECORD, type=CutRecord) == record
    assert msgspec.json.encode(record) == CUT_RECORD


def test_cut_record_with_a_late_region_is_read_and_written_as_stored() -> None:
    stored = (
        b'{"cut":20,"region":"eu","epoch":9,"complete":7,"removable":6,'
        b'"regions":{"eu":[19,18,17],"us":[19,18,17],"asia":[8,7,6]}}'
    )
    record = msgspec.json.decode(stored, type=CutRecord)
    assert (record.of_region("us").complete, record.of_region("asia").complete) == (18, 7)
    assert record.skipped() == (8, 17)
    assert msgspec.json.encode(record) == stored


def test_commit_record_is_read_and_written_with_and_without_a_cut() -> None:
    for stored, cut in ((b"committed 0a1b", 0), (b"committed 0a1b 12", 12)):
        assert is_committed(stored)
        assert cut_of(stored) == cut
        assert commit_record(b" 0a1b", cut) == stored

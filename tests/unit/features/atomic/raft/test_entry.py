"""The encoding and validation of Raft log entries."""

import pytest

from kvorum.features.atomic.raft.entry import (
    REFUSED,
    changes_of,
    checked_records,
    encode_entry,
    put_id_of,
    records_of,
    term_and_time,
)
from kvorum.model.records.record import RecordInvalid, lww_record, pack_value
from kvorum.model.records.stored_record import NO_OWN, pack_copy

KEY = b"\x01" + bytes(range(32))
VALUE = pack_value(b"d" * 16, 7, 0, b"p" * 16, False, b"", b"ben")
COPY = pack_copy(NO_OWN, b"12A", lww_record(VALUE))
ROW = encode_entry(0x50002, 1_000, b"p" * 16, [(KEY, COPY)])
# The encoding on disk and on the wire, which must be the same in every release.
KEPT = "010001000200050000000000e803000000000000" + "70" * 16 + "21005a000000" + KEY.hex()


def test_a_row_has_the_bytes_that_are_on_disks() -> None:
    assert ROW.hex().startswith(KEPT)
    assert ROW.endswith(COPY)
    assert term_and_time(ROW) == (0x50002, 1_000)
    assert put_id_of(ROW) == b"p" * 16
    assert changes_of(ROW) == records_of(ROW) == checked_records(ROW) == [(KEY, COPY)]
    assert checked_records(encode_entry(1, 1)) == []


def test_a_refused_put_changes_nothing() -> None:
    row = encode_entry(1, 1, b"p" * 16, [(KEY, COPY)], REFUSED)
    assert changes_of(row) == []
    assert records_of(row) == [(KEY, COPY)]


@pytest.mark.parametrize(
    "row",
    [
        b"",
        ROW[:30],
        ROW[:-1],
        ROW + b"!",
        b"\2" + ROW[1:],
        b"\1\x80" + ROW[2:],
        b"\1\0\2" + ROW[3:],
        b"\1\2\1" + encode_entry(1, 1)[3:],
    ],
)
def test_a_row_that_is_not_known_whole_is_refused(row: bytes) -> None:
    with pytest.raises(RecordInvalid):
        checked_records(row)

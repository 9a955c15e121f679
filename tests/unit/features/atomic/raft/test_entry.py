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
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record

KEY = b"\x01" + bytes(range(32))
VALUE = pack_value(b"d" * 16, 7, 0, b"p" * 16, False, b"", b"ben")
STORED_RECORD = encode_stored_record(NO_LOCAL_DOT, b"12A", lww_record(VALUE))
ENTRY = encode_entry(0x50002, 1_000, b"p" * 16, [(KEY, STORED_RECORD)])
# The encoding on disk and on the wire, which must be the same in every release.
RELEASED_ENCODING = (
    "010001000200050000000000e803000000000000" + "70" * 16 + "21005a000000" + KEY.hex()
)


def test_raft_entry_encoding_matches_the_released_format() -> None:
    assert ENTRY.hex().startswith(RELEASED_ENCODING)
    assert ENTRY.endswith(STORED_RECORD)
    assert term_and_time(ENTRY) == (0x50002, 1_000)
    assert put_id_of(ENTRY) == b"p" * 16
    assert (
        changes_of(ENTRY) == records_of(ENTRY) == checked_records(ENTRY) == [(KEY, STORED_RECORD)]
    )
    assert checked_records(encode_entry(1, 1)) == []


def test_raft_entry_of_a_refused_put_yields_no_change_events() -> None:
    entry = encode_entry(1, 1, b"p" * 16, [(KEY, STORED_RECORD)], REFUSED)
    assert changes_of(entry) == []
    assert records_of(entry) == [(KEY, STORED_RECORD)]


@pytest.mark.parametrize(
    "row",
    [
        b"",
        ENTRY[:30],
        ENTRY[:-1],
        ENTRY + b"!",
        b"\2" + ENTRY[1:],
        b"\1\x80" + ENTRY[2:],
        b"\1\0\2" + ENTRY[3:],
        b"\1\2\1" + encode_entry(1, 1)[3:],
    ],
)
def test_malformed_or_unknown_raft_entry_is_rejected(row: bytes) -> None:
    with pytest.raises(RecordInvalid):
        checked_records(row)

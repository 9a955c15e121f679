"""A causal context is valid only for its own key, and only if the client has not modified it."""

from zlib import crc32

import pytest

from kvorum.model.key_hashing import engine_key
from kvorum.model.records.causal_context import (
    ContextInvalid,
    check_context,
    context_clock,
    context_dots,
    context_of_dots,
    context_of_record,
)
from kvorum.model.records.record import lww_record
from tests.support.records import HASH_KEY, TABLE_ID, dot, record_of_dots, seen_of_dots, value

KEY = engine_key(HASH_KEY, TABLE_ID, b"alice", b"cart")
SEEN = [dot(1, 1), dot(1, 2), dot(2, 1), dot(3, 5)]
RECORD = record_of_dots(SEEN, [dot(2, 1)])
CONTEXT = context_of_record(KEY, RECORD, 77)


def with_checksum(body: bytes) -> bytes:
    """Append a valid checksum to ``body``, as a forged context would have."""
    return body + crc32(body).to_bytes(4, "little")


def test_last_write_wins_context_contains_only_a_timestamp() -> None:
    context = context_of_record(KEY, lww_record(value(dot(1, 1), clock=5)), 5)
    check_context(KEY, context)
    assert context_dots(context).runs == {}
    assert context_clock(context) == 5


@pytest.mark.parametrize("extra", [b"\0", b"\0\0\0\0"])
def test_context_with_trailing_bytes_is_rejected(extra: bytes) -> None:
    with pytest.raises(ContextInvalid, match="damaged"):
        check_context(KEY, CONTEXT + extra)


@pytest.mark.parametrize(
    "forged",
    [
        with_checksum(b"\x02" + CONTEXT[1:-4]),
        with_checksum(CONTEXT[:1] + b"\1" + CONTEXT[2:-4]),
        with_checksum(CONTEXT[:6] + b"\1\0" + CONTEXT[8:-4]),
        with_checksum(CONTEXT[:28] + CONTEXT[44:60] + CONTEXT[28:44] + CONTEXT[60:-4]),
        with_checksum(context_of_dots(KEY, seen_of_dots([dot(1, 1)]), 0)[:-8] + b"\0\0\0\0"),
    ],
    ids=["newer format", "second byte", "seventh byte", "not sorted", "counter 0"],
)
def test_malformed_context_is_rejected_despite_a_valid_checksum(forged: bytes) -> None:
    with pytest.raises(ContextInvalid):
        check_context(KEY, forged)

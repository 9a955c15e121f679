"""A node reads, and writes again, the stored samples of the keys that a peer has missed.

Never change a sample. If the format changes, add another one.
"""

from kvorum.model.keyspace import BEYOND_MISSED, SPACE_MISSED
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.storage.flush import drain
from tests.support.fakes.recording import OneNode
from tests.support.records import BOOK

MEMBER, BLOCK = 2, 0x03CC
KEY = bytes.fromhex("01f31cfaa49f395fa256933a60942263b87461626c652069645453605648cbdb5863617274")
POSITION = 0x100
ROWS = [
    (bytes.fromhex("080002"), KEY),
    (bytes.fromhex("08000203cc0000000000000100000000000001"), bytes.fromhex("91c425") + KEY),
]


def test_stored_rows_are_read():
    harness = OneNode()
    for key, value in ROWS:
        harness.store.put(key, value)
    assert drain(harness.store.buffer)
    missed = harness.restart().node.anti_entropy.missed
    assert missed.count(MEMBER) == 1
    assert missed.next_keys(MEMBER, [BLOCK]) == [KEY]


def test_rows_are_written_like_the_samples():
    harness = OneNode().connect(3)
    harness.node.anti_entropy.update_unavailable()
    harness.node.records.write(KEY, None, encode_stored_record(NO_LOCAL_DOT, b"k", BOOK))
    while harness.store.position < POSITION:
        harness.store.delete(KEY + b"!")
    assert drain(harness.store.buffer)
    assert harness.store.scan(SPACE_MISSED, BEYOND_MISSED, 10) == ROWS

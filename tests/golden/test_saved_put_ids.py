"""A node reads, and writes again, the stored samples of the put ids of compacted log entries.

Never change a sample. If the format changes, add another one.
"""

from kvorum.features.atomic.raft.saved_put_ids import SavedPutIds, read_rows
from tests.support.fakes.recording import OneNode

PARTITION = 3
PAIRS = [(b"client 1counter1", 4705), (b"client 2counter7", 4711)]
ROWS = [
    (b"\x00puts\x00\x03" + bytes(8), bytes.fromhex("015c12000000000000")),
    (
        b"\x00puts\x00\x03" + bytes.fromhex("0000000000001267"),
        b"\x01client 1counter1\x61\x12\0\0\0\0\0\0client 2counter7\x67\x12\0\0\0\0\0\0",
    ),
]


def test_stored_rows_are_read():
    store = OneNode().node.store
    for key, value in ROWS:
        store.put(key, value)
    saved = SavedPutIds(store, PARTITION, lambda: 1)
    saved.load(read_rows(store)[PARTITION])
    assert (saved.index_by_id, saved.gap_index) == (dict(PAIRS), 4700)


def test_rows_are_written_like_the_samples():
    store = OneNode().node.store
    saved = SavedPutIds(store, PARTITION, lambda: 1)
    saved.open_gap(4700)
    saved.add(PAIRS)
    assert read_rows(store) == {PARTITION: ROWS}


def test_rows_without_a_log_are_deleted_at_the_start():
    harness = OneNode()
    for key, value in ROWS:
        harness.node.store.put(key, value)
    harness.sync()
    assert read_rows(harness.restart().node.store) == {}

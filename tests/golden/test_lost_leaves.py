"""A node reads, and writes again, the stored samples of the leaves that an only owner has lost.

Never change a sample. If the format changes, add another one.
"""

from kvorum.model.keyspace import BEYOND_DOUBTS, KEY_DOUBTS
from kvorum.protocol.replicas.lost_leaves import LostLeaves
from tests.support.fakes.recording import OneNode

LEAVES = [0xF31C, 0x0007]
REMOVED = bytes.fromhex(
    "01f31cfaa49f395fa256933a60942263b87461626c652069645453605648cbdb5863617274"
)
ROWS = [
    (b"\x00doubt", bytes.fromhex("f31c0007")),
    (b"\x00doubt" + bytes.fromhex("9bacc923dfd253d0a54f693abfaf8f34"), b"\x01"),
]


def test_stored_rows_are_read():
    harness = OneNode()
    for key, value in ROWS:
        harness.node.store.put(key, value)
    harness.sync()
    records = harness.restart().node.records
    assert list(records.lost_leaves.numbers) == LEAVES
    assert records.get(REMOVED) is None
    assert records.get(REMOVED + b"s") == b""  # Any other key of the leaf counts as damaged.
    assert records.get(b"\x01\x00\x08" + REMOVED[3:]) is None


def test_rows_are_written_like_the_samples():
    store = OneNode().node.store
    lost = LostLeaves(store)
    lost.add(LEAVES)
    lost.on_removed(REMOVED)
    assert store.scan(KEY_DOUBTS, BEYOND_DOUBTS, 10) == ROWS

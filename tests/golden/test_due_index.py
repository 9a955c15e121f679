"""The current code reads and writes the stored sample of the due index.

``due_index/v1.json`` holds the engine rows of ``ROWS``, in hexadecimal and without checksums. Never
change the sample. If the format changes, raise its number and add a sample.
"""

import json
from pathlib import Path

from kvorum.model.keyspace import BEYOND_DUE, SPACE_DUE
from kvorum.protocol.replicas import due_index
from tests.support.fakes.recording import OneNode

SAMPLE = Path(__file__).parent / "due_index" / "v1.json"
KEY, AT = b"\x01\xc0" + bytes(range(31)), 1_800_000_000_000_001
ROWS = [
    (due_index.EXAMINE, AT, KEY, b""),
    (due_index.EXPIRE, AT, KEY + b"sort key", b""),
    (due_index.REAP, 0, KEY + b"long" * 60, b""),
    (due_index.RETIRE, 0, KEY, b""),
    (due_index.UNLOCK, AT, KEY, b""),
    (due_index.CONFIRM, AT, KEY, b""),
    (due_index.RELEASE, AT, KEY + b"long" * 60, b'{"id":{"S":"a"}}\n{"1":"token"}'),
]


def written_rows() -> dict[str, str]:
    harness = OneNode()
    for row in ROWS:
        harness.node.records.due.add(*row)
    return {key.hex(): value.hex() for key, value in harness.store.scan(SPACE_DUE, BEYOND_DUE, 99)}


def test_rows_are_written_as_in_the_sample() -> None:
    assert written_rows() == json.loads(SAMPLE.read_text())


def test_sample_is_read_and_trusted_with_its_marker() -> None:
    harness = OneNode()
    for key, value in json.loads(SAMPLE.read_text()).items():
        harness.store.put(bytes.fromhex(key), bytes.fromhex(value))
    harness.store.put(b"\x00due", b"\x01" + harness.store.nonce)
    harness.sync()
    index = harness.restart(clean=False).node.records.due
    assert index.rebuild_at is None
    for queue, *expected in ROWS:
        (row,) = index.read(queue, harness.ring.partition_of_engine_key(KEY), 9)
        assert [row.at, row.key, row.data] == expected

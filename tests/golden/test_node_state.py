"""A node reads the stored samples of its disk marks, rollbacks, scrub, fences and backup state.

Never change a sample. If a format changes, add another one.
"""

import msgspec
import pytest

from kvorum.dynamodb.operations.store.catalog import TableRecord
from kvorum.features.atomic.node_fences import NodeFences
from kvorum.features.backup.last_restorable import LastRestorable
from kvorum.model.keyspace import SPACE_USERS
from kvorum.model.tables import ExtraOption
from kvorum.protocol.connections.authorization import Access
from kvorum.protocol.health.rollbacks import Rollbacks, RollbackState
from kvorum.storage.identity import CleanStop
from kvorum.storage.wal_records import Logged, decode_frames
from kvorum.storage.wal_retention import Reader, Readers
from kvorum.wire.messages import DiskMark, RestorablePeriod
from tests.support.fakes.recording import OneNode

ROWS = [
    (b"\x00backup-restorable", b"\x93\x01\x02\xce\xee\x6b\x28\x00"),
    (b"\x00fencea table!", b"\x39\x30\x00\x00\x00\x00\x00\x00"),
    (b"\x00mark\x00\x02", b"\x94\xc4\x08a dataid\x07\xc4\x08a nonce!\xcd\x04\xd2"),
    (b"\x00rollback", b"\x92\xce\x6b\x49\xd2\x00\x91\xc4\x08a nonce!"),
    (b"\x00scrub", b"\x00\x40\x00\x00"),
]


def test_node_starts_with_the_stored_state():
    harness = OneNode()
    for key, value in ROWS:
        harness.node.store.put(key, value)
    harness.sync()
    harness.restart(clean=False)
    node = harness.node
    assert node.rollbacks.marks.of(2) == DiskMark(b"a dataid", 7, b"a nonce!", 1234)
    assert node.rollbacks.detected_at == 1_800_000_000
    assert NodeFences(node).versions == {b"a table!": 12_345}
    assert node.scrub._scrub_at == 16_384
    assert LastRestorable(node).period == RestorablePeriod(1, 2, 4_000_000_000)


@pytest.mark.parametrize(("row", "is_upgraded"), [(b"\x02", True), (b"\x01", False), (None, False)])
def test_store_of_an_earlier_revision_waits_for_the_upgrade_of_its_peers(row, is_upgraded):
    harness = OneNode()
    assert harness.node.store.get(b"\x00revision") == b"\x02"
    if row is None:
        harness.node.store.delete(b"\x00revision")
    else:
        harness.node.store.put(b"\x00revision", row)
    harness.sync()
    assert harness.restart().node.is_upgraded == is_upgraded


@pytest.mark.parametrize(("round_number", "is_upgraded"), [(b"\x03", False), (b"\x04", True)])
def test_stored_round_says_whether_an_upgrade_has_finished(round_number, is_upgraded):
    extra = b"\x91\x93\xafupgrade_round_2\xc0\x92" + round_number + b"\x00"
    node = OneNode().node
    options = msgspec.msgpack.decode(extra, type=tuple[ExtraOption, ...])
    node.tables.learn([msgspec.structs.replace(node.registry.by_name("default"), extra=options)])
    assert node.is_upgraded == is_upgraded


@pytest.mark.parametrize(
    ("row", "keys"),
    [
        (
            b"\x97\xa4shop\xa0\x01\x01\x01\x00\x92\x00\x00",
            {"shop.1": "0h0r66sUmSRamY0blcpdApR0Dfo"},
        ),
        (
            b"\x98\xa4shop\xa0\x01\x01\x02\x00\x92\x00\x00\x91\x92\x02\xce\x5a\x17\x5a\x17",
            {"shop.1": "0h0r66sUmSRamY0blcpdApR0Dfo", "shop.2": "WhdaF3tsnj7fdxQyh_TdYmooU_g"},
        ),
    ],
    ids=["format 1", "format 2"],
)
def test_node_accepts_the_keys_of_a_stored_user(row, keys):
    harness = OneNode()
    harness.node.store.put(SPACE_USERS + b"shop\0", row)
    harness.sync()
    access = Access(harness.restart().node, (b"secret",), is_required=True)
    assert all(access.log_in(name, key, "") for name, key in keys.items())


def test_node_starts_with_the_partitions_that_have_lost_records():
    harness = OneNode(adopts=False)
    harness.node.store.put(b"\x00lost", b"\x05")
    harness.sync()
    harness.restart(clean=False)
    assert harness.node.partitions.damaged == {0, 2}


@pytest.mark.parametrize(
    "row",
    [
        b"\x92\xce\x6b\x49\xd2\x00\x91\xc4\x08a nonce!",
        b"\x93\xce\x6b\x49\xd2\x00\x91\xc4\x08a nonce!\x92\x02\x03",
    ],
    ids=["format 1", "format 2"],
)
def test_rollback_state_is_read(row: bytes):
    node = OneNode().node
    node.store.put(b"\x00rollback", row)
    assert Rollbacks(node)._state == RollbackState(1_800_000_000, [b"a nonce!"])


def test_clean_stop_marker_lists_the_readers_of_the_log():
    marker = (
        '{"format":1,"store":"00","start_count":1,"folder_inode":2,"identity_inode":3,"position":4,'
        '"next_stamp":5,"last_clock":6,"readers":{"series":"YQ==","store_id":"Yg==",'
        '"by_id":{"63":{"segment":7,"lease_us":8}}}}'
    )
    readers = msgspec.json.decode(marker, type=CleanStop).readers
    assert readers == Readers(b"a", b"b", {"63": Reader(7, 8)})


def test_log_frame_with_notes_is_decoded():
    frame = bytes.fromhex(
        "4b5646523c000000de32be1a0100000000000000000000000000000002000000020c000a000000006e6f7465"
        "2d72656170656402006b31726561706564020d000b000000006e6f74652d736b697070656402006b32736b69"
        "70706564"
    )
    assert decode_frames(frame, salt=16778240) == [
        (Logged.REAP_NOTE, b"k1", b"reaped"),
        (Logged.RECORD, b"k2", b"skipped"),
    ]


def test_dynamodb_table_remembers_that_point_in_time_recovery_was_disabled():
    stored = (
        '{"name":"t","id":"i","created":1.0,"definitions":{"k":"S"},"keys":["k"],'
        '"recovery_declined":true}'
    )
    assert msgspec.json.decode(stored, type=TableRecord).recovery_declined

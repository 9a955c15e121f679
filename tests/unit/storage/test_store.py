"""When a store keeps or renews its id, and how it verifies that a data directory is its own."""

import re
from copy import deepcopy
from random import Random
from typing import Any, NoReturn
from zlib import crc32

import msgspec
import pytest
from msgspec import structs

from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engine import EngineFailed, Ranges, Rows
from kvorum.storage.engines.memory import DurableMemoryEngine, MemoryEngine
from kvorum.storage.flush import drain
from kvorum.storage.identity import (
    CLEAN_STOP_FILE,
    EARLIER_NONCES_MAX,
    IDENTITY_FILE,
    DirectoryRefused,
    read_identity,
    write_identity,
)
from kvorum.storage.store import MAX_STAMP, Store
from kvorum.storage.stored_keys import table_key
from kvorum.storage.wal_replay import WalCorrupt, segment_number
from tests.support.fakes.stores import store_on

KEY = b"\x01" + bytes(32)  # The engine key of a record without a sort key.


class Directory:
    """A data directory with its engine, and the random source for its ids."""

    def __init__(self) -> None:
        self.files = Disk()
        self.engine = DurableMemoryEngine()
        self.random = Random(1)

    def open(self, **identity: Any) -> Store:
        return store_on(self.files, self.engine, self.random.randbytes, **identity)


@pytest.fixture
def disk() -> Directory:
    return Directory()


def test_counters_of_a_new_store_start_at_one(disk: Directory) -> None:
    store = disk.open()
    assert store.start_count == 1
    assert not store.clean_start
    assert not store.volatile
    assert len(store.store_id) == len(store.nonce) == 8
    assert [store.next_stamp() for _ in range(3)] == [1, 2, 3]
    assert store.writable
    assert store.refusal is None


def test_store_keeps_its_id_and_counters_after_a_clean_stop(disk: Directory) -> None:
    store = disk.open()
    store.put(KEY, b"v")
    stamps = [store.next_stamp() for _ in range(5)]
    assert store.close_clean(last_clock=1234)
    reopened = disk.open()
    assert reopened.clean_start
    assert reopened.store_id == store.store_id
    assert reopened.start_count == 2
    assert reopened.nonce != store.nonce
    assert reopened.last_clock == 1234
    assert reopened.next_stamp() == stamps[-1] + 1
    assert reopened.get(KEY) == b"v"


def test_store_remembers_the_random_ids_of_its_recent_starts(disk: Directory) -> None:
    nonces = []
    for _ in range(EARLIER_NONCES_MAX + 2):
        store = disk.open()
        nonces.append(store.nonce)
        store.close_abruptly()
    known = [store.has_started_as(nonce) for nonce in nonces]
    assert known == [False, *[True] * (EARLIER_NONCES_MAX + 1)]


def test_data_directory_without_a_start_history_still_recognizes_its_last_start(
    disk: Directory,
) -> None:
    store = disk.open()
    assert store.close_clean(1)
    old = disk.open()
    write_identity(disk.files, structs.replace(old.identity, earlier=()))
    old.close_abruptly()
    reopened = disk.open()
    assert [reopened.has_started_as(start.nonce) for start in (store, old, reopened)] == [
        False,
        True,
        True,
    ]


def test_unclean_stop_renews_the_store_id(disk: Directory) -> None:
    store = disk.open()
    store.put(KEY, b"v")
    store.end_turn()
    store.close_abruptly()
    reopened = disk.open()
    assert not reopened.clean_start
    assert reopened.store_id != store.store_id
    assert reopened.next_stamp() == 1
    assert reopened.start_count == 2
    assert reopened.get(KEY) == b"v"


def test_clean_stop_marker_is_durably_removed_on_open(disk: Directory) -> None:
    store = disk.open()
    assert store.close_clean(1)
    assert CLEAN_STOP_FILE in disk.files.names()
    second = disk.open()
    assert CLEAN_STOP_FILE not in disk.files.names()
    disk.files.crash(Random(0))
    assert CLEAN_STOP_FILE not in disk.files.names(), "the removal is durable"
    assert disk.open().store_id != second.store_id


def test_copied_directory_gets_a_new_store_id(disk: Directory) -> None:
    store = disk.open()
    assert store.close_clean(1)
    disk.files = disk.files.copied()
    copy = disk.open()
    assert not copy.clean_start
    assert copy.store_id != store.store_id


def test_directory_restored_from_older_files_gets_a_new_store_id(disk: Directory) -> None:
    assert disk.open().close_clean(1)
    backup = {name: disk.files.read(name) for name in disk.files.names()}
    second = disk.open()
    assert second.clean_start
    assert second.close_clean(1)
    for name in disk.files.names():
        disk.files.remove(name)
    for name, content in backup.items():
        disk.files.write(name, content)
    third = disk.open()
    assert not third.clean_start
    assert third.store_id != second.store_id


@pytest.mark.parametrize("way", ["wiped", "rolled back"])
def test_wiped_or_rolled_back_engine_renews_the_store_id(disk: Directory, way: str) -> None:
    assert disk.open().close_clean(1)
    older = dict(disk.engine.records)
    second = disk.open()
    assert second.clean_start
    assert second.close_clean(1)
    disk.engine.commit([(b"", b"\xff")], [], [])
    if way == "rolled back":
        disk.engine.records.update(older)
    third = disk.open()
    assert not third.clean_start
    assert third.store_id != second.store_id


@pytest.mark.parametrize("way", ["wiped", "rolled back"])
def test_storage_engine_that_lost_flushed_writes_is_rejected(disk: Directory, way: str) -> None:
    first = disk.open()
    first.put(KEY, b"v")
    assert drain(first.buffer)
    older = dict(disk.engine.records) if way == "rolled back" else {}
    first.put(KEY, b"newer")
    assert drain(first.buffer)
    first.close_abruptly()
    newest = dict(disk.engine.records)
    disk.engine.records.clear()
    disk.engine.records.update(older)
    lost = "2 to 2" if older else "1 to 2"
    for _ in range(2):
        with pytest.raises(DirectoryRefused, match=f"lacks the entries {lost}, which were flushed"):
            disk.open()
    disk.engine.records.update(newest)
    assert disk.open().get(KEY) == b"newer"


def test_corrupted_clean_stop_marker_counts_as_unclean_stop(disk: Directory) -> None:
    store = disk.open()
    assert store.close_clean(1)
    for content in (b"", b"garbage", disk.files.read(CLEAN_STOP_FILE)[:-3]):
        disk.files.write(CLEAN_STOP_FILE, content)
        reopened = disk.open()
        assert not reopened.clean_start
        assert reopened.close_clean(1)


def test_failed_sync_leaves_no_clean_stop_marker(disk: Directory) -> None:
    store = disk.open()
    store.put(KEY, b"v")
    disk.files.fail_sync = True
    assert not store.close_clean(1)
    disk.files.fail_sync = False
    assert CLEAN_STOP_FILE not in disk.files.names()
    assert disk.open().store_id != store.store_id


def test_wal_truncated_after_a_clean_stop_is_reported_as_corrupt(disk: Directory) -> None:
    store = disk.open()
    store.put(KEY, b"v")
    assert store.close_clean(1)
    name = next(name for name in disk.files.names() if segment_number(name) >= 0)
    disk.files.write(name, disk.files.read(name)[:-1])
    names = disk.files.names()
    with pytest.raises(WalCorrupt, match="keep a copy of the log files"):
        disk.open()
    assert disk.files.names() == names, "nothing was changed"


def test_directory_of_another_cluster_or_node_is_rejected(disk: Directory) -> None:
    disk.open().close_clean(1)
    with pytest.raises(DirectoryRefused, match=r"belongs to cluster 636c757374657231.*'a'"):
        disk.open(cluster_id=b"cluster2")
    with pytest.raises(DirectoryRefused, match=r"'a' \(id 1\).*'b' \(id 2\)"):
        disk.open(member_id=2, member_name="b")
    renamed = disk.open(member_name="alpha")
    assert renamed.clean_start, "neither a rejection nor a rename changes the store"
    assert renamed.identity.name == "alpha"


def test_directory_with_a_newer_format_is_rejected(disk: Directory) -> None:
    disk.open().close_clean(1)
    body = disk.files.read(IDENTITY_FILE).split(b"\n")[0].replace(b'"format":3', b'"format":7')
    disk.files.write(IDENTITY_FILE, body + b"\n%08x\n" % crc32(body))
    with pytest.raises(DirectoryRefused, match="format 7, written by a newer kvorum"):
        disk.open()


def test_bit_flip_in_the_identity_file_is_corrected_and_two_are_detected(disk: Directory) -> None:
    disk.open().close_clean(1)
    content = disk.files.read(IDENTITY_FILE)
    identity = read_identity(disk.files)
    for offset in range(len(content)):
        flipped = bytearray(content)
        flipped[offset] ^= 1 << offset % 8
        disk.files.write(IDENTITY_FILE, bytes(flipped))
        assert read_identity(disk.files) == identity
        flipped[offset - 7] ^= 2
        disk.files.write(IDENTITY_FILE, bytes(flipped))
        with pytest.raises(DirectoryRefused, match="damaged"):
            disk.open()


def test_store_opens_with_an_older_copy_of_its_identity_file(disk: Directory) -> None:
    """A corrupted identity file can therefore be replaced without losing records."""
    disk.open().close_clean(1)
    old = disk.files.read(IDENTITY_FILE)
    store = disk.open()
    store.put(KEY, b"v")
    store.close_clean(1)
    disk.files.write(IDENTITY_FILE, old)
    reopened = disk.open()
    assert reopened.get(KEY) == b"v"
    assert reopened.store_id != store.store_id


@pytest.mark.parametrize("damaged", [0, 1])
@pytest.mark.parametrize("at", [20, 400])
def test_suggested_fix_for_a_corrupt_log_keeps_the_readable_entries(
    disk: Directory, damaged: int, at: int
) -> None:
    """The error advises removing a segment with a corrupted header, and truncating it otherwise."""
    store = disk.open()
    for number in range(40):
        if number == 20:
            assert store.buffer.freeze()  # The log rotates to its second segment.
        store.put(b"\x02%02d" % number, b"value")
        assert store.end_turn()
    assert store.close_clean(1)
    logs = [name for name in disk.files.names() if segment_number(name) >= 0]
    assert len(logs) == 2
    content = bytearray(disk.files.read(logs[damaged]))
    content[at] ^= 1
    disk.files.write(logs[damaged], bytes(content))
    with pytest.raises(WalCorrupt, match=f"{logs[damaged]} is damaged") as refused:
        disk.open()
    if truncation := re.search(r"truncate -s (\d+) (\S+)\)", str(refused.value)):
        assert truncation[2] == logs[damaged]
        disk.files.write(truncation[2], bytes(content[: int(truncation[1])]))
    else:
        assert f"remove {logs[damaged]}" in str(refused.value)
        disk.files.remove(logs[damaged])
    for later in logs[damaged + 1 :]:
        disk.files.remove(later)
    disk.files.remove(CLEAN_STOP_FILE)
    reopened = disk.open()
    recovered = [number for number in range(40) if reopened.get(b"\x02%02d" % number) == b"value"]
    assert recovered == list(range(len(recovered)))
    assert 20 * damaged + (5 if at == 400 else 0) <= len(recovered) < 20 * damaged + 20
    assert reopened.store_id != store.store_id


def test_wal_without_an_identity_file_is_rejected(disk: Directory) -> None:
    disk.open().close_clean(1)
    disk.files.remove(IDENTITY_FILE)
    with pytest.raises(DirectoryRefused, match="no identity file"):
        disk.open()


def test_engine_of_another_data_directory_is_rejected(disk: Directory) -> None:
    disk.open().close_clean(1)
    other = Directory()
    other.random = Random(2)
    other.open().close_clean(1)
    disk.engine = other.engine
    with pytest.raises(DirectoryRefused, match="another data directory"):
        disk.open()


def test_renewed_store_id_survives_a_crash(disk: Directory) -> None:
    store = disk.open()
    store.next_stamp()
    old = store.store_id
    store.renew("met its own id alive elsewhere")
    assert store.store_id != old
    assert store.renewals == ["met its own id alive elsewhere"]
    assert store.next_stamp() == 1
    disk.files.crash(Random(0))
    stored = msgspec.json.decode(disk.files.read(IDENTITY_FILE).split(b"\n")[0])
    assert bytes.fromhex(stored["store"]) == store.store_id


def test_store_id_is_renewed_when_its_write_counter_is_exhausted(disk: Directory) -> None:
    store = disk.open()
    old = store.store_id
    store._next_stamp = MAX_STAMP
    assert store.upcoming_stamp == MAX_STAMP
    assert store.next_stamp() == MAX_STAMP
    assert store.upcoming_stamp == 0
    assert store.store_id == old
    assert store.next_stamp() == 1
    assert store.store_id != old
    assert store.next_stamp() == 2


def test_in_memory_store_gets_a_new_id_on_every_start() -> None:
    random = Random(3)
    ids = []
    for _ in range(2):
        store = store_on(None, MemoryEngine(), random.randbytes)
        assert store.volatile
        store.put(KEY, b"v")
        store.end_turn()
        assert (store.position, store.written_position, store.durable_position) == (1, 0, 0)
        assert store.get(KEY) == b"v"
        store.renew("alone at the start")
        ids.append(store.store_id)
        assert not store.close_clean(1)
    assert ids[0] != ids[1]


def test_only_durable_engines_take_a_data_directory(
    disk: Directory,
) -> None:
    with pytest.raises(DirectoryRefused, match="needs a data directory"):
        store_on(None, disk.engine)
    disk.engine = MemoryEngine()
    with pytest.raises(DirectoryRefused, match="takes no data directory"):
        disk.open()


def test_unwritable_directory_is_rejected(disk: Directory) -> None:
    def refuse(name: str) -> NoReturn:
        raise PermissionError(13, "Permission denied", name)

    disk.files.create = refuse
    with pytest.raises(DirectoryRefused, match="not writable"):
        disk.open()


def test_engine_failure_at_startup_is_raised(disk: Directory) -> None:
    class Broken(DurableMemoryEngine):
        def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
            raise EngineFailed("broken page")

    disk.engine = Broken()
    with pytest.raises(EngineFailed):
        disk.open()


def test_replayed_entries_are_flushed_after_the_start(disk: Directory) -> None:
    store = disk.open()
    store.put(KEY, b"v")
    assert store.end_turn()
    store = disk.open()
    assert (store.get(KEY), store.durable_position) == (b"v", 1)
    assert disk.engine.get(table_key(KEY)) is None
    assert store.buffer.wants_freeze
    unflushed = deepcopy(disk.engine)
    assert drain(store.buffer)
    disk.engine = unflushed
    with pytest.raises(DirectoryRefused, match="lacks the entries 1 to 1"):
        disk.open()


def test_store_opens_with_any_amount_of_free_space_and_resumes_writing(disk: Directory) -> None:
    store = disk.open()
    store.put(KEY, b"v")
    assert store.end_turn()
    for free_bytes in range(0, 1024, 8):
        attempt = deepcopy(disk)
        attempt.files.free_bytes = free_bytes
        second, third = attempt.open(), attempt.open()
        assert third.get(KEY) == b"v"
        attempt.files.free_bytes = 1 << 20
        third.put(KEY + b"later", b"v")
        assert third.close_clean(0)
        fourth = attempt.open()
        assert fourth.get(KEY) == fourth.get(KEY + b"later") == b"v"
        assert (fourth.start_count, fourth.store_id) == (4, third.store_id)
        assert fourth.has_started_as(second.nonce)
        assert not [name for name in attempt.files.names() if name.startswith("start")]


def test_start_file_of_format_1_is_read(disk: Directory) -> None:
    first = disk.open()
    disk.files.write(f"start1-{first.nonce.hex()}-0123456789abcdef-fedcba9876543210-7", b"")
    identity = disk.open().identity
    assert (identity.start_count, identity.ends) == (3, (7, 0))
    assert identity.earlier == (first.nonce.hex(), "0123456789abcdef")


def test_positions_continue_after_the_only_segment_has_lost_its_header(disk: Directory) -> None:
    store = disk.open()
    for number in range(18):
        store.put(KEY + b"%d" % number, b"v")
    assert drain(store.buffer)
    store.close_abruptly()
    (name,) = [name for name in disk.files.names() if segment_number(name) >= 0]
    disk.files.open(name).truncate(5)
    reopened = disk.open()
    assert reopened.position == 18
    assert not reopened.has_lost(store.start_count, store.nonce, 18)
    assert reopened.has_lost(store.start_count, store.nonce, 19)
    reopened.put(KEY, b"v")
    assert reopened.close_clean(0)
    assert disk.open().position == 19

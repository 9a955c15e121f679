"""The write-ahead log: frames, positions, group commit, segment rotation and disk failures."""

from zlib import crc32

import pytest

from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.damage_report import is_damage
from kvorum.storage.wal import WriteAheadLog
from kvorum.storage.wal_replay import (
    DELETE,
    DROP,
    PUT,
    SEGMENT_HEADER_BYTES,
    WalCorrupt,
    replay,
    segment_name,
)
from kvorum.storage.wal_retention import FREE_BYTES_MIN, Reader, retained_name
from tests.support.mentions import assert_mentions

DATA_ID = b"datadata"
Entry = tuple[int, bytes, bytes]


def fixed_bytes(size: int) -> bytes:
    return bytes(range(1, size + 1))


def open_log(files: Disk) -> tuple[WriteAheadLog, list[Entry]]:
    entries: list[Entry] = []
    replayed = replay(files, DATA_ID, lambda *entry: entries.append(entry))
    return WriteAheadLog(files, DATA_ID, fixed_bytes, replayed), entries


def write(log: WriteAheadLog, *entries: Entry) -> bool:
    for operation, key, value in entries:
        log.add(operation, key, value)
    return log.write_pending(log.written_position + len(entries))


def sync(log: WriteAheadLog, error: str = "") -> None:
    ticket = log.begin_sync()
    if not error:
        ticket.run()
    log.finish_sync(ticket, OSError(error) if error else None)


def test_replay_returns_entries_in_order_and_restores_positions() -> None:
    files = Disk()
    log, _ = open_log(files)
    entries = [(PUT, b"k", b"v"), (DELETE, b"k", b""), (DROP, b"a", b"z"), (PUT, b"", b"")]
    assert write(log, *entries[:2])
    assert write(log, *entries[2:])
    assert (log.written_position, log.durable_position) == (4, 0)
    reopened, replayed = open_log(files)
    assert replayed == entries
    assert (reopened.written_position, reopened.durable_position) == (4, 4)


def test_write_made_during_an_fsync_is_not_durable_until_the_next_fsync() -> None:
    log, _ = open_log(Disk())
    write(log, (PUT, b"a", b"1"))
    ticket = log.begin_sync()
    write(log, (PUT, b"b", b"2"))
    assert log.begin_sync() is None, "only one may be in progress"
    ticket.run()
    log.finish_sync(ticket, None)
    assert log.durable_position == 1
    sync(log)
    assert log.durable_position == 2
    assert log.begin_sync() is None, "nothing left to sync"


def test_failed_sync_permanently_fails_the_log() -> None:
    files = Disk()
    log, _ = open_log(files)
    write(log, (PUT, b"a", b"1"))
    files.fail_sync = True
    ticket = log.begin_sync()
    with pytest.raises(OSError, match="Input/output"):
        ticket.run()
    log.finish_sync(ticket, OSError("Input/output error"))
    files.fail_sync = False
    assert_mentions(str(log.failed), "synced", "Input/output error")
    assert not write(log, (PUT, b"b", b"2"))
    assert log.begin_sync() is None
    assert not log.rotate()
    assert log.durable_position == 0


def test_full_disk_leaves_the_wal_intact_and_its_writes_pending() -> None:
    files = Disk(free_bytes=250)
    log, _ = open_log(files)
    assert write(log, (PUT, b"a", b"1"))
    before = files.read(segment_name(0))
    assert not write(log, (PUT, b"b", bytes(1000)))
    assert "No space left" in str(log.refused)
    assert files.read(segment_name(0)) == before, "the torn frame is truncated"
    assert not log.write_pending(2), "still full"
    files.free_bytes = 10_000
    assert log.write_pending(2)
    assert log.refused is None
    assert log.written_position == 2
    assert open_log(files)[1] == [(PUT, b"a", b"1"), (PUT, b"b", bytes(1000))]


def test_log_segments_are_removed_only_after_they_are_no_longer_needed() -> None:
    files = Disk()
    log, _ = open_log(files)
    for name in (b"a", b"b", b"c"):
        write(log, (PUT, name, b""))
        assert log.rotate()
        assert not log.rotate(), "the previous segment is not synced yet"
        sync(log)
    assert files.names() == [segment_name(number) for number in range(4)]
    log.retire_before(2)
    sync(log)
    assert files.names() == [segment_name(2), segment_name(3)]
    log.close()
    assert open_log(files)[1] == [(PUT, b"c", b"")]


def log_with_retired_segments(files: Disk) -> WriteAheadLog:
    """Return a log whose first two segments are no longer needed."""
    log, _ = open_log(files)
    for name in (b"a", b"b"):
        write(log, (PUT, name, b""))
        log.rotate()
        sync(log)
    log.retire_before(2)
    return log


def test_failed_segment_removal_is_retried_at_the_next_sync(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A pending removal must not trigger a sync by itself, or the log would sync forever."""
    files = Disk()
    log = log_with_retired_segments(files)

    def refuse(name: str) -> None:
        raise PermissionError(name)

    with monkeypatch.context() as patch:
        patch.setattr(files, "remove", refuse)
        sync(log)
        assert log.durable_position == 2
        assert log.begin_sync() is None, "nothing was written since"
    write(log, (PUT, b"c", b""))
    sync(log)
    assert files.names() == [segment_name(2)]


def test_wal_cannot_rotate_again_without_an_fsync_begun_after_the_last_rotation() -> None:
    log, _ = open_log(Disk())
    write(log, (PUT, b"a", b""))
    ticket = log.begin_sync()
    assert log.rotate()
    ticket.run()
    log.finish_sync(ticket, None)
    assert log.durable_position == 1
    assert not log.rotate(), "the closed segment has not been synced yet"
    sync(log)
    assert log.rotate()


def two_segments() -> Disk:
    """Return a disk with a and b in segment 0, which is recorded as synced, and c in segment 1."""
    files = Disk()
    log, _ = open_log(files)
    write(log, (PUT, b"a", b"1"))
    write(log, (PUT, b"b", b"2"))
    log.rotate()
    sync(log)
    write(log, (PUT, b"c", b"3"))
    log.close()
    return files


def test_missing_segment_is_reported_as_corruption() -> None:
    files = two_segments()
    log, _ = open_log(files)
    log.close()
    files.remove(segment_name(1))
    with pytest.raises(WalCorrupt, match=r"log-00000002.*segment before it is missing"):
        open_log(files)


def test_truncated_synced_segment_is_reported_as_corruption() -> None:
    files = two_segments()
    content = files.read(segment_name(0))
    for size in range(SEGMENT_HEADER_BYTES, len(content)):
        files.write(segment_name(0), content[:size])
        with pytest.raises(WalCorrupt, match=r"entries \d to 2 are missing"):
            open_log(files)
        assert files.read(segment_name(0)) == content[:size], "nothing is changed"


def test_replay_truncates_the_log_at_a_torn_segment_that_was_never_synced() -> None:
    """A power loss may tear the older segment and keep the newer. Neither was
    reported as durable.
    """
    files = Disk()
    log, _ = open_log(files)
    write(log, (PUT, b"a", b"1"))
    size = len(files.read(segment_name(0)))
    write(log, (PUT, b"b", b"2"))
    log.rotate()
    write(log, (PUT, b"c", b"3"))
    log.close()
    content = files.read(segment_name(0))
    for length in range(size, len(content)):
        clone = files.copied()
        clone.write(segment_name(0), content[:length])
        reopened, entries = open_log(clone)
        assert entries == [(PUT, b"a", b"1")]
        assert reopened.written_position == 1
        write(reopened, (PUT, b"d", b"4"))
        reopened.close()
        assert open_log(clone)[1] == [(PUT, b"a", b"1"), (PUT, b"d", b"4")]


def test_wal_that_shrank_since_a_clean_shutdown_is_reported_as_corrupt() -> None:
    files = two_segments()
    content = files.read(segment_name(1))
    files.write(segment_name(1), content[:-1])
    with pytest.raises(WalCorrupt, match="entries 3 to 3 are missing"):
        replay(files, DATA_ID, lambda *entry: None, known=3)
    assert replay(files, DATA_ID, lambda *entry: None, known=2).position == 2


def test_segment_with_wrong_directory_id_or_number_is_rejected() -> None:
    files = two_segments()
    with pytest.raises(WalCorrupt, match="another data directory"):
        replay(files, b"otherone", lambda *entry: None)
    files.write(segment_name(2), files.read(segment_name(1)))
    with pytest.raises(WalCorrupt, match="says that it is segment 1"):
        open_log(files)


def test_segment_with_a_newer_format_is_rejected() -> None:
    files = two_segments()
    content = bytearray(files.read(segment_name(1)))
    content[6] = 9
    files.write(segment_name(1), bytes(content))
    with pytest.raises(WalCorrupt) as flipped:
        open_log(files)
    assert is_damage(flipped.value), "the checksum still fits the known format"
    crc_at = SEGMENT_HEADER_BYTES - 4
    content[crc_at:SEGMENT_HEADER_BYTES] = crc32(content[:crc_at]).to_bytes(4, "little")
    files.write(segment_name(1), bytes(content))
    with pytest.raises(WalCorrupt, match=r"log format 9; .* reads up to 1") as newer:
        open_log(files)
    assert not is_damage(newer.value)


@pytest.mark.parametrize("offset", range(8, SEGMENT_HEADER_BYTES))
def test_damage_to_the_format_and_another_field_is_not_taken_for_a_newer_format(offset) -> None:
    files = two_segments()
    content = bytearray(files.read(segment_name(1)))
    content[6] ^= 16
    content[offset] ^= 1
    files.write(segment_name(1), bytes(content))
    with pytest.raises(WalCorrupt) as flipped:
        open_log(files)
    assert is_damage(flipped.value)


def test_last_segment_with_unwritten_header_is_ignored() -> None:
    files = two_segments()
    for content in (b"", b"kvolog", bytes(SEGMENT_HEADER_BYTES), bytes(5000)):
        clone = files.copied()
        clone.write(segment_name(2), content)
        log, entries = open_log(clone)
        assert len(entries) == 3
        assert log.written_position == 3
        log.close()
        assert open_log(clone)[0].written_position == 3


def log_with_blank_header(is_synced: bool) -> Disk:
    """Return a disk with a in segment 0, and frames behind a lost first sector in segment 1."""
    files = Disk()
    log, _ = open_log(files)
    write(log, (PUT, b"a", b"1"))
    sync(log)
    log.rotate()
    write(log, (PUT, b"b", bytes(600)))
    if is_synced:
        sync(log)
    write(log, (PUT, b"c", b"KVFR" + bytes(range(50))))
    log.close()
    files.write(segment_name(1), bytes(512) + files.read(segment_name(1))[512:])
    return files


def test_unsynced_segment_without_its_first_sector_is_discarded() -> None:
    assert open_log(log_with_blank_header(is_synced=False))[1] == [(PUT, b"a", b"1")]


@pytest.mark.parametrize("proof", ["later frame", "known position", "oldest segment"])
def test_synced_segment_without_its_first_sector_is_reported_as_corruption(proof) -> None:
    files = log_with_blank_header(is_synced=proof == "later frame")
    if proof == "oldest segment":
        files.remove(segment_name(0))
    with pytest.raises(WalCorrupt, match=segment_name(1)):
        replay(files, DATA_ID, lambda *entry: None, known=2 * (proof == "known position"))
    assert segment_name(1) in files.names()


def test_missing_header_of_a_synced_wal_segment_is_reported_as_corruption() -> None:
    files = two_segments()
    files.write(segment_name(0), b"")
    with pytest.raises(WalCorrupt, match="entries 1 to 2 are missing"):
        open_log(files)


def test_retained_segment_is_discarded_on_a_full_disk_although_flushes_keep_finishing() -> None:
    files = Disk(free_bytes=1 << 20)
    log, _ = open_log(files)
    first = log.number
    log.retention.readers.by_id["backup"] = Reader(first, 1)
    for _ in range(2):
        assert log.rotate()
        sync(log)
    log.retire_before(first + 1)
    ticket = log.begin_sync()
    ticket.run()
    log.retire_before(first + 2)  # Another flush finishes during the sync.
    log.finish_sync(ticket, None)
    sync(log)
    assert retained_name(first) not in files.names()


@pytest.mark.parametrize(("missing", "removed"), [(0, 0), (1, 1), (SEGMENT_HEADER_BYTES + 100, 2)])
def test_flushed_segment_without_room_to_retain_it_is_removed_by_one_sync(missing, removed) -> None:
    files = Disk()
    log, _ = open_log(files)
    first = log.number
    log.retention.readers.by_id["backup"] = Reader(first, 1)
    for _ in range(2):
        assert log.rotate()
        sync(log)
    log.retire_before(first + 2)
    files.free_bytes = FREE_BYTES_MIN - missing
    log.begin_sync().run()
    retained = [name for name in files.names() if name.startswith("retained")]
    assert retained == [retained_name(first), retained_name(first + 1)][removed:]

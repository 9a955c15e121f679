"""How a node keeps its write-ahead log for backups, serves it, and reports breaks in it."""

from random import Random

import pytest
from msgspec.structs import replace

from kvorum.base.thresholds import WAL_PAGE_BYTES
from kvorum.errors import BAD_REQUEST, OVERLOADED
from kvorum.features.backup.log_server import READERS_MAX
from kvorum.model.keyspace import KEY_NOTE_REAPED, KEY_NOTE_SKIPPED, SPACE_HINTS
from kvorum.model.records.hint import Hint
from kvorum.storage.wal_records import Logged, decode_frames
from kvorum.storage.wal_replay import FRAME_HEADER_BYTES, WalCorrupt
from kvorum.storage.wal_retention import FREE_BYTES_MIN, RETAINED_PREFIX
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.backup_log import LogAnswer, LogQuery, LogState
from tests.support.fakes.recording import OneNode
from tests.support.log_reader import SECOND, keys_since, page, poll, rows_since, write


@pytest.fixture
def one():
    return OneNode(count=1, n=1)


def retained(one):
    """Return the retained files after the periodic cleanup."""
    one.advance(SECOND)
    one.sync()
    return [name for name in one.disk.names() if name.startswith(RETAINED_PREFIX)]


@pytest.mark.parametrize("size", [1, WAL_PAGE_BYTES.value // 3, 2 * WAL_PAGE_BYTES.value])
def test_log_is_read_across_pages_segments_and_clean_restarts(one, size):
    write(one, b"before")
    start = poll(one).end
    write(one, b"a", b"b", b"c", b"d", size=size)
    one.restart().restart()
    write(one, b"e", size=size)
    assert keys_since(one, start) == [b"a", b"b", b"c", b"d", b"e"]


def test_small_segment_costs_one_request(one):
    after = poll(one).end
    write(one, b"a")
    write(one, b"b")
    until, segments = poll(one).end, []
    while after != until:
        segments.append(after.segment)
        after = page(one, after, until).next
    assert len(segments) == len(set(segments)) >= 2


def test_page_ends_at_the_polled_position(one):
    start = poll(one).end
    key = one.hold(b"a")
    end = poll(one).end
    write(one, b"later")
    answer = page(one, start, end)
    assert answer.next == end
    assert [row[1] for row in decode_frames(answer.frames, answer.salt)] == [key]


def test_hints_and_notes_are_decoded_and_notes_are_never_stored(one):
    key = one.hold()
    stored, start = one.store.get(key), poll(one).end
    one.store.put(SPACE_HINTS + key[1:], Hint(2, 1, 5, (2, 3), stored).encode())
    one.store.delete(SPACE_HINTS + key[1:])
    one.store.log_note(KEY_NOTE_REAPED, key, stored)
    one.store.log_note(KEY_NOTE_SKIPPED, key, stored)
    kinds = [Logged.HINT, Logged.REAP_NOTE, Logged.RECORD]
    assert rows_since(one, start) == [(kind, key, stored) for kind in kinds]
    assert one.restart(clean=False).store.get(KEY_NOTE_SKIPPED) is None


def test_nothing_is_retained_or_noted_without_a_reader(one):
    write(one, b"a")
    position = one.store.position
    one.store.log_note(KEY_NOTE_REAPED, b"key", b"record")
    assert one.store.position == position
    assert not retained(one)


def test_segments_are_retained_until_every_reader_has_saved_or_released_them(one):
    poll(one, reader=b"other")
    poll(one)
    write(one, b"a")
    end = poll(one).end
    poll(one, end, end)
    write(one, b"b")
    assert len(retained(one)) == 2
    poll(one, reader=b"other", lease=0)
    assert len(retained(one)) == 1
    assert keys_since(one, end) == [b"b"]


def test_lease_of_a_vanished_reader_ends_despite_restarts(one):
    start = poll(one, lease=5).end
    write(one, b"a")
    assert [bool(retained(one.restart())) for _ in range(6)] == [True] * 4 + [False] * 2
    assert rows_since(one, start) is LogState.DISCARDED


def test_period_without_readers_breaks_the_log_because_it_lacks_notes(one):
    start = poll(one, lease=1).end
    one.advance(2 * SECOND)
    assert rows_since(one, start) is LogState.DISCARDED


@pytest.mark.parametrize("limit", ["size", "free space"])
def test_oldest_segments_are_discarded_at_the_limit(one, limit):
    start = poll(one).end
    write(one, b"a", size=10_000)
    middle = poll(one).end
    write(one, b"b", size=10_000)
    if limit == "size":
        one.store.buffer.log.retention.bytes_max = 15_000
    else:
        one.disk.free_bytes = FREE_BYTES_MIN - 5_000
    assert len(retained(one)) == 1
    assert rows_since(one, start) is LogState.DISCARDED
    assert keys_since(one, middle) == [b"b"]


@pytest.mark.parametrize("step", ["put", "new segment", "start"])
def test_full_disk_costs_the_retained_log_instead_of_a_write(one, step):
    start = poll(one).end
    write(one, b"a", size=50_000)
    if step == "start":
        assert one.store.close_clean(0)
    one.disk.free_bytes = 0
    if step == "start":
        one.start()
    elif step == "new segment":
        assert one.store.buffer.log.rotate()
    write(one, b"b")
    assert rows_since(one, start) is LogState.DISCARDED


def test_poll_is_refused_while_accepted_writes_cannot_be_logged(one):
    one.hold()
    one.disk.free_bytes = 0
    assert not one.store.end_turn()
    assert one.answer_to(LogQuery(1, b"reader", 60), ControlRefused).code == OVERLOADED


@pytest.mark.parametrize("seed", range(5))
def test_power_loss_breaks_the_log_and_frees_its_segments(one, seed):
    start = poll(one).end
    write(one, b"a")
    one.disk.crash(Random(seed))
    assert not retained(one.restart(clean=False))
    assert rows_since(one, start) is LogState.STORE_CHANGED


def test_rollback_to_a_disk_image_breaks_the_log_although_the_store_id_is_unchanged(one):
    poll(one)
    assert one.store.close_clean(0)
    image, records = one.disk.copied(image=True), dict(one.engine.records)
    one.start()
    one.hold(b"a")
    lost = poll(one).end
    one.disk, one.engine = image, type(one.engine)()
    one.engine.commit([], [], list(records.items()))
    one.start()
    one.hold(b"b")
    assert poll(one).end.store_id == lost.store_id
    assert rows_since(one, lost) is LogState.STORE_CHANGED


def test_store_that_finds_a_write_missing_breaks_its_log(one):
    start = poll(one).end
    one.node.version_writer.renew_store_id_soon("a write is missing")
    assert rows_since(one, start) is LogState.STORE_CHANGED


def test_loss_of_a_replica_breaks_the_log(one):
    start = poll(one).end
    for feature in one.node.features:
        feature.on_data_lost([0])
    assert rows_since(one, start) is LogState.DISCARDED


@pytest.mark.parametrize("at", [0, 7, 12, FRAME_HEADER_BYTES + 20])
def test_damaged_frame_is_never_skipped(one, at):
    start = poll(one).end
    write(one, b"a")
    (name,) = retained(one)
    data = bytearray(one.disk.read(name))
    data[start.offset + at] ^= 0x40
    one.disk.write(name, bytes(data))
    if at < FRAME_HEADER_BYTES:
        assert rows_since(one, start) is LogState.UNREADABLE
    else:
        with pytest.raises(WalCorrupt):
            rows_since(one, start)


def test_memory_engine_says_that_it_has_no_log():
    answer = OneNode(durable=False).answer_to(LogQuery(1, b"reader", 60), LogAnswer)
    assert (answer.state, answer.end) == (LogState.NO_LOG, None)


def test_invalid_requests_are_refused(one):
    for reader, lease in [(b"", 1), (bytes(33), 1), (b"r", -1), (b"r", 1 << 60)]:
        assert one.answer_to(LogQuery(1, reader, lease), ControlRefused).code == BAD_REQUEST
    start = poll(one).end
    one.hold()
    end = poll(one).end
    for after, until in [(end, start), (replace(start, offset=-1), end)]:
        assert page(one, after, until, ControlRefused).code == BAD_REQUEST
    for segment in (-1, 1 << 60):
        assert page(one, replace(start, segment=segment), end).state is LogState.DISCARDED


def test_number_of_readers_is_limited(one):
    for number in range(READERS_MAX):
        poll(one, reader=b"%d" % number)
    assert one.answer_to(LogQuery(1, b"one more", 60), ControlRefused).code == OVERLOADED
    assert poll(one, reader=b"0").state is LogState.UNBROKEN

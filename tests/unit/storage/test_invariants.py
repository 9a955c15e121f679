"""Deliberate mistakes in the use of storage must trip an assertion before they lose data."""

from collections.abc import Callable

import pytest

from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import MemtableFlush, sync_now
from kvorum.storage.summary import SummaryWriter
from kvorum.storage.wal import WriteAheadLog
from kvorum.storage.wal_replay import PUT, replay
from kvorum.storage.write_buffer import Memtable, WriteBuffer

DATA_ID = b"datadata"
Step = Callable[[], object]


class Storage:
    """A write buffer with one record in a frozen memtable, which is neither synced nor flushed."""

    def __init__(self) -> None:
        files = Disk()
        self.buffer = buffer = WriteBuffer(DurableMemoryEngine())
        self.log = WriteAheadLog(
            files, DATA_ID, bytes, replay(files, DATA_ID, buffer.apply_replayed)
        )
        buffer.attach(self.log)
        buffer.put(b"key", b"record")
        buffer.end_turn()
        buffer.freeze()
        assert buffer.frozen is not None
        self.frozen = buffer.frozen
        self.summaries = SummaryWriter(bytes(8), None)
        self.summaries.source = dict

    def flush(self) -> None:
        flush = MemtableFlush(self.buffer.layout, self.frozen)
        while not flush.done:
            flush.commit_chunk()


# Each mistake returns the step that must detect it.


def retire_before_the_flush(storage: Storage) -> Step:
    sync_now(storage.buffer)
    return storage.buffer.retire


def flush_before_the_sync(storage: Storage) -> Step:
    storage.flush()
    return storage.buffer.retire


def flush_an_active_memtable(storage: Storage) -> Step:
    return lambda: MemtableFlush(storage.buffer.layout, Memtable())


def log_an_entry_without_a_position(storage: Storage) -> Step:
    storage.log.add(PUT, b"other", b"record")
    return storage.buffer.end_turn


def skip_a_position(storage: Storage) -> Step:
    storage.buffer.position += 1
    return storage.buffer.end_turn


def finish_a_sync_twice(storage: Storage) -> Step:
    ticket = storage.log.begin_sync()
    assert ticket is not None
    storage.log.finish_sync(ticket, None)
    return lambda: storage.log.finish_sync(ticket, None)


def sync_beyond_the_written_entries(storage: Storage) -> Step:
    ticket = storage.log.begin_sync()
    assert ticket is not None
    ticket.position += 1
    return lambda: storage.log.finish_sync(ticket, None)


def remove_the_current_segment(storage: Storage) -> Step:
    return lambda: storage.log.retire_before(storage.log.number + 1)


def store_an_older_summary(storage: Storage) -> Step:
    storage.summaries.on_freeze(1)
    return lambda: storage.summaries.on_freeze(0)


def summarize_unsynced_writes(storage: Storage) -> Step:
    return lambda: storage.summaries.on_close(storage.buffer)


@pytest.mark.parametrize(
    "mistake",
    [
        retire_before_the_flush,
        flush_before_the_sync,
        flush_an_active_memtable,
        log_an_entry_without_a_position,
        skip_a_position,
        finish_a_sync_twice,
        sync_beyond_the_written_entries,
        remove_the_current_segment,
        store_an_older_summary,
        summarize_unsynced_writes,
    ],
)
def test_mistake_trips_an_assertion(mistake: Callable[[Storage], Step]) -> None:
    step = mistake(Storage())
    with pytest.raises(AssertionError):
        step()


def test_sync_flush_and_retirement_in_order_keep_the_record() -> None:
    storage = Storage()
    sync_now(storage.buffer)
    storage.flush()
    assert storage.buffer.retire() is storage.frozen
    assert storage.buffer.get(b"key") == b"record"

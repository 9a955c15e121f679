"""Read threads are used only after the event loop has waited for the disk."""

from pathlib import Path
from queue import SimpleQueue
from threading import Thread

import pytest

from kvorum.base.counters import Counters
from kvorum.server.disk import read_threads
from kvorum.server.disk.flush_threads import Job
from kvorum.storage.engines import lmdb_page_lookup
from kvorum.storage.engines.lmdb import LmdbEngine
from kvorum.storage.prefetch import Wait
from kvorum.storage.write_buffer import WriteBuffer, add_checksum


@pytest.mark.parametrize("can_start_threads", [True, False])
def test_reads_move_to_threads_after_a_disk_wait(
    can_start_threads: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(thread: Thread) -> None:
        raise RuntimeError("can't start new thread")

    engine, keys = LmdbEngine(str(tmp_path), 1 << 20), [b"%03d" % n for n in range(200)]
    engine.commit([], [], [(key, add_checksum(key, key)) for key in keys])
    monkeypatch.setattr(lmdb_page_lookup, "read_cached", lambda *_: False)
    buffer, counters, jobs = WriteBuffer(engine), Counters(), SimpleQueue[Job]()
    monkeypatch.setattr(read_threads, "disk_reads", lambda: 0)
    monkeypatch.setattr(read_threads, "monotonic_ns", iter(range(0, 10**15, 10**9)).__next__)
    threads = read_threads.ReadThreads(buffer, counters, jobs.put)
    for count in (0, 1):
        monkeypatch.setattr(read_threads, "disk_reads", lambda count=count: count)
        buffer.get(b"absent%d" % count)
        buffer.end_turn()
        assert buffer.is_cold == count == counters.disk_waits
    if not can_start_threads:
        monkeypatch.setattr(Thread, "start", refuse)
    values: list[bytes | None] = []
    wait = Wait(lambda: values.extend(map(buffer.get, keys)))
    for key in keys:
        assert not buffer.prefetch(key, wait, 0)
    engine.commit([], [], [(b"enlarges the map", bytes(8 << 20))])
    while wait.pending:
        jobs.get(timeout=60)()
    threads.stop()
    engine.close()
    assert values == keys

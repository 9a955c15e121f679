"""Benchmarks storage engines for ``kvorum bench-engine``.

Writes go through the write-ahead log, the write buffer and the flush threads, as they do in a node.
All other operations call the engine directly. After each batch of puts, the same bytes are appended
to a plain file and synced. This measures the limit of the disk under the same conditions. For
repeated operations, the median time is reported.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from random import Random
from statistics import median
from time import perf_counter
from typing import Final

from kvorum.base.build_info import started_by
from kvorum.base.config import NodeConfig
from kvorum.base.operating_system import drop_cached_pages, sync_data
from kvorum.model.key_hashing import TABLE_ID_BYTES
from kvorum.model.keyspace import SPACE_BY_TABLE, SPACE_RECORDS
from kvorum.server.disk.engine_registry import open_engine
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.disk.flush_threads import FlushThreads, Job
from kvorum.storage.engine import Engine
from kvorum.storage.flush import drain, sync_now
from kvorum.storage.store import Store, open_store
from kvorum.storage.stored_keys import table_key

IN_FLIGHT: Final = (1, 64, 1024)
GETS: Final = 5_000
HOT_KEYS: Final = 500
PAGE_ROWS: Final = 1_000
CONFIG: Final = NodeConfig()  # The default settings of a node.
LOAD_ROWS: Final = 4_000  # Number of records written between two flushes into the engine.
DROPPED: Final = 16  # The benchmark for dropping a key range removes 1/DROPPED of the records.
LAST_WRITES: Final = 10_000  # Number of records written before the simulated crash.

EngineResults = dict[str, float]


def measure(
    name: str,
    folder: Path,
    url: str,
    records: int,
    value_bytes: int,
    seconds: float,
    on_progress: Callable[[str], None],
) -> EngineResults:
    """Benchmark one engine, and return the results by name.

    ``kvorum.cli.tools.bench_engine`` describes each result. Raises ``SettingsInvalid``,
    ``StorageError`` or ``OSError``.
    """
    results: EngineResults = {}
    keys = [_record_key(number) for number in range(records)]
    engine_path = folder / "engine"
    reopen = partial(open_engine, name, str(engine_path), url)
    with opened_store(folder, reopen) as store:
        on_progress(f"{name}: puts")
        for in_flight in IN_FLIGHT:
            results |= _measure_puts(store, folder, keys, value_bytes, in_flight, seconds)
        on_progress(f"{name}: load")
        results["load"] = _measure_load(store, keys, value_bytes)
        record_bytes = len(keys[0]) + value_bytes
        results["space"] = store.buffer.engine.stats().used_bytes / (records * record_bytes)
    on_progress(f"{name}: gets")
    evict_page_cache(engine_path)
    with closing(reopen()) as engine:
        chosen = [table_key(key) for key in Random(1).sample(keys, min(GETS, len(keys)))]
        results["get_cold"] = time_gets(engine, chosen)
        hot = Random(2).choices(chosen[:HOT_KEYS], k=GETS)
        results["get_hot"] = time_gets(engine, hot)
        on_progress(f"{name}: scans")
        results["scan"] = _measure_scan(engine, reverse=False)
        results["scan_back"] = _measure_scan(engine, reverse=True)
    on_progress(f"{name}: crash")
    command = [*started_by(__name__), name, str(engine_path), url, str(value_bytes)]
    ended = subprocess.run(command, check=False, stderr=subprocess.PIPE, text=True)
    if ended.returncode != -signal.SIGKILL:
        raise OSError(
            f"the crash test process exited before it could be killed: {ended.stderr.strip()}"
        )
    start = perf_counter()
    with closing(reopen()) as engine:
        engine.get(chosen[0])
        results["open"] = (perf_counter() - start) * 1e3
    with opened_store(folder, reopen) as store:
        start = perf_counter()
        store.drop_range(b"\x01", b"\x01" + bytes([256 // DROPPED]))
        assert drain(store.buffer)
        results["drop"] = (perf_counter() - start) * 1e3
    return results


def _record_key(number: int) -> bytes:
    """Return the engine key of a record at a random position. All records are in one table."""
    random = Random(number)
    return SPACE_RECORDS + random.randbytes(16) + bytes(TABLE_ID_BYTES) + random.randbytes(8)


@contextmanager
def opened_store(folder: Path, reopen: Callable[[], Engine]) -> Iterator[Store]:
    """Open a store in ``folder`` with the default settings, on the engine from ``reopen``."""
    with closing(DiskFolder(str(folder / "store"))) as files, closing(reopen()) as engine:
        store = open_store(
            files,
            engine,
            cluster_id=bytes(8),
            member_id=1,
            member_name="bench",
            draw=os.urandom,
            freeze_bytes=CONFIG.flush_bytes,
            limit_bytes=CONFIG.overlay_bytes_max,
        )
        try:
            yield store
        finally:
            store.close_clean(0)


class _SynchronousDriver:
    """Drives the store as a node's event loop would, but waits for each disk sync."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._jobs: SimpleQueue[Job] = SimpleQueue()
        self._committer = FlushThreads(store.buffer, self._jobs.put, lambda: None)

    def end(self) -> None:
        """End an iteration, and wait until its writes are on disk."""
        store = self._store
        store.end_turn()
        while store.durable_position < store.position:
            if not sync_now(store.buffer):
                raise OSError(str(store.refusal))
            if store.durable_position < store.position:
                self._jobs.get()()  # Wait for the sync thread.
        self._committer.wake()
        while not self._jobs.empty():
            self._jobs.get()()

    def wait_for_room(self) -> None:
        while not self._store.writable:
            self._jobs.get()()
            if self._store.failed:
                raise OSError(str(self._store.refusal))

    def stop(self) -> None:
        self._committer.stop()


def _measure_puts(
    store: Store, folder: Path, keys: list[bytes], value_bytes: int, in_flight: int, seconds: float
) -> EngineResults:
    """Return the rate of durable puts, and its ratio to the rate of the raw disk."""
    random = Random(in_flight)
    ours: list[float] = []
    raw: list[float] = []
    file = os.open(folder / "raw", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    driver = _SynchronousDriver(store)
    try:
        end = perf_counter() + seconds
        while perf_counter() < end or len(ours) < 3:
            rows = [
                (key, random.randbytes(value_bytes)) for key in random.choices(keys, k=in_flight)
            ]
            driver.wait_for_room()
            start = perf_counter()
            for key, value in rows:
                store.put(key, value)
            driver.end()
            middle = perf_counter()
            os.write(file, b"".join([part for row in rows for part in row]))
            sync_data(file)
            raw.append(perf_counter() - middle)
            ours.append(middle - start)
    finally:
        driver.stop()
        os.close(file)
        os.unlink(folder / "raw")
    return {
        f"put_{in_flight}": in_flight / median(ours),
        f"share_{in_flight}": median(raw) / median(ours),
    }


def _measure_load(store: Store, keys: list[bytes], value_bytes: int) -> float:
    """Return how many records per second can be written and flushed into the engine."""
    random = Random(0)
    times: list[float] = []
    for first in range(0, len(keys), LOAD_ROWS):
        rows = [(key, random.randbytes(value_bytes)) for key in keys[first : first + LOAD_ROWS]]
        start = perf_counter()
        for key, value in rows:
            store.put(key, value)
        drain(store.buffer)
        store.buffer.engine.trim()
        times.append((perf_counter() - start) / len(rows))
    return 1 / median(times)


def evict_page_cache(folder: Path) -> None:
    """Evict the files in a folder from the operating system's page cache."""
    for path in folder.rglob("*") if folder.exists() else []:
        if path.is_file():
            file = os.open(path, os.O_RDONLY)
            os.fsync(file)
            drop_cached_pages(file)
            os.close(file)


def time_gets(engine: Engine, keys: list[bytes]) -> float:
    """Return the median time of a get in microseconds."""
    times: list[float] = []
    for key in keys:
        start = perf_counter()
        value = engine.get(key)
        times.append(perf_counter() - start)
        assert value is not None
    return median(times) * 1e6


def _measure_scan(engine: Engine, reverse: bool) -> float:
    """Return the rate of a full scan, in rows per second."""
    lo, hi = SPACE_BY_TABLE, SPACE_BY_TABLE + b"\xff"
    times: list[float] = []
    while True:
        start = perf_counter()
        rows = engine.scan(lo, hi, PAGE_ROWS, reverse)
        if not rows:
            return 1 / median(times)
        times.append((perf_counter() - start) / len(rows))
        if reverse:
            hi = rows[-1][0]
        else:
            lo = rows[-1][0] + b"\0"


def crash(name: str, engine_path: str, url: str, value_bytes: int) -> None:
    """Commit records and kill this process, so that the caller can time the engine's recovery."""
    engine = open_engine(name, engine_path, url)
    for first in range(0, LAST_WRITES, PAGE_ROWS):
        numbers = range(first, first + PAGE_ROWS)
        rows = [(SPACE_BY_TABLE + b"late%028d" % n, bytes(value_bytes)) for n in numbers]
        engine.commit([], [], rows)
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    crash(sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4]))

"""Compare storage engines in one large store, without a cluster.

The store grows to each size in two phases:

1. Most records are committed directly to the engine in sorted runs, because that is fast. Each run
   has random keys from the whole key space, and enlarges the store by half. A single sorted run
   would leave LMDB with full pages and RocksDB with a single level, unlike any real store.
2. The last records are written in random order, as a node writes them: each key is read and then
   put, through the write-ahead log and the memtable. Only this phase is measured.

Each phase runs in a new process, so that memory and CPU time belong to that phase alone.

The figures are for one store in one process, without the rest of a node. Records cannot be
compressed. The write figures include the write-ahead log and compactions, and disk space is
measured after compactions have finished. The default sizes need 6 GB of free disk space.
"""

import os
import pickle
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

from benchmarks.harness.options import Results
from benchmarks.harness.private_memory import PeakMemory
from benchmarks.harness.progress import reporting
from benchmarks.harness.results import RESULTS, ROOT, append, show
from benchmarks.large.kvorum_steps import disk_bytes
from benchmarks.large.plan import check_count
from kvorum.base.config import NodeConfig
from kvorum.model.key_hashing import POSITION_BYTES, SECOND_HASH_BYTES
from kvorum.model.keyspace import BEYOND_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.server.disk.engine_benchmark import evict_page_cache, opened_store, time_gets
from kvorum.server.disk.engine_registry import open_engine
from kvorum.storage.engine import Engine
from kvorum.storage.flush import drain
from kvorum.storage.store import Store
from kvorum.storage.stored_keys import table_key
from kvorum.storage.write_buffer import add_checksum

FIGURE: Final = "Storage engines in one large store"
RUN_RECORDS_MIN: Final = 1000
SLICES: Final = 256  # A run is committed in this many parts, one for each first byte of the hash.
BATCH_RECORDS: Final = 1000  # records per write to the log, and per page of a scan
UNCACHED_GETS: Final = 5000
# The blocks of this many records do not fit into RocksDB's own cache, unless the store is small.
CACHED_GETS: Final = 40_000
SCAN_RECORDS: Final = 200_000
# Calls the function that it reads from standard input, and writes the result to standard output.
CALL_PROGRAM: Final = (
    "import pickle, sys; pickle.dump(pickle.load(sys.stdin.buffer)(), sys.stdout.buffer)"
)


class Plan(NamedTuple):
    """The engines and sizes to measure."""

    engines: tuple[str, ...] = ("lmdb", "rocksdb")
    sizes: tuple[int, ...] = (200_000, 2_000_000, 10_000_000)  # in ascending order
    measured_records: int = 800_000  # the most records that are written in random order per size
    record_bytes: int = 309  # a stored record with a short key and a value of 200 bytes
    flush_bytes: int = NodeConfig().flush_bytes
    quiet_seconds: float = 1.0  # An engine is idle if it has written nothing for this long.


def _opener(name: str, folder: Path) -> Callable[[], Engine]:
    return partial(open_engine, name, str(folder / "engine"), "")


def _random_key(random: Random, first_byte: int) -> bytes:
    position = bytes([first_byte]) + random.randbytes(POSITION_BYTES - 1)
    return SPACE_RECORDS + position + DEFAULT_TABLE_ID + random.randbytes(SECOND_HASH_BYTES)


def _fill(plan: Plan, name: str, folder: Path, stored: int, wanted: int) -> None:
    """Grow the engine from ``stored`` to ``wanted`` records with sorted runs."""
    random = Random(f"fill {stored}")
    with closing(_opener(name, folder)()) as engine:
        while stored < wanted:
            count = min(max(stored // 2, RUN_RECORDS_MIN), wanted - stored)
            rows: list[tuple[bytes, bytes]] = []
            for first_byte in range(SLICES):
                for _ in range(first_byte, count, SLICES):
                    key = _random_key(random, first_byte)
                    stored_row = add_checksum(key, random.randbytes(plan.record_bytes))
                    rows.append((table_key(key), stored_row))
                if len(rows) >= BATCH_RECORDS or first_byte == SLICES - 1:
                    engine.commit([], [], sorted(rows))
                    rows = []
            stored += count
        _wait_until_idle(plan)


def _written_bytes() -> int:
    """Return the bytes that this process has passed to write calls.

    The kernel's count of bytes sent to storage is not usable, because it counts a whole multi-page
    folio of the page cache when one page of it is modified.
    """
    return int(psutil.Process().io_counters().write_chars)


def _wait_until_idle(plan: Plan) -> None:
    """Wait for the engine's background compactions, which are part of the cost of writes."""
    while True:
        before = _written_bytes()
        time.sleep(plan.quiet_seconds)
        if _written_bytes() == before:
            return


def _cache_files(folder: Path) -> None:
    """Read the engine's files into the page cache."""
    buffer = bytearray(1 << 20)
    for path in (folder / "engine").iterdir():
        with path.open("rb", buffering=0) as file:
            while file.readinto(buffer):
                pass


def _flush(store: Store) -> None:
    if not drain(store.buffer):
        raise OSError(f"the store could not be flushed: {store.refusal}")


def _measure_writes(plan: Plan, store: Store, count: int, random: Random) -> dict[str, float]:
    """Write ``count`` new records in random order, and return the cost of each."""
    _wait_until_idle(plan)
    cpu_before, bytes_before, began = time.process_time(), _written_bytes(), time.monotonic()
    for number in range(1, count + 1):
        key = _random_key(random, number % SLICES)
        if store.get(key) is None:
            store.put(key, random.randbytes(plan.record_bytes))
        if number % BATCH_RECORDS == 0:
            store.end_turn()
            if store.buffer.bytes >= plan.flush_bytes:
                _flush(store)
    _flush(store)
    seconds = time.monotonic() - began
    _wait_until_idle(plan)
    return {
        "write_cpu_us": (time.process_time() - cpu_before) * 1e6 / count,
        "write_elapsed_us": seconds * 1e6 / count,
        "written_bytes": round((_written_bytes() - bytes_before) / count),
    }


def _measure_scan(store: Store, records: int) -> float:
    """Return the CPU time of a scan in microseconds per record."""
    wanted = min(records, SCAN_RECORDS)
    start, found = SPACE_RECORDS, 0
    began = time.process_time()
    while found < wanted and (
        rows := store.scan(start, SPACE_HINTS, min(BATCH_RECORDS, wanted - found))
    ):
        start = rows[-1][0] + b"\0"
        found += len(rows)
    seconds = time.process_time() - began
    check_count("the scan", found, wanted)
    return seconds * 1e6 / found


def _sample_keys(engine: Engine, count: int, random: Random) -> list[bytes]:
    """Return existing keys from the whole key space, in random order."""
    starts = [table_key(_random_key(random, random.randrange(SLICES))) for _ in range(count)]
    return [key for start in starts for key, _ in engine.scan(start, BEYOND_BY_TABLE, 1)]


def _measure(plan: Plan, name: str, folder: Path, records: int, count: int) -> dict[str, float]:
    """Write the last ``count`` of the store's ``records`` records, and then measure reads."""
    random = Random(f"measure {records}")
    reopen = _opener(name, folder)
    _cache_files(folder)
    with PeakMemory(lambda: [os.getpid()]) as memory, opened_store(folder, reopen) as store:
        figures = _measure_writes(plan, store, count, random)
        keys = _sample_keys(store.buffer.engine, min(records, UNCACHED_GETS), random)
    figures["disk_bytes"] = round(disk_bytes(folder / "engine") / records)
    figures["memory_mb"] = round(memory.bytes / 1e6)
    # Reopen the engine, so that its own cache does not contain the sampled keys.
    evict_page_cache(folder / "engine")
    with closing(reopen()) as engine:
        figures["get_uncached_us"] = time_gets(engine, keys)
    with opened_store(folder, reopen) as store:
        # Sampling the keys and the first scan bring the pages into the page cache.
        keys = _sample_keys(store.buffer.engine, min(records, CACHED_GETS), random)
        figures["get_cached_us"] = time_gets(store.buffer.engine, keys)
        _measure_scan(store, records)
        figures["scan_cpu_us"] = _measure_scan(store, records)
    return figures


def _in_new_process(function: Callable[..., object], *arguments: object) -> Any:
    call = pickle.dumps(partial(function, *arguments))
    command = [sys.executable, "-c", CALL_PROGRAM]
    return pickle.loads(subprocess.check_output(command, input=call, cwd=ROOT))


def measure(plan: Plan, name: str, folder: Path, console: Console) -> list[dict[str, Any]]:
    """Grow one engine's store through all sizes, and return a result row for each."""
    rows = []
    stored = 0
    for records in plan.sizes:
        count = min(plan.measured_records, records - stored)
        title = f"{name}, {records:,} records"
        with reporting(console, f"{title}: sorted runs"):
            _in_new_process(_fill, plan, name, folder, stored, records - count)
        with reporting(console, f"{title}: random writes and reads"):
            figures = _in_new_process(_measure, plan, name, folder, records, count)
        console.print(f"{title}:", ", ".join(f"{k} {round(v, 1)}" for k, v in figures.items()))
        rows.append({"figure": FIGURE, "engine": name, "records": records} | figures)
        stored = records
    return rows


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = []
    for name in plan.engines:
        with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
            rows += measure(plan, name, Path(folder), console)
    table = [
        {"": figure.replace("_", " ")}
        | {f"{row['engine']} {row['records']:,}": row[figure] for row in rows}
        for figure in rows[0]
        if figure not in ("figure", "engine", "records")
    ]
    show(FIGURE, table, console)
    setup = {"record_bytes": plan.record_bytes, "flush_bytes": plan.flush_bytes}
    append("stores", [row | setup for row in rows], results)
    return rows


def command(
    engine: Annotated[
        list[str] | None,
        typer.Option(help="An engine that uses files. Repeatable. Default: lmdb and rocksdb."),
    ] = None,
    records: Annotated[
        list[int] | None,
        typer.Option(min=1, help="Store size. Repeatable. Default: 200000, 2000000 and 10000000."),
    ] = None,
    measured_records: Annotated[
        int, typer.Option(min=1, help="Records to write in random order at each size.")
    ] = Plan().measured_records,
    flush_bytes: Annotated[
        int, typer.Option(min=1, help="The setting flush_bytes.")
    ] = Plan().flush_bytes,
    results: Results = RESULTS,
) -> None:
    """Compare the cost of writes and reads in LMDB and RocksDB as one store grows."""
    default = Plan()
    sizes = tuple(sorted(set(records or default.sizes)))
    engines = tuple(engine or default.engines)
    plan = Plan(engines, sizes, measured_records, flush_bytes=flush_bytes)
    run(plan, Console(), results)

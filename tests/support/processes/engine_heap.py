"""Repeats each call of a storage engine, and measures how much memory the calls keep.

``python -m tests.support.processes.engine_heap NAME FOLDER URL`` prints a JSON object with the
bytes that a round of each call adds to the heap. It needs a process of its own with the variables
`ENVIRONMENT`, and glibc, which counts the bytes in use exactly. The resident size would hide a slow
leak in the gaps of the heap.

A leak shows in every round of calls, whereas a cache fills or is emptied in only a few of them. The
result is therefore the median of the last rounds, which continue for a while if the heap grows.
"""

import ctypes
import gc
import json
import resource
import sys
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from statistics import median_low
from typing import Final

from kvorum.server.disk.engine_registry import VOLATILE, find_engine, open_engine
from kvorum.storage.engine import MAX_KEY_BYTES, SCAN_BYTES, Engine, EngineFailed, Ranges, Rows
from kvorum.storage.engines.memory import MemoryEngine

ENVIRONMENT: Final = {
    "PYTHONMALLOC": "malloc",  # Python's objects are then on the C heap too.
    "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0",  # Blocks in that cache count as in use.
}
PLANTED_LEAKS: Final = ("planted leak in C", "planted leak in Python")
# The size of an allocation can vary by a few bytes. A round that leaks glibc's smallest allocation
# in each call grows by three times this limit.
ROUND_BYTES_MAX: Final = 2048
JUDGED_ROUNDS: Final = 5
ROUNDS_MAX: Final = 20
# Python's module sqlite3 forgets its closed cursors once for about this many statements.
CALLS_PER_ROUND: Final = 200
SLOW_CALLS_PER_ROUND: Final = 2
STORED_KEYS: Final = 1200  # Their values are enough for RocksDB to write a sorted file.
READ_KEYS: Final = 1000  # Reads begin at this many of the first keys.

Call = Callable[[int], object]  # The argument is different in each call.
Growths = Iterator[tuple[str, int]]


class _HeapInfo(ctypes.Structure):
    """glibc's ``struct mallinfo2``."""

    _fields_ = (
        ("_before", ctypes.c_size_t * 4),
        ("mapped_bytes", ctypes.c_size_t),
        ("_between", ctypes.c_size_t * 2),
        ("allocated_bytes", ctypes.c_size_t),
        ("_after", ctypes.c_size_t * 2),
    )


_libc: Final = ctypes.CDLL(None)


def heap_bytes() -> int:
    gc.collect()
    sys._clear_type_cache()  # It keeps the names of attributes that C code has looked up.
    _libc.mallinfo2.restype = _HeapInfo
    info = _libc.mallinfo2()
    return int(info.mapped_bytes + info.allocated_bytes)


def growth(call: Call, calls: int = CALLS_PER_ROUND) -> int:
    rounds: deque[int] = deque(maxlen=JUDGED_ROUNDS)
    for first in range(0, ROUNDS_MAX * calls, calls):
        before = heap_bytes()
        for number in range(first, first + calls):
            call(number)
        rounds.append(heap_bytes() - before)
        if len(rounds) == JUDGED_ROUNDS and median_low(rounds) <= ROUND_BYTES_MAX:
            break
    return median_low(rounds)


def failing(call: Call) -> Call:
    def expect_failure(number: int) -> None:
        try:
            call(number)
        except EngineFailed:
            return
        raise AssertionError("the call has not failed")

    return expect_failure


@contextmanager
def failing_writes() -> Iterator[None]:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


def key_of(number: int) -> bytes:
    """Every tenth key is so long that LMDB stores it in another way."""
    key = b"\x01%05d" % number
    return key if number % 10 else key.ljust(MAX_KEY_BYTES - 1, b"-")


def stored_key(number: int, offset: int = 0) -> bytes:
    return key_of(number % READ_KEYS + offset)


def absent_key(number: int) -> bytes:
    return key_of(number) + b"?"


def runs_of(number: int) -> Ranges:
    return [(stored_key(number, offset), stored_key(number, offset + 2)) for offset in (0, 4)]


def stored_rows() -> Rows:
    sizes = (9000, 100)
    return [(key_of(n), Random(n).randbytes(sizes[n % 2])) for n in range(STORED_KEYS)]


def reads_of_records(engine: Engine) -> dict[str, Call]:
    return {
        "get": lambda n: engine.get(stored_key(n)),
        "get_in_thread": lambda n: engine.get_in_thread(stored_key(n)),
        "scan": lambda n: engine.scan(stored_key(n), b"\x02", 3),
        "scan in reverse": lambda n: engine.scan(b"\x01", stored_key(n, 1), 3, True),
        "scan up to a size": lambda n: engine.scan(stored_key(n), b"\x02", 3, False, 1),
        "scan_runs": lambda n: engine.scan_runs(runs_of(n), 9),
        "scan_in_thread": lambda n: engine.scan_in_thread(runs_of(n), 100, False, SCAN_BYTES),
        "scan_in_thread in reverse": lambda n: engine.scan_in_thread(runs_of(n)[:1], 2, True, 1),
        "scan_for_commit": lambda n: engine.scan_for_commit(runs_of(n), 9, SCAN_BYTES),
    }


def all_reads(engine: Engine) -> dict[str, Call]:
    return reads_of_records(engine) | {
        "get of an absent key": lambda n: engine.get(absent_key(n)),
        "get_in_thread of an absent key": lambda n: engine.get_in_thread(absent_key(n)),
        "get_may_wait": lambda n: engine.get_may_wait(stored_key(n)),
        "get_may_wait of an absent key": lambda n: engine.get_may_wait(absent_key(n)),
        "read_ahead": lambda n: engine.read_ahead([stored_key(n), absent_key(n)]),
        "scan of an empty range": lambda n: engine.scan(absent_key(n), key_of(n + 1), 3),
    }


def other_calls(engine: Engine) -> dict[str, Call]:
    def commit(number: int) -> None:
        """Remove the two rows of the previous commit and an absent one, and overwrite a row."""
        dropped, deleted = b"\x02%05d" % number, b"\x03%05d" % number
        keys = (key_of(1), b"\x02%05d" % (number + 1), b"\x03%05d" % (number + 1))
        puts = [(key, b"%09d" % number) for key in keys]
        engine.commit([(dropped, keys[1])], [absent_key(number), deleted], puts)

    return {
        "check_structure": lambda n: engine.check_structure(*runs_of(n)[0]),
        "check_ranges": lambda n: engine.check_ranges(runs_of(n), lambda: n % 2 == 0),
        "check_record": engine.check_record,
        "limit_cache": engine.limit_cache,
        "stats": lambda _: engine.stats(),
        "trim": lambda _: engine.trim(),
        "commit": commit,
    }


def measure_calls(calls: dict[str, Call], condition: str = "") -> Growths:
    with ThreadPoolExecutor(1) as thread:

        def in_thread(call: Call, number: int) -> object:
            return thread.submit(call, number).result()

        for name, call in calls.items():
            yield name + condition, growth(partial(in_thread, call) if "thread" in name else call)


def measure_open_engine(engine: Engine) -> Growths:
    engine.commit([], [], stored_rows())
    engine.trim()
    engine.scan(b"\x01", b"\x02", STORED_KEYS, False, 1 << 30)  # This fills the caches.
    yield from measure_calls(all_reads(engine))
    if type(engine).limit_cache is not Engine.limit_cache:
        engine.limit_cache(0)
        yield from measure_calls(all_reads(engine), " without a cache")
    yield from measure_calls(other_calls(engine))
    if engine.capabilities.durable:
        # A database server has no file in this process, but it refuses a key that is too long.
        key = bytes(MAX_KEY_BYTES + 1) if engine.capabilities.remote else key_of(1)
        with failing_writes():
            yield "failing commit", growth(failing(lambda _: engine.commit([], [], [(key, b"")])))


def measure_files(name: str, folder: Path) -> Growths:
    engine_class, rows = find_engine(name), stored_rows()

    def write_and_close(_: int) -> None:
        with closing(open_engine(name, str(folder), "")) as engine:
            engine.commit([], [], rows)
            engine.trim()

    # While an engine is open, its background threads would disturb the measurement.
    yield "flush", growth(write_and_close, SLOW_CALLS_PER_ROUND)
    check_files = partial(engine_class.check_files, str(folder))
    yield "check_files", growth(lambda _: check_files(), SLOW_CALLS_PER_ROUND)
    if engine_class.capabilities.checksummed:  # Damage can crash the other engines.
        yield from measure_damaged_blocks(name, folder.with_name("damaged"))
    (folder / engine_class.capabilities.file).write_bytes(Random(1).randbytes(1 << 16))
    open_damaged = failing(lambda _: open_engine(name, str(folder), ""))
    yield "failing open", growth(open_damaged, SLOW_CALLS_PER_ROUND)


def measure_damaged_blocks(name: str, folder: Path) -> Growths:
    with closing(open_engine(name, str(folder), "")) as engine:
        engine.commit([], [], stored_rows())
        engine.trim()
        largest = max(folder.iterdir(), key=lambda file: file.stat().st_size)
        with largest.open("r+b") as file:
            file.write(bytes(largest.stat().st_size * 9 // 10))
        calls = {label: failing(call) for label, call in reads_of_records(engine).items()}
        yield from measure_calls(calls, " of a damaged block")


def measure(name: str, folder: Path, url: str) -> Growths:
    kept: list[object] = []
    yield PLANTED_LEAKS[0], growth(lambda _: _libc.malloc(1))
    yield PLANTED_LEAKS[1], growth(lambda _: kept.append(object()))
    if name == VOLATILE:
        yield from measure_open_engine(MemoryEngine())
        return
    with closing(open_engine(name, str(folder), url)) as engine:
        yield from measure_open_engine(engine)
    reopen = partial(open_engine, name, str(folder), url)
    yield "open and close", growth(lambda _: reopen().close(), SLOW_CALLS_PER_ROUND)
    if engine.capabilities.file:
        calls = {label: failing(call) for label, call in reads_of_records(engine).items()}
        yield from measure_calls(calls, " after the close")
        yield from measure_files(name, folder)


if __name__ == "__main__":
    engine_name, engine_folder, engine_url = sys.argv[1:]
    find_engine(engine_name)
    gc.freeze()  # Collections then skip the imported modules, which makes them quick.
    json.dump(dict(measure(engine_name, Path(engine_folder), engine_url)), sys.stdout)

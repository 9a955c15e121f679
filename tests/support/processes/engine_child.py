"""Storage engine tests that run in a child process, because the process may crash or be killed.

``python -m tests.support.processes.engine_child write NAME PLACE FIRST`` commits batches until it
is killed, and prints the number of each committed batch. The parent then checks that all of them
survived.

``python -m tests.support.processes.engine_child damage NAME FOLDER SEED COUNT`` flips one bit in
each of COUNT copies of the engine's files, and prints a line for each that says how the records
were affected.
"""

import os
import shutil
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final

from kvorum.model.keyspace import BEYOND_HINTS, SPACE_HINTS
from kvorum.server.disk.engine_registry import open_engine
from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engine import Engine, EngineFailed, StorageError
from kvorum.storage.flush import drain, flushed_up_to
from kvorum.storage.write_buffer import WriteBuffer
from tests.support.fakes.stores import store_on

# Unlike records, hints keep their keys in the engine, so they can be read without opening a store.
RECORDS: Final = {SPACE_HINTS + b"%04d" % n: Random(n).randbytes(50 + n) for n in range(300)}
NOT_DATA: Final = ("lock", "LOCK", "LOG", "OPTIONS", "IDENTITY", "-shm", "config.json")


def batch(number: int) -> dict[bytes, bytes]:
    """Return a batch with four keys of its own, and four keys that every batch overwrites."""
    random = Random(number)
    rows = {b"\x01own%08d-%d" % (number, k): random.randbytes(200) for k in range(4)}
    return rows | {b"\x01shared%d" % k: b"%08d" % number + random.randbytes(100) for k in range(4)}


def write_for_ever(engine: Engine, number: int) -> None:
    while True:
        engine.commit([], [], [*batch(number).items()])
        os.write(1, b"%d\n" % number)
        number += 1


def fill(name: str, place: str) -> None:
    """Write all of ``RECORDS`` to an engine through a store."""
    engine = open_engine(name, place, place)
    store = store_on(Disk(), engine, Random(1).randbytes)
    for key, entry in RECORDS.items():
        store.put(key, entry)
    assert drain(store.buffer)
    store.close_abruptly()
    engine.close()


def flip_a_bit(folder: Path, random: Random) -> str:
    """Flip one random bit in the engine's data files, and return its location."""
    files = [
        candidate
        for candidate in sorted(folder.rglob("*"))
        if candidate.is_file() and candidate.stat().st_size
    ]
    files = [
        candidate
        for candidate in files
        if not candidate.name.endswith(NOT_DATA) and "LOG" not in candidate.name
    ]
    path = random.choice(files)
    content = path.read_bytes()
    # Skip trailing zeros, which are space that was never written.
    used = len(content.rstrip(b"\0"))
    offset = random.randrange(used)
    while not content[offset]:
        offset = random.randrange(used)
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(bytes([content[offset] ^ 1 << random.randrange(8)]))
    return f"{path.name}:{offset}"


def classify_records(name: str, place: str) -> Counter[str]:
    """Count the records that are intact, detected as corrupt, missing, or silently wrong."""
    try:
        engine = open_engine(name, place, place)
    except StorageError:
        return Counter(refused=1)
    counts: Counter[str] = Counter()
    try:
        if flushed_up_to(engine) != (1, len(RECORDS)):
            # A store would refuse to open, because its write-ahead log starts at a later position.
            return Counter(refused=1)
        buffer = WriteBuffer(engine)
        for key, entry in RECORDS.items():
            got = buffer.get(key)
            kind = {entry: "right", b"": "noticed", None: "missing"}.get(got, "wrong")
            counts[kind] += 1
        with suppress(EngineFailed):
            rows = dict(buffer.scan(SPACE_HINTS, BEYOND_HINTS, 1000))
            counts["wrong"] += sum(RECORDS.get(key) != entry for key, entry in rows.items())
    except EngineFailed:
        return Counter(refused=1)
    finally:
        engine.close()
    return counts


def damage(name: str, folder: Path, seed: int, count: int) -> None:
    for number in range(seed, seed + count):
        copy = folder / "copy"
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(folder / "engine", copy)
        where = flip_a_bit(copy, Random(number))
        counts = classify_records(name, str(copy))
        kinds = " ".join(f"{kind}={count}" for kind, count in sorted(counts.items()) if count)
        sys.stdout.write(f"{number} {where} {kinds}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    what, engine_name, where, first, *rest = sys.argv[1:]
    if what == "write":
        write_for_ever(open_engine(engine_name, where, where), int(first))
    else:
        damage(engine_name, Path(where), int(first), int(rest[0]))

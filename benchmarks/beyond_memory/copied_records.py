"""Enlarges a table by writing copies of its records into the files of stopped nodes.

Loading tens of millions of records through the API takes hours. Each copy is made from a real
record of the same partition, so its version is valid there, but has its own key and random value.
The records of a partition are inserted in random order, which fills LMDB's pages as clients would.
"""

from array import array
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from benchmarks.beyond_memory.data_sets import NAME, DataSet, name_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.key_hashing import (
    engine_key,
    partition_of_key,
    partition_range,
    partition_shift,
    table_id_of,
)
from kvorum.model.keyspace import KEY_SUMMARY
from kvorum.model.records.stored_record import NO_LOCAL_DOT, partition_key_of, with_local_dot
from kvorum.server.disk.datadir import STORE_FOLDER, used_folder
from kvorum.server.disk.engine_registry import open_engine
from kvorum.storage.engine import Engine
from kvorum.storage.identity import CHECKPOINT_FILE
from kvorum.storage.summary import BEYOND_SUMMARY
from kvorum.storage.write_buffer import add_checksum, strip_checksum


def add_copies(
    topology: Topology,
    engine_name: str,
    directories: Sequence[Path],
    data: DataSet,
    numbers: range,
    on_progress: Callable[[str], None],
) -> None:
    """Add the records ``numbers`` to all nodes. Each partition must have a flushed record."""
    partitions = len(topology.partitions)
    shift = partition_shift(partitions)
    with ExitStack() as stack:
        engines = [
            stack.enter_context(
                closing(open_engine(engine_name, str(used_folder(directory, engine_name)), ""))
            )
            for directory in directories
        ]
        key, sample = _original(engines[0], 0, shift)
        table_id, prefix = table_id_of(key), NAME.sub(b"", partition_key_of(sample))

        def key_of(name: bytes) -> bytes:
            return engine_key(topology.hash_key, table_id, prefix + name, b"")

        by_partition = [array("I") for _ in range(partitions)]
        for number in numbers:
            by_partition[partition_of_key(key_of(name_of(number).encode()), shift)].append(number)
        for partition, members in enumerate(by_partition):
            _, original = _original(engines[0], partition, shift)
            old_name = partition_key_of(original).removeprefix(prefix)
            head, tail = data.around_value(original)
            rows = []
            for number in members:
                name = name_of(number).encode()
                key, copy = key_of(name), head.replace(old_name, name) + data.new_value() + tail
                rows.append((key, add_checksum(key, copy)))
            for engine in engines:
                engine.commit([], [], rows)
            if (partition + 1) * 4 % partitions == 0:
                on_progress(f"{partition + 1} of {partitions} partitions are filled")
        # Without these two, the next start computes its Merkle trees from the records.
        for engine, directory in zip(engines, directories, strict=True):
            engine.commit([(KEY_SUMMARY, BEYOND_SUMMARY)], [], [])
            (directory / STORE_FOLDER / CHECKPOINT_FILE).unlink()


def _original(engine: Engine, partition: int, shift: int) -> tuple[bytes, bytes]:
    """Return the engine key of a record of the table, and the record as a replica receives it."""
    for key, row in engine.scan(*partition_range(partition, shift), 1000):
        stored = strip_checksum(key, row)
        if NAME.search(partition_key_of(stored)):
            return key, with_local_dot(stored, NO_LOCAL_DOT)
    raise LookupError(f"partition {partition} has no record to copy")

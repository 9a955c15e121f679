"""Enlarges a table by writing copies of its records into the files of stopped nodes.

Loading tens of millions of records through the API takes hours. Each copy is made from a real
record of the same partition, so its version is valid there, but has its own key and random value.
The records of a partition are inserted in random order, which fills LMDB's pages as clients would.
Only the first node is filled, and the others get a copy of its engine's files.
"""

import shutil
from array import array
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from benchmarks.beyond_memory.data_sets import NAME, DataSet, name_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.key_hashing import (
    engine_key,
    partition_of_key,
    partition_range,
    partition_shift,
    table_id_of,
)
from kvorum.model.keyspace import BEYOND_BY_TABLE, SPACE_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.stored_record import NO_LOCAL_DOT, partition_key_of, with_local_dot
from kvorum.protocol.replicas.record_summary import update_summary
from kvorum.server.disk.datadir import used_folder
from kvorum.server.disk.engine_registry import open_engine
from kvorum.server.disk.folders import STORE_FOLDER
from kvorum.server.disk.stored_node import stored_identity
from kvorum.storage.engine import SCAN_BYTES, Rows
from kvorum.storage.expected_rows import SECTION
from kvorum.storage.identity import CHECKPOINT_FILE
from kvorum.storage.layout import RecordLayout
from kvorum.storage.summary import Changes, RecordChange, Summary, SummaryReplay, SummaryWriter
from kvorum.storage.write_buffer import WriteBuffer, add_checksum, strip_checksum

OTHER_SPACES: Final = (
    (b"", SPACE_RECORDS),
    (SPACE_HINTS, SPACE_BY_TABLE),
    (BEYOND_BY_TABLE, b"\xff"),
)


class _StoppedNode:
    """The engine of a node that has stopped cleanly, and the summary of its records."""

    def __init__(self, directory: Path) -> None:
        identity = stored_identity(directory)
        assert identity is not None
        self._nonce = bytes.fromhex(identity.nonce)
        # The next start would prefer the checkpoint's Merkle trees to those of the summary.
        (directory / STORE_FOLDER / CHECKPOINT_FILE).unlink()
        self._engine_name = identity.engine
        self.folder = used_folder(directory, identity.engine)
        self.engine = open_engine(identity.engine, str(self.folder), "")
        buffer = WriteBuffer(self.engine)
        buffer.layout.load()
        self.layout = buffer.layout
        replay = SummaryReplay(buffer, 0)
        replay.read_summary([self._nonce])
        assert replay.stored is not None
        self.summary, self._position = replay.stored, replay.position

    def replace_summary(self, summary: Summary) -> None:
        summary = summary | {SECTION: self.summary[SECTION]}  # It describes the node's own state.
        SummaryWriter(self._nonce, None).on_open(self.engine, summary, self._position)

    def copy_records_of(self, folder: Path) -> None:
        """Take over the files of another node's closed engine, but keep this node's own rows."""
        own = self._own_rows()
        self.engine.close()
        shutil.rmtree(self.folder)
        shutil.copytree(folder, self.folder)
        self.engine = open_engine(self._engine_name, str(self.folder), "")
        self.engine.commit([], sorted(self._own_rows().keys() - own.keys()), list(own.items()))

    def _own_rows(self) -> dict[bytes, bytes]:
        """Return all rows other than records."""
        found: dict[bytes, bytes] = {}
        for lo, hi in OTHER_SPACES:
            start = lo
            while rows := self.engine.scan(start, hi, 1000):
                found |= rows
                start = rows[-1][0] + b"\0"
        return found

    def close(self) -> None:
        self.engine.close()


def add_copies(
    topology: Topology,
    directories: Sequence[Path],
    data: DataSet,
    numbers: range,
    on_progress: Callable[[str], None],
) -> None:
    """Add the records ``numbers`` to nodes that have equal records, with some in each partition."""

    def write(layout: RecordLayout) -> Changes:
        partitions = len(topology.partitions)
        for done, rows in enumerate(_copies(topology, layout, data, numbers), 1):
            layout.commit([], [(key, add_checksum(key, stored)) for key, stored in rows])
            yield from (RecordChange(key, None, stored) for key, stored in rows)
            if 16 * done % partitions == 0:
                on_progress(f"{done} of {partitions} partitions are filled")

    with closing(_StoppedNode(directories[0])) as first:
        summary = update_summary(first.summary, write(first.layout))
        assert summary is not None
        first.replace_summary(summary)
    for directory in directories[1:]:
        with closing(_StoppedNode(directory)) as node:
            node.copy_records_of(first.folder)
            node.replace_summary(summary)


def _copies(
    topology: Topology, layout: RecordLayout, data: DataSet, numbers: range
) -> Iterator[Rows]:
    """Yield the new records of each partition."""
    shift = partition_shift(len(topology.partitions))
    key, sample = _original(layout, 0, shift)
    table_id, prefix = table_id_of(key), NAME.sub(b"", partition_key_of(sample))

    def key_of(name: bytes) -> bytes:
        return engine_key(topology.hash_key, table_id, prefix + name, b"")

    by_partition = [array("I") for _ in topology.partitions]
    for number in numbers:
        by_partition[partition_of_key(key_of(name_of(number).encode()), shift)].append(number)
    for partition, members in enumerate(by_partition):
        _, original = _original(layout, partition, shift)
        old_name = partition_key_of(original).removeprefix(prefix)
        head, tail = data.around_value(original)
        names = [name_of(number).encode() for number in members]
        yield [
            (key_of(name), head.replace(old_name, name) + data.new_value() + tail) for name in names
        ]


def _original(layout: RecordLayout, partition: int, shift: int) -> tuple[bytes, bytes]:
    """Return the engine key of a record of the table, and the record as a replica receives it."""
    for key, row in layout.scan([partition_range(partition, shift)], 1000, False, SCAN_BYTES, b""):
        stored = strip_checksum(key, row)
        if NAME.search(partition_key_of(stored)):
            return key, with_local_dot(stored, NO_LOCAL_DOT)
    raise LookupError(f"partition {partition} has no record to copy")

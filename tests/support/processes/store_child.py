"""The work of a store, for a test that interrupts it: ``python -m MODULE ACTION DATA ENGINE``.

The action ``write`` prints the number of batches that are durable after each sync of the log.
"""

import os
import sys
from importlib import import_module
from pathlib import Path
from random import Random

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.protocol.replicas.record_summary import update_summary
from kvorum.server.disk.datadir import OpenedData, open_data
from kvorum.server.disk.engine_migration import migrate
from kvorum.storage.engines import rocksdb
from kvorum.storage.flush import drain, sync_now
from kvorum.storage.migrations import chunks
from kvorum.storage.summary import RecordChange
from kvorum.storage.wal_retention import Reader
from tests.support.old_stores import record_of, some_records

MEMBER = Member(1, "a", "127.0.0.1", 7400)
TOPOLOGY = make_topology((MEMBER,), 1, 4, bytes(range(ENTROPY_BYTES)))
RECORDS = some_records(TOPOLOGY, 60, 300)
STARTS, FLUSHES, BATCHES_PER_FLUSH = 2, 2, 4


def history() -> list[dict[bytes, bytes]]:
    """Return the records of a new store, and those after each batch of writes and deletes."""
    random, states = Random(1), [{}]
    for _ in range(STARTS * FLUSHES * BATCHES_PER_FLUSH):
        state = dict(states[-1])
        for key in random.sample(list(RECORDS), 8):
            state[key] = record_of(random.randbytes(random.choice((50, 500, 5000))))
        del state[random.choice(list(state))]
        states.append(state)
    return states


def start(data: Path, engine: str = "", tolerates_damage: bool = False) -> OpenedData:
    return open_data(TOPOLOGY, MEMBER, data, engine, NodeConfig(), tolerates_damage)


class Writer:
    """Takes a store through the states of `history`."""

    def __init__(self) -> None:
        self._states = history()
        self.batches = 0

    @property
    def records(self) -> dict[bytes, bytes]:
        return self._states[self.batches]

    def attach(self, opened: OpenedData) -> None:
        self._store = opened.store
        self._store.summaries.source = lambda: update_summary(
            {}, (RecordChange(key, None, record) for key, record in self.records.items())
        )

    def write_batch(self) -> None:
        before = self.records
        self.batches += 1
        for key in RECORDS:
            if key in self.records and self.records[key] != before.get(key):
                self._store.put(key, self.records[key])
            elif key in before and key not in self.records:
                self._store.delete(key)
        assert self._store.end_turn()


def write(data: Path, engine: str) -> None:
    # With these limits, little data makes an engine replace or reuse its log.
    rocksdb.BUFFERED_BYTES_MAX = 0
    if engine == "bdb":
        bdb = import_module("kvorum.storage.engines.bdb")
        bdb.LOG_FILE_BYTES_MIN = bdb.LOG_FILE_BYTES_MAX = 128 << 10
        bdb.CHECKPOINT_BYTES = 1 << 10
    writer = Writer()
    for _ in range(STARTS):
        opened = start(data, engine)
        if engine == "sqlite":
            opened.engine._writer.execute("PRAGMA wal_autocheckpoint = 20").fetchall()
        writer.attach(opened)
        buffer = opened.store.buffer
        buffer.log.retention.readers.by_id["backup"] = Reader(0, 1)
        for _ in range(FLUSHES):
            writer.write_batch()
            assert buffer.freeze()
            for _ in range(BATCHES_PER_FLUSH - 1):  # The new segment has not been synced yet.
                writer.write_batch()
            assert sync_now(buffer)
            os.write(sys.stdout.fileno(), b"%d\n" % writer.batches)
            assert drain(buffer)
            opened.engine.trim()
        has_more = opened.engine.compact(True)
        while has_more:
            has_more = opened.engine.compact(False)
        assert opened.close(0)


def convert(data: Path, engine: str) -> None:
    assert start(data).close(0)


def migrate_to(data: Path, engine: str) -> None:
    migrate(data, engine, NodeConfig(), lambda done, total: None)


if __name__ == "__main__":
    chunks.CHUNK_ROWS = 40
    action = {"write": write, "convert": convert, "migrate": migrate_to}[sys.argv[1]]
    action(Path(sys.argv[2]), sys.argv[3])

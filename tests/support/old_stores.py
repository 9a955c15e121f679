"""Data directories as earlier releases left them: on LMDB by default, or with the ring layout."""

from contextlib import closing, contextmanager
from pathlib import Path
from random import Random

import msgspec

from kvorum.base.config import NodeConfig
from kvorum.model.key_hashing import engine_key
from kvorum.model.keyspace import BEYOND_BY_TABLE, SPACE_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.replicas.record_summary import update_summary
from kvorum.server.disk.datadir import open_data
from kvorum.server.disk.engine_choice import CHOICE_FILE
from kvorum.server.disk.engine_registry import open_engine
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.disk.folders import STORE_FOLDER, engine_folder
from kvorum.storage.flush import drain
from kvorum.storage.identity import Layout, read_identity, replace_identity
from kvorum.storage.migrations.chunks import read_chunks
from kvorum.storage.stored_keys import with_engine_keys
from kvorum.storage.summary import RecordChange
from tests.support.records import dot, value

TABLES = (b"table 01", b"table 02", b"table 03")
HINT = (SPACE_HINTS + bytes(34), b"a row that is no record")


def record_of(data):
    return encode_stored_record(NO_LOCAL_DOT, b"key", first_record(value(dot(1, 1), data)))


def some_records(topology, count, value_bytes=20):
    """Return records in several tables. Some keys are longer than LMDB's own limit."""
    random = Random(count)
    return {
        engine_key(topology.hash_key, TABLES[n % 3], b"%d" % n, b"s" * 600 * (n % 10 == 0)): (
            record_of(random.randbytes(value_bytes))
        )
        for n in range(count)
    }


def write_old_store(data, topology, records, engine="lmdb", is_ring=False, member=0):
    """Create a cleanly stopped store with a summary, and return its id.

    The write-ahead log has one of the records, the delete of a flushed record, and an overwrite.
    """
    opened = open_data(topology, topology.members[member], data, engine, NodeConfig())
    store, (unflushed, overwritten, *_) = opened.store, records
    deleted = unflushed + b"deleted"
    current = records | {overwritten: record_of(b"old"), deleted: record_of(b"deleted")}
    del current[unflushed]
    store.summaries.source = lambda: update_summary(
        {}, (RecordChange(key, None, record) for key, record in current.items())
    )
    for key, record in (*current.items(), HINT):
        store.put(key, record)
    assert drain(store.buffer)
    for key in (unflushed, overwritten):
        store.put(key, records[key])
    store.delete(deleted)
    current = records
    assert opened.close(1)
    (data / STORE_FOLDER / CHOICE_FILE).unlink(missing_ok=True)
    if is_ring:
        give_ring_layout(data)
    return store.store_id


def identity_of(data):
    with closing(DiskFolder(str(data / STORE_FOLDER))) as files:
        return read_identity(files)


@contextmanager
def engine_of(data):
    name = identity_of(data).engine
    with closing(open_engine(name, str(engine_folder(data, name)), "")) as engine:
        yield engine


def give_ring_layout(data):
    with engine_of(data) as engine:
        for rows in read_chunks(engine, SPACE_BY_TABLE, BEYOND_BY_TABLE):
            engine.commit([], [key for key, _ in rows], sorted(with_engine_keys(rows)))
    with closing(DiskFolder(str(data / STORE_FOLDER))) as files:
        identity = read_identity(files)
        number = 1 if identity.engine == "lmdb" else 2
        replace_identity(
            files, msgspec.structs.replace(identity, format=number, layout=Layout.RING)
        )


def records_of(store):
    records, at = {}, SPACE_RECORDS
    while rows := store.scan(at, SPACE_HINTS, 1000):
        records.update(rows)
        at = rows[-1][0] + b"\0"
    return records


def engine_folders(data: Path):
    return sorted(path.name for path in data.glob("engine*"))

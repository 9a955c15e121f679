"""Every stored data directory of every release opens whole, in each engine."""

from contextlib import closing
from shutil import copytree

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import Member, decode_topology
from kvorum.model.keyspace import BEYOND_BY_TABLE, SPACE_BY_TABLE, SPACE_RECORDS
from kvorum.server.disk.datadir import open_data
from kvorum.server.disk.engine_migration import migrate
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.storage.flush import drain
from kvorum.storage.migrations.chunks import END, read_chunks
from kvorum.storage.stored_keys import engine_key_of
from kvorum.storage.wal_replay import replay
from kvorum.storage.write_buffer import WriteBuffer, strip_checksum
from tests.compatibility.make import extract
from tests.support.old_stores import engine_of, identity_of
from tests.support.requirements import requires

FIRST_KEY = b"\0\1"  # Lower keys belong to the storage layer, and change at each start.


def rows_of(buffer):
    rows, at = {}, FIRST_KEY
    while chunk := buffer.scan(at, END, 1000):
        rows.update(chunk)
        at = chunk[-1][0] + b"\0"
    return rows


def stored_rows(data):
    """Return the rows of a directory in either layout, without the code that converts it."""
    with engine_of(data) as engine, closing(DiskFolder(str(data / "store"))) as files:
        buffer, rows = WriteBuffer(engine), {}
        replay(files, identity_of(data).data_id, buffer.apply_replayed)
        for chunk in read_chunks(engine, SPACE_BY_TABLE):
            for key, stored in ((engine_key_of(place), stored) for place, stored in chunk):
                if not buffer.overrides(key):
                    rows[key] = strip_checksum(key, stored)
        for start, end in ((FIRST_KEY, SPACE_BY_TABLE), (BEYOND_BY_TABLE, END)):
            rows.update(buffer.scan(start, end, 1 << 30, most_bytes=1 << 40))
    return rows


@pytest.fixture(scope="module")
def directories(release, tmp_path_factory):
    """Provide each directory of the release, with its topology and its rows."""
    found = []
    for archive in sorted(release.glob("*.tar.xz")):
        folder = tmp_path_factory.mktemp(archive.name.partition(".")[0])
        extract(archive, folder)
        topology = decode_topology(min(folder.rglob("topology.json"), key=str).read_bytes())
        for file in sorted(folder.rglob("store/identity")):
            found.append((file.parents[1], topology, stored_rows(file.parents[1])))
    assert any(key.startswith(SPACE_RECORDS) for _, _, rows in found for key in rows)
    return found


@pytest.mark.long
@pytest.mark.parametrize(
    "engine", ["default", "lmdb", "rocksdb", "sqlite", pytest.param("bdb", marks=requires("bdb"))]
)
def test_stored_directories_have_all_their_rows(directories, engine, tmp_path):
    for number, (original, topology, expected) in enumerate(directories):
        data = copytree(original, tmp_path / str(number) / "data")
        identity = identity_of(data)
        member = Member(identity.member, identity.name, "127.0.0.1", 7401)
        if engine != "default":
            migrate(data, engine, NodeConfig(), lambda done, total: None)
        # A copy does not count as stopped cleanly, so only its second start leaves LMDB.
        for _ in range(2):
            opened = open_data(topology, member, data, "", NodeConfig(), tolerates_damage=False)
            try:
                assert rows_of(opened.store.buffer) == expected, original
                assert engine == "default" or drain(opened.store.buffer)
            finally:
                assert opened.close(0)
        is_moved = engine == "default" and identity.engine == "lmdb"
        wanted = "rocksdb" if is_moved else engine.replace("default", identity.engine)
        assert identity_of(data).engine == wanted

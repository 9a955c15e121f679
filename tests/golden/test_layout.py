"""The current code opens the stored directories with identity format 3.

``layout/v1.tar.xz`` has two LMDB directories that a crash has left behind. Both received the
records of ``RECORDS``. In ``dropped``, they have the table layout, and the write-ahead log ends
with the drop of a range of one table. ``halfway`` is in the middle of a conversion to that layout.
Never change the sample. If the format changes, raise its number and add a sample.
"""

import tarfile
from pathlib import Path

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.model.keyspace import SPACE_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.server.disk.datadir import open_data
from kvorum.server.disk.engine_migration import migrate
from kvorum.server.disk.inspect import inspect_data_dir
from kvorum.storage.identity import Layout
from tests.support.records import dot, value

SAMPLE = Path(__file__).parent / "layout" / "v1.tar.xz"
TOPOLOGY = make_topology((Member(1, "a", "127.0.0.1", 7401),), 1, 16, bytes(ENTROPY_BYTES))
RECORDS = {
    SPACE_RECORDS + bytes([20 * number]) * 16 + table + b"2nd hash" + b"sort key": (
        encode_stored_record(NO_LOCAL_DOT, b"key", first_record(value(dot(1, number + 1), table)))
    )
    for number in range(10)
    for table in (b"table id", b"other id")
}
DROPPED = (b"other id", SPACE_RECORDS + b"\x10", SPACE_RECORDS + b"\x70")
REMAINING = {
    key: stored
    for key, stored in RECORDS.items()
    if not (key[17:25] == DROPPED[0] and DROPPED[1] <= key < DROPPED[2])
}


@pytest.fixture
def folder(tmp_path):
    with tarfile.open(SAMPLE) as archive:
        # Python 3.11.2, which Debian 12 ships, has no extraction filters.
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tmp_path)
    return tmp_path


@pytest.mark.parametrize("engine", ["lmdb", "sqlite"])
@pytest.mark.parametrize(("name", "expected"), [("dropped", REMAINING), ("halfway", RECORDS)])
def test_directory_has_its_records_also_after_a_change_of_the_engine(
    folder, name, expected, engine
):
    migrate(folder / name, engine, NodeConfig(), lambda done, total: None)
    summary = inspect_data_dir(folder / name, NodeConfig())
    assert (summary.identity.format, summary.identity.layout) == (3, Layout.TABLE)
    assert summary.is_converting == (name == "halfway" and engine == "lmdb")
    assert sum(table.records for table in summary.tables) == len(expected)

    opened = open_data(TOPOLOGY, TOPOLOGY.members[0], folder / name, "", NodeConfig())
    assert opened.store.scan(SPACE_RECORDS, SPACE_HINTS, 100) == sorted(expected.items())
    assert {key: opened.store.get(key) for key in RECORDS} == dict.fromkeys(RECORDS) | expected
    assert opened.engine.get(SPACE_BY_TABLE + b"table id" + bytes(16) + b"2nd hash" + b"sort key")
    assert not opened.store.buffer.damage
    opened.close(0)

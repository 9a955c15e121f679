"""RocksDB does not silently return to an earlier state if its manifest has lost its end."""

import shutil
from contextlib import closing

import pytest
import rocksdict

from kvorum.storage.engine import EngineDamaged
from kvorum.storage.engines import rocksdb, rocksdb_manifest
from kvorum.storage.engines.rocksdb import RocksdbEngine
from kvorum.storage.engines.rocksdb_manifest import CHECK_FILE

ROWS = [(b"\x01%d" % number, b"value") for number in range(3)]


@pytest.fixture(params=["stopped", "crashed"])
def folder(request, tmp_path, monkeypatch):
    """Provide a database with a sorted file for each row. After a crash, one row is in its log."""
    monkeypatch.setattr(rocksdb, "BUFFERED_BYTES_MAX", 0)
    monkeypatch.setattr(rocksdb, "SMALL_STORE_BYTES", 0)  # This keeps the files from being merged.
    with closing(RocksdbEngine(str(tmp_path / "stopped"))) as engine:
        for row in ROWS:
            engine.trim()
            engine.commit([], [], [row])
        shutil.copytree(tmp_path / "stopped", tmp_path / "crashed")
    return tmp_path / request.param


def manifest_of(folder):
    [file] = folder.glob("MANIFEST-*")
    return file


def rows_in(folder):
    with closing(RocksdbEngine(str(folder))) as engine:
        return engine.scan(b"", b"\xff", 10)


@pytest.mark.parametrize("filler", [b"", b"\0"], ids=["truncated", "zeroed"])
def test_manifest_without_its_end_is_damage_and_no_file_is_removed(folder, filler):
    file, names = manifest_of(folder), sorted(folder.iterdir())
    whole = file.read_bytes()
    for length in range(len(whole.rstrip(b"\0"))):
        file.write_bytes(whole[:length] + filler * (len(whole) - length))
        with pytest.raises(EngineDamaged, match=file.name):
            rows_in(folder)
    assert sorted(folder.iterdir()) == names
    file.write_bytes(whole)
    assert rows_in(folder) == ROWS


def test_rocksdb_alone_loses_rows_silently(folder):
    (folder / CHECK_FILE).unlink()
    manifest_of(folder).write_bytes(manifest_of(folder).read_bytes()[:-20])
    assert len(rows_in(folder)) == len(ROWS) - 1


def test_torn_entry_after_the_recorded_prefix_is_tolerated(folder):
    with manifest_of(folder).open("ab") as file:
        file.write(b"\1\2\3")
    assert rows_in(folder) == ROWS


@pytest.mark.parametrize("start", [0, 8, 16, 20])
def test_corrupt_check_file_is_replaced(folder, start):
    data = bytearray((folder / CHECK_FILE).read_bytes())
    data[start] ^= 1
    (folder / CHECK_FILE).write_bytes(data)
    assert rows_in(folder) == ROWS
    manifest_of(folder).write_bytes(manifest_of(folder).read_bytes()[:-1])
    with pytest.raises(EngineDamaged):
        rows_in(folder)


def test_database_opens_after_a_release_without_the_check_has_used_it(folder):
    earlier = rocksdict.Rdict(str(folder), rocksdict.Options(raw_mode=True))
    del earlier[ROWS[0][0]]
    earlier.close()
    assert rows_in(folder) == ROWS[1:]


def test_commit_succeeds_if_the_check_file_cannot_be_written(folder, monkeypatch):
    def fail(descriptor):
        raise OSError("no space")

    monkeypatch.setattr(rocksdb_manifest, "sync_file", fail)
    with closing(RocksdbEngine(str(folder))) as engine:
        engine.commit([], [ROWS[0][0]], [])
    assert rows_in(folder) == ROWS[1:]

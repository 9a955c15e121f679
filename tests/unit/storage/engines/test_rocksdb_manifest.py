"""A torn entry in RocksDB's manifest is tolerated, whereas the loss of a synced one is damage."""

import shutil
from contextlib import closing

import pytest
import rocksdict

from kvorum.storage.engine import EngineDamaged
from kvorum.storage.engines import rocksdb, rocksdb_manifest
from kvorum.storage.engines.rocksdb import RocksdbEngine
from kvorum.storage.engines.rocksdb_manifest import CHECK_FILE, SECTOR_BYTES
from kvorum.storage.engines.rocksdb_records import WHOLE
from tests.support.torn_rocksdb import fragment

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


def append_entries(folder, count):
    """Append long entries that change nothing. Return the content, and where the first begins."""
    synced = manifest_of(folder).read_bytes()
    # The tag 8,300 is unknown, and in the range that RocksDB ignores. 1,500 bytes follow.
    entry = fragment(WHOLE, b"\xec\x40\xdc\x0b" + b"x" * 1500)
    content = bytearray(synced + count * entry)
    manifest_of(folder).write_bytes(content)
    return content, len(synced)


def lose_sector(folder, content, start, number):
    end = start - start % SECTOR_BYTES + (number + 1) * SECTOR_BYTES
    lost = slice(max(start, end - SECTOR_BYTES), end)
    content[lost] = bytes(len(content[lost]))
    manifest_of(folder).write_bytes(content)


@pytest.mark.parametrize("sector", range(3))
@pytest.mark.parametrize(("entries", "has_check"), [(1, True), (2, True), (1, False)])
def test_partly_written_entry_is_removed(folder, sector, entries, has_check):
    lose_sector(folder, *append_entries(folder, entries), sector)
    if not has_check:
        (folder / CHECK_FILE).unlink()
    assert rows_in(folder) == ROWS


@pytest.mark.parametrize("sector", range(2))
def test_lost_sector_before_the_last_entry_is_damage_without_a_check_file(folder, sector):
    content, start = append_entries(folder, 2)
    lose_sector(folder, content, start, sector)
    (folder / CHECK_FILE).unlink()
    with pytest.raises(EngineDamaged, match=manifest_of(folder).name):
        rows_in(folder)
    assert manifest_of(folder).read_bytes() == content


@pytest.mark.parametrize("offset", [0, 6, 700], ids=["checksum", "type", "data"])
def test_flipped_bit_after_the_recorded_prefix_is_damage(folder, offset):
    content, start = append_entries(folder, 1)
    content[start + offset] ^= 4
    manifest_of(folder).write_bytes(content)
    with pytest.raises(EngineDamaged, match=manifest_of(folder).name):
        rows_in(folder)


def test_intact_entry_with_a_sector_of_zeros_is_kept(tmp_path):
    """An entry contains the first and the last key of a sorted file."""
    rows = [(b"\1" + bytes(3 * SECTOR_BYTES), bytes(rocksdb.BUFFERED_BYTES_MAX))]
    with closing(RocksdbEngine(str(tmp_path))) as engine:
        earlier_check = (tmp_path / CHECK_FILE).read_bytes()
        engine.commit([], [], rows)
        engine.trim()
    (tmp_path / CHECK_FILE).write_bytes(earlier_check)
    assert bytes(2 * SECTOR_BYTES) in manifest_of(tmp_path).read_bytes()
    assert rows_in(tmp_path) == rows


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

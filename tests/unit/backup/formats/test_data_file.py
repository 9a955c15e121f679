"""Compressed data files, with enough small leaves that they have dictionaries."""

from contextlib import closing
from random import Random

import pytest

from kvorum.backup.formats import frame_compression
from kvorum.backup.formats.data_file import DICTIONARY, BackupDamaged, BackupRow, DataFile
from kvorum.backup.stores import pieces
from kvorum.backup.stores.location import in_store
from kvorum.model.merkle import leaf_start
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record

# Only a dictionary can compress these records, because each leaf has the common part only once.
COMMON = Random(0).randbytes(400)
ROWS = [BackupRow(leaf_start(leaf) + b"key", b"key", COMMON + b"%d" % leaf) for leaf in range(600)]


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    monkeypatch.setattr(frame_compression, "SAMPLE_BYTES", 20_000)
    monkeypatch.setattr(frame_compression, "DICTIONARY_BYTES", 2_000)
    monkeypatch.setattr(frame_compression, "DICTIONARY_REACH_BYTES", 12_000)


def write(path, rows=ROWS):
    """Append to a file, and return all of its snapshots."""
    with closing(DataFile(path, 0, writes=True)) as file:
        stored = [(key, encode_stored_record(NO_LOCAL_DOT, *rest)) for key, *rest in rows]
        snapshots = file.recover() + file.add(stored) + file.finish()
        file.sync()
    return snapshots


def read(path, snapshots):
    with closing(DataFile(path, 0)) as file:
        return [row for snapshot in snapshots for row in file.rows(snapshot)]


def test_small_leaves_are_compressed_and_can_be_read_in_any_order(tmp_path):
    snapshots = write(path := tmp_path / "data")
    assert path.stat().st_size < len(COMMON) * len(ROWS) / 3
    assert read(path, snapshots[::-1]) == ROWS[::-1]
    with closing(DataFile(path, 0)) as file:
        assert list(file.scan_snapshots()) == snapshots


def test_interrupted_file_is_continued_with_a_new_dictionary(tmp_path):
    write(path := tmp_path / "data", ROWS[:300])
    path.write_bytes(path.read_bytes()[:-1])
    assert read(path, write(path, ROWS[299:])) == ROWS


def test_copied_leaves_do_not_depend_on_the_dictionary_of_their_source(tmp_path):
    snapshots = write(tmp_path / "old")
    with (
        closing(DataFile(tmp_path / "old", 0)) as old,
        closing(DataFile(tmp_path / "new", 0, writes=True)) as new,
    ):
        copies = [new.copy(snapshot, old) for snapshot in snapshots[::2]]
    assert read(tmp_path / "new", copies) == ROWS[::2]


def test_damaged_dictionary_affects_only_the_leaves_before_its_next_copy(tmp_path):
    snapshots = write(path := tmp_path / "data")
    data = bytearray(path.read_bytes())
    first = data.index(DICTIONARY)
    reach = range(first, data.index(DICTIONARY, first + 1))
    data[first + 100] ^= 1
    path.write_bytes(data)
    intact = [each for each in snapshots if each.offset not in reach]
    assert read(path, intact) == [ROWS[each.leaf] for each in intact]
    with pytest.raises(BackupDamaged, match=str(first)):
        read(path, snapshots)


@pytest.mark.parametrize("step", [1, 7, 60, -1])
def test_pieces_are_read_ahead_correctly_whatever_is_skipped(tmp_path, monkeypatch, step):
    monkeypatch.setattr(pieces, "PIECE_BYTES", 8_192)
    monkeypatch.setattr(pieces, "READ_AHEAD_BYTES_MIN", 512)
    monkeypatch.setattr(pieces, "READ_AHEAD_BYTES_MAX", 2_048)
    path = in_store(tmp_path / "data")
    path.store.parallel_requests = 2
    assert read(path, write(path)[::step]) == ROWS[::step]
